//! Fills a new replica from a similar disk while it is being compared, so that only the differences are sent.

use std::{io, ops::Range};

use super::{BLOCK_BYTES, is_zero};
use crate::disks::{Disk, WritableDisk};

/// A copy that takes each range from a guess just before the range is first read.
///
/// It serves one leg of a full comparison. Whatever a leg reads is corrected before any position stands for it.
pub struct Guessing<'a, D, G, A> {
    copy: &'a mut D,
    /// `None` once it has failed.
    guess: Option<&'a mut G>,
    /// Is told how many bytes are about to be taken from the guess.
    admit: A,
    /// The end of what has been read.
    end: u64,
}

impl<'a, D: WritableDisk, G: Disk, A: FnMut(u64) -> io::Result<()>> Guessing<'a, D, G, A> {
    /// The guess is only read, and may have any size.
    pub fn new(copy: &'a mut D, guess: &'a mut G, admit: A) -> Self {
        Self { copy, guess: Some(guess), admit, end: 0 }
    }

    /// `bytes` are what the copy has at that offset.
    fn take_guess(&mut self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let Some(guess) = &mut self.guess else { return Ok(()) };
        let mut guessed = vec![0; bytes.len().min(guess.size().saturating_sub(offset) as usize)];
        if !guessed.is_empty() && guess.read(offset, &mut guessed).is_err() {
            self.guess = None;
            return Ok(());
        }
        // Where the copy's backing image has the same, it needs nothing of its own.
        let blocks = guessed.chunks(BLOCK_BYTES).zip(bytes.chunks(BLOCK_BYTES));
        let differs = Vec::from_iter(blocks.map(|(new, old)| new != old && !is_zero(new)));
        (self.admit)((differs.iter().filter(|it| **it).count() * BLOCK_BYTES) as u64)?;
        let mut start = 0;
        for run in differs.chunk_by(PartialEq::eq) {
            let range = start..guessed.len().min(start + run.len() * BLOCK_BYTES);
            start = range.end;
            if run[0] {
                self.copy.write(offset + range.start as u64, &guessed[range.clone()])?;
                bytes[range.clone()].copy_from_slice(&guessed[range]);
            }
        }
        Ok(())
    }
}

impl<D: WritableDisk, G: Disk, A: FnMut(u64) -> io::Result<()>> Disk for Guessing<'_, D, G, A> {
    fn size(&self) -> u64 {
        self.copy.size()
    }

    fn zeros(&mut self, range: Range<u64>) -> io::Result<Vec<Range<u64>>> {
        self.copy.zeros(range)
    }

    fn read(&mut self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.copy.read(offset, bytes)?;
        if offset >= self.end {
            self.end = offset + bytes.len() as u64;
            self.take_guess(offset, bytes)?;
        }
        Ok(())
    }
}

impl<D: WritableDisk, G: Disk, A: FnMut(u64) -> io::Result<()>> WritableDisk
    for Guessing<'_, D, G, A>
{
    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.copy.write(offset, bytes)
    }

    fn write_zeros(&mut self, offset: u64, length: u64) -> io::Result<()> {
        self.copy.write_zeros(offset, length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.copy.flush()
    }
}
