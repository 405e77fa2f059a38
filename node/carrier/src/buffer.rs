//! Buffers for blocks and frames, which are reused.
//!
//! The allocator returns large blocks to the kernel, and faulting their pages in again costs more than encrypting them.

use std::{
    ops::{Deref, DerefMut},
    sync::{Mutex, MutexGuard},
};

use tokio_util::bytes::{BufMut, buf::Limit};

/// Room before the bytes, so that a block becomes a frame without a copy.
const HEADROOM: usize = 32;
/// Room in each class for the headroom, a checksum, and what compression can add.
const SPARE_BYTES: usize = 2048;
/// The sizes that are reused. The allocator handles smaller ones well.
const CLASSES: [usize; 5] = [16 << 10, 32 << 10, 64 << 10, 128 << 10, 256 << 10];
/// The most that is kept unused in each class.
const KEPT_BYTES: usize = 32 << 20;

static UNUSED: [Mutex<Vec<Vec<u8>>>; CLASSES.len()] =
    [const { Mutex::new(Vec::new()) }; CLASSES.len()];

/// Bytes that can grow at both ends. Dropping it keeps its memory for the next one.
#[derive(Debug, Default)]
pub(crate) struct Buffer {
    bytes: Vec<u8>,
    start: usize,
}

impl Buffer {
    /// An empty buffer with room for `length` bytes, a frame's header and a checksum.
    pub(crate) fn with_capacity(length: usize) -> Self {
        let needed = length + 2 * HEADROOM;
        let class = CLASSES.iter().position(|size| needed <= size + SPARE_BYTES);
        let mut bytes = match class.filter(|_| length > CLASSES[0] / 2) {
            Some(class) => {
                let reused = unused(class).pop();
                reused.unwrap_or_else(|| Vec::with_capacity(CLASSES[class] + SPARE_BYTES))
            }
            None => Vec::with_capacity(needed),
        };
        bytes.clear();
        bytes.resize(HEADROOM, 0);
        Self { bytes, start: HEADROOM }
    }

    pub(crate) fn zeroed(length: usize) -> Self {
        let mut buffer = Self::with_capacity(length);
        buffer.bytes.resize(HEADROOM + length, 0);
        buffer
    }

    pub(crate) fn prepend(&mut self, bytes: &[u8]) {
        match self.start.checked_sub(bytes.len()) {
            Some(start) => {
                self.bytes[start..self.start].copy_from_slice(bytes);
                self.start = start;
            }
            None => drop(self.bytes.splice(self.start..self.start, bytes.iter().copied())),
        }
    }

    pub(crate) fn append(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Lets a read append up to `length` bytes.
    pub(crate) fn spare(&mut self, length: usize) -> Limit<&mut Vec<u8>> {
        (&mut self.bytes).limit(length)
    }

    pub(crate) fn truncate(&mut self, length: usize) {
        self.bytes.truncate(self.start + length);
    }

    /// Removes and returns the bytes from `at` on.
    pub(crate) fn split_off(&mut self, at: usize) -> Vec<u8> {
        self.bytes.split_off(self.start + at)
    }

    /// Moves to a smaller buffer if most of this one is unused. Windows count bytes, and must also bound memory.
    pub(crate) fn shrink(&mut self) {
        if self.len() + SPARE_BYTES < self.bytes.capacity() / 3 {
            *self = Self::from(&self[..]);
        }
    }
}

/// Frees the buffers that nothing uses.
pub(crate) fn free_unused() {
    (0..CLASSES.len()).for_each(|class| drop(std::mem::take(&mut *unused(class))));
}

fn unused(class: usize) -> MutexGuard<'static, Vec<Vec<u8>>> {
    UNUSED[class].lock().expect("nothing panics under this lock")
}

impl Drop for Buffer {
    fn drop(&mut self) {
        let capacity = self.bytes.capacity();
        if let Some(class) = CLASSES.iter().position(|size| size + SPARE_BYTES == capacity) {
            let mut unused = unused(class);
            if unused.len() < KEPT_BYTES / CLASSES[class] {
                unused.push(std::mem::take(&mut self.bytes));
            }
        }
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[self.start..]
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.bytes[self.start..]
    }
}

impl From<&[u8]> for Buffer {
    fn from(bytes: &[u8]) -> Self {
        let mut buffer = Self::with_capacity(bytes.len());
        buffer.append(bytes);
        buffer
    }
}

impl From<Vec<u8>> for Buffer {
    fn from(bytes: Vec<u8>) -> Self {
        Self { bytes, start: 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_becomes_a_frame_in_place() {
        for length in [1, 9_000, 65_536, 262_144] {
            let mut buffer = Buffer::from(&vec![7; length][..]);
            let address = buffer.as_ptr();
            buffer.prepend(&[1; 32]);
            buffer.append(&[2; 8]);
            assert_eq!(buffer[32..].as_ptr(), address);
            assert!(*buffer == [vec![1; 32], vec![7; length], vec![2; 8]].concat());
        }
    }

    #[test]
    fn bytes_without_headroom_can_be_prefixed_too() {
        let mut buffer = Buffer::from(vec![3, 4]);
        buffer.prepend(&[1, 2]);
        assert_eq!(*buffer, [1, 2, 3, 4]);
    }

    #[test]
    fn a_reused_buffer_shows_nothing_of_its_last_use() {
        drop(Buffer::from(&[7; 30_000][..]));
        assert!(*Buffer::zeroed(30_000) == [0; 30_000]);
        assert!(Buffer::with_capacity(30_000).is_empty());
    }

    #[test]
    fn a_few_bytes_do_not_keep_a_large_buffer() {
        let mut buffer = Buffer::with_capacity(262_144);
        buffer.append(b"few");
        buffer.shrink();
        assert_eq!((&buffer[..], buffer.bytes.capacity() < 100), (&b"few"[..], true));
    }
}
