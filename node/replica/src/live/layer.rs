//! The changed blocks of one disk, which are kept in a scratch file.

use std::{collections::BTreeMap, io, mem, ops::Range};

use super::{BLOCK_BYTES, stream::write_zeros};
use crate::{blocks::invalid, disks::WritableDisk, ranges::union};

/// The most that is read or written at once.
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

/// Changes to a disk, in whole blocks. Zeros take no space, however many they are.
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

    /// Takes in data. Fails unless that is whole blocks.
    pub fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let blocks = self.blocks_of(offset, bytes.len() as u64)?;
        let mut whole = buffer_for(&blocks);
        whole[..bytes.len()].copy_from_slice(bytes);
        self.put(blocks.start, &whole)
    }

    /// The same for zeros.
    pub fn write_zeros(&mut self, offset: u64, length: u64) -> io::Result<()> {
        self.blocks_of(offset, length).map(|blocks| self.put_zeros(blocks))
    }

    /// Moves the changes of a later layer into this one.
    pub fn absorb(&mut self, later: &mut Self) -> io::Result<()> {
        let [zeros, data] = later.extents();
        zeros.into_iter().for_each(|blocks| self.put_zeros(blocks));
        self.zeros = union(mem::take(&mut self.zeros));
        for piece in data.into_iter().flat_map(pieces) {
            self.put(piece.start, &later.get(&piece)?)?;
        }
        later.clear()
    }

    /// Makes its changes to a disk, and flushes that.
    pub fn write_to(&self, disk: &mut impl WritableDisk) -> io::Result<()> {
        let [zeros, data] = self.extents();
        zeros.iter().try_for_each(|blocks| write_zeros(disk, self.bytes_of(blocks)))?;
        for piece in data.into_iter().flat_map(pieces) {
            let Range { start, end } = self.bytes_of(&piece);
            disk.write(start, &self.get(&piece)?[..(end - start) as usize])?;
        }
        disk.flush()
    }

    /// The blocks with zeros, and those with data, which override them.
    fn extents(&self) -> [Vec<Range<u64>>; 2] {
        [self.zeros.clone(), self.slots.keys().map(|block| *block..block + 1).collect()].map(union)
    }

    fn blocks_of(&self, offset: u64, length: u64) -> io::Result<Range<u64>> {
        let blocks = offset / BLOCK_BYTES..(offset + length).div_ceil(BLOCK_BYTES);
        match self.bytes_of(&blocks) == (offset..offset + length) {
            true => Ok(blocks),
            false => Err(invalid("part of a block")),
        }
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
