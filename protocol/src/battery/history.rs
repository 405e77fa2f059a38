//! The course of the batteries during an evacuation, for its report.

use alloc::vec::Vec;
use core::time::Duration;

const MOST_POINTS: usize = 64;
const SHORTEST_INTERVAL: Duration = Duration::from_secs(5);

/// An evacuation's sources at one time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Point {
    /// The time since the evacuation's start.
    pub at: Duration,
    /// The runtime of the battery that ends first.
    pub runtime: Duration,
    /// That UPS's load, in thousandths of its rating.
    pub load_permille: Option<u16>,
    /// The sources that are reachable.
    pub hosts_on: usize,
}

#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct History {
    points: Vec<Point>,
    /// How often the points have been thinned out.
    halvings: u32,
}

impl History {
    pub(crate) fn points(&self) -> &[Point] {
        &self.points
    }

    /// The points grow further apart over time. The latest is always kept.
    pub(crate) fn add(&mut self, point: Point) {
        let interval = SHORTEST_INTERVAL.saturating_mul(2_u32.saturating_pow(self.halvings));
        // The hosts notice an outage at different times.
        let is_early = |first: &Point| point.at.saturating_sub(first.at) < SHORTEST_INTERVAL;
        if self.points.first().is_some_and(|it| is_early(it) && it.hosts_on < point.hosts_on) {
            self.points.clear();
        }
        if let [.., kept, last] = self.points[..]
            && last.at.saturating_sub(kept.at) < interval
        {
            self.points.pop();
        }
        if self.points.len() >= MOST_POINTS {
            self.points = self.points.iter().step_by(2).copied().collect();
            self.halvings += 1;
        }
        self.points.push(point);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_outage_keeps_few_points_from_its_start_to_the_present() {
        let mut history = History::default();
        for at in (0..=86_400).map(Duration::from_secs) {
            history.add(Point { at, runtime: at, load_permille: None, hosts_on: 1 });
        }
        let times = Vec::from_iter(history.points().iter().map(|it| it.at.as_secs()));
        assert!((MOST_POINTS / 2..=MOST_POINTS).contains(&times.len()), "{times:?}");
        assert_eq!((times[0], times.last()), (0, Some(&86_400)));
        assert!(times.windows(2).all(|it| it[1] - it[0] < 86_400 / 16), "{times:?}");
    }
}
