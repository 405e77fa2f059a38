//! One protected VM. It runs the product's [`Session`] and rounds on a disk and a replica in memory, which checks each recovery point.
//!
//! The guest rewrites its disk in a circle. Reading takes no time, and a batch counts only once the link has carried all of it.

use std::time::Duration;

use lifeboat_protocol::VmId;
use lifeboat_replica::{
    disks::Disk,
    session::{Facts, Next, Session, Ticket},
    simulation::{Run, Vm},
};

use super::{SECOND, nanoseconds, scenario::Protection};

/// What every round, and every migration to a replica, sends at least.
const METADATA_BYTES: f64 = 4096.0;
/// The unit of a disk in memory.
const WORD_BYTES: u64 = 8;
const IN_MEMORY: &str = "a replica in memory has room, and loses power only between calls";

#[derive(Debug)]
pub(crate) struct Replica {
    pub(crate) vm: VmId,
    /// The host that runs the VM, and the one that holds the replica.
    pub(crate) source: usize,
    pub(crate) at: usize,
    /// By when the next recovery point is due at the latest.
    pub(crate) due_at: u64,
    /// When the replica's data was last known to be current.
    pub(crate) recovery_point: Option<u64>,
    /// Rounds that neither completed nor paused.
    pub(crate) interruptions: u64,
    pub(crate) disk: f64,
    stored: Vm,
    session: Session,
    /// The life of the daemon that has that session.
    life: Option<u64>,
    round: Option<Round>,
    /// Bytes that it lacks of the disk as that was at `captured_at`.
    lacks: f64,
    captured_at: u64,
    every: Duration,
    /// Bytes per second.
    changes: u64,
    /// How much the guest had written, since time began, at `captured_at`.
    written: u64,
}

#[derive(Debug)]
struct Round {
    run: Run,
    ticket: Ticket,
    /// What the link must still carry of the next batch. `None` after the last.
    owed: Option<f64>,
}

fn ms(now: u64) -> u64 {
    now / 1_000_000
}

impl Replica {
    pub(crate) fn new(
        vm: VmId,
        disk: u64,
        (source, at): (usize, usize),
        spec: &Protection,
        now: u64,
    ) -> Self {
        let size = disk.next_multiple_of(WORD_BYTES);
        let mut stored = Vm::new(&[size]);
        stored.disks[0].guest.write(0..size, 1);
        let mut replica = Self {
            vm,
            source,
            at,
            due_at: now,
            recovery_point: None,
            interruptions: 0,
            disk: disk as f64,
            stored,
            session: Session::default(),
            life: None,
            round: None,
            lacks: size as f64,
            captured_at: now,
            every: spec.every.0,
            changes: spec.changes.bytes_per_sec(),
            written: 0,
        };
        replica.written = replica.written_by(now);
        if spec.seeded {
            replica.seed(now);
            (replica.recovery_point, replica.due_at) = (Some(now), now + nanoseconds(spec.every));
        }
        replica
    }

    /// Bytes that it lacks of the disk as that is now.
    pub(crate) fn delta(&self, now: u64) -> f64 {
        let changed = (self.written_by(now) - self.written) as f64;
        (self.lacks + changed).min(self.disk).max(METADATA_BYTES)
    }

    /// The most that the present round still sends.
    pub(crate) fn lacks(&self) -> f64 {
        self.round.as_ref().and_then(|it| it.owed).map_or(0.0, |owed| self.lacks.max(owed))
    }

    pub(crate) fn is_running(&self) -> bool {
        self.round.is_some()
    }

    pub(crate) fn is_background(&self, is_off: bool) -> bool {
        self.session.is_background(is_off, self.stored.point_ms)
    }

    pub(crate) fn is_to_be_verified(&self, now: u64) -> bool {
        self.stored.verification.is_due(ms(now))
    }

    /// The time until a round is due, and for how long it has been. `answers`: whether the replica's host would confirm
    /// that an unchanged VM is current.
    pub(crate) fn poll(&mut self, now: u64, answers: bool) -> [Duration; 2] {
        let facts = Facts::new(self.every, self.stored.point_ms, &self.stored.verification);
        if let (Next::Check, Some(point_ms)) = (self.session.poll(ms(now), &facts), facts.point_ms)
        {
            let is_current = answers && self.changes == 0;
            self.session.begin_check();
            self.session.end_check(point_ms, is_current.then_some(ms(now)));
            if is_current {
                (self.recovery_point, self.due_at) =
                    (Some(now), now + self.every.as_nanos() as u64);
            }
        }
        match self.session.poll(ms(now), &facts) {
            Next::Round(waited) => [Duration::ZERO, waited],
            Next::Wait(time) => [time, Duration::ZERO],
            _ => [self.every, Duration::ZERO],
        }
    }

    pub(crate) fn begin_round(&mut self, now: u64, verifying: usize) {
        self.write_until(now);
        let facts = Facts::new(self.every, self.stored.point_ms, &self.stored.verification);
        let (ticket, task) = self.session.begin_round(ms(now), &facts, verifying);
        let mut run = self.stored.begin(ms(now), task).expect(IN_MEMORY);
        let owed = Some(
            self.stored.next_bytes(&mut run).expect(IN_MEMORY).unwrap_or(0) as f64 + METADATA_BYTES,
        );
        self.lacks = self.stored.differing_bytes() as f64 + METADATA_BYTES;
        self.round = Some(Round { run, ticket, owed });
    }

    /// The link has carried so much more of the present round.
    pub(crate) fn carry(&mut self, bytes: f64, now: u64) {
        let Some(Round { run, owed, .. }) = &mut self.round else { return };
        run.elapsed = Duration::from_nanos(now - self.captured_at);
        (self.lacks, *owed) = ((self.lacks - bytes).max(0.0), owed.map(|it| it - bytes));
        while let Some(rest) = owed.filter(|it| *it < 1.0) {
            self.stored.deliver(run).expect(IN_MEMORY);
            *owed = self.stored.next_bytes(run).expect(IN_MEMORY).map(|next| rest + next as f64);
        }
    }

    /// Ends a round that has nothing more to send, and says whether it has.
    pub(crate) fn try_to_finish(&mut self, now: u64) -> bool {
        let Some(Round { run, ticket, .. }) = self.round.take_if(|it| it.owed.is_none()) else {
            return false;
        };
        let outcome = self.stored.finish(run).expect(IN_MEMORY);
        self.session.end_round(ms(now), ticket, Some(&outcome));
        if outcome.is_point {
            self.recovery_point = Some(self.captured_at);
            self.due_at = now + self.every.as_nanos() as u64;
        }
        true
    }

    /// Does nothing without a round.
    pub(crate) fn interrupt(&mut self, now: u64) {
        if let Some(Round { ticket, .. }) = self.round.take() {
            self.stored.cut_link().expect(IN_MEMORY);
            self.session.end_round(ms(now), ticket, None);
            self.lacks = self.stored.differing_bytes() as f64;
            self.interruptions += 1;
        }
    }

    /// The replica's host has no power.
    pub(crate) fn cut_power(&mut self) {
        if self.is_running() {
            self.stored.cut_power(16);
        }
    }

    /// A session ends with the source's daemon. `life` is that of the one that runs now.
    pub(crate) fn follow_daemon(&mut self, life: Option<u64>, now: u64) {
        if std::mem::replace(&mut self.life, life) != life {
            self.interrupt(now);
            self.session = Session::default();
        }
    }

    /// The VM has migrated. If the protection `reverses`, the disk that it left becomes its replica. Otherwise it has lost
    /// its bitmaps.
    pub(crate) fn move_to(&mut self, home: usize, reverses: bool, now: u64) {
        self.follow_daemon(None, now);
        if reverses {
            self.at = self.source;
            self.seed(now);
        } else {
            self.stored.disks[0].guest.keep_bitmaps(|_| false);
        }
        (self.source, self.due_at) = (home, now + self.every.as_nanos() as u64);
        self.stored.verification = Default::default();
    }

    fn seed(&mut self, now: u64) {
        self.write_until(now);
        self.stored.seed(ms(now)).expect(IN_MEMORY);
        self.lacks = 0.0;
    }

    fn written_by(&self, now: u64) -> u64 {
        let bytes = u128::from(self.changes) * u128::from(now) / u128::from(SECOND);
        bytes as u64 / WORD_BYTES * WORD_BYTES
    }

    fn write_until(&mut self, now: u64) {
        let (end, guest) = (self.written_by(now), &mut self.stored.disks[0].guest);
        let size = guest.contents().size();
        let mut at = self.written.max(end.saturating_sub(size));
        while at < end {
            let length = (end - at).min(size - at % size);
            guest.write(at % size..at % size + length, 2 + at / size);
            at += length;
        }
        (self.written, self.captured_at) = (end, now);
    }
}
