//! The disks in memory pass the suite that QEMU's pass.

use std::ops::Range;

use lifeboat_replica::{
    disks::CapturedDisk,
    memory::{Cached, GuestDisk},
    position::Lineage,
    suite::{self, Guest, SIZE},
};

struct InMemory(GuestDisk, Lineage);

impl Guest for InMemory {
    fn write(&mut self, range: Range<u64>, byte: u8) {
        self.0.write(range, suite::word(byte));
    }

    fn capture(
        &mut self,
        _: Option<Lineage>,
        kept: &[Lineage],
        during: &mut dyn FnMut(&mut Self, &mut dyn CapturedDisk, Lineage),
    ) {
        self.1 += 1;
        self.0.keep_bitmaps(|it| kept.contains(&it));
        let (mut disk, lineage) = (self.0.capture(Some(self.1)), self.1);
        during(self, &mut disk, lineage);
    }
}

#[test]
fn a_guest_in_memory_conforms() {
    suite::check_guest(&mut InMemory(GuestDisk::new(SIZE), 0));
}

#[test]
fn a_copy_in_memory_conforms() {
    suite::check_copy(Cached::new(SIZE), |mut disk| {
        disk.contents.fill(0..SIZE, 7);
        disk.cut_power(0..0);
        disk
    });
}
