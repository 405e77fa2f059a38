//! Disks in memory, for tests and simulations. They store runs of equal words, so one of terabytes costs little.
//!
//! All offsets and lengths are multiples of eight bytes.

mod host;
mod storage;

use std::{collections::BTreeMap, io, ops::Range};

pub use self::{
    host::{Definition, Host, Plain, Shape},
    storage::Storage,
};
use crate::{
    disks::{CapturedDisk, Changes, Disk, WritableDisk},
    position::Lineage,
    ranges::{between, length, union},
};

const WORD_BYTES: usize = 8;

/// The contents of a disk. Two are equal if they read the same.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Image {
    size: u64,
    /// The end and the word of each run, by its start. No word is zero, and neighbours have different words.
    runs: BTreeMap<u64, (u64, u64)>,
}

impl Image {
    /// All zeros.
    pub fn new(size: u64) -> Self {
        Self { size, runs: BTreeMap::new() }
    }

    /// Cuts it off, or adds zeros.
    pub fn resize(&mut self, size: u64) {
        self.fill(size.min(self.size)..self.size, 0);
        self.size = size;
    }

    /// Repeats a word throughout a range.
    pub fn fill(&mut self, Range { mut start, mut end }: Range<u64>, word: u64) {
        assert!(start <= end && end <= self.size, "{start}..{end} is not on the disk");
        if start == end {
            return;
        }
        let touched = self.runs.range(..=end).rev().take_while(|(_, (to, _))| *to >= start);
        for (from, (to, old)) in Vec::from_iter(touched.map(|(from, run)| (*from, *run))) {
            self.runs.remove(&from);
            if old == word {
                (start, end) = (start.min(from), end.max(to));
            } else {
                let parts = [(from, start.min(to)), (end.max(from), to)].into_iter();
                let kept = parts.filter(|(from, to)| from < to);
                self.runs.extend(kept.map(|(from, to)| (from, (to, old))));
            }
        }
        if word != 0 {
            self.runs.insert(start, (end, word));
        }
    }

    /// The runs within a range that are not zero, each with its word.
    fn runs(&self, range: Range<u64>) -> impl Iterator<Item = (Range<u64>, u64)> {
        let first = self.runs.range(..=range.start).next_back().map_or(range.start, |it| *it.0);
        let clipped = self
            .runs
            .range(first..range.end.max(first))
            .map(move |(from, (to, word))| (range.start.max(*from)..range.end.min(*to), *word));
        clipped.filter(|(range, _)| !range.is_empty())
    }

    /// The ranges within one that are not zero.
    pub fn data(&self, range: Range<u64>) -> Vec<Range<u64>> {
        self.runs(range).map(|(range, _)| range).collect()
    }

    /// The parts of a range in which it differs from another image.
    pub fn differing(&self, other: &Self, range: Range<u64>) -> Vec<Range<u64>> {
        let mut parts = Vec::new();
        for (part, word) in other.runs(range.clone()) {
            let equal = self.runs(part.clone()).filter(|(_, own)| *own == word);
            parts.extend(between(&Vec::from_iter(equal.map(|(it, _)| it)), part));
        }
        for zeros in between(&other.data(range.clone()), range) {
            parts.extend(self.data(zeros));
        }
        union(parts)
    }

    /// The bytes within a range that differ from another image's.
    pub fn differing_bytes(&self, other: &Self, range: Range<u64>) -> u64 {
        length(&self.differing(other, range))
    }

    /// Makes a range equal to another image's.
    pub fn copy_from(&mut self, other: &Self, range: Range<u64>) {
        self.fill(range.clone(), 0);
        other.runs(range).for_each(|(part, word)| self.fill(part, word));
    }
}

impl Disk for Image {
    fn size(&self) -> u64 {
        self.size
    }

    fn zeros(&mut self, range: Range<u64>) -> io::Result<Vec<Range<u64>>> {
        Ok(between(&self.data(range.clone()), range))
    }

    fn read(&mut self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        bytes.fill(0);
        for (range, word) in self.runs(offset..offset + bytes.len() as u64) {
            let part = &mut bytes[(range.start - offset) as usize..(range.end - offset) as usize];
            part.as_chunks_mut::<WORD_BYTES>().0.fill(word.to_le_bytes());
        }
        Ok(())
    }
}

/// A disk with a volatile cache.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Cached {
    /// What it reads as.
    pub contents: Image,
    durable: Image,
}

impl Cached {
    /// All zeros.
    pub fn new(size: u64) -> Self {
        Self { contents: Image::new(size), durable: Image::new(size) }
    }

    /// Loses the writes since the last flush, except within one range.
    pub fn cut_power(&mut self, survives: Range<u64>) {
        self.durable.copy_from(&self.contents, survives);
        self.contents = self.durable.clone();
    }
}

impl Disk for Cached {
    fn size(&self) -> u64 {
        self.contents.size
    }

    fn zeros(&mut self, range: Range<u64>) -> io::Result<Vec<Range<u64>>> {
        self.contents.zeros(range)
    }

    fn read(&mut self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.contents.read(offset, bytes)
    }
}

impl WritableDisk for Cached {
    fn write(&mut self, mut offset: u64, bytes: &[u8]) -> io::Result<()> {
        for run in bytes.as_chunks::<WORD_BYTES>().0.chunk_by(PartialEq::eq) {
            let end = offset + (run.len() * WORD_BYTES) as u64;
            self.contents.fill(offset..end, u64::from_le_bytes(run[0]));
            offset = end;
        }
        Ok(())
    }

    fn write_zeros(&mut self, offset: u64, length: u64) -> io::Result<()> {
        self.contents.fill(offset..offset + length, 0);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.durable = self.contents.clone();
        Ok(())
    }
}

/// A disk that a guest writes to, with its dirty bitmaps.
#[derive(Debug, Clone, Default)]
pub struct GuestDisk {
    contents: Image,
    /// The oldest first. What has been written is not zero in them.
    bitmaps: Vec<(Lineage, Image)>,
}

impl GuestDisk {
    /// All zeros.
    pub fn new(size: u64) -> Self {
        Self { contents: Image::new(size), bitmaps: Vec::new() }
    }

    /// What it reads as.
    pub fn contents(&self) -> &Image {
        &self.contents
    }

    /// Repeats a word throughout a range. A zero trims it.
    pub fn write(&mut self, range: Range<u64>, word: u64) {
        self.bitmaps.iter_mut().for_each(|(_, bitmap)| bitmap.fill(range.clone(), 1));
        self.contents.fill(range, word);
    }

    /// Gives it another size. A source no longer trusts the bitmaps after that.
    pub fn resize(&mut self, size: u64) {
        self.contents.resize(size);
        self.bitmaps.clear();
    }

    /// Shrinks it to this size and grows it again, which clears the ends of its bitmaps too.
    pub fn cut_off(&mut self, size: u64) {
        let end = size..self.contents.size;
        self.bitmaps.iter_mut().for_each(|(_, bitmap)| bitmap.fill(end.clone(), 0));
        self.contents.fill(end, 0);
    }

    /// The captures that it has bitmaps of, the oldest first.
    pub fn known(&self) -> Vec<Lineage> {
        self.bitmaps.iter().map(|(lineage, _)| *lineage).collect()
    }

    /// Removes all other bitmaps.
    pub fn keep_bitmaps(&mut self, is_needed: impl Fn(Lineage) -> bool) {
        self.bitmaps.retain(|(lineage, _)| is_needed(*lineage));
    }

    /// Holds it as it is now. With a `lineage`, a bitmap begins.
    pub fn capture(&mut self, lineage: Option<Lineage>) -> Captured {
        let captured = Captured { disk: self.clone(), is_tracked: lineage.is_some() };
        self.bitmaps.extend(lineage.map(|it| (it, Image::new(self.contents.size))));
        captured
    }
}

/// A [`GuestDisk`] at one instant.
#[derive(Debug)]
pub struct Captured {
    disk: GuestDisk,
    is_tracked: bool,
}

impl Captured {
    /// What it reads as.
    pub fn contents(&self) -> &Image {
        &self.disk.contents
    }
}

impl Disk for Captured {
    fn size(&self) -> u64 {
        self.disk.contents.size
    }

    fn zeros(&mut self, range: Range<u64>) -> io::Result<Vec<Range<u64>>> {
        self.disk.contents.zeros(range)
    }

    fn read(&mut self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.disk.contents.read(offset, bytes)
    }
}

impl CapturedDisk for Captured {
    fn changes(&mut self, since: Lineage) -> Changes {
        let bitmap = self.disk.bitmaps.iter().find(|(lineage, _)| *lineage == since);
        bitmap.map_or(Changes::Unknown, |(_, it)| Changes::Within(it.data(0..it.size)))
    }

    fn is_tracked(&self) -> bool {
        self.is_tracked
    }
}
