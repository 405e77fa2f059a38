//! Giving way to production traffic.
//!
//! What arrives does not show that others are held up: their streams back off, and ours take what they leave. The
//! link's queue shows it. Where messages from the sending site keep coming late although all that we allow arrives,
//! somebody else wants more than is left, and the estimate is lowered until the queue is gone (the signal of LEDBAT,
//! RFC 6817).
//!
//! Invariants:
//! - *agreed evidence*: a queue counts only if it delays every message of every host in a round;
//! - *cause and effect*: a delay may have ended by itself. So all is taken back for a moment, and is given up again
//!   only if the queue returns;
//! - *the evacuation goes on*: it keeps [`KEPT_PERMILLE`] of what it had, and what its VMs need. A delay that
//!   outlasts that is a longer path, or traffic that takes whatever it gets, and nothing is given to either.

use core::time::Duration;

use super::LEAST;
use crate::{
    time::Instant,
    tuning::{Constant, Name, Tuning},
    units::BytesPerSec,
};

/// Least delay that counts as a queue. Less is what busy hosts add by themselves; more overlooks routers with small
/// buffers.
pub(crate) const QUEUE: Constant<Duration> = Name::Queue.of(Duration::from_millis(15));
/// How many times the jitter a delay must be besides, as for TCP's timer (RFC 6298). With less a path that shakes
/// is taken for a crowded one; with more nobody is given way to on it.
pub(crate) const JITTERS: Constant<u32> = Name::Jitters.of(4);
/// First step down, thousandths; the second is twice and each further one three times as much. Less takes longer to
/// make room; more costs more where the queue was our own.
pub(crate) const STEP_PERMILLE: Constant<u64> = Name::YieldStep.of(100);
/// Part of the estimate that is never given up, thousandths. With less an evacuation may take more than four times
/// as long for the sake of others; with more they are held up where they need most of the link.
pub(crate) const KEPT_PERMILLE: Constant<u64> = Name::YieldKept.of(250);
/// Pause after giving way has not helped, and between two trials whether it still does: some twenty times what finding that out costs. Less loses more of the
/// link to traffic that is never content; more holds up for longer what would be.
pub(crate) const PAUSE: Constant<Duration> = Name::YieldPause.of(Duration::from_secs(60));
/// The jitter is a mean in which the newest difference counts for one of so many (RFC 3550).
const IN_JITTER: u32 = 16;

/// What the round trips over a link say of its queue, and what has been given up for that.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Yielding {
    /// The round trip without a queue.
    bare: Option<Duration>,
    /// The shortest of this round.
    shortest: Option<Duration>,
    /// The same of the one that is judged.
    of_last_round: Option<Duration>,
    settled_from: Instant,
    last: Option<Duration>,
    jitter: Duration,
    /// The delay of the round before.
    delay: Duration,
    /// Rounds in a row with a queue that others keep.
    crowded_rounds: u64,
    /// The estimate before anything was given up, while something is.
    from: Option<BytesPerSec>,
    /// The estimate at which the queue had gone, while it is tried whether it returns.
    tried_from: Option<BytesPerSec>,
    /// The same when it last did return, and until when that is believed.
    confirmed: Option<(BytesPerSec, Instant)>,
    not_before: Instant,
}

impl Yielding {
    /// A message from the sending site has shown this round trip.
    pub(super) fn heard(&mut self, now: Instant, round_trip: Duration) {
        let lowered = |least: Option<Duration>| Some(least.unwrap_or(round_trip).min(round_trip));
        self.bare = lowered(self.bare);
        if now >= self.settled_from {
            self.shortest = lowered(self.shortest);
        }
        let differs = self.last.replace(round_trip).unwrap_or(round_trip).abs_diff(round_trip);
        self.jitter = (self.jitter * (IN_JITTER - 1) + differs) / IN_JITTER;
    }

    /// A round is over. What is heard before `settled_from` was sent before the next change has acted.
    pub(super) fn next_round(&mut self, settled_from: Instant) {
        (self.of_last_round, self.settled_from) = (self.shortest.take(), settled_from);
    }

    /// Whether the estimate is lower than it could be, for the sake of others.
    pub(super) fn gives_way(&self) -> bool {
        self.from.is_some()
    }

    /// Whether the last message was delayed by a queue, or other traffic is being given way to.
    pub(super) fn sees_queue(&self, tuning: Tuning) -> bool {
        let delay = self.last.zip(self.bare).map(|(last, bare)| last.saturating_sub(bare));
        self.gives_way() || delay.is_some_and(|delay| delay > tuning.of(QUEUE))
    }

    /// The link itself carries no more than the estimate: nothing is given up.
    pub(super) fn forget(&mut self) {
        (self.from, self.tried_from, self.confirmed, self.crowded_rounds) = (None, None, None, 0);
    }

    /// Giving way does not help. Returns the estimate from before.
    fn give_up(&mut self, now: Instant, tuning: Tuning) -> Option<BytesPerSec> {
        let from = self.from;
        self.forget();
        self.not_before = now + tuning.of(PAUSE);
        from
    }

    /// Judges the last round. `arrives`: all that was allowed did. `proven`: the estimate without what is being tried. `needed`:
    /// what the VMs cannot do without. Returns the estimate, if it is the queue that decides it.
    pub(super) fn judge(
        &mut self,
        now: Instant,
        tuning: Tuning,
        arrives: bool,
        proven: BytesPerSec,
        needed: BytesPerSec,
    ) -> Option<BytesPerSec> {
        if needed > proven || now < self.not_before {
            self.crowded_rounds = 0;
            return self.from.map(|from| from.min(needed)).filter(|more| *more > proven);
        }
        let (shortest, bare) = self.of_last_round.zip(self.bare)?;
        let delay = shortest.saturating_sub(bare);
        let before = core::mem::replace(&mut self.delay, delay);
        let least = tuning.of(QUEUE);
        let drains = delay + least < before;
        let stands = !drains && delay > least.max(self.jitter * tuning.of(JITTERS));
        if let Some(low) = self.tried_from.take() {
            self.confirmed = Some((low, now + tuning.of(PAUSE)));
            return if stands { Some(low.max(needed)) } else { self.give_up(now, tuning) };
        }
        if !stands {
            return self.is_free(now, proven);
        }
        let meets_them_again = self.gives_way() && self.crowded_rounds == 0;
        if !arrives && !meets_them_again {
            // The link may be full of our own bytes.
            return None;
        }
        let steps = self.crowded_rounds.min(3);
        self.crowded_rounds += 1;
        if steps == 0 {
            // One round may be a burst.
            return Some(proven).filter(|_| self.gives_way());
        }
        let from = *self.from.get_or_insert(proven);
        let kept =
            from.permille(tuning.of(KEPT_PERMILLE)).max(needed).max(BytesPerSec(tuning.of(LEAST)));
        if proven <= kept {
            self.bare = Some(shortest);
            return self.give_up(now, tuning);
        }
        Some(proven.permille(1000 - steps * tuning.of(STEP_PERMILLE)).max(kept))
    }

    /// There is no queue at this estimate. Returns the one from before, if it has to be tried whether that brings it back.
    fn is_free(&mut self, now: Instant, estimate: BytesPerSec) -> Option<BytesPerSec> {
        self.crowded_rounds = 0;
        if self.from.is_none_or(|from| from <= estimate) {
            self.forget();
            return None;
        }
        let is_confirmed =
            self.confirmed.is_some_and(|(low, until)| estimate >= low && now < until);
        self.tried_from = Some(estimate).filter(|_| !is_confirmed);
        self.tried_from.and(self.from)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    /// An estimate of 1000 KiB/s, round by round, on a path of 40 ms. `delay_ms`: of a message, by its number and the estimate.
    fn course(needed: u64, delay_ms: impl Fn(u64, u64) -> u64) -> Vec<u64> {
        let mut yielding = Yielding::default();
        yielding.heard(Instant(0), Duration::from_millis(40));
        let mut estimate = BytesPerSec(1000 << 10);
        let round = |round: u64| {
            let now = Instant(round * 700_000_000);
            for message in round * 8..round * 8 + 8 {
                yielding
                    .heard(now, Duration::from_millis(40 + delay_ms(message, estimate.0 >> 10)));
            }
            yielding.next_round(now);
            let next =
                yielding.judge(now, Tuning::default(), true, estimate, BytesPerSec(needed << 10));
            estimate = next.unwrap_or(estimate);
            estimate.0 >> 10
        };
        (0..30).map(round).collect()
    }

    fn others_leave_400(_: u64, estimate: u64) -> u64 {
        if estimate > 400 { 50 } else { 0 }
    }

    #[test]
    fn gives_way_until_the_queue_is_gone() {
        let course = course(0, others_leave_400);
        assert!(course[7..].iter().all(|estimate| (280..=400).contains(estimate)), "{course:?}");
    }

    #[test]
    fn keeps_what_vms_need() {
        assert_eq!(course(600, others_leave_400).iter().min(), Some(&600));
        assert_eq!(course(2000, others_leave_400), [1000; 30]);
    }

    #[test]
    fn a_delay_that_comes_and_goes_by_itself_is_given_nothing_for_long() {
        let comes_and_goes = |message: u64, _| if message % 48 < 24 { 30 } else { 0 };
        assert_eq!(course(0, comes_and_goes)[3..], [1000; 27]);
    }

    #[test]
    fn a_longer_path_is_given_nothing_for_long() {
        assert_eq!(course(0, |_, _| 50)[7..], [1000; 23]);
    }

    #[test]
    fn slow_hosts_jitter_and_a_queue_that_drains_are_given_nothing() {
        assert_eq!(course(0, |message, _| if message % 8 == 0 { 0 } else { 50 }), [1000; 30]);
        assert_eq!(course(0, |message, _| 20 + message * 37 % 100), [1000; 30]);
        assert_eq!(course(0, |message, _| 300_u64.saturating_sub(message * 4)), [1000; 30]);
    }
}
