//! The messages that change a disk's copy, with both of their ends.

use std::{io, ops::Range};

use serde::{Deserialize, Serialize};

use super::BLOCK_BYTES;
use crate::{
    blocks::{CHUNK_BYTES, Channel, invalid, is_zero, pieces},
    disks::{Disk, WritableDisk},
    ranges::between,
    round::end_of_unchanged_data,
};

/// Far less than a request to a disk can cover.
const ZEROS_AT_ONCE: u64 = 1 << 30;

/// Each begins with the number of its disk. Offsets and lengths are in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Update {
    /// An offset and a length. That much data follows. The carrier finds pages by this message.
    Pages(usize, u64, u64),
    /// This offset and length read as zeros.
    Zeros(usize, u64, u64),
    /// The disk has no data from this offset on, except what later updates bring.
    Cut(usize, u64),
    /// Ends a pass or a batch.
    End(Kind),
}

/// What the copies are like at the end of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// The guest has written meanwhile.
    Partial,
    /// They are as the disks were at one instant.
    Instant,
    /// The guest has stopped for its switchover, and they are complete.
    Last,
}

/// Takes updates in order, each with its data.
pub trait Sink {
    /// `bytes` are empty, except for [`Update::Pages`].
    fn put(&mut self, update: Update, bytes: &[u8]) -> io::Result<()>;
}

impl<F: FnMut(Update, &[u8]) -> io::Result<()>> Sink for F {
    fn put(&mut self, update: Update, bytes: &[u8]) -> io::Result<()> {
        self(update, bytes)
    }
}

/// Gives the updates that make these ranges of a copy equal to the disk with this `number`.
pub fn read(
    disk: &mut impl Disk,
    number: usize,
    ranges: &[Range<u64>],
    sink: &mut impl Sink,
) -> io::Result<()> {
    for range in ranges {
        // Asking takes about as long as reading a chunk.
        let is_long = range.end - range.start > CHUNK_BYTES;
        let found = if is_long { disk.zeros(range.clone())? } else { Vec::new() };
        let whole = found
            .into_iter()
            .map(|it| it.start.next_multiple_of(BLOCK_BYTES)..it.end - it.end % BLOCK_BYTES);
        let mut start = range.start;
        for zeros in whole.filter(|it| !it.is_empty()) {
            read_data(disk, number, start..zeros.start, sink)?;
            sink.put(Update::Zeros(number, zeros.start, zeros.end - zeros.start), &[])?;
            start = zeros.end;
        }
        read_data(disk, number, start..range.end, sink)?;
    }
    Ok(())
}

/// The same for one range, all of which is read.
pub fn read_data(
    disk: &mut impl Disk,
    number: usize,
    range: Range<u64>,
    sink: &mut impl Sink,
) -> io::Result<()> {
    let mut buffer = vec![0; (range.end - range.start).min(CHUNK_BYTES) as usize];
    for (mut offset, length) in pieces(&range) {
        let chunk = &mut buffer[..length as usize];
        disk.read(offset, chunk)?;
        let are_zero = Vec::from_iter(chunk.chunks(BLOCK_BYTES as usize).map(is_zero));
        let mut rest = &*chunk;
        for run in are_zero.chunk_by(PartialEq::eq) {
            let bytes;
            (bytes, rest) = rest.split_at(rest.len().min(run.len() * BLOCK_BYTES as usize));
            let length = bytes.len() as u64;
            match run[0] {
                true => sink.put(Update::Zeros(number, offset, length), &[])?,
                false => sink.put(Update::Pages(number, offset, length), bytes)?,
            }
            offset += length;
        }
    }
    Ok(())
}

/// Where to [cut](Update::Cut) a copy before its `dirty` ranges are sent. A disk that is shrunk and grown again loses its
/// end without a trace in a bitmap.
pub fn data_end(disk: &mut impl Disk, dirty: &[Range<u64>]) -> io::Result<u64> {
    let size = disk.size();
    Ok(end_of_unchanged_data(disk, dirty, size)?.next_multiple_of(BLOCK_BYTES).min(size))
}

/// Waits for one update. `bytes` get its data.
pub fn receive(channel: &impl Channel, bytes: &mut Vec<u8>) -> io::Result<Update> {
    let update = channel.receive()?;
    match update {
        Update::Pages(_, _, length) if length > CHUNK_BYTES => Err(invalid("too long an update")),
        Update::Pages(_, _, length) => {
            bytes.resize(length as usize, 0);
            channel.receive_bytes(bytes).map(|()| update)
        }
        _ => {
            bytes.clear();
            Ok(update)
        }
    }
}

impl Update {
    /// The number of its disk.
    pub fn disk(self) -> Option<usize> {
        match self {
            Self::Pages(disk, ..) | Self::Zeros(disk, ..) | Self::Cut(disk, _) => Some(disk),
            Self::End(_) => None,
        }
    }

    /// Changes that disk's copy. Gives the range that it concerns.
    pub fn apply(self, bytes: &[u8], copy: &mut impl WritableDisk) -> io::Result<Range<u64>> {
        let (offset, length) = match self {
            Self::Pages(_, offset, length) | Self::Zeros(_, offset, length) => (offset, length),
            Self::Cut(_, offset) => (offset, copy.size().saturating_sub(offset)),
            Self::End(_) => (0, 0),
        };
        let end = offset.checked_add(length).filter(|end| *end <= copy.size());
        let range = offset..end.ok_or_else(|| invalid("a range beyond the end of the disk"))?;
        match self {
            Self::Pages(..) => copy.write(offset, bytes)?,
            Self::Cut(..) => {
                for data in between(&copy.zeros(range.clone())?, range.clone()) {
                    let start = offset.max(data.start - data.start % BLOCK_BYTES);
                    write_zeros(
                        copy,
                        start..range.end.min(data.end.next_multiple_of(BLOCK_BYTES)),
                    )?;
                }
            }
            Self::Zeros(..) | Self::End(_) => write_zeros(copy, range.clone())?,
        }
        Ok(range)
    }
}

pub(super) fn write_zeros(disk: &mut impl WritableDisk, range: Range<u64>) -> io::Result<()> {
    let mut offsets = range.clone().step_by(ZEROS_AT_ONCE as usize);
    offsets.try_for_each(|offset| disk.write_zeros(offset, ZEROS_AT_ONCE.min(range.end - offset)))
}
