//! Decides which earlier recovery points a [`Retention`] keeps.
//!
//! Invariants:
//! - points are ordered by their sequence, never by their times;
//! - the wall clock says which points begin a period. It displaces one only if it has agreed with the
//!   [running time](crate::target::ReplicaHost::running_ms) since. Otherwise the running time must prove its age.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::calendar::Period;

/// The two clocks agree while they differ by no more than this, as they do over a reboot.
const TOLERANCE_MS: u64 = 300_000;
/// How many more points of each kind of period may stay than were asked for. libvirt allows chains of 200 images.
const SPARE: usize = 10;

/// Which recovery points a replica keeps beside its latest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Retention {
    /// So many of the newest.
    pub recent: u8,
    /// The first of each of so many hours that have any.
    pub hourly: u8,
    /// The same for days, in UTC.
    pub daily: u8,
    /// The most space that they take together. The oldest go first.
    pub space_bytes: Option<u64>,
    /// The first of each of so many weeks, which begin on Mondays.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub weekly: u8,
    /// The same for months.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub monthly: u8,
}

impl Retention {
    /// The most for [`Self::count`]. libvirt allows chains of 200 images.
    pub const MOST: usize = 150;

    /// The most points that it keeps.
    pub fn count(self) -> usize {
        usize::from(self.recent) + self.periods().iter().map(|it| it.1).sum::<usize>()
    }

    /// Each kind of period, with the number of them whose first point it keeps.
    fn periods(self) -> [(Period, usize); 4] {
        [
            (Period::Hour, self.hourly),
            (Period::Day, self.daily),
            (Period::Week, self.weekly),
            (Period::Month, self.monthly),
        ]
        .map(|(period, count)| (period, count.into()))
    }

    /// Those of the points that stay, if there is space and their times are right.
    pub fn select(self, times_ms: &BTreeSet<u64>) -> BTreeSet<u64> {
        let firsts = |(period, count): (Period, usize)| {
            let mut by_period = BTreeMap::new();
            times_ms
                .iter()
                .for_each(|time| _ = by_period.entry(period.number(*time)).or_insert(*time));
            by_period.into_values().rev().take(count)
        };
        let recent = times_ms.iter().copied().rev().take(self.recent.into());
        self.periods().into_iter().flat_map(firsts).chain(recent).collect()
    }

    /// How long the points stay on a host that no longer has their replica.
    pub fn span_ms(self) -> u64 {
        let spans = self.periods().map(|(period, count)| period.longest_ms() * count as u64);
        spans.into_iter().fold(Period::Day.longest_ms(), u64::max)
    }
}

/// When a point was taken.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Taken {
    pub(crate) time_ms: u64,
    /// `None` if an earlier release or a migration stored it.
    pub(crate) running_ms: Option<u64>,
}

/// The indices of the `points` that stay. `unknown_since_ms` is the running time by which those without one existed.
pub(crate) fn select(
    retention: Retention,
    points: &[Taken],
    unknown_since_ms: u64,
    now_ms: u64,
) -> BTreeSet<usize> {
    let timeline = Timeline::new(points, unknown_since_ms, now_ms);
    let mut kept = BTreeSet::from_iter((0..points.len()).rev().take(retention.recent.into()));
    kept.extend(
        retention.periods().into_iter().flat_map(|(unit, count)| timeline.firsts(unit, count)),
    );
    kept
}

struct Timeline<'a> {
    points: &'a [Taken],
    /// The age of each by the running time.
    ages_ms: Vec<u64>,
    /// The first point since which the two clocks have agreed.
    steady_from: usize,
}

impl<'a> Timeline<'a> {
    fn new(points: &'a [Taken], unknown_since_ms: u64, now_ms: u64) -> Self {
        let mut ages_ms = vec![0; points.len()];
        for (index, point) in points.iter().enumerate().rev() {
            let next = points.get(index + 1).map(|it| (it, ages_ms[index + 1]));
            ages_ms[index] = match (point.running_ms, next) {
                (Some(at), _) => now_ms.saturating_sub(at),
                (None, Some((Taken { time_ms, running_ms: None }, age))) => {
                    u64::saturating_add(age, time_ms.saturating_sub(point.time_ms))
                }
                (None, Some((_, age))) => age,
                (None, None) => now_ms.saturating_sub(unknown_since_ms),
            };
        }
        let timeline = Self { points, ages_ms, steady_from: 0 };
        let jump = (1..points.len()).rfind(|index| !timeline.agree(index - 1, *index));
        Self { steady_from: jump.unwrap_or(0), ..timeline }
    }

    /// Whether both clocks show the same time between two points.
    fn agree(&self, earlier: usize, later: usize) -> bool {
        let wall =
            i128::from(self.points[later].time_ms) - i128::from(self.points[earlier].time_ms);
        wall.abs_diff(self.between(earlier, later).into()) <= u128::from(TOLERANCE_MS)
    }

    fn between(&self, earlier: usize, later: usize) -> u64 {
        self.ages_ms[earlier].saturating_sub(self.ages_ms[later])
    }

    /// The first point of each of the last `count` periods, and those that are not proven to be older. A jump of the
    /// clock begins a period too.
    fn firsts(&self, unit: Period, count: usize) -> Vec<usize> {
        let (period, period_ms) =
            (|index: usize| unit.number(self.points[index].time_ms), unit.longest_ms());
        let mut firsts = Vec::<usize>::new();
        for index in 0..self.points.len() {
            // A clock that was set back or stands still would stretch a period.
            let is_in =
                |first: &usize| period(*first) == period(index) && self.agree(*first, index);
            if !firsts.last().is_some_and(is_in) {
                firsts.push(index);
            }
        }
        let displaced = firsts.len().saturating_sub(count);
        let is_over = |index: usize| {
            index >= self.steady_from || self.ages_ms[index] >= count as u64 * period_ms
        };
        let newest = firsts.split_off(displaced);
        firsts.retain(|index| !is_over(*index));
        firsts.extend(newest);
        while firsts.len() > count + SPARE {
            // A clock that jumps again and again begins many periods in a short time.
            let gaps = (1..firsts.len()).map(|at| (self.between(firsts[at - 1], firsts[at]), at));
            let crowded = gaps.min().filter(|(gap, _)| *gap < period_ms / 4);
            firsts.remove(crowded.map_or(0, |(_, at)| at));
        }
        firsts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000;
    const HOUR_MS: u64 = 60 * MINUTE;
    const DAY_MS: u64 = 24 * HOUR_MS;
    const YEAR: u64 = 365 * DAY_MS;
    const START: u64 = 50 * YEAR + 5 * MINUTE;

    /// A replica's host that prunes after each round.
    struct Host {
        retention: Retention,
        /// Each with the true time.
        points: Vec<(Taken, u64)>,
        true_ms: u64,
        running_ms: u64,
        offset_ms: i64,
    }

    impl Host {
        fn new(recent: u8, hourly: u8, daily: u8) -> Self {
            let retention = Retention { recent, hourly, daily, ..Retention::default() };
            Self { retention, points: Vec::new(), true_ms: START, running_ms: 0, offset_ms: 0 }
        }

        /// Returns the true times of the deleted points.
        fn round(&mut self, after_ms: u64) -> Vec<u64> {
            self.true_ms += after_ms;
            self.running_ms += after_ms;
            let time_ms = self.true_ms.strict_add_signed(self.offset_ms);
            self.points.push((Taken { time_ms, running_ms: Some(self.running_ms) }, self.true_ms));
            let taken = Vec::from_iter(self.points.iter().map(|it| it.0));
            let kept = select(self.retention, &taken, 0, self.running_ms);
            let before = self.times();
            self.points = kept.iter().map(|index| self.points[*index]).collect();
            let deleted = before.into_iter().enumerate().filter(|(at, _)| !kept.contains(at));
            deleted.map(|it| it.1).collect()
        }

        fn times(&self) -> Vec<u64> {
            self.points.iter().map(|it| it.1).collect()
        }
    }

    #[test]
    fn pruning_after_each_round_keeps_the_first_point_of_each_period() {
        let retention = Retention { recent: 2, hourly: 3, daily: 2, ..Retention::default() };
        let mut kept = BTreeSet::new();
        for minute in (5..=3 * 1440 + 245).step_by(20) {
            kept.insert(minute * 60_000);
            kept = retention.select(&kept);
        }
        assert_eq!(
            Vec::from_iter(kept.iter().map(|ms| ms / 60_000)),
            [2885, 4325, 4445, 4505, 4545, 4565]
        );
        assert!(Retention::default().select(&kept).is_empty());
    }

    #[test]
    fn a_right_clock_keeps_the_first_point_of_each_period() {
        let (mut host, mut expected) = (Host::new(2, 3, 2), BTreeSet::new());
        for _ in 0..500 {
            host.round(20 * MINUTE);
            expected.insert(host.true_ms);
            expected = host.retention.select(&expected);
            assert_eq!(host.times(), Vec::from_iter(expected.clone()));
        }
    }

    #[test]
    fn weekly_and_monthly_points_are_the_first_of_their_periods() {
        let mut host = Host::new(0, 0, 0);
        (host.retention.weekly, host.retention.monthly) = (2, 3);
        // From 21 December 2019 to Saturday, 18 April 2020.
        (0..120).for_each(|_| drop(host.round(DAY_MS)));
        let day = |time_ms| crate::target::shown(time_ms).to_string()[5..10].to_owned();
        assert_eq!(
            Vec::from_iter(host.times().into_iter().map(day)),
            ["02-01", "03-01", "04-01", "04-06", "04-13"]
        );
    }

    #[test]
    fn the_recent_points_are_the_last_in_sequence() {
        for offset in [3 * YEAR as i64, -10 * YEAR as i64] {
            let mut host = Host::new(2, 0, 0);
            for round in 1..=7 {
                host.offset_ms = if (2..=4).contains(&round) { offset } else { 0 };
                host.round(MINUTE);
            }
            assert_eq!(host.times(), [START + 6 * MINUTE, START + 7 * MINUTE]);
        }
    }

    #[test]
    fn a_clock_that_jumps_in_every_round_displaces_nothing() {
        let mut host = Host::new(0, 0, 7);
        (0..10).for_each(|_| drop(host.round(DAY_MS)));
        let week = host.times();
        for round in 1..100 {
            host.offset_ms = round * 3 * DAY_MS as i64;
            host.round(MINUTE);
            assert!(host.times().starts_with(&week) && host.points.len() <= 7 + SPARE);
        }
    }

    #[test]
    fn points_expire_on_a_host_that_is_off_every_night() {
        let mut host = Host::new(0, 0, 3);
        for _ in 0..30 {
            (0..12).for_each(|_| drop(host.round(HOUR_MS)));
            host.true_ms += 12 * HOUR_MS;
        }
        assert_eq!(host.points.len(), 6);
    }

    #[test]
    fn points_of_an_earlier_release_survive_an_upgrade_with_a_wrong_clock_and_then_expire() {
        let mut host = Host::new(0, 0, 3);
        (0..5).for_each(|_| drop(host.round(DAY_MS)));
        host.points.iter_mut().for_each(|it| it.0.running_ms = None);
        (host.running_ms, host.offset_ms) = (0, 3 * YEAR as i64);
        assert!(host.round(MINUTE).is_empty());
        let upgraded = host.true_ms;
        (0..4).for_each(|_| drop(host.round(DAY_MS)));
        assert!(host.points.len() == 3 && host.times()[0] > upgraded);
    }

    #[test]
    fn no_seed_of_jumps_and_outages_shortens_the_retention_or_lets_it_grow() {
        for seed in 0..200_u64 {
            let mut state = seed;
            let mut below = |limit: u64| {
                state = state
                    .wrapping_mul(6_364_136_223_846_793_005)
                    .wrapping_add(1_442_695_040_888_963_407);
                (state >> 20) % limit
            };
            let (period, count) = ([HOUR_MS, DAY_MS][below(2) as usize], 1 + below(8));
            let (recent, interval) = (below(4) as u8, period / (2 + below(5)));
            let mut host = match period {
                HOUR_MS => Host::new(recent, count as u8, 0),
                _ => Host::new(recent, 0, count as u8),
            };
            let mut all = Vec::new();
            for round in 0..400 {
                match below(40) {
                    _ if round >= 300 => host.offset_ms = 0,
                    0 => host.offset_ms = below(20 * YEAR) as i64 - 10 * YEAR as i64,
                    1 => host.offset_ms += (period + below(period)) as i64,
                    2 => host.offset_ms -= (period + below(period)) as i64,
                    3 => host.offset_ms = 0,
                    4 => host.true_ms += below(3 * period),
                    _ => {}
                }
                host.round(interval);
                all.push((host.true_ms, host.running_ms));
                let (kept, context) = (host.times(), format!("seed {seed}, round {round}"));
                let mut newest = all.iter().rev().take(recent.into());
                assert!(newest.all(|it| kept.contains(&it.0)), "{context}");
                assert!(kept.len() <= host.retention.count() + SPARE, "{context}");
                // The points reach back as far as under a right clock, and have no gap.
                let mut running = Vec::from_iter(host.points.iter().flat_map(|it| it.0.running_ms));
                let reach = host.running_ms.saturating_sub((count - 1) * period).max(all[0].1);
                // Under any clock, the first point of a period may come an interval after its start.
                assert!(running[0] <= reach + interval + TOLERANCE_MS, "{context}");
                running.retain(|at| *at >= reach);
                let longest = period + interval + TOLERANCE_MS;
                assert!(running.windows(2).all(|it| it[1] - it[0] <= longest), "{context}");
            }
            assert!(host.points.len() <= host.retention.count(), "seed {seed} never recovers");
        }
    }
}
