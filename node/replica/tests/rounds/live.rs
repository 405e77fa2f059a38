//! Batches bring a copy up to date, whatever the guest has done to its disk.

use std::io;

use lifeboat_replica::{
    disks::{Disk, WritableDisk},
    live::{self, BLOCK_BYTES, Layer, Scratch, Update},
    memory::{Cached, Image},
    ranges::union,
};

use crate::{GIB, MIB, Random};

/// The second is not a multiple of a block.
const SIZES: [u64; 2] = [4096 * GIB, 2 * MIB + 512];

#[derive(Default)]
struct Memory(Vec<u8>);

impl Scratch for Memory {
    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let end = offset as usize + bytes.len();
        self.0.resize(self.0.len().max(end), 0);
        self.0[offset as usize..end].copy_from_slice(bytes);
        Ok(())
    }

    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        bytes.copy_from_slice(&self.0[offset as usize..][..bytes.len()]);
        Ok(())
    }

    fn clear(&mut self) -> io::Result<()> {
        self.0.clear();
        Ok(())
    }
}

/// Writes or discards near the end of a disk. Gives the blocks that a bitmap would mark.
fn write(random: &mut Random, disk: &mut Image) -> Vec<std::ops::Range<u64>> {
    let size = disk.size();
    let one = |_| {
        let start = size - 512 * (1 + random.below(4000));
        let (range, word) = match random.below(20) {
            0 => (512..start, 0),
            _ => (start..size.min(start + 4096), random.below(1000)),
        };
        disk.fill(range.clone(), word);
        range.start - range.start % BLOCK_BYTES..range.end.next_multiple_of(BLOCK_BYTES).min(size)
    };
    union((0..5).map(one).collect())
}

#[test]
fn batches_and_their_layers_make_a_copy_equal_and_send_no_discarded_data() {
    for (seed, size) in (0..20).zip(SIZES.into_iter().cycle()) {
        let (mut random, mut disk) = (Random(seed), Image::new(size));
        let (mut copy, mut kept) = (Cached::new(size), Layer::new(Memory::default(), size));
        for _ in 0..10 {
            let (dirty, mut sent) = (write(&mut random, &mut disk), 0);
            let mut later = Layer::new(Memory::default(), size);
            let mut sink = |update: Update, bytes: &[u8]| {
                let range = update.apply(bytes, &mut copy)?;
                sent += bytes.len() as u64;
                match bytes {
                    [] => later.write_zeros(range.start, range.end - range.start),
                    _ => later.write(range.start, bytes),
                }
            };
            live::read(&mut disk, 0, &dirty, &mut sink).unwrap();
            assert!(copy.contents == disk && sent <= 3 * MIB, "seed {seed}: {sent}");
            kept.absorb(&mut later).unwrap();
        }
        let mut point = Cached::new(size);
        kept.write_to(&mut point).unwrap();
        assert!(point.contents == disk, "seed {seed}");
    }
}

#[test]
fn a_cut_removes_what_the_disk_has_lost_by_shrinking() {
    for size in SIZES {
        let (mut disk, mut copy) = (Image::new(size), Cached::new(size));
        for offset in [0, MIB, size - 512] {
            disk.fill(offset..offset + 512, 7);
        }
        copy.contents = disk.clone();
        disk.resize(MIB);
        disk.resize(size);
        let written = 2 * MIB..2 * MIB + 512;
        disk.fill(written.clone(), 8);
        let dirty = [written];
        Update::Cut(0, live::data_end(&mut disk, &dirty).unwrap()).apply(&[], &mut copy).unwrap();
        let mut sink = |update: Update, bytes: &[u8]| update.apply(bytes, &mut copy).map(drop);
        live::read(&mut disk, 0, &dirty, &mut sink).unwrap();
        assert!(copy.contents == disk);
    }
}

#[test]
fn updates_beyond_a_disk_and_parts_of_blocks_in_a_layer_are_refused() {
    let mut copy = Cached::new(MIB);
    copy.write(0, &[1; 512]).unwrap();
    for update in
        [Update::Zeros(0, 0, MIB + 512), Update::Zeros(0, 512, u64::MAX), Update::Cut(0, 2 * MIB)]
    {
        assert_eq!(update.apply(&[], &mut copy).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
    assert_eq!(copy.contents.data(0..MIB).len(), 1);
    let mut layer = Layer::new(Memory::default(), MIB);
    assert!(layer.write(512, &[1; 512]).is_err() && layer.write_zeros(0, 512).is_err());
}
