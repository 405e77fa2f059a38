//! Writes batches to the images that the arriving guest will use. Its QEMU does not use them before it resumes.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    ops::Range,
};

use lifeboat_replica::{
    disks::{Disk, WritableDisk},
    live::{self, Kind, Update},
};

use crate::files::{channel::FileChannel, export::Export, nbd::Nbd};

/// Is told of all that the batches change.
pub(crate) trait Observer {
    /// `bytes` are `None` for zeros.
    fn written(&mut self, disk: usize, range: Range<u64>, bytes: Option<&[u8]>);

    /// A batch is durable. `is_instant`: the copies are as the disks were at one instant.
    fn ended(&mut self, is_instant: bool);
}

/// Returns after the last batch, or when the channel is closed. `copies` are by the index of their item.
pub(crate) fn receive(
    channel: &FileChannel,
    mut copies: BTreeMap<usize, Export>,
    observer: &mut impl Observer,
) -> io::Result<()> {
    let (mut bytes, mut unflushed) = (Vec::new(), BTreeSet::new());
    loop {
        let update = match live::receive(channel, &mut bytes) {
            Err(_) if !channel.is_intact() => return Ok(()),
            received => received?,
        };
        if let Some(disk) = update.disk() {
            let unknown = || io::Error::other("the source sent changes of another disk");
            let copy = &mut copies.get_mut(&disk).ok_or_else(unknown)?.nbd;
            update.apply(&bytes, &mut Observed { copy, disk, observer })?;
            unflushed.insert(disk);
            continue;
        }
        let mut written = copies.iter_mut().filter(|(disk, _)| unflushed.remove(*disk));
        written.try_for_each(|(_, copy)| copy.nbd.flush())?;
        if update == Update::End(Kind::Last) {
            // QEMU can take the images over only once they are closed.
            drop(copies);
            return channel.send(&());
        }
        observer.ended(update == Update::End(Kind::Instant));
        channel.send(&())?;
    }
}

struct Observed<'a, O> {
    copy: &'a mut Nbd,
    disk: usize,
    observer: &'a mut O,
}

impl<O> Disk for Observed<'_, O> {
    fn size(&self) -> u64 {
        self.copy.size()
    }

    fn zeros(&mut self, range: Range<u64>) -> io::Result<Vec<Range<u64>>> {
        self.copy.zeros(range)
    }

    fn read(&mut self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.copy.read(offset, bytes)
    }
}

impl<O: Observer> WritableDisk for Observed<'_, O> {
    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.observer.written(self.disk, offset..offset + bytes.len() as u64, Some(bytes));
        self.copy.write(offset, bytes)
    }

    fn write_zeros(&mut self, offset: u64, length: u64) -> io::Result<()> {
        self.observer.written(self.disk, offset..offset + length, None);
        self.copy.write_zeros(offset, length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.copy.flush()
    }
}
