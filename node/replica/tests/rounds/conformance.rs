//! The disks and the storage in memory pass the suite that QEMU's pass.

use std::{io, ops::Range, path::PathBuf};

use lifeboat_replica::{
    disks::CapturedDisk,
    memory::{Cached, GuestDisk, Image, Storage},
    position::Lineage,
    storage::{Files, Images, Layer},
    suite::{self, Bench, Guest, SIZE},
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

struct Stored(Storage);

impl Bench for Stored {
    fn files(&self) -> &impl Files {
        &self.0
    }

    fn images(&self) -> &impl Images {
        &self.0
    }

    fn directory(&self) -> PathBuf {
        "/images".into()
    }

    fn create_blank(&self, image: &Layer, size: u64) -> io::Result<()> {
        self.0.create_blank(image, size)
    }

    fn write(&self, image: &Layer, range: Range<u64>, byte: u8) -> io::Result<()> {
        let mut from = Image::new(range.end);
        from.fill(range.clone(), suite::word(byte));
        self.0.put(&image.file, &from, range)
    }

    fn read(&self, chain: &[Layer]) -> io::Result<Image> {
        self.0.view(chain, 0..u64::MAX)
    }
}

#[test]
fn a_storage_in_memory_conforms() {
    suite::check_storage(&Stored(Storage::default())).unwrap();
}
