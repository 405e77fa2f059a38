//! Copies what a running guest writes, as it was at one instant, where nothing can capture its disks.
//!
//! The guest's writes are recorded in *periods*. Those of each ended period are read while the guest goes on, so that
//! ever fewer are left. The copy equals the disks if no write completes while those of the current period are read. A
//! guest that never rests has its writes held back for that long. The work follows the changes since the last copy.

mod brake;
mod layer;

use std::{io, mem, ops::Range};

pub use self::{
    brake::Brake,
    layer::{BLOCK_BYTES, Extents, Layer, Scratch},
};
use crate::{disks::Disk, ranges::length};

/// A further period would not make it much quicker to read so little.
const FEW_BYTES: u64 = 4 << 20;

/// Ordered ranges for each disk.
pub type Written = Vec<Vec<Range<u64>>>;

/// All disks of a running guest. A write counts from when it is complete.
pub trait RunningDisks {
    /// It reads as the disk is at that moment.
    type Disk: Disk;

    /// Always in the same order.
    fn disks(&mut self) -> &mut [Self::Disk];

    /// What has been written in the current period.
    fn written(&mut self) -> io::Result<Written>;

    /// Begins another period, and gives what was written in the last. `None` if that is not possible now.
    fn next_period(&mut self) -> io::Result<Option<Written>>;

    /// Begins to watch for writes.
    fn watch(&mut self) -> io::Result<()>;

    /// Whether nothing has been written since [`Self::watch`].
    fn is_untouched(&mut self) -> io::Result<bool>;

    /// Makes further writes wait. A few may still complete.
    fn hold(&mut self) -> io::Result<()>;

    /// Whether the writes have waited for as long as they may.
    fn is_overdue(&self) -> bool;

    /// Ends [`Self::hold`], even one that has failed.
    fn release(&mut self) -> io::Result<()>;
}

/// The source's end.
#[derive(Debug)]
pub struct Follower<S> {
    /// Of ended periods.
    unread: Written,
    /// What has been read since the layers were last cleared.
    layers: Vec<Layer<S>>,
}

impl<S: Scratch> Follower<S> {
    /// Takes an empty layer for each disk, and what was written before the current period.
    pub fn new(layers: Vec<Layer<S>>, earlier: Written) -> Self {
        Self { unread: earlier, layers }
    }

    /// Gives layers that turn the previous instant into a new one. They are to be cleared when they have been sent.
    /// `None` if the guest has left no gap for that.
    ///
    /// # Errors
    /// The follower is of no further use.
    pub fn capture(
        &mut self,
        guest: &mut impl RunningDisks,
        may_hold: bool,
    ) -> io::Result<Option<&mut [Layer<S>]>> {
        let mut is_complete = self.catch_up(guest)? || self.read_in_gap(guest, false)?;
        if !is_complete && may_hold {
            let read = guest.hold().and_then(|()| self.read_while_held(guest));
            guest.release()?;
            is_complete = read?;
        }
        Ok(is_complete.then_some(&mut self.layers))
    }

    /// Ends periods while they get much shorter. True if nothing is left to read.
    fn catch_up(&mut self, guest: &mut impl RunningDisks) -> io::Result<bool> {
        let mut previous_bytes = None;
        loop {
            let unread = mem::take(&mut self.unread);
            self.read(guest, &unread, false)?;
            let bytes: u64 = guest.written()?.iter().map(|it| length(it)).sum();
            if bytes == 0 || previous_bytes.is_some_and(|it| bytes <= FEW_BYTES || bytes > it / 2) {
                return Ok(bytes == 0);
            }
            let Some(ended) = guest.next_period()? else { return Ok(false) };
            (self.unread, previous_bytes) = (ended, Some(bytes));
        }
    }

    fn read_while_held(&mut self, guest: &mut impl RunningDisks) -> io::Result<bool> {
        while !guest.is_overdue() {
            if self.read_in_gap(guest, true)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Reads the current period's writes. False if another one has come in between.
    fn read_in_gap(&mut self, guest: &mut impl RunningDisks, is_held: bool) -> io::Result<bool> {
        guest.watch()?;
        let written = guest.written()?;
        Ok(self.read(guest, &written, is_held)? && guest.is_untouched()?)
    }

    /// False if it has stopped so that the guest can write again.
    fn read(
        &mut self,
        guest: &mut impl RunningDisks,
        written: &Written,
        is_held: bool,
    ) -> io::Result<bool> {
        for (index, (layer, ranges)) in self.layers.iter_mut().zip(written).enumerate() {
            for range in ranges {
                for piece in layer.note_zeros(&mut guest.disks()[index], range)? {
                    if is_held && guest.is_overdue() {
                        return Ok(false);
                    }
                    layer.read_from(&mut guest.disks()[index], piece)?;
                }
            }
        }
        Ok(true)
    }
}
