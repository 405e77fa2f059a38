//! What a series of UPS readings says about this host's power.
//!
//! Invariant: time on battery counts only between two consecutive readings, never across missing data.

use std::{collections::VecDeque, time::Duration};

use lifeboat_protocol::Instant;

/// Failed polls in a row after which the UPS counts as unavailable.
const UNAVAILABLE_AFTER: u32 = 3;
/// After a longer gap in the data, mains may have come and gone, so the time on battery starts again.
const LONGEST_GAP: Duration = Duration::from_secs(60);
/// This many losses of mains within [`FLAPPING_WINDOW`] are flapping.
const FLAPPING_LOSSES: usize = 3;
pub(crate) const FLAPPING_WINDOW: Duration = Duration::from_secs(600);

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Reading {
    pub(crate) on_battery: bool,
    /// The UPS's estimate of how long its battery lasts.
    pub(crate) runtime: Option<Duration>,
    /// From 0 to 1.
    pub(crate) charge: Option<f64>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Ups {
    last: Option<(Instant, Reading)>,
    failures: u32,
    steady_for: Duration,
    /// The first reading with the same supply as the last.
    since: Instant,
    mains_seen_at: Option<Instant>,
    losses: VecDeque<Instant>,
}

impl Ups {
    pub(crate) fn record(&mut self, now: Instant, reading: Reading) {
        match self.last.replace((now, reading)) {
            Some((at, last)) if last.on_battery == reading.on_battery => {
                if now.since(at) > LONGEST_GAP {
                    self.steady_for = Duration::ZERO;
                } else if self.failures == 0 {
                    self.steady_for += now.since(at);
                }
            }
            _ => {
                (self.steady_for, self.since) = (Duration::ZERO, now);
                self.losses.extend(reading.on_battery.then_some(now));
            }
        }
        if self.losses.len() > FLAPPING_LOSSES {
            self.losses.pop_front();
        }
        if !reading.on_battery {
            self.mains_seen_at = Some(now);
        }
        self.failures = 0;
    }

    pub(crate) fn record_failure(&mut self) {
        self.failures = self.failures.saturating_add(1);
    }

    pub(crate) fn is_unavailable(&self) -> bool {
        self.failures >= UNAVAILABLE_AFTER
    }

    /// The last reading, unless the UPS has become unavailable since.
    pub(crate) fn current(&self) -> Option<Reading> {
        self.last.filter(|_| !self.is_unavailable()).map(|(_, reading)| reading)
    }

    /// For how long the readings have shown the same supply.
    pub(crate) fn steady_for(&self) -> Duration {
        self.steady_for
    }

    pub(crate) fn mains_seen_at(&self) -> Option<Instant> {
        self.mains_seen_at
    }

    /// Time since mains failed, if the last reading was on battery, however old it is.
    pub(crate) fn on_battery_for(&self, now: Instant) -> Option<Duration> {
        self.last.filter(|(_, reading)| reading.on_battery).map(|_| now.since(self.since))
    }

    /// The last runtime reported on battery, counted down to now.
    pub(crate) fn runtime_left(&self, now: Instant) -> Option<Duration> {
        let (at, reading) = self.last.filter(|(_, reading)| reading.on_battery)?;
        Some(reading.runtime?.saturating_sub(now.since(at)))
    }

    pub(crate) fn is_flapping(&self, now: Instant) -> bool {
        self.losses.iter().filter(|at| now.since(**at) < FLAPPING_WINDOW).count() >= FLAPPING_LOSSES
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// One poll a second: `M` on mains, `B` on battery with 600 s left, `-` failed. Also returns the last poll's time.
    pub(crate) fn polled(polls: &str) -> (Ups, Instant) {
        let (mut ups, mut now) = (Ups::default(), Instant(0));
        for poll in polls.chars() {
            now = now + Duration::from_secs(1);
            let runtime = Some(Duration::from_secs(600));
            match poll {
                '-' => ups.record_failure(),
                _ => ups.record(now, Reading { on_battery: poll == 'B', runtime, charge: None }),
            }
        }
        (ups, now)
    }

    #[test]
    fn only_observed_unbroken_time_on_battery_counts() {
        let check = |polls: &str| polled(polls).0.steady_for().as_secs();
        assert_eq!(check("MMBBBB"), 3);
        assert_eq!(check("BBBBMBB"), 1);
        assert_eq!(check("BBB-----BB"), 3);
        assert_eq!(check(&format!("BBB{}BB", "-".repeat(60))), 1);
    }

    #[test]
    fn three_losses_in_ten_minutes_are_flapping() {
        let (ups, now) = polled("MBMBMM");
        assert!(!ups.is_flapping(now));
        let (ups, now) = polled("MBMBMBM");
        assert!(ups.is_flapping(now) && !ups.is_flapping(now + FLAPPING_WINDOW));
        let (ups, now) = polled("B---B---B");
        assert!(!ups.is_flapping(now), "gaps in the data are not losses of mains");
    }
}
