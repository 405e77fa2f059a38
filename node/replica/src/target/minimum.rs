//! The recovery points that this host keeps whatever their source asks for.
//!
//! A source chooses its points' times, and a clock can be wrong. So this goes by when each point was replaced, in this
//! host's [running time](ReplicaHost::running_ms).

use std::collections::BTreeSet;

use super::{ReplicaHost, Target};
use crate::storage::Files;

/// The minimum retention is divided into so many periods. Each keeps the point that was the latest when it began.
const PERIODS: u128 = 24;

impl<H: ReplicaHost> Target<'_, H> {
    /// Whether this host has a minimum retention.
    pub fn has_minimum(self) -> bool {
        self.host.min_retention_ms().is_some()
    }

    /// The times of the points that must stay.
    pub(super) fn guaranteed(self) -> BTreeSet<u64> {
        let Some(span_ms) = self.host.min_retention_ms() else { return BTreeSet::new() };
        let (history, now_ms) = (self.history(), self.host.running_ms());
        let (mut replaced, mut modified, mut held) = (Vec::new(), Vec::new(), BTreeSet::new());
        for point in &history.points {
            let written = || self.files().status(&point.description).ok()??.modified_ms;
            if let Some(at) = point.replaced_ms {
                replaced.push((point.time_ms, at));
            } else if let Some(at) = written() {
                modified.push((point.time_ms, at));
            } else {
                held.insert(point.time_ms);
            }
        }
        // Release 0.2.0 left only modification times. The last of them counts as the time of the upgrade.
        let since_upgrade = now_ms.saturating_sub(history.first_seen_ms.unwrap_or(now_ms));
        let then = modified.last().map_or(0, |it| it.1).saturating_add(since_upgrade);
        held.extend(select(modified, span_ms, then));
        held.extend(select(replaced, span_ms, now_ms));
        held
    }
}

/// `replaced` has each point's time, and when it was replaced on the clock of `now_ms`.
fn select(replaced: Vec<(u64, u64)>, span_ms: u64, now_ms: u64) -> BTreeSet<u64> {
    let period = |at: u64| u128::from(at) * PERIODS / u128::from(span_ms.max(1));
    let mut seen = BTreeSet::new();
    replaced
        .into_iter()
        .filter(|(_, at)| period(*at) + PERIODS >= period(now_ms) && seen.insert(period(*at)))
        .map(|(time_ms, _)| time_ms)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_rounds_displaces_nothing_and_points_end_with_the_span() {
        let at = |minutes: u64| minutes * 60_000;
        let points =
            || [(1, at(10)), (2, at(70))].into_iter().chain((3..1000).map(|time| (time, at(80))));
        for (hour, expected) in [(2, &[1, 2][..]), (24, &[1, 2]), (25, &[2]), (26, &[])] {
            assert_eq!(
                Vec::from_iter(select(points().collect(), 86_400_000, at(hour * 60))),
                expected
            );
        }
    }
}
