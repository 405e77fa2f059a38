//! One protected VM at its source: when it needs a round, and what that round is for.
//!
//! Ask [`Session::poll`] several times a second. A [`Next::Check`] finds out cheaply whether the VM has changed, between
//! [`Session::begin_check`] and [`Session::end_check`]. A [`Next::Round`] runs between [`Session::begin_round`] and
//! [`Session::end_round`]. All times are Unix milliseconds.
//!
//! Invariant: losing a session, as in a restart of the daemon, loses no progress. That is in the replica's
//! [positions](crate::position) and in the [`Verification`].

use std::time::Duration;

use crate::{
    round::{Outcome, READS_FOR, SLICE, Task, Totals},
    verification::Verification,
};

/// An unchanged VM gets a round this often all the same, which also repeats the destination's checks.
const REFRESH_MS: u64 = 3_600_000;
/// The guest is frozen for the first point in each such period, and so for those that hourly retention keeps.
const FREEZE_PERIOD_MS: u64 = 300_000;
/// What a host reads for the verification of all its VMs together, in bytes a second.
const VERIFICATION_RATE: u64 = 16 << 20;
/// A verification in the background takes at most one part in so many of the time.
const VERIFICATION_DUTY: u32 = 20;
/// After so many rounds that lose a disk's changes, a comparison that pauses would never end.
const MOST_LOSSES: u32 = 2;
/// An administrator should wait no longer for a capture.
const LONG_CAPTURE_MS: u64 = 10_000;
/// How long a longer one is reported.
const REPORTED_FOR_MS: u64 = 24 * 3_600_000;
/// More than a VM has disks.
const MOST_BACKLOGS: usize = 256;
/// The time left follows the rate of between one and two such periods.
const RATE_PERIOD_MS: u64 = 120_000;
/// A shorter time says too little about that rate.
const SHORTEST_SAMPLE_MS: u64 = 5_000;

/// What is stored about the VM.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Facts<'a> {
    /// The interval between its recovery points.
    pub every: Duration,
    /// The time of the last one.
    pub point_ms: Option<u64>,
    /// That of its replica.
    pub verification: &'a Verification,
}

impl<'a> Facts<'a> {
    /// Facts with these values.
    pub fn new(every: Duration, point_ms: Option<u64>, verification: &'a Verification) -> Self {
        Self { every, point_ms, verification }
    }

    /// How long one round may verify in the background. That delays its recovery point.
    fn verifies_for(&self) -> Duration {
        READS_FOR.min(self.every / 2)
    }
}

/// What a VM needs now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Next {
    /// Nothing for this long.
    Wait(Duration),
    /// If it is unchanged since its recovery point, tell the replica's host that this is still current.
    Check,
    /// A round, which has been due for this long. The one that has waited longest goes first.
    Round(Duration),
}

/// Ties the end of a round to its beginning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ticket {
    request: u64,
    began_ms: u64,
    verifies: bool,
    freezes: bool,
}

/// The state of one VM's replication.
#[derive(Debug, Default)]
pub struct Session {
    /// Counts an operator's requests. `served` is the last that a recovery point was captured after.
    requested: u64,
    served: u64,
    restarts_verification: bool,
    awaits_verdict: bool,
    /// Whether a round that verified has failed since the last recovery point.
    has_failed_to_verify: bool,
    /// The rounds in a row that could not read a disk's changes.
    losses: u32,
    /// Whether another member of its group has asked for the next round.
    is_invited: bool,
    /// An interrupted round may end after the next has begun.
    running: u32,
    is_checking: bool,
    /// Whether a check has failed since the last recovery point.
    has_changed: bool,
    /// The time of a recovery point, and the last at which that was known to be current.
    confirmed: Option<(u64, u64)>,
    /// The rounds that have paused since the last recovery point, while there are changes left.
    behind: Option<(Totals, Vec<u64>)>,
    due_since_ms: Option<u64>,
    frozen_in_period: Option<u64>,
    /// When a round last verified, or the session began.
    verified_at_ms: Option<u64>,
    /// Two earlier times, each with the bytes that were left then.
    samples: Option<[(u64, u64); 2]>,
    /// When the last long capture ended, and its duration.
    long_capture: Option<(u64, u64)>,
}

impl Session {
    /// Makes a recovery point due. With `verify`, a verification begins too, at full speed.
    pub fn request(&mut self, verify: bool) {
        self.requested += 1;
        self.restarts_verification |= verify;
        self.awaits_verdict |= verify;
    }

    /// Makes a round due, so that a group gets its recovery points together.
    pub fn invite(&mut self) {
        self.is_invited |= self.running == 0;
    }

    /// Whether the next round is one that it was invited to.
    pub fn is_invited(&self) -> bool {
        self.is_invited
    }

    /// Whether a requested recovery point is still to come.
    pub fn is_requested(&self) -> bool {
        self.requested > self.served
    }

    /// Whether a requested verification has yet to end.
    pub fn awaits_verdict(&self) -> bool {
        self.awaits_verdict
    }

    /// Whether no request has come since a round began.
    pub fn is_latest(&self, ticket: Ticket) -> bool {
        ticket.request == self.requested
    }

    /// Whether a round runs.
    pub fn is_running(&self) -> bool {
        self.running > 0
    }

    /// Whether its last round paused with changes left.
    pub fn is_behind(&self) -> bool {
        self.behind.is_some()
    }

    /// Whether its rounds should keep out of the way of running VMs, because it is off and has much to send.
    pub fn is_background(&self, is_off: bool, point_ms: Option<u64>) -> bool {
        is_off && (point_ms.is_none() || self.is_behind())
    }

    /// The age of the replica's data. A time in the future counts as none, so a clock that was set back stops no round.
    pub fn age(&self, now_ms: u64, facts: &Facts<'_>) -> Option<Duration> {
        let confirmed = self.confirmed.filter(|(point, _)| Some(*point) == facts.point_ms);
        let at_ms = confirmed.map(|(_, at)| at).or(facts.point_ms)?;
        now_ms.checked_sub(at_ms).map(Duration::from_millis)
    }

    /// What to do now.
    pub fn poll(&mut self, now_ms: u64, facts: &Facts<'_>) -> Next {
        if self.verified_at_ms.is_none_or(|at| at > now_ms) {
            self.verified_at_ms = Some(now_ms);
        }
        let next = self.peek(now_ms, facts);
        let since_ms = self.due_since_ms.unwrap_or(now_ms);
        self.due_since_ms = matches!(next, Next::Round(_)).then_some(since_ms);
        next
    }

    /// The same, for a report.
    pub fn peek(&self, now_ms: u64, facts: &Facts<'_>) -> Next {
        let is_recent = |at_ms: u64| now_ms.saturating_sub(at_ms) < REFRESH_MS;
        let is_wanted = self.is_running()
            || self.wants_point()
            || self.awaits_verdict
            || facts.verification.is_requested()
            || self.verifies_in_background(now_ms, facts);
        match self.age(now_ms, facts).filter(|_| !is_wanted) {
            Some(age) if age < facts.every => Next::Wait(facts.every - age),
            Some(_) if self.is_checking => Next::Wait(facts.every),
            Some(_) if !self.has_changed && facts.point_ms.is_some_and(is_recent) => Next::Check,
            _ => {
                let waited_ms = now_ms.saturating_sub(self.due_since_ms.unwrap_or(now_ms));
                Next::Round(Duration::from_millis(waited_ms))
            }
        }
    }

    fn wants_point(&self) -> bool {
        self.is_requested() || self.is_invited || self.is_behind()
    }

    fn verifies_in_background(&self, now_ms: u64, facts: &Facts<'_>) -> bool {
        let rested = self.verified_at_ms.map_or(0, |at| now_ms.saturating_sub(at));
        facts.verification.is_due(now_ms)
            && Duration::from_millis(rested) >= facts.verifies_for() * VERIFICATION_DUTY
    }

    /// Whether a check that begins now should include this VM. One that was unchanged last time joins early, so that the
    /// checks of a host stay together.
    pub fn joins_check(&self, now_ms: u64, facts: &Facts<'_>) -> bool {
        let was_unchanged = self.confirmed.is_some_and(|(point, _)| Some(point) == facts.point_ms);
        let soon_ms = now_ms.saturating_add((facts.every / 2).as_millis() as u64);
        self.peek(now_ms, facts) == Next::Check
            || was_unchanged && self.peek(soon_ms, facts) == Next::Check
    }

    /// A check begins.
    pub fn begin_check(&mut self) {
        self.is_checking = true;
    }

    /// With `current_at_ms`, the replica's host has accepted that the recovery point of `point_ms` was current then.
    pub fn end_check(&mut self, point_ms: u64, current_at_ms: Option<u64>) {
        (self.is_checking, self.has_changed) = (false, current_at_ms.is_none());
        self.confirmed = current_at_ms.map(|at| (point_ms, at)).or(self.confirmed);
    }

    /// A round begins. `verifying` is the number of this host's VMs whose verification is due.
    pub fn begin_round(
        &mut self,
        now_ms: u64,
        facts: &Facts<'_>,
        verifying: usize,
    ) -> (Ticket, Task) {
        // The record may have lost the request, as when the replica has moved to another host.
        self.restarts_verification |= self.awaits_verdict && !facts.verification.is_requested();
        let is_current = self.age(now_ms, facts).is_some_and(|age| age < facts.every);
        let only_verifies = is_current && !self.wants_point() && !self.has_failed_to_verify;
        let (verify_bytes, verify_within) = if self.has_failed_to_verify {
            // A block that cannot be read must not stop the recovery points.
            (0, Duration::ZERO)
        } else if self.restarts_verification {
            (u64::MAX, SLICE)
        } else if self.is_requested() || self.is_invited {
            // The power may be about to fail.
            (0, Duration::ZERO)
        } else if facts.verification.is_requested() {
            (u64::MAX, SLICE)
        } else if self.verifies_in_background(now_ms, facts) {
            let period_ms = (facts.verifies_for() * VERIFICATION_DUTY).as_millis() as u64;
            (VERIFICATION_RATE * period_ms / 1000 / verifying.max(1) as u64, facts.verifies_for())
        } else {
            (0, Duration::ZERO)
        };
        let freezes = self.is_requested()
            || !only_verifies && self.frozen_in_period != Some(now_ms / FREEZE_PERIOD_MS);
        let (earlier, backlogs) = self.behind.clone().unwrap_or_default();
        let task = Task {
            may_pause: self.losses < MOST_LOSSES,
            only_verifies,
            skips_freeze: !freezes,
            restarts_verification: self.restarts_verification,
            verify_bytes,
            verify_within,
            backlogs,
            earlier,
        };
        (self.running, self.is_invited) = (self.running + 1, false);
        let verifies = verify_bytes > 0;
        (Ticket { request: self.requested, began_ms: now_ms, verifies, freezes }, task)
    }

    /// A round has ended, without an `outcome` if it failed or was interrupted.
    pub fn end_round(&mut self, now_ms: u64, ticket: Ticket, outcome: Option<&Outcome>) {
        self.running -= 1;
        if ticket.verifies {
            self.verified_at_ms = Some(now_ms);
            self.has_failed_to_verify |= outcome.is_none();
        }
        let Some(outcome) = outcome else { return };
        if outcome.capture_ms > LONG_CAPTURE_MS {
            self.long_capture = Some((now_ms, outcome.capture_ms));
        }
        self.has_failed_to_verify &= !outcome.is_point;
        self.losses = if outcome.has_lost_changes { self.losses.saturating_add(1) } else { 0 };
        self.due_since_ms = None;
        self.restarts_verification &= !self.is_latest(ticket);
        self.awaits_verdict &= outcome.verdict.is_none() || self.restarts_verification;
        let (_, mut backlogs) = self.behind.take().unwrap_or_default();
        backlogs.extend(outcome.backlog_bytes);
        backlogs.drain(..backlogs.len().saturating_sub(MOST_BACKLOGS));
        self.behind = outcome.is_behind.then_some((outcome.totals, backlogs));
        if outcome.is_point {
            (self.served, self.has_changed, self.samples) = (ticket.request, false, None);
            if ticket.freezes {
                self.frozen_in_period = Some(ticket.began_ms / FREEZE_PERIOD_MS);
            }
        }
    }

    /// The duration of a recent capture that has held up an administrator's work for too long.
    pub fn long_capture(&self, now_ms: u64) -> Option<Duration> {
        let recent = self.long_capture.filter(|(at, _)| now_ms.abs_diff(*at) < REPORTED_FOR_MS);
        recent.map(|(_, duration_ms)| Duration::from_millis(duration_ms))
    }

    /// So much data is left until the next recovery point.
    pub fn note_left(&mut self, now_ms: u64, left_bytes: u64) {
        let sample = (now_ms, left_bytes);
        self.samples = match self.samples {
            _ if !self.is_running() && !self.is_behind() => None,
            Some([_, newer]) if now_ms < newer.0 || left_bytes > newer.1 => Some([sample; 2]),
            Some([_, newer]) if now_ms - newer.0 >= RATE_PERIOD_MS => Some([newer, sample]),
            samples => samples.or(Some([sample; 2])),
        };
    }

    /// How long so much data takes at the recent rate, which includes the waits between rounds.
    pub fn time_left(&self, now_ms: u64, left_bytes: u64) -> Option<Duration> {
        let [(then_ms, then_bytes), _] = self.samples?;
        let time_ms = now_ms.checked_sub(then_ms).filter(|it| *it >= SHORTEST_SAMPLE_MS)?;
        let done_bytes = then_bytes.checked_sub(left_bytes)?;
        let left_ms =
            (u128::from(left_bytes) * u128::from(time_ms)).checked_div(done_bytes.into())?;
        Some(Duration::from_millis(left_ms.try_into().ok()?))
    }
}
