//! Both ends of one VM's rounds. Ranges are copied without their hashes, which `exchange` tests.

use std::{collections::VecDeque, time::Duration};

use lifeboat_replica::{
    blocks::OPEN_BATCHES,
    disks::{Disk as _, WritableDisk},
    memory::{Cached, Captured, GuestDisk},
    position::{Checkpoints, Lineage, Position},
    ranges::length,
    round::{Batch, Opening, Outcome, Round, Start, Task},
    verification::Verification,
};

use crate::MIB;

/// Bytes a second that a disk reads.
const READ_RATE: u64 = 200 * MIB;

pub(crate) struct Disk {
    pub(crate) guest: GuestDisk,
    pub(crate) is_tracked: bool,
    pub(crate) copy: Cached,
    /// Whether the copy has damage that no round has repaired.
    pub(crate) is_rotten: bool,
    stored: Position,
    reached: Position,
    /// That of the recovery point, until a round writes to the copy.
    data_end: Option<u64>,
}

#[derive(Default)]
pub(crate) struct Vm {
    pub(crate) disks: Vec<Disk>,
    pub(crate) verification: Verification,
    pub(crate) point_ms: Option<u64>,
    pub(crate) read_bytes: u64,
    /// The data that has been read since a position was last stored.
    pub(crate) unstored_bytes: u64,
    captures: Lineage,
}

/// A round that runs.
pub(crate) struct Run {
    pub(crate) elapsed: Duration,
    began_ms: u64,
    lineage: Lineage,
    round: Round,
    captured: Vec<Captured>,
    leg: Option<(Opening, u64, Checkpoints)>,
    open: VecDeque<Batch>,
}

impl Vm {
    pub(crate) fn new(sizes: &[u64]) -> Self {
        let disk = |size: &u64| Disk {
            guest: GuestDisk::new(*size),
            is_tracked: true,
            copy: Cached::new(*size),
            is_rotten: false,
            stored: Position::default(),
            reached: Position::default(),
            data_end: None,
        };
        Self { disks: sizes.iter().map(disk).collect(), ..Self::default() }
    }

    pub(crate) fn begin(&mut self, now_ms: u64, task: Task) -> Run {
        if task.restarts_verification {
            self.verification.restart();
        }
        self.captures += 1;
        let (mut starts, mut captured) = (Vec::new(), Vec::new());
        for (index, disk) in self.disks.iter_mut().enumerate() {
            disk.guest.keep_bitmaps(|it| disk.stored.lineages().any(|needed| needed == it));
            let (mut start, contents) =
                (Start::choose([disk.stored], &disk.guest.known()), disk.guest.contents());
            start.data_bytes = length(&contents.data(0..contents.size()));
            (start.copy_end, start.verified) =
                (disk.data_end, self.verification.cursor(name(index)));
            starts.push(start);
            captured.push(disk.guest.capture(Some(self.captures).filter(|_| disk.is_tracked)));
        }
        let round = Round::begin(self.captures, task, &starts, &mut captured).unwrap();
        let (elapsed, lineage, open) = (Duration::ZERO, self.captures, VecDeque::new());
        Run { elapsed, began_ms: now_ms, lineage, round, captured, leg: None, open }
    }

    /// Gets one batch to the replica, at so many bytes a second. Returns the outcome at the round's end.
    pub(crate) fn step(&mut self, slot: &mut Option<Run>, rate: u64) -> Option<Outcome> {
        let run = slot.as_mut().unwrap();
        if run.leg.is_none() {
            let Some(opening) = run.round.next_leg(run.elapsed) else {
                return Some(self.finish(slot.take().unwrap()));
            };
            let disk = &mut self.disks[opening.disk];
            (disk.stored, disk.reached, disk.data_end) = (opening.from, opening.from, None);
            run.leg = Some((opening, 0, Checkpoints::default()));
        }
        let (opening, differed, checkpoints) = run.leg.as_mut().unwrap();
        let (disk, captured) = (&mut self.disks[opening.disk], &mut run.captured[opening.disk]);
        while run.open.len() < OPEN_BATCHES
            && let Some(batch) = run.round.next_batch(run.elapsed, captured).unwrap()
        {
            self.read_bytes += length(&batch.data);
            self.unstored_bytes += batch.reaches.map_or(0, |_| length(&batch.data));
            run.open.push_back(batch);
        }
        let Some(batch) = run.open.pop_front() else {
            disk.copy.flush().unwrap();
            (disk.stored, self.unstored_bytes) = (disk.reached, 0);
            run.round.end_leg(*differed);
            run.leg = None;
            return None;
        };
        let mut copy = |range| disk.copy.contents.copy_from(captured.contents(), range);
        let sent: u64 = batch.data.iter().cloned().map(&mut copy).sum();
        *differed += sent + batch.zeros.iter().cloned().map(copy).sum::<u64>();
        disk.reached = batch.reaches.unwrap_or(disk.reached);
        if checkpoints.is_due_after(length(&batch.data)) && batch.reaches.is_some() {
            disk.copy.flush().unwrap();
            disk.stored = disk.reached;
            self.unstored_bytes = run.open.iter().map(|it| length(&it.data)).sum();
        }
        let micros = (sent * 1_000_000 / rate).max(length(&batch.data) * 1_000_000 / READ_RATE);
        run.elapsed += Duration::from_micros(micros + 100);
        None
    }

    fn finish(&mut self, run: Run) -> Outcome {
        let mut outcome = run.round.finish();
        let now_ms = run.began_ms + run.elapsed.as_millis() as u64;
        self.verification.note(now_ms, (0..self.disks.len()).map(name), &mut outcome);
        for ((disk, captured), found) in
            self.disks.iter_mut().zip(&run.captured).zip(&outcome.disks)
        {
            if outcome.is_point {
                disk.is_rotten &= disk.copy.contents != *captured.contents();
                assert!(
                    disk.is_rotten || disk.copy.contents == *captured.contents(),
                    "the point of {} ms differs from its capture",
                    run.began_ms
                );
                (disk.stored, disk.data_end) = (Position::at(run.lineage), found.data_end);
                (disk.reached, self.point_ms) = (disk.stored, Some(run.began_ms));
            }
        }
        outcome
    }

    /// The replica's host notices that the round has ended.
    pub(crate) fn cut_link(&mut self) {
        for disk in &mut self.disks {
            disk.copy.flush().unwrap();
            disk.stored = disk.reached;
        }
        self.unstored_bytes = 0;
    }

    /// The replica's host loses power. Of its cache, what lies beyond this part of a disk survives.
    pub(crate) fn cut_power(&mut self, sixteenths: u64) {
        for disk in &mut self.disks {
            disk.copy.cut_power(disk.copy.size() / 16 * sixteenths..disk.copy.size());
            disk.reached = disk.stored;
        }
        self.unstored_bytes = 0;
    }

    /// Runs a whole round, and returns its duration too.
    pub(crate) fn run(&mut self, task: Task, rate: u64) -> (Outcome, Duration) {
        let mut slot = Some(self.begin(0, task));
        loop {
            let elapsed = slot.as_ref().unwrap().elapsed;
            if let Some(outcome) = self.step(&mut slot, rate) {
                return (outcome, elapsed);
            }
        }
    }
}

fn name(index: usize) -> &'static str {
    ["vda", "vdb", "vdc", "vdd"][index]
}
