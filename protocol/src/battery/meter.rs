//! Measures what switching a host off has gained.
//!
//! The load and the runtime each show a gain, and the smaller one counts. A gain above the last one counts at once,
//! and a smaller one when the UPS has had time to show all of it.

use core::time::Duration;

use super::assumed_share;
use crate::{
    time::{Instant, milliseconds},
    units::scaled,
};

/// The time for a host to finish its shutdown, and for the UPS to notice.
const SHOWS_WITHIN: Duration = Duration::from_secs(45);
/// The oldest reading that later ones are compared with. The UPS's own estimate drifts over longer times.
const COMPARABLE_FOR: Duration = Duration::from_secs(180);

/// The state of a battery in use.
#[derive(Debug, Clone, Copy, Hash)]
pub(crate) struct Reading {
    pub(crate) runtime: Duration,
    pub(crate) load_permille: Option<u16>,
    pub(crate) hosts_on: usize,
    /// Those of them that are about to switch off.
    pub(crate) hosts_empty: usize,
    /// The hosts that have switched off.
    pub(crate) hosts_off: usize,
}

#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct Meter {
    /// The last reading before any host of the present measurement was empty.
    before: Option<(Instant, Reading)>,
    /// How many hosts are off, and since when.
    off: (usize, Instant),
    share: Option<u16>,
}

impl Meter {
    /// One host's part of the present load, in thousandths. `None` until a switch-off has shown it.
    pub(crate) fn share(&self) -> Option<u16> {
        self.share
    }

    /// Call it every few seconds. `None` stands for mains, or an unknown runtime.
    pub(crate) fn update(&mut self, now: Instant, reading: Option<Reading>) {
        let Some(reading) = reading else { return *self = Self::default() };
        if self.off.0 != reading.hosts_off {
            self.off = (reading.hosts_off, now);
        }
        let (at, before) = *self.before.get_or_insert((now, reading));
        let is_old = now.since(at) > COMPARABLE_FOR;
        let is_over = match reading.hosts_off.checked_sub(before.hosts_off) {
            None => true,
            Some(0) => is_old || reading.hosts_empty == 0,
            Some(hosts) => {
                let is_over = is_old || now.since(self.off.1) >= SHOWS_WITHIN;
                let measured = share(&before, now.since(at), &reading, hosts);
                let assumed = assumed_share(reading.load_permille, reading.hosts_on);
                if is_over || measured >= self.share.unwrap_or(assumed) {
                    self.share = Some(measured);
                }
                is_over
            }
        };
        if is_over {
            self.before = Some((now, reading));
        }
    }
}

/// What each of so many `hosts` drew, in thousandths of the load that is left.
fn share(before: &Reading, elapsed: Duration, after: &Reading, hosts: usize) -> u16 {
    let expected = milliseconds(before.runtime.saturating_sub(elapsed));
    let by_runtime = scaled(milliseconds(after.runtime), 1000, expected.max(1));
    let loads = before.load_permille.zip(after.load_permille).filter(|(_, after)| *after > 0);
    let by_load = loads.map(|(before, after)| u64::from(before) * 1000 / u64::from(after));
    let gain = by_load.map_or(by_runtime, |it| it.min(by_runtime)).saturating_sub(1000);
    // The hosts that are still on cannot draw more than the whole load.
    (gain / hosts as u64).min(1000 / after.hosts_on.max(1) as u64) as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One of five hosts is empty from 10 s on, and off from 20 s on. At 30 s the UPS changes from a load of 500 and an
    /// end at 1030 s to these. Returns the share at 25, 35 and 70 s.
    fn shares(load: Option<u16>, runtime_s: u64) -> [Option<u16>; 3] {
        let mut meter = Meter::default();
        let all: [_; 71] = core::array::from_fn(|second| {
            let (load_permille, ends) = match second {
                ..30 => (load.map(|_| 500), 1030),
                _ => (load, 30 + runtime_s),
            };
            let reading = Reading {
                runtime: Duration::from_secs(ends - second as u64),
                load_permille,
                hosts_on: 5 - usize::from(second >= 20),
                hosts_empty: usize::from((10..20).contains(&second)),
                hosts_off: usize::from(second >= 20),
            };
            meter.update(Instant(1) + Duration::from_secs(second as u64), Some(reading));
            meter.share()
        });
        [all[25], all[35], all[70]]
    }

    #[test]
    fn the_smaller_of_the_gains_in_load_and_runtime_counts() {
        assert_eq!(shares(Some(420), 1240), [None, Some(190), Some(190)]);
        assert_eq!(shares(None, 1200), [None, Some(201), Some(207)]);
        assert_eq!(shares(Some(420), 1000), [None, None, Some(0)], "the runtime has not grown");
        assert_eq!(shares(Some(490), 1240), [None, None, Some(20)]);
    }
}
