//! A file as numbered chunks. Chunks of zeros are left out, whether or not they are holes.

use std::{cell::RefCell, collections::BTreeMap, fs::File, io, ops::Range, os::unix::fs::FileExt};

use lifeboat_replica::ranges::between;
use rustix::{
    fs::{SeekFrom, seek},
    io::Errno,
};

use super::{digests::Digest, export::Export};

pub(crate) const CHUNK_BYTES: u64 = 1 << 20;
/// The unit in which file systems keep holes.
pub(super) const BLOCK_BYTES: usize = 4096;

/// The hash of every chunk that holds data, by number.
pub(super) type Hashes = BTreeMap<u64, blake3::Hash>;

pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];
    bytes.chunks(BLOCK_BYTES).all(|block| block == &ZEROS[..block.len()])
}

/// The length of a chunk in a file of `size` bytes.
pub(super) fn length(size: u64, index: u64) -> io::Result<usize> {
    match size.saturating_sub(index.saturating_mul(CHUNK_BYTES)).min(CHUNK_BYTES) {
        0 => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "a chunk lies beyond the end of the file",
        )),
        length => Ok(length as usize),
    }
}

/// What chunks are read from.
pub(crate) trait Source {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()>;

    /// The first offset from this one on that may have data. `None` if only zeros follow.
    fn next_data(&self, offset: u64) -> Option<u64>;
}

impl Source for File {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_exact_at(bytes, offset)
    }

    fn next_data(&self, offset: u64) -> Option<u64> {
        match seek(self, SeekFrom::Data(offset)) {
            Err(Errno::NXIO) => None,
            // Block devices do not report holes.
            found => Some(found.unwrap_or(offset)),
        }
    }
}

/// An image as its guest sees it.
pub(crate) struct Exported {
    export: RefCell<Export>,
    data: Vec<Range<u64>>,
}

impl Exported {
    /// Fails unless the image has this size.
    pub(crate) fn new(mut export: Export, size: u64) -> io::Result<Self> {
        if export.nbd.size() != size {
            return Err(io::Error::other("its size has changed"));
        }
        let data = between(&export.nbd.flagged(0..size)?, 0..size);
        Ok(Self { export: export.into(), data })
    }
}

impl Source for Exported {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.export.borrow_mut().nbd.read(offset, bytes)
    }

    fn next_data(&self, offset: u64) -> Option<u64> {
        let next = self.data.get(self.data.partition_point(|it| it.end <= offset))?;
        Some(next.start.max(offset))
    }
}

pub(super) fn read(file: &dyn Source, size: u64, index: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length(size, index)?];
    file.read_at(&mut bytes, index * CHUNK_BYTES)?;
    Ok(bytes)
}

/// The numbers of the chunks from the `first` on that are not wholly in a hole.
pub(super) fn allocated(file: &dyn Source, size: u64, first: u64) -> impl Iterator<Item = u64> {
    let from = move |index: u64| {
        let index = file.next_data(index * CHUNK_BYTES)? / CHUNK_BYTES;
        (index * CHUNK_BYTES < size).then_some(index)
    };
    std::iter::successors(from(first), move |index| from(index + 1))
}

/// Hashes a file from its `first` chunk on, and shows each hash to `each` as soon as it is known.
pub(super) fn hash_from(
    file: &dyn Source,
    size: u64,
    first: u64,
    mut each: impl FnMut(u64, blake3::Hash) -> io::Result<()>,
) -> io::Result<Hashes> {
    let mut hashes = Hashes::new();
    for index in allocated(file, size, first) {
        let bytes = read(file, size, index)?;
        if !is_zero(&bytes) {
            each(index, *hashes.entry(index).or_insert(blake3::hash(&bytes)))?;
        }
    }
    Ok(hashes)
}

/// Reads all of it.
pub(crate) fn checksum(file: &dyn Source, size: u64) -> io::Result<Digest> {
    Ok(digest(size, &hash_from(file, size, 0, |_, _| Ok(()))?))
}

/// The checksum of a whole file.
pub(super) fn digest(size: u64, hashes: &Hashes) -> Digest {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&size.to_le_bytes());
    for (index, hash) in hashes {
        hasher.update(&index.to_le_bytes()).update(hash.as_bytes());
    }
    hasher.finalize().into()
}
