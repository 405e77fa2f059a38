//! Reads pages back from the NBD export that a disk is copied into.
//!
//! The export has the guest's offsets, whatever the image's format or storage. The protocol is described at
//! <https://github.com/NetworkBlockDevice/nbd/blob/master/doc/proto.md>.

use std::{io, ops::Range};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, BufReader},
    net::UnixStream,
};

use crate::dedup::PAGE;

const OPTION_MAGIC: &[u8] = b"IHAVEOPT";
const FIXED_NEWSTYLE_WITHOUT_ZEROES: u32 = 3;
const EXPORT_NAME: u32 = 1;
const REQUEST_MAGIC: u32 = 0x2560_9513;
const SIMPLE_REPLY_MAGIC: u32 = 0x6744_6698;
/// The flags and the type of a read request.
const READ: u32 = 0;

/// A connection that only reads.
pub(super) struct Export {
    stream: BufReader<UnixStream>,
    pages: u64,
}

impl Export {
    /// Chooses the default export.
    pub(super) async fn open(stream: UnixStream) -> io::Result<Self> {
        let (mut stream, mut greeting) = (BufReader::new(stream), [0; 18]);
        stream.read_exact(&mut greeting).await?;
        if greeting[8..16] != *OPTION_MAGIC {
            return Err(io::Error::other("it is no NBD server"));
        }
        let [flags, option, length] =
            [FIXED_NEWSTYLE_WITHOUT_ZEROES, EXPORT_NAME, 0].map(u32::to_be_bytes);
        stream.write_all(&[&flags, OPTION_MAGIC, &option, &length].concat()).await?;
        let pages = stream.read_u64().await? / PAGE as u64;
        let _flags = stream.read_u16().await?;
        Ok(Self { stream, pages })
    }

    /// Reads all ranges of pages at once, and gives each page to `found`. After an error the connection is useless.
    pub(super) async fn read(
        &mut self,
        ranges: &[Range<u32>],
        mut found: impl FnMut(u32, &[u8]),
    ) -> io::Result<()> {
        let end = u32::try_from(self.pages).unwrap_or(u32::MAX);
        let ranges = ranges.iter().map(|it| it.start..it.end.min(end));
        let ranges = Vec::from_iter(ranges.filter(|it| !it.is_empty()));
        let mut requests = Vec::new();
        for (cookie, range) in (0_u64..).zip(&ranges) {
            requests.extend([REQUEST_MAGIC, READ].map(u32::to_be_bytes).as_flattened());
            let offset = u64::from(range.start) * PAGE as u64;
            requests.extend([cookie, offset].map(u64::to_be_bytes).as_flattened());
            requests.extend(((range.len() * PAGE) as u32).to_be_bytes());
        }
        self.stream.write_all(&requests).await?;
        let mut bytes = Vec::new();
        for _ in &ranges {
            let (magic, error) = (self.stream.read_u32().await?, self.stream.read_u32().await?);
            let range = ranges.get(self.stream.read_u64().await? as usize);
            let Some(range) = range.filter(|_| magic == SIMPLE_REPLY_MAGIC && error == 0) else {
                return Err(io::Error::other(format!("a read has failed with error {error}")));
            };
            bytes.resize(range.len() * PAGE, 0);
            self.stream.read_exact(&mut bytes).await?;
            range.clone().zip(bytes.chunks(PAGE)).for_each(|(page, bytes)| found(page, bytes));
        }
        Ok(())
    }
}
