//! Reads what a round will send before any of it is sent, so that its capture can end while the link is busy.
//!
//! A capture holds up an administrator's work on the VM. It should therefore last as long as the disk needs, and not
//! as long as the link does.

use std::{io, ops::Range, time::Duration};

use super::{Kind, Round};
use crate::disks::Disk;

/// How long a round reads ahead, unless only a longer capture can make a recovery point.
pub const READS_FOR: Duration = Duration::from_secs(3);
/// The data that is read between two looks at the time.
const PIECE_BYTES: u64 = 1 << 20;

/// A captured disk that can keep data for the time after its capture.
pub trait BufferedDisk: Disk {
    /// Lets this range be read after the capture has ended. False if there is no room for it.
    fn buffer(&mut self, range: Range<u64>) -> io::Result<bool>;
}

impl Round {
    /// Buffers the round's data. Call it at most once, before the first leg. `elapsed` is the age of the capture.
    ///
    /// Returns whether the capture may end now. The round then reads only what is buffered, and pauses after that.
    pub fn read_ahead(
        &mut self,
        disks: &mut [impl BufferedDisk],
        elapsed: impl Fn() -> Duration,
    ) -> io::Result<bool> {
        let slice_bytes = self.task.earlier.slice_bytes.filter(|_| !self.can_complete);
        let (mut bytes, mut verifying, mut has_begun) = (0, None, false);
        for index in 0..self.legs.len() {
            let is_needed = self.needs_all_of(index);
            let leg = &mut self.legs[index];
            let (kind, disk) = (leg.kind, &mut disks[leg.disk]);
            let (began, before) = match kind {
                Kind::Verification => *verifying.get_or_insert((elapsed(), bytes)),
                _ => (Duration::ZERO, 0),
            };
            let goes_on = |bytes: u64| match kind {
                Kind::Verification => {
                    bytes - before < self.task.verify_bytes
                        && elapsed() < READS_FOR.min(began.saturating_add(self.task.verify_within))
                }
                Kind::Changes if is_needed => true,
                _ => elapsed() < READS_FOR && slice_bytes.is_none_or(|most| bytes < most),
            };
            let mut end = leg.extents.cursor();
            let is_buffered = loop {
                let Some(piece) = leg.extents.next_data(disk, end, PIECE_BYTES)? else {
                    break true;
                };
                end = piece.start;
                if has_begun && !goes_on(bytes) || !disk.buffer(piece.clone())? {
                    break false;
                }
                has_begun = true;
                (end, bytes) = (piece.end, bytes + piece.end - piece.start);
            };
            if is_buffered {
                continue;
            }
            if is_needed || !has_begun {
                return Ok(false);
            }
            leg.extents.stop_at(end);
            break;
        }
        Ok(true)
    }

    /// Whether pausing within this leg would keep the VM from ever getting a recovery point.
    fn needs_all_of(&self, index: usize) -> bool {
        let leg = &self.legs[index];
        !self.task.may_pause
            || leg.kind != Kind::Verification
                && self.has_only_changes()
                && (self.is_stagnant || leg.pass.is_none())
    }
}
