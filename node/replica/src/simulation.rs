//! Both ends of one VM's rounds on disks in [memory](crate::memory), for tests and simulators.
//!
//! Ranges are copied without the exchange of their hashes. Each recovery point is checked against its capture, and one that
//! differs is a panic.

use std::{collections::VecDeque, time::Duration};

use crate::{
    blocks::OPEN_BATCHES,
    disks::{Disk as _, WritableDisk},
    memory::{Cached, Captured, GuestDisk},
    position::{Checkpoints, Lineage, Position},
    ranges::length,
    round::{Batch, Opening, Outcome, Round, Start, Task},
    verification::Verification,
};

/// Bytes a second that a disk reads.
const READ_RATE: u64 = 200 << 20;

const IN_MEMORY: &str = "a disk in memory cannot fail";

/// One disk and its replica.
#[derive(Debug)]
pub struct Disk {
    /// At the source.
    pub guest: GuestDisk,
    /// Whether captures begin a bitmap.
    pub is_tracked: bool,
    /// At the replica's host.
    pub copy: Cached,
    /// Whether the copy has damage that no round has repaired.
    pub is_rotten: bool,
    stored: Position,
    reached: Position,
    /// That of the recovery point, until a round writes to the copy.
    data_end: Option<u64>,
}

/// What both hosts store about a protected VM.
#[derive(Debug, Default)]
pub struct Vm {
    /// In the order of their targets.
    pub disks: Vec<Disk>,
    /// That of its replica.
    pub verification: Verification,
    /// The time of its recovery point.
    pub point_ms: Option<u64>,
    /// All that rounds have read.
    pub read_bytes: u64,
    /// The data that has been read since a position was last stored.
    pub unstored_bytes: u64,
    captures: Lineage,
}

/// A round that runs.
#[derive(Debug)]
pub struct Run {
    /// The time since its capture. [`Vm::step`] adds to it, and any other caller sets it.
    pub elapsed: Duration,
    began_ms: u64,
    lineage: Lineage,
    round: Round,
    captured: Vec<Captured>,
    leg: Option<(Opening, u64, Checkpoints)>,
    open: VecDeque<Batch>,
}

impl Vm {
    /// Blank disks of these sizes, without a recovery point.
    pub fn new(sizes: &[u64]) -> Self {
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

    /// Makes the disks as they are now a recovery point, without a round.
    pub fn seed(&mut self, now_ms: u64) {
        (self.captures, self.point_ms) = (self.captures + 1, Some(now_ms));
        for disk in &mut self.disks {
            disk.copy.contents = disk.guest.capture(Some(self.captures)).contents().clone();
            (disk.reached, disk.data_end) = (Position::at(self.captures), None);
        }
        self.cut_link();
    }

    /// The bytes in which the replica differs from the disks.
    pub fn differing_bytes(&self) -> u64 {
        let of =
            |it: &Disk| it.copy.contents.differing_bytes(it.guest.contents(), 0..it.copy.size());
        self.disks.iter().map(of).sum()
    }

    /// Captures the disks.
    pub fn begin(&mut self, now_ms: u64, task: Task) -> Run {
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
                (disk.data_end, self.verification.cursor(&name(index)));
            starts.push(start);
            captured.push(disk.guest.capture(Some(self.captures).filter(|_| disk.is_tracked)));
        }
        let round = Round::begin(self.captures, task, &starts, &mut captured).expect(IN_MEMORY);
        let (elapsed, lineage, open) = (Duration::ZERO, self.captures, VecDeque::new());
        Run { elapsed, began_ms: now_ms, lineage, round, captured, leg: None, open }
    }

    /// The bytes that the link must carry before the next [`Self::deliver`]. `None` once it is time to [`Self::finish`].
    pub fn next_bytes(&mut self, run: &mut Run) -> Option<u64> {
        loop {
            if run.leg.is_none() {
                let opening = run.round.next_leg(run.elapsed)?;
                let disk = &mut self.disks[opening.disk];
                (disk.stored, disk.reached, disk.data_end) = (opening.from, opening.from, None);
                run.leg = Some((opening, 0, Checkpoints::default()));
            }
            let (opening, differed, _) = run.leg.as_ref()?;
            let (disk, captured) = (&mut self.disks[opening.disk], &mut run.captured[opening.disk]);
            while run.open.len() < OPEN_BATCHES
                && let Some(batch) = run.round.next_batch(run.elapsed, captured).expect(IN_MEMORY)
            {
                self.read_bytes += length(&batch.data);
                self.unstored_bytes += batch.reaches.map_or(0, |_| length(&batch.data));
                run.open.push_back(batch);
            }
            if let Some(batch) = run.open.front() {
                let differing =
                    |range| disk.copy.contents.differing_bytes(captured.contents(), range);
                return Some(batch.data.iter().cloned().map(differing).sum());
            }
            disk.copy.flush().expect(IN_MEMORY);
            (disk.stored, self.unstored_bytes) = (disk.reached, 0);
            run.round.end_leg(*differed);
            run.leg = None;
        }
    }

    /// The replica's host writes the oldest open batch. Returns the bytes that both ends have read for it.
    pub fn deliver(&mut self, run: &mut Run) -> u64 {
        let (Some((opening, differed, checkpoints)), Some(batch)) =
            (&mut run.leg, run.open.pop_front())
        else {
            return 0;
        };
        let (disk, captured) = (&mut self.disks[opening.disk], &run.captured[opening.disk]);
        for range in batch.data.iter().chain(&batch.zeros) {
            *differed += disk.copy.contents.copy_from(captured.contents(), range.clone());
        }
        disk.reached = batch.reaches.unwrap_or(disk.reached);
        if checkpoints.is_due_after(length(&batch.data)) && batch.reaches.is_some() {
            disk.copy.flush().expect(IN_MEMORY);
            disk.stored = disk.reached;
            self.unstored_bytes = run.open.iter().map(|it| length(&it.data)).sum();
        }
        length(&batch.data)
    }

    /// Gets one batch to the replica, at so many bytes a second. Returns the outcome at the round's end.
    pub fn step(&mut self, slot: &mut Option<Run>, rate: u64) -> Option<Outcome> {
        let run = slot.as_mut()?;
        let Some(sent) = self.next_bytes(run) else { return Some(self.finish(slot.take()?)) };
        let micros = (sent * 1_000_000 / rate).max(self.deliver(run) * 1_000_000 / READ_RATE);
        run.elapsed += Duration::from_micros(micros + 100);
        None
    }

    /// Ends a round that has nothing more to send.
    pub fn finish(&mut self, run: Run) -> Outcome {
        let mut outcome = run.round.finish();
        let now_ms = run.began_ms + run.elapsed.as_millis() as u64;
        let names = Vec::from_iter((0..self.disks.len()).map(name));
        self.verification.note(now_ms, names.iter().map(String::as_str), &mut outcome);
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
    pub fn cut_link(&mut self) {
        for disk in &mut self.disks {
            disk.copy.flush().expect(IN_MEMORY);
            disk.stored = disk.reached;
        }
        self.unstored_bytes = 0;
    }

    /// The replica's host loses power. Of its cache, what lies beyond this part of a disk survives.
    pub fn cut_power(&mut self, sixteenths: u64) {
        for disk in &mut self.disks {
            disk.copy.cut_power(disk.copy.size() / 16 * sixteenths..disk.copy.size());
            disk.reached = disk.stored;
        }
        self.unstored_bytes = 0;
    }

    /// Runs a whole round, and returns its duration too.
    pub fn run(&mut self, task: Task, rate: u64) -> (Outcome, Duration) {
        let mut slot = Some(self.begin(0, task));
        loop {
            let elapsed = slot.as_ref().map_or(Duration::ZERO, |it| it.elapsed);
            if let Some(outcome) = self.step(&mut slot, rate) {
                return (outcome, elapsed);
            }
        }
    }
}

fn name(index: usize) -> String {
    index.to_string()
}
