//! The checks that every implementation of the [disk](crate::disks) and [storage](crate::storage) traits must pass. Each panics on a failure.

mod storage;

use std::ops::Range;

pub use self::storage::{Bench, check_storage};
use crate::{
    disks::{CapturedDisk, Changes, Disk, WritableDisk},
    memory::Image,
    position::Lineage,
    ranges::{length, within},
};

const MIB: u64 = 1 << 20;
/// The size of the disks that the checks need.
pub const SIZE: u64 = 32 * MIB;

/// A running guest with one disk of [`SIZE`] bytes, which begins as zeros.
pub trait Guest {
    /// Fills a range with a byte. A zero trims it.
    fn write(&mut self, range: Range<u64>, byte: u8);

    /// Captures the disk, calls `during` with the capture and its lineage, and releases it. The changes since the
    /// capture `since` will be asked for, and those since the `kept` ones later.
    fn capture(
        &mut self,
        since: Option<Lineage>,
        kept: &[Lineage],
        during: &mut dyn FnMut(&mut Self, &mut dyn CapturedDisk, Lineage),
    );
}

/// A capture stays as it was, and knows the writes since each earlier capture that is still needed.
pub fn check_guest(guest: &mut impl Guest) {
    let mut expected = Image::new(SIZE);
    let steps = [(MIB..3 * MIB, 1), (8 * MIB..8 * MIB + 512, 2), (MIB..2 * MIB, 0)];
    let mut captures = Vec::<Lineage>::new();
    // The third capture goes back past the second, as after a round that was interrupted.
    for (step, since) in [None, Some(0), Some(0), Some(2)].into_iter().enumerate() {
        let (kept, mut next) = (captures.clone(), expected.clone());
        guest.capture(since.map(|it| kept[it]), &kept, &mut |guest, disk, lineage| {
            if let Some((range, byte)) = steps.get(step) {
                guest.write(range.clone(), *byte);
                next.fill(range.clone(), word(*byte));
            }
            if let Some(since) = since {
                let Changes::Within(dirty) = disk.changes(kept[since]) else {
                    panic!("capture {step} does not know its changes")
                };
                for (range, _) in &steps[since..step] {
                    assert_eq!(length(&within(&dirty, range.clone())), range.end - range.start);
                }
                assert!(length(&dirty) <= 3 * MIB, "capture {step} has too many changes");
            }
            assert!(disk.is_tracked());
            check_contents(disk, &mut expected);
            captures.push(lineage);
        });
        expected = next;
    }
}

/// A copy of [`SIZE`] bytes, which begins as zeros, reads as it was written. `reopen` must keep what was flushed.
pub fn check_copy<D: WritableDisk>(mut disk: D, reopen: impl FnOnce(D) -> D) {
    let mut expected = Image::new(SIZE);
    for (range, byte) in [(512..3 * MIB, 1), (MIB..2 * MIB, 0), (SIZE - 4096..SIZE, 2)] {
        let length = range.end - range.start;
        let written = match byte {
            0 => disk.write_zeros(range.start, length),
            _ => disk.write(range.start, &vec![byte; length as usize]),
        };
        written.expect("a write works");
        expected.fill(range, word(byte));
        check_contents(&mut disk, &mut expected);
    }
    disk.flush().expect("a flush works");
    check_contents(&mut reopen(disk), &mut expected);
}

/// The word of a range that is filled with a byte.
pub fn word(byte: u8) -> u64 {
    u64::from_le_bytes([byte; 8])
}

fn check_contents(disk: &mut (impl Disk + ?Sized), expected: &mut Image) {
    assert_eq!(disk.size(), SIZE);
    let (mut found, mut wanted) = (vec![9; MIB as usize], vec![0; MIB as usize]);
    for offset in (0..SIZE).step_by(MIB as usize) {
        let read = disk.read(offset, &mut found).and(expected.read(offset, &mut wanted));
        read.expect("a read works");
        assert!(found == wanted, "the MiB at {offset} differs");
    }
    let zeros = disk.zeros(512..SIZE - 512).expect("the disk can be mapped");
    assert_eq!(within(&zeros, 512..SIZE - 512), zeros, "only the range is mapped");
    assert!(zeros.iter().all(|it| expected.data(it.clone()).is_empty()), "data counts as zeros");
}
