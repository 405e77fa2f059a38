//! What a series of UPS readings says about this host's power.
//!
//! Invariant: time on battery counts only between two consecutive readings, never across missing data.

use std::{collections::VecDeque, time::Duration};

use lifeboat_protocol::Instant;

/// Failed polls in a row after which the UPS counts as unavailable.
const UNAVAILABLE_AFTER: u32 = 3;
/// After a longer gap in the data, mains may have come and gone, so the time on battery starts again.
const LONGEST_GAP: Duration = Duration::from_secs(60);
/// The default `DEADTIME` of `upsmon`, after which a silent UPS that was on battery counts as low.
const DEAD_AFTER: Duration = Duration::from_secs(15);
/// This many losses of mains within [`FLAPPING_WINDOW`] are flapping.
const FLAPPING_LOSSES: usize = 3;
/// The charge's last steps from which a runtime is estimated.
const FALLS_KEPT: usize = 10;
/// Assumed for a UPS that does not say at which charge its battery is low.
const LOW_CHARGE: f64 = 0.2;
pub(crate) const FLAPPING_WINDOW: Duration = Duration::from_secs(600);

#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Reading {
    pub(crate) on_battery: bool,
    /// The UPS's estimate of how long its battery lasts.
    pub(crate) runtime: Option<Duration>,
    /// The part of that until the battery counts as low.
    pub(crate) until_low: Option<Duration>,
    /// Whether the battery is low, or a shutdown is forced.
    pub(crate) is_low: bool,
    /// From 0 to 1.
    pub(crate) charge: Option<f64>,
    /// The charge at which the battery counts as low.
    pub(crate) low_charge: Option<f64>,
    /// Whether it reports both mains and battery.
    pub(crate) is_contradictory: bool,
    /// In thousandths of its rating.
    pub(crate) load_permille: Option<u16>,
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
    /// On battery: when the charge last fell, and to what. The first step is left out, since it drops with the voltage.
    falls: VecDeque<(Instant, f64)>,
    /// The same on all hosts that read the same UPSes.
    battery_name: Option<String>,
}

impl Ups {
    /// Of the UPSes that feed a host which needs so many, the one whose end is the host's, with its index.
    pub(crate) fn deciding(all: &[Self], needed: usize, now: Instant) -> (usize, Self) {
        let mut by_endurance = Vec::from_iter(all.iter().enumerate());
        by_endurance.sort_by_key(|(_, it)| {
            let left = it.runtime_left(now).or(it.current().and_then(|it| it.until_low));
            (it.on_battery_for(now).is_none(), !it.is_critical(now), left)
        });
        let spare = all.len() - needed;
        let (index, ups) = by_endurance[spare];
        // The host has been on battery since the first UPS that it cannot spare.
        let mut failed = Vec::from_iter(all.iter().filter(|it| it.on_battery_for(now).is_some()));
        failed.sort_by_key(|it| it.since);
        (
            index,
            Self {
                last: ups.last,
                failures: ups.failures,
                falls: ups.falls.clone(),
                ..(*failed.get(spare).unwrap_or(&ups)).clone()
            },
        )
    }

    pub(crate) fn battery_name(&self) -> Option<&str> {
        self.battery_name.as_deref()
    }

    pub(crate) fn set_battery_name(&mut self, name: Option<String>) {
        self.battery_name = name;
    }

    pub(crate) fn record(&mut self, now: Instant, reading: Reading) {
        self.follow_charge(now, &reading);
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

    fn follow_charge(&mut self, now: Instant, reading: &Reading) {
        let lowest = self.falls.back().map(|it| it.1).or(self.last.and_then(|it| it.1.charge));
        match reading.charge.zip(lowest) {
            _ if !reading.on_battery => self.falls.clear(),
            Some((charge, lowest)) if charge < lowest => self.falls.push_back((now, charge)),
            _ => {}
        }
        if self.falls.len() > FALLS_KEPT {
            self.falls.pop_front();
        }
    }

    /// When the charge will be low if it goes on falling as it has.
    fn low_at(&self, reading: &Reading) -> Option<Instant> {
        let ((began, from), (at, charge)) =
            self.falls.front().zip(self.falls.back()).filter(|_| self.falls.len() > 2)?;
        let left = (charge - reading.low_charge.unwrap_or(LOW_CHARGE)).max(0.0) / (from - charge);
        Some(*at + Duration::try_from_secs_f64(at.since(*began).as_secs_f64() * left).ok()?)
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

    /// The same, but only if the last poll has succeeded.
    pub(crate) fn confirmed_outage(&self, now: Instant) -> Option<Duration> {
        self.on_battery_for(now).filter(|_| self.failures == 0)
    }

    /// Whether `upsmon` no longer counts on it.
    pub(crate) fn is_critical(&self, now: Instant) -> bool {
        self.last.is_some_and(|(at, it)| {
            it.on_battery && (it.is_low || self.is_unavailable() && now.since(at) > DEAD_AFTER)
        })
    }

    /// On battery: the time until it is critical.
    pub(crate) fn runtime_left(&self, now: Instant) -> Option<Duration> {
        let (at, reading) = self.last.filter(|(_, reading)| reading.on_battery)?;
        Some(if self.is_critical(now) {
            Duration::ZERO
        } else {
            reading.until_low.map(|it| at + it).or_else(|| self.low_at(&reading))?.since(now)
        })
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
                _ => ups.record(
                    now,
                    Reading {
                        on_battery: poll == 'B',
                        runtime,
                        until_low: runtime,
                        ..Reading::default()
                    },
                ),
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
    fn a_host_is_on_battery_while_too_few_supplies_have_mains() {
        let check = |polls: [&str; 2], needed| {
            let now = polled(polls[0]).1;
            let (_, ups) = Ups::deciding(&polls.map(|it| polled(it).0), needed, now);
            ups.runtime_left(now).map(|left| (ups.steady_for().as_secs(), left.as_secs()))
        };
        assert_eq!(check(["BBBB", "MMMM"], 1), None);
        assert_eq!(check(["BBBB", "MMMM"], 2), Some((3, 600)));
        assert_eq!(check(["MMBB", "BBBB"], 1), Some((1, 600)), "from the second loss");
        let (dead, alive) = (format!("B{}", "-".repeat(16)), "B".repeat(17));
        assert_eq!([1, 2].map(|needed| check([&dead, &alive], needed).unwrap().1), [600, 0]);
    }

    #[test]
    fn a_falling_charge_gives_a_runtime() {
        let left = |percents: &[u8]| {
            let (mut ups, mut now) = (Ups::default(), Instant(0));
            for &percent in percents {
                now = now + Duration::from_secs(10);
                let (charge, low_charge) = (Some(f64::from(percent) / 100.0), Some(0.1));
                ups.record(
                    now,
                    Reading { on_battery: percent < 100, charge, low_charge, ..Reading::default() },
                );
            }
            ups.runtime_left(now).map(|it| it.as_secs_f64().round())
        };
        assert_eq!(left(&[100, 70, 69]), None);
        assert_eq!(left(&[100, 70, 69, 68]), Some(580.0), "the first drop does not count");
        assert_eq!(left(&[100, 70, 69, 68, 69, 68]), Some(560.0));
        assert_eq!(left(&[100, 70, 69, 68, 100, 90]), None, "each outage is new");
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
