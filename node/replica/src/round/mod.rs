//! One round at the source: which parts of the captured disks it goes through, and when it pauses.
//!
//! Call [`Round::next_leg`], then [`Round::next_batch`] until there is none, then [`Round::end_leg`], and repeat. Each
//! batch must reach the replica in that order. `elapsed` is always the time since the first of these calls.
//! [`Round::read_ahead`] may come before them, and lets the capture end early.
//!
//! Invariants:
//! - a recovery point equals one capture on every disk;
//! - a round always goes through at least one batch, and never repeats a finished part of a pass;
//! - a first copy or a comparison pauses after about [`SLICE`], unless its disk is not tracked.

mod extents;
mod pace;
mod read_ahead;
mod start;
mod task;

use std::{collections::VecDeque, io, ops::Range, time::Duration};

pub(crate) use self::extents::end_of_unchanged_data;
use self::{extents::Extents, pace::Pace};
pub use self::{
    read_ahead::{BufferedDisk, READS_FOR},
    start::Start,
    task::{DiskOutcome, Outcome, Task, Totals},
};
use crate::{
    blocks::{BATCH_BYTES, BATCH_RANGES, CHUNK_BYTES},
    disks::{CapturedDisk, Changes, Disk},
    position::{Lineage, Pass, Position},
};

/// The time after which a round pauses, so that other VMs get their turn.
pub const SLICE: Duration = Duration::from_secs(15);
/// A round goes on if it can make a recovery point within this time. Pausing would send rewritten blocks twice.
pub const HOLD: Duration = Duration::from_secs(300);

/// What a leg goes through.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// What the guest has written.
    Changes,
    /// Everything, because the changes are unknown.
    Whole,
    /// Everything, although the copy should be equal. What differs is damage.
    Verification,
}

/// The beginning of a leg, which is one range of one disk.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Opening {
    /// The disk's index.
    pub disk: usize,
    /// What it goes through.
    pub kind: Kind,
    /// The position that the source relies on. It replaces the stored one before anything is written.
    pub from: Position,
    /// The data to go through; an estimate unless it is changes.
    pub bytes: u64,
}

/// Ranges to make equal.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Batch {
    /// These read as zeros.
    pub zeros: Vec<Range<u64>>,
    /// These must be read.
    pub data: Vec<Range<u64>>,
    /// The copy's position once this batch and those before it are written. `None` if that stays the same.
    pub reaches: Option<Position>,
}

#[derive(Debug)]
struct Leg {
    disk: usize,
    kind: Kind,
    extents: Extents,
    left_bytes: u64,
    /// The pass that it advances. `None` for a verification, and for a disk that is not tracked.
    pass: Option<Pass>,
    /// The capture of what lies beyond that pass.
    rest: Option<Lineage>,
}

impl Leg {
    fn position(&self) -> Option<Position> {
        let pass = Pass { cursor: self.extents.cursor(), ..self.pass? };
        Some(match self.extents.is_empty() {
            true => Position::at(pass.lineage),
            false => Position { rest: self.rest, pass: Some(pass) },
        })
    }
}

/// The state of one round.
#[derive(Debug)]
pub struct Round {
    task: Task,
    /// The present one first.
    legs: VecDeque<Leg>,
    positions: Vec<Position>,
    outcome: Outcome,
    pace: Pace,
    /// Whether the copies equal the capture once all legs are done.
    can_complete: bool,
    has_untracked_disk: bool,
    /// Whether earlier passes have not reduced the changes, so that only a long round can make a recovery point.
    is_stagnant: bool,
    is_paused: bool,
    has_begun: bool,
    done_bytes: u64,
    /// The last time that it has been told.
    elapsed: Duration,
    /// The data of the disks whose full comparison a later round will begin.
    later_bytes: u64,
    /// When the verification began, and the data that it has gone through.
    verifying: Option<(Duration, u64)>,
}

impl Round {
    /// Plans the round for the capture `lineage`. `starts` has one entry for each of the `disks`.
    pub fn begin(
        lineage: Lineage,
        task: Task,
        starts: &[Start],
        disks: &mut [impl CapturedDisk],
    ) -> io::Result<Self> {
        let is_resumed = |index: &usize| starts[*index].is_resumed() && disks[*index].is_tracked();
        let mut order = Vec::from_iter(0..disks.len());
        let can_complete = !task.may_pause || !order.iter().any(is_resumed);
        order.retain(|index| can_complete || is_resumed(index));
        let later = (0..disks.len()).filter(|index| !order.contains(index)).map(|it| &starts[it]);
        let later_bytes = later.filter(|it| it.since().is_none()).map(|it| it.data_bytes).sum();
        // A disk that is not tracked must be read within the round that makes the point.
        order.sort_by_key(|index| (!disks[*index].is_tracked(), starts[*index].rank));
        let outcomes = starts.iter().zip(&*disks).map(|(start, disk)| DiskOutcome {
            verified: start.verified,
            is_verified: start.verified >= disk.size(),
            data_end: None,
        });
        let mut round = Self {
            outcome: Outcome {
                totals: task.earlier,
                disks: outcomes.collect(),
                ..Outcome::default()
            },
            task,
            legs: VecDeque::new(),
            positions: starts.iter().map(|it| it.position).collect(),
            pace: Pace::default(),
            can_complete,
            has_untracked_disk: disks.iter().any(|it| !it.is_tracked()),
            is_stagnant: false,
            is_paused: false,
            has_begun: false,
            done_bytes: 0,
            elapsed: Duration::ZERO,
            later_bytes,
            verifying: None,
        };
        for index in order {
            round.plan_disk(lineage, index, &starts[index], &mut disks[index])?;
        }
        if can_complete {
            round.judge_backlog();
            round.plan_verification(starts, disks);
        }
        Ok(round)
    }

    fn plan_disk(
        &mut self,
        lineage: Lineage,
        index: usize,
        start: &Start,
        disk: &mut impl CapturedDisk,
    ) -> io::Result<()> {
        let changes = start.since().map_or(Changes::Unknown, |since| disk.changes(since));
        let (size, is_tracked, mut from) = (disk.size(), disk.is_tracked(), start.position);
        if changes == Changes::Unknown {
            from = Position::default();
            self.outcome.has_lost_changes |= start.since().is_some();
        } else if self.can_complete && from.rest.is_some() {
            // A capture gives the changes since only one earlier capture. The older one covers both parts.
            from.pass = None;
        }
        self.positions[index] = from;
        let begins = Pass { lineage, cursor: 0, done_bytes: 0 };
        let pass = from.pass.unwrap_or(begins);
        let mut parts = vec![(pass.cursor.min(size)..size, pass, from.rest)];
        if self.can_complete && from.pass.is_some() {
            parts.push((0..pass.cursor.min(size), begins, Some(pass.lineage)));
        }
        for (range, pass, rest) in parts {
            let is_all = range == (0..size);
            let (extents, data_end) = match &changes {
                _ if rest.is_none() => (Extents::whole(range), Some(0)),
                Changes::Within(dirty) => {
                    let copy_end = start.copy_end.filter(|_| is_all).unwrap_or(size).min(size);
                    let (extents, data_end) = Extents::changed(disk, dirty, range, copy_end)?;
                    (extents, Some(data_end))
                }
                _ => (Extents::default(), start.copy_end),
            };
            self.outcome.disks[index].data_end = data_end.filter(|_| is_all);
            let (kind, left_bytes) = match rest {
                Some(_) => (Kind::Changes, extents.mapped_bytes()),
                None => (Kind::Whole, start.data_bytes.saturating_sub(pass.done_bytes)),
            };
            // The end of an unfinished pass is sent even without changes, so that the position says so.
            if !extents.is_empty() || from.pass.is_some() || kind == Kind::Whole {
                let pass = Some(pass).filter(|_| is_tracked);
                self.legs.push_back(Leg { disk: index, kind, extents, left_bytes, pass, rest });
            }
        }
        Ok(())
    }

    /// Each round that pauses gets at least one disk through its pass, the one that is furthest behind.
    fn judge_backlog(&mut self) {
        let tracked = || self.legs.iter().filter(|it| it.pass.is_some());
        if tracked().all(|it| it.kind == Kind::Changes) {
            let bytes: u64 = tracked().map(|it| it.left_bytes).sum();
            let before = self.task.backlogs.iter().rev().nth(tracked().count().saturating_sub(1));
            self.is_stagnant = before.is_some_and(|before| bytes >= before / 4 * 3);
            self.outcome.backlog_bytes = Some(bytes);
        }
    }

    fn plan_verification(&mut self, starts: &[Start], disks: &[impl Disk]) {
        for (index, (start, disk)) in starts.iter().zip(disks).enumerate() {
            let is_compared = self.legs.iter().any(|it| it.disk == index && it.kind == Kind::Whole);
            if self.task.verify_bytes > 0 && start.verified < disk.size() && !is_compared {
                self.legs.push_back(Leg {
                    disk: index,
                    kind: Kind::Verification,
                    extents: Extents::whole(start.verified..disk.size()),
                    left_bytes: 0,
                    pass: None,
                    rest: None,
                });
            }
        }
    }

    /// An estimate of the data that is left until a recovery point.
    pub fn left_bytes(&self) -> u64 {
        self.later_bytes + self.legs.iter().map(|it| it.left_bytes).sum::<u64>()
    }

    /// `None` once the round is over.
    pub fn next_leg(&mut self, elapsed: Duration) -> Option<Opening> {
        let &Leg { disk, kind, left_bytes, .. } = self.legs.front()?;
        if kind == Kind::Verification {
            self.verifying.get_or_insert((elapsed, 0));
        }
        let opening = Opening { disk, kind, from: self.positions[disk], bytes: left_bytes };
        self.goes_on(elapsed).then_some(opening)
    }

    /// The next batch of the present leg, whose `disk` this must be. `None` at the leg's end, and if the round pauses.
    pub fn next_batch(
        &mut self,
        elapsed: Duration,
        disk: &mut impl Disk,
    ) -> io::Result<Option<Batch>> {
        let is_done = |leg: &Leg| {
            leg.extents.is_empty() && leg.position().is_none_or(|it| it == self.positions[leg.disk])
        };
        if self.legs.front().is_none_or(is_done) || !self.goes_on(elapsed) {
            return Ok(None);
        }
        let most_bytes =
            if self.task.may_pause { self.pace.batch_bytes(elapsed) } else { BATCH_BYTES };
        let (leg, mut batch, mut bytes) = (&mut self.legs[0], Batch::default(), 0);
        leg.extents.map_more(disk)?;
        // A range is sent as chunks.
        while batch.data.len() + batch.zeros.len()
            < BATCH_RANGES - (BATCH_BYTES / CHUNK_BYTES) as usize
            && let Some(extent) = leg.extents.take(most_bytes - bytes)
        {
            if extent.is_zero {
                batch.zeros.push(extent.range);
            } else {
                bytes += extent.range.end - extent.range.start;
                batch.data.push(extent.range);
            }
        }
        leg.left_bytes = leg.left_bytes.saturating_sub(bytes);
        leg.pass.iter_mut().for_each(|pass| pass.done_bytes += bytes);
        batch.reaches = leg.position();
        self.positions[leg.disk] = batch.reaches.unwrap_or(self.positions[leg.disk]);

        let found = &mut self.outcome.disks[leg.disk];
        if let Some((end, last)) = found.data_end.as_mut().zip(batch.data.last()) {
            *end = last.end.max(*end);
        }
        if leg.kind == Kind::Verification || leg.kind == Kind::Whole && leg.extents.is_empty() {
            (found.verified, found.is_verified) = (leg.extents.cursor(), leg.extents.is_empty());
        }
        self.verifying.iter_mut().for_each(|(_, verified)| *verified += bytes);
        self.pace.note_batch(bytes);
        (self.done_bytes, self.has_begun) = (self.done_bytes + bytes, true);
        Ok(Some(batch))
    }

    /// The replica's host has confirmed the present leg, in which so many bytes differed.
    pub fn end_leg(&mut self, differed_bytes: u64) {
        let Some(leg) = self.legs.front() else { return };
        self.outcome.totals.sent_bytes += differed_bytes;
        self.outcome.totals.compared |= leg.kind == Kind::Whole;
        if leg.kind == Kind::Verification {
            self.outcome.repaired_bytes += differed_bytes;
        }
        if !self.is_paused {
            self.legs.pop_front();
        }
    }

    /// Once it has said no, it stays so.
    fn goes_on(&mut self, elapsed: Duration) -> bool {
        let goes_on = match self.verifying {
            Some((began, bytes)) => {
                bytes < self.task.verify_bytes && elapsed - began < self.task.verify_within
            }
            None => {
                !self.task.may_pause || !self.has_begun || elapsed < SLICE || self.holds(elapsed)
            }
        };
        self.is_paused |= !goes_on || self.legs.front().is_some_and(|it| it.extents.has_stopped());
        self.elapsed = elapsed;
        !self.is_paused
    }

    /// Whether it can make a recovery point without going through the whole of a tracked disk.
    fn has_only_changes(&self) -> bool {
        self.can_complete
            && self.legs.iter().all(|it| it.pass.is_none() || it.kind == Kind::Changes)
    }

    /// Whether the round goes on beyond its slice, to make a recovery point.
    fn holds(&self, elapsed: Duration) -> bool {
        let mut tracked = self.legs.iter().filter(|it| it.pass.is_some());
        let left_bytes = tracked.clone().map(|it| it.left_bytes).sum::<u64>();
        let ends_in_time = elapsed.as_millis() * u128::from(self.done_bytes + left_bytes)
            <= HOLD.as_millis() * u128::from(self.done_bytes);
        self.has_only_changes()
            && !tracked.any(|it| it.extents.stops_early())
            && (left_bytes == 0 || ends_in_time || self.is_stagnant)
    }

    /// Call it when [`Self::next_leg`] has given none.
    pub fn finish(self) -> Outcome {
        let is_equal =
            self.can_complete && self.legs.iter().all(|it| it.kind == Kind::Verification);
        let spares_point = self.task.may_pause
            && self.task.only_verifies
            && !self.has_untracked_disk
            && self.outcome.repaired_bytes == 0;
        let slice_bytes = (u128::from(self.done_bytes) * SLICE.as_millis())
            .checked_div(self.elapsed.as_millis())
            .and_then(|it| it.try_into().ok());
        Outcome {
            totals: Totals { slice_bytes, ..self.outcome.totals },
            is_point: is_equal && !spares_point,
            is_behind: !is_equal,
            backlog_bytes: self.outcome.backlog_bytes.filter(|_| !is_equal),
            ..self.outcome
        }
    }
}
