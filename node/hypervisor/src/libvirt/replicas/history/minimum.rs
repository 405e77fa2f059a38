//! The recovery points that this host keeps whatever their source asks for.
//!
//! A source chooses its points' times, so this goes by when each point was replaced, on this host's clock.

use std::{
    collections::BTreeSet,
    io,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use crate::{
    VmId,
    libvirt::{
        host::Host,
        records::replica::{Point, Replica},
    },
};

/// The minimum retention is divided into so many periods. Each keeps the point that was the latest when it began.
const PERIODS: u128 = 24;

pub(crate) fn applies(host: &Host) -> bool {
    host.settings().confinement.min_retention.is_some()
}

/// The times of the points that must stay.
pub(crate) fn held(host: &Host, vm: VmId) -> BTreeSet<u64> {
    let Some(span) = host.settings().confinement.min_retention else { return BTreeSet::new() };
    let (points, now) = (host.records.histories.get(vm).points, SystemTime::now());
    let replaced = points.iter().map(|it| {
        (it.time_ms, it.description.metadata().and_then(|it| it.modified()).unwrap_or(now))
    });
    select(replaced, span, now)
}

fn select(
    replaced: impl Iterator<Item = (u64, SystemTime)>,
    span: Duration,
    now: SystemTime,
) -> BTreeSet<u64> {
    let period = |at: SystemTime| {
        at.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() * PERIODS
            / span.as_millis().max(1)
    };
    let mut seen = BTreeSet::new();
    replaced
        .filter(|(_, at)| period(*at) + PERIODS >= period(now) && seen.insert(period(*at)))
        .map(|(time_ms, _)| time_ms)
        .collect()
}

/// A point with the time of another would take over its files.
pub(super) fn check_time(host: &Host, vm: VmId, replica: &Replica, new: &Point) -> io::Result<()> {
    let mut times = host
        .records
        .histories
        .get(vm)
        .points
        .into_iter()
        .map(|it| it.time_ms)
        .chain(replica.point.as_ref().map(Point::time_ms));
    match applies(host) && times.any(|it| it == new.time_ms()) {
        true => Err(io::Error::other("the replica has a recovery point of that time already")),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_rounds_displaces_nothing_and_points_end_with_the_span() {
        let at = |minutes: u64| UNIX_EPOCH + Duration::from_secs(minutes * 60);
        let points =
            || [(1, at(10)), (2, at(70))].into_iter().chain((3..1000).map(|time| (time, at(80))));
        for (hour, expected) in [(2, &[1, 2][..]), (24, &[1, 2]), (25, &[2]), (26, &[])] {
            assert_eq!(
                Vec::from_iter(select(points(), Duration::from_secs(86_400), at(hour * 60))),
                expected
            );
        }
    }
}
