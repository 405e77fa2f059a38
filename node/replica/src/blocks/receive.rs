//! The replica's side.

use std::{collections::VecDeque, io, ops::Range};

use super::{
    BATCH_BYTES, BATCH_RANGES, BLOCK_BYTES, CHUNK_BYTES, Channel, Differs, OPEN_BATCHES, Order,
    WRITE, ZERO, block_hash, invalid, is_zero, pieces, read,
};
use crate::{
    disks::{Disk, WritableDisk},
    position::{Checkpoints, Position},
    ranges::between,
};

/// What the replica's host keeps track of while a disk's blocks arrive.
pub trait Ledger {
    /// So many bytes have arrived, and are about to be written.
    fn admit(&mut self, bytes: u64) -> io::Result<()>;

    /// These contents of the copy differ from the disk, and are about to be overwritten.
    fn differs(&mut self, offset: u64, old: &[u8]) -> io::Result<()>;

    /// The copy is durably at this position. A checkpoint must be stored at once. Any other comes at the end of the
    /// leg, and must be stored unless the round makes a recovery point.
    fn reached(&mut self, position: Position, is_checkpoint: bool) -> io::Result<()>;
}

/// The offset of a range, its present content, and the hash that it should have.
type Outdated = (u64, Vec<u8>, Vec<u8>);

struct Receiver<'a, C, D, L> {
    channel: &'a C,
    disk: &'a mut D,
    ledger: &'a mut L,
    /// It may not be durable yet.
    position: Option<Position>,
    changed_bytes: u64,
}

/// Receives one leg. Also after an error, the ledger gets the last position that could be made durable.
pub fn receive(
    channel: &impl Channel,
    disk: &mut impl WritableDisk,
    ledger: &mut impl Ledger,
) -> io::Result<()> {
    let mut receiver = Receiver { channel, disk, ledger, position: None, changed_bytes: 0 };
    let received = receiver.follow_orders();
    let flushed = receiver.flush(false);
    received.and(flushed).and_then(|()| channel.send(&receiver.changed_bytes))
}

impl<C: Channel, D: WritableDisk, L: Ledger> Receiver<'_, C, D, L> {
    fn follow_orders(&mut self) -> io::Result<()> {
        let (mut open, mut checkpoints, mut is_due) =
            (VecDeque::new(), Checkpoints::default(), false);
        loop {
            let (bytes, outdated) = match self.channel.receive()? {
                Order::Compare(ranges) => self.compare(&ranges)?,
                Order::CompareAhead(_) if open.len() == OPEN_BATCHES => {
                    return Err(invalid("too many batches"));
                }
                Order::CompareAhead(ranges) => {
                    open.push_back(self.compare(&ranges)?);
                    continue;
                }
                Order::Patch => open.pop_front().ok_or_else(|| invalid("blocks of no batch"))?,
                Order::Zeros(offset, length) => (self.clear(offset, length)?, Vec::new()),
                Order::Reached(position) => {
                    self.position = Some(position);
                    if std::mem::take(&mut is_due) {
                        self.flush(true)?;
                    }
                    continue;
                }
                Order::End if !open.is_empty() => return Err(invalid("an incomplete batch")),
                Order::End => return Ok(()),
            };
            outdated.into_iter().try_for_each(|range| self.patch(range))?;
            is_due |= checkpoints.is_due_after(bytes);
        }
    }

    /// A flush that has failed may have lost writes, even if the next one succeeds.
    fn flush(&mut self, is_checkpoint: bool) -> io::Result<()> {
        let position = self.position.take();
        self.disk.flush()?;
        position.map_or(Ok(()), |it| self.ledger.reached(it, is_checkpoint))
    }

    /// Returns the bytes that it has read.
    fn clear(&mut self, offset: u64, length: u64) -> io::Result<u64> {
        let (range, mut bytes) = (within(self.disk, offset, length)?, 0);
        let unknown = between(&self.disk.zeros(range.clone())?, range);
        for (offset, length) in unknown.iter().flat_map(pieces) {
            let old = read(self.disk, offset, length)?;
            if !is_zero(&old) {
                self.ledger.differs(offset, &old)?;
                self.disk.write_zeros(offset, length)?;
                self.changed_bytes += length;
            }
            bytes += length;
        }
        Ok(bytes)
    }

    /// Returns the bytes of the batch too.
    fn compare(&mut self, ranges: &[(u64, u64)]) -> io::Result<(u64, Vec<Outdated>)> {
        let lengths = || ranges.iter().map(|(_, length)| *length);
        if ranges.len() > BATCH_RANGES
            || lengths().any(|length| length == 0 || length > CHUNK_BYTES)
            || lengths().sum::<u64>() > BATCH_BYTES
        {
            return Err(invalid("too large a batch"));
        }
        let mut wanted = vec![0; ranges.len() * blake3::OUT_LEN];
        self.channel.receive_bytes(&mut wanted)?;
        let (mut answer, mut hashes, mut outdated) =
            (Vec::<Differs>::new(), Vec::new(), Vec::new());
        for (index, (&(offset, length), wanted)) in
            ranges.iter().zip(wanted.chunks(blake3::OUT_LEN)).enumerate()
        {
            within(self.disk, offset, length)?;
            let content = read(self.disk, offset, length)?;
            if blake3::hash(&content) != *wanted {
                let has_data = !is_zero(&content);
                if has_data {
                    hashes.extend(content.chunks(BLOCK_BYTES).flat_map(block_hash));
                }
                answer.push((index, has_data));
                outdated.push((offset, content, wanted.to_vec()));
            }
        }
        self.channel.send(&answer)?;
        self.channel.send_bytes(&hashes)?;
        Ok((lengths().sum(), outdated))
    }

    fn patch(&mut self, (offset, mut content, wanted): Outdated) -> io::Result<()> {
        self.ledger.differs(offset, &content)?;
        let mut instructions = vec![0; content.len().div_ceil(BLOCK_BYTES)];
        self.channel.receive_bytes(&mut instructions)?;
        let (mut runs, mut start) = (Vec::new(), 0);
        for run in instructions.chunk_by(PartialEq::eq) {
            let range = start..content.len().min(start + run.len() * BLOCK_BYTES);
            start = range.end;
            match run[0] {
                WRITE => self.channel.receive_bytes(&mut content[range.clone()])?,
                ZERO => content[range.clone()].fill(0),
                _ => continue,
            }
            runs.push((run[0], range));
        }
        if blake3::hash(&content) != *wanted {
            return Err(invalid("data that does not match its checksum"));
        }
        let written = runs.iter().filter(|it| it.0 == WRITE);
        self.ledger.admit(written.map(|(_, range)| range.len() as u64).sum())?;
        for (what, range) in runs {
            let (at, length) = (offset + range.start as u64, range.len() as u64);
            match what {
                WRITE => self.disk.write(at, &content[range])?,
                _ => self.disk.write_zeros(at, length)?,
            }
            self.changed_bytes += length;
        }
        Ok(())
    }
}

fn within(disk: &impl Disk, offset: u64, length: u64) -> io::Result<Range<u64>> {
    let end = offset.checked_add(length).filter(|end| *end <= disk.size());
    Ok(offset..end.ok_or_else(|| invalid("a range beyond the end of the disk"))?)
}
