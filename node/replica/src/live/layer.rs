//! The changed blocks of one disk, which are kept in a scratch file.

use std::{collections::BTreeMap, io, mem, ops::Range};

use serde::{Deserialize, Serialize};

use crate::{
    disks::{Disk, WritableDisk},
    ranges::{between, length, union},
};

/// A layer has whole blocks. Zeros fill up the last one of a disk.
pub const BLOCK_BYTES: u64 = 64 << 10;
/// The most that is read or sent at once.
const PIECE_BLOCKS: u64 = 16;

/// Storage that grows as it is written, and need not survive a crash.
pub trait Scratch {
    /// Stores bytes at an offset.
    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Fills `bytes` with what was stored there.
    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()>;

    /// Frees all of it.
    fn clear(&mut self) -> io::Result<()>;
}

/// Which blocks a layer has. Its data overrides its zeros.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extents {
    zeros: Vec<Range<u64>>,
    data: Vec<Range<u64>>,
}

impl Extents {
    /// Whether it has no block.
    pub fn is_empty(&self) -> bool {
        self.zeros.is_empty() && self.data.is_empty()
    }

    /// The length of the data. Fails unless all blocks are in order, and on a disk of this size.
    pub fn check(&self, size: u64) -> io::Result<u64> {
        let is_valid = |ranges: &[Range<u64>]| {
            let bounds = ranges.iter().flat_map(|it| [it.start, it.end]);
            bounds.chain([size.div_ceil(BLOCK_BYTES)]).is_sorted()
        };
        if !is_valid(&self.zeros) || !is_valid(&self.data) {
            let text = "the other host sent changes that are out of order or beyond a disk's end";
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        Ok(length(&self.data).saturating_mul(BLOCK_BYTES))
    }
}

/// Changes to a disk. Zeros take no space, however many they are.
#[derive(Debug)]
pub struct Layer<S> {
    scratch: S,
    /// Of the disk, in bytes.
    size: u64,
    /// Blocks, in any order.
    zeros: Vec<Range<u64>>,
    /// The offset in the scratch file of each block with data.
    slots: BTreeMap<u64, u64>,
    /// The offsets of blocks that have become zeros.
    free: Vec<u64>,
}

fn pieces(blocks: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let end = blocks.end;
    blocks.step_by(PIECE_BLOCKS as usize).map(move |first| first..end.min(first + PIECE_BLOCKS))
}

fn buffer_for(blocks: &Range<u64>) -> Vec<u8> {
    vec![0; ((blocks.end - blocks.start) * BLOCK_BYTES) as usize]
}

impl<S: Scratch> Layer<S> {
    /// No changes to a disk of this size.
    pub fn new(scratch: S, size: u64) -> Self {
        Self { scratch, size, zeros: Vec::new(), slots: BTreeMap::new(), free: Vec::new() }
    }

    /// The disk's, in bytes.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// What it has.
    pub fn extents(&self) -> Extents {
        let data = union(self.slots.keys().map(|block| *block..block + 1).collect());
        Extents { zeros: union(self.zeros.clone()), data }
    }

    /// Gives the data of its [extents](Self::extents) in pieces of 1 MiB, and forgets all changes. Zeros fill up the last.
    pub fn send(&mut self, mut send: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        for slots in Vec::from_iter(self.slots.values()).chunks(PIECE_BLOCKS as usize) {
            let mut bytes = buffer_for(&(0..PIECE_BLOCKS));
            for (slot, bytes) in slots.iter().zip(bytes.chunks_mut(BLOCK_BYTES as usize)) {
                self.scratch.read(**slot, bytes)?;
            }
            send(&bytes)?;
        }
        self.clear()
    }

    /// Takes in what another layer [sends](Self::send). The extents must have passed [`Extents::check`].
    pub fn receive(
        &mut self,
        extents: &Extents,
        mut receive: impl FnMut(&mut [u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        extents.zeros.iter().for_each(|blocks| self.put_zeros(blocks.clone()));
        let mut blocks = extents.data.iter().cloned().flatten().peekable();
        let mut bytes = buffer_for(&(0..PIECE_BLOCKS));
        while blocks.peek().is_some() {
            receive(&mut bytes)?;
            for (bytes, block) in bytes.chunks(BLOCK_BYTES as usize).zip(&mut blocks) {
                self.put(block, bytes)?;
            }
        }
        Ok(())
    }

    /// Moves the changes of a later layer into this one.
    pub fn absorb(&mut self, later: &mut Self) -> io::Result<()> {
        let Extents { zeros, data } = later.extents();
        zeros.into_iter().for_each(|blocks| self.put_zeros(blocks));
        self.zeros = union(mem::take(&mut self.zeros));
        for piece in data.into_iter().flat_map(pieces) {
            self.put(piece.start, &later.get(&piece)?)?;
        }
        later.clear()
    }

    /// Makes its changes to a disk, and flushes that.
    pub fn write_to(&self, disk: &mut impl WritableDisk) -> io::Result<()> {
        /// Far less than a request can cover.
        const ZEROS_AT_ONCE: u64 = 1 << 30;
        let Extents { zeros, data } = self.extents();
        for Range { start, end } in zeros.iter().map(|blocks| self.bytes_of(blocks)) {
            for offset in (start..end).step_by(ZEROS_AT_ONCE as usize) {
                disk.write_zeros(offset, ZEROS_AT_ONCE.min(end - offset))?;
            }
        }
        for piece in data.into_iter().flat_map(pieces) {
            let Range { start, end } = self.bytes_of(&piece);
            disk.write(start, &self.get(&piece)?[..(end - start) as usize])?;
        }
        disk.flush()
    }

    /// Takes in these ranges of a disk.
    pub fn read_ranges(&mut self, disk: &mut impl Disk, ranges: &[Range<u64>]) -> io::Result<()> {
        for range in ranges {
            for piece in self.note_zeros(disk, range)? {
                self.read_from(disk, piece)?;
            }
        }
        Ok(())
    }

    /// Takes in the parts of a range of bytes that need not be read. Gives the blocks of the others, in pieces.
    pub(super) fn note_zeros(
        &mut self,
        disk: &mut impl Disk,
        bytes: &Range<u64>,
    ) -> io::Result<Vec<Range<u64>>> {
        let blocks = bytes.start / BLOCK_BYTES..bytes.end.div_ceil(BLOCK_BYTES);
        let mut zeros = Vec::new();
        // Asking takes about as long as reading a piece.
        if blocks.end - blocks.start > PIECE_BLOCKS {
            let found = disk.zeros(self.bytes_of(&blocks))?.into_iter();
            let whole = found.map(|it| it.start.div_ceil(BLOCK_BYTES)..it.end / BLOCK_BYTES);
            zeros.extend(whole.filter(|it| !it.is_empty()));
        }
        zeros.iter().for_each(|it| self.put_zeros(it.clone()));
        Ok(between(&zeros, blocks).into_iter().flat_map(pieces).collect())
    }

    pub(super) fn read_from(&mut self, disk: &mut impl Disk, piece: Range<u64>) -> io::Result<()> {
        let (Range { start, end }, mut bytes) = (self.bytes_of(&piece), buffer_for(&piece));
        disk.read(start, &mut bytes[..(end - start) as usize])?;
        self.put(piece.start, &bytes)
    }

    fn bytes_of(&self, blocks: &Range<u64>) -> Range<u64> {
        self.size.min(blocks.start * BLOCK_BYTES)..self.size.min(blocks.end * BLOCK_BYTES)
    }

    fn put_zeros(&mut self, blocks: Range<u64>) {
        self.free.extend(self.slots.extract_if(blocks.clone(), |_, _| true).map(|(_, slot)| slot));
        self.zeros.push(blocks);
    }

    fn put(&mut self, first: u64, bytes: &[u8]) -> io::Result<()> {
        for (block, bytes) in (first..).zip(bytes.chunks(BLOCK_BYTES as usize)) {
            let end = self.slots.len() as u64 * BLOCK_BYTES;
            let slot = self.slots.entry(block).or_insert_with(|| self.free.pop().unwrap_or(end));
            self.scratch.write(*slot, bytes)?;
        }
        Ok(())
    }

    /// It must have data for all of these blocks.
    fn get(&self, blocks: &Range<u64>) -> io::Result<Vec<u8>> {
        let mut bytes = buffer_for(blocks);
        let slots = self.slots.range(blocks.clone()).map(|(_, slot)| *slot);
        for (slot, bytes) in slots.zip(bytes.chunks_mut(BLOCK_BYTES as usize)) {
            self.scratch.read(slot, bytes)?;
        }
        Ok(bytes)
    }

    fn clear(&mut self) -> io::Result<()> {
        (self.zeros, self.slots, self.free) = Default::default();
        self.scratch.clear()
    }
}
