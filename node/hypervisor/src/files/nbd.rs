//! An NBD client for one export on a UNIX socket, with one request at a time.
//!
//! The wire format is that of the NBD project's `doc/proto.md`. No maintained crate reads block status, which is how
//! QEMU serves dirty bitmaps.

use std::{
    io::{self, BufReader, Read, Write},
    ops::Range,
    os::unix::net::UnixStream,
    time::Duration,
};

use lifeboat_replica::disks::{Disk, WritableDisk};

const SERVER_MAGIC: u64 = u64::from_be_bytes(*b"NBDMAGIC");
const OPTION_MAGIC: u64 = u64::from_be_bytes(*b"IHAVEOPT");
const OPTION_REPLY_MAGIC: u64 = 0x0003_e889_0455_65a9;
const REQUEST_MAGIC: u32 = 0x2560_9513;
const SIMPLE_REPLY_MAGIC: u32 = 0x6744_6698;
const STRUCTURED_REPLY_MAGIC: u32 = 0x668e_33ef;
/// Fixed newstyle, and no padding.
const CLIENT_FLAGS: u32 = 0b11;

const OPT_GO: u32 = 7;
const OPT_STRUCTURED_REPLY: u32 = 8;
const OPT_SET_META_CONTEXT: u32 = 10;
const REP_ACK: u32 = 1;
const REP_INFO: u32 = 3;
const REP_META_CONTEXT: u32 = 4;

const CMD_READ: u16 = 0;
const CMD_WRITE: u16 = 1;
const CMD_DISCONNECT: u16 = 2;
const CMD_FLUSH: u16 = 3;
const CMD_WRITE_ZEROES: u16 = 6;
const CMD_BLOCK_STATUS: u16 = 7;

const CHUNK_NONE: u16 = 0;
const CHUNK_DATA: u16 = 1;
const CHUNK_HOLE: u16 = 2;
const CHUNK_STATUS: u16 = 5;

/// The most that one request without data covers.
const LONGEST_RANGE: u64 = (1 << 32) - (2 << 20);
/// Far more than a flush takes on working storage.
const ANSWERS_WITHIN: Duration = Duration::from_secs(300);
/// The longest reply that is not data.
const LONGEST_REPLY: u32 = 32 << 20;

/// What [`Nbd::flagged`] reports.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Context<'a> {
    /// Ranges that read as zeros.
    Zeros,
    /// Ranges that are set in this dirty bitmap.
    Dirty(&'a str),
    /// Ranges in which the top image hides its backing images.
    Top,
}

pub(crate) struct Nbd {
    stream: BufReader<UnixStream>,
    size: u64,
    /// Whether the context applies to a block status.
    applies: fn(u32) -> bool,
}

impl Nbd {
    pub(crate) fn open(stream: UnixStream, export: &str, context: Context<'_>) -> io::Result<Self> {
        Self::open_within(stream, export, context, ANSWERS_WITHIN)
    }

    /// `patience` applies only to the handshake.
    pub(crate) fn open_within(
        stream: UnixStream,
        export: &str,
        context: Context<'_>,
        patience: Duration,
    ) -> io::Result<Self> {
        let (query, applies): (String, fn(u32) -> bool) = match context {
            Context::Zeros => ("base:allocation".into(), |flags| flags & 0b10 != 0),
            Context::Dirty(name) => {
                (format!("qemu:dirty-bitmap:{name}"), |flags| flags & 0b01 != 0)
            }
            Context::Top => ("qemu:allocation-depth".into(), |depth| depth == 1),
        };
        stream.set_read_timeout(Some(patience))?;
        stream.set_write_timeout(Some(ANSWERS_WITHIN))?;
        let mut nbd = Self { stream: BufReader::new(stream), size: 0, applies };
        if (nbd.number::<8>()?, nbd.number::<8>()?) != (SERVER_MAGIC, OPTION_MAGIC) {
            return Err(invalid("an unknown greeting"));
        }
        nbd.number::<2>()?;
        nbd.send(&[&CLIENT_FLAGS.to_be_bytes()])?;
        nbd.option(OPT_STRUCTURED_REPLY, &[])?;
        let queries = [counted(export), 1_u32.to_be_bytes().to_vec(), counted(&query)].concat();
        let contexts = nbd.option(OPT_SET_META_CONTEXT, &queries)?;
        if !contexts.iter().any(|(kind, _)| *kind == REP_META_CONTEXT) {
            return Err(io::Error::other(format!("the NBD export has no {query}")));
        }
        let replies = nbd.option(OPT_GO, &[counted(export), vec![0, 0]].concat())?;
        let size = replies.iter().find_map(|(kind, data)| match (*kind, &data[..]) {
            (REP_INFO, [0, 0, size @ .., _, _]) => size.try_into().ok().map(u64::from_be_bytes),
            _ => None,
        });
        nbd.size = size.ok_or_else(|| invalid("no size"))?;
        nbd.stream.get_ref().set_read_timeout(Some(ANSWERS_WITHIN))?;
        Ok(nbd)
    }

    /// How long each later answer may take. After a timeout, the connection is of no further use.
    pub(crate) fn set_patience(&self, patience: Duration) -> io::Result<()> {
        self.stream.get_ref().set_read_timeout(Some(patience))
    }

    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    pub(crate) fn read(&mut self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.request(CMD_READ, offset, bytes.len() as u64, &[])?;
        let mut filled = 0;
        self.reply(|nbd, kind, length| {
            let start = nbd.number::<8>()?.wrapping_sub(offset) as usize;
            let length = match kind {
                CHUNK_DATA => (length as usize).saturating_sub(8),
                CHUNK_HOLE => nbd.number::<4>()? as usize,
                _ => return Err(invalid("an unknown reply to a read")),
            };
            let part = bytes.get_mut(start..start.saturating_add(length));
            let part = part.ok_or_else(|| invalid("data outside of the request"))?;
            filled += length;
            if kind == CHUNK_DATA {
                return nbd.stream.read_exact(part);
            }
            part.fill(0);
            Ok(())
        })?;
        if filled == bytes.len() { Ok(()) } else { Err(invalid("an incomplete read")) }
    }

    pub(crate) fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.command(CMD_WRITE, offset, bytes.len() as u64, bytes)
    }

    pub(crate) fn write_zeros(&mut self, offset: u64, length: u64) -> io::Result<()> {
        self.command(CMD_WRITE_ZEROES, offset, length, &[])
    }

    pub(crate) fn flush(&mut self) -> io::Result<()> {
        self.command(CMD_FLUSH, 0, 0, &[])
    }

    /// The parts of a range to which the context applies, in order and without neighbours.
    pub(crate) fn flagged(&mut self, range: Range<u64>) -> io::Result<Vec<Range<u64>>> {
        let (mut found, mut at, applies) = (Vec::<Range<u64>>::new(), range.start, self.applies);
        while at < range.end {
            let before = at;
            self.request(CMD_BLOCK_STATUS, at, (range.end - at).min(LONGEST_RANGE), &[])?;
            self.reply(|nbd, kind, length| {
                let data = nbd.bytes(length)?;
                let extents = data.get(4..).filter(|_| kind == CHUNK_STATUS);
                for extent in extents.ok_or_else(|| invalid("no block status"))?.as_chunks().0 {
                    let extent = u64::from_be_bytes(*extent);
                    let end = range.end.min(at + (extent >> 32));
                    match found.last_mut() {
                        _ if !applies(extent as u32) || end == at => {}
                        Some(last) if last.end == at => last.end = end,
                        _ => found.push(at..end),
                    }
                    at = end;
                }
                Ok(())
            })?;
            if at == before {
                return Err(invalid("an empty block status"));
            }
        }
        Ok(found)
    }

    /// All parts of the disk to which the context applies.
    pub(crate) fn all_flagged(&mut self) -> io::Result<Vec<Range<u64>>> {
        self.flagged(0..self.size)
    }

    /// The replies before the acknowledgement, each with its type.
    fn option(&mut self, option: u32, data: &[u8]) -> io::Result<Vec<(u32, Vec<u8>)>> {
        let length = (data.len() as u32).to_be_bytes();
        self.send(&[&OPTION_MAGIC.to_be_bytes(), &option.to_be_bytes(), &length, data])?;
        let mut replies = Vec::new();
        loop {
            if (self.number::<8>()?, self.number::<4>()?) != (OPTION_REPLY_MAGIC, option.into()) {
                return Err(invalid("a reply to another option"));
            }
            let (kind, length) = (self.number::<4>()? as u32, self.number::<4>()? as u32);
            let data = self.bytes(length)?;
            match kind {
                REP_ACK => return Ok(replies),
                _ if kind >> 31 == 1 => {
                    let why = String::from_utf8_lossy(&data);
                    return Err(io::Error::other(format!("the NBD server refused: {why}")));
                }
                _ => replies.push((kind, data)),
            }
        }
    }

    fn command(&mut self, command: u16, offset: u64, length: u64, data: &[u8]) -> io::Result<()> {
        self.request(command, offset, length, data)?;
        self.reply(|_, _, _| Err(invalid("unexpected data")))
    }

    fn request(&mut self, command: u16, offset: u64, length: u64, data: &[u8]) -> io::Result<()> {
        let length = u32::try_from(length).map_err(io::Error::other)?;
        let (flags, cookie) = ([0; 2], [0; 8]);
        self.send(&[
            &REQUEST_MAGIC.to_be_bytes(),
            &flags,
            &command.to_be_bytes(),
            &cookie,
            &offset.to_be_bytes(),
            &length.to_be_bytes(),
            data,
        ])
    }

    /// Reads one reply. `chunk` must consume the payload of each chunk, given its type and length.
    fn reply(
        &mut self,
        mut chunk: impl FnMut(&mut Self, u16, u32) -> io::Result<()>,
    ) -> io::Result<()> {
        loop {
            let (magic, header) = (self.number::<4>()? as u32, self.number::<4>()? as u32);
            let _cookie = self.number::<8>()?;
            match (magic, header) {
                (SIMPLE_REPLY_MAGIC, 0) => return Ok(()),
                (SIMPLE_REPLY_MAGIC, error) => return Err(server_error(error.into())),
                (STRUCTURED_REPLY_MAGIC, _) => {}
                _ => return Err(invalid("an unknown reply")),
            }
            let (is_last, kind) = (header >> 16 & 1 == 1, header as u16);
            let length = self.number::<4>()? as u32;
            match kind {
                CHUNK_NONE => {}
                _ if kind >> 15 == 1 => return Err(server_error(self.number::<4>()?)),
                _ => chunk(self, kind, length)?,
            }
            if is_last {
                return Ok(());
            }
        }
    }

    fn send(&mut self, parts: &[&[u8]]) -> io::Result<()> {
        self.stream.get_mut().write_all(&parts.concat())
    }

    fn number<const BYTES: usize>(&mut self) -> io::Result<u64> {
        let mut bytes = [0; 8];
        self.stream.read_exact(&mut bytes[8 - BYTES..]).map_err(|error| {
            io::Error::other(format!("QEMU stopped serving the disk ({error})"))
        })?;
        Ok(u64::from_be_bytes(bytes))
    }

    fn bytes(&mut self, length: u32) -> io::Result<Vec<u8>> {
        if length > LONGEST_REPLY {
            return Err(invalid("too long a reply"));
        }
        let mut bytes = vec![0; length as usize];
        self.stream.read_exact(&mut bytes).map(|()| bytes)
    }
}

/// It must have been opened with [`Context::Zeros`].
impl Disk for Nbd {
    fn size(&self) -> u64 {
        self.size
    }

    fn zeros(&mut self, range: Range<u64>) -> io::Result<Vec<Range<u64>>> {
        self.flagged(range)
    }

    fn read(&mut self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.read(offset, bytes)
    }
}

impl WritableDisk for Nbd {
    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write(offset, bytes)
    }

    fn write_zeros(&mut self, offset: u64, length: u64) -> io::Result<()> {
        self.write_zeros(offset, length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.flush()
    }
}

impl Drop for Nbd {
    fn drop(&mut self) {
        // The server may be gone already.
        let _ = self.request(CMD_DISCONNECT, 0, 0, &[]);
    }
}

fn counted(text: &str) -> Vec<u8> {
    [&(text.len() as u32).to_be_bytes(), text.as_bytes()].concat()
}

/// NBD uses Linux's error numbers.
fn server_error(number: u64) -> io::Error {
    io::Error::from_raw_os_error(number as i32)
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the NBD server sent {what}"))
}
