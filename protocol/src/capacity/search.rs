//! The search for the capacity of a link that has never been full.
//!
//! A doubling per round needs seven rounds from the default guess to 10 Gbit/s. While the share is plainly the only
//! limit, the estimate instead *leaps* as soon as one sample confirms it. A sample from before a leap cannot confirm
//! the new estimate, so the leaps pace themselves on any round-trip time.
//!
//! A leap that is too large fills the link for as long as a doubling that is too large: TCP limits the rate, and the
//! first full round cuts the estimate.
//!
//! Invariants:
//! - a leap starts no further VM;
//! - a leap is at most a fixed multiple of what has just arrived;
//! - there is no leap while heartbeats show a queue.

use core::time::Duration;

use super::{Capacity, Outlook, Probe, constants::*, width::trial};
use crate::{time::Instant, units::BytesPerSec};

/// Multiples of the delivered rate to try, largest first. One cut must be able to undo the largest, see
/// [`LEAST_CUT_PERMILLE`].
const FACTORS: [u64; 2] = [8, 4];
/// Round trips that TCP's slow start needs for the largest factor.
const RAMP_ROUND_TRIPS: u32 = 3;
/// A link that delivers this part of its configured or measured rate, in thousandths, has disproved it. It lies between
/// that rate and its first doubling.
const DISPROVED_PERMILLE: u64 = 1500;

impl Capacity {
    /// Whether nothing suggests that the link's limit is near. After a probe that went unused, two small steps must
    /// succeed first.
    fn is_searching(&self, now: Instant) -> bool {
        let expected = self.measured.or(Some(self.first).filter(|_| !self.is_untold));
        !self.was_full
            && self.step_permille > self.tuning.of(FIRST_STEP_PERMILLE) * 2
            && expected.is_none_or(|rate| self.value > rate.permille(DISPROVED_PERMILLE))
            && now >= self.probe_from
            && !self.probe.is_some_and(|probe| probe.wide)
            && !self.yielding.sees_queue(self.tuning)
    }

    /// Raises the estimate after a sample in which all that it allowed has `arrived`. Returns whether it did.
    pub(super) fn leap(
        &mut self,
        now: Instant,
        round_trip: Duration,
        arrived: BytesPerSec,
        outlook: &Outlook<impl Fn(BytesPerSec, u16) -> usize>,
    ) -> bool {
        if !self.is_searching(now) {
            return false;
        }
        let under_way = |estimate| (outlook.under_way)(self.divided(estimate), self.width.vms());
        let delivered = arrived.min(self.usable());
        let largest_step = self.tuning.of(LARGEST_STEP_PERMILLE);
        let doubled = self.value.permille(1000 + largest_step);
        let rates = FACTORS.map(|factor| self.bounded(delivered.permille(factor * 1000)));
        let fits =
            |rate: &BytesPerSec| *rate > doubled && under_way(*rate) <= under_way(self.value);
        let Some(raised) = rates.into_iter().find(fits) else { return false };
        self.step_permille = largest_step;
        self.ramps_until = now + round_trip * RAMP_ROUND_TRIPS;
        self.probe = Some(Probe {
            before: self.value,
            wide: false,
            judged_from: now + trial(self.tuning, round_trip),
            ends: self.ramps_until + self.shortest_round(round_trip) * 3,
        });
        self.restart_sampling(now, round_trip);
        self.replace(raised)
    }
}
