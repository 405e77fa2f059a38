//! How good an evacuation was, against physics.
//!
//! Bounds: the total time is at least what each thing that VMs share, a link or a host's network
//! card, needs for the bytes that go through it, or the slowest VM alone; the individual time is
//! each VM alone on its whole way. A VM's time alone is `bytes / (rate - dirty rate)`, the limit of
//! pre-copy.

use std::collections::BTreeMap;

use lifeboat_protocol::vm::precopy_time;

use crate::{Arrived, Measures};

/// How long a VM of so many bytes takes alone on a link, in milliseconds: no VM takes less.
pub fn alone_ms(bytes: u64, capacity: u64, dirty_bytes_per_sec: u64) -> u64 {
    let time = precopy_time(bytes, capacity, dirty_bytes_per_sec);
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX).max(1)
}

/// Bytes that a link carries in a time, at least one.
pub fn could(capacity: u64, total_ms: u64) -> u128 {
    (u128::from(capacity) * u128::from(total_ms) / 1000).max(1)
}

fn sum(figures: impl Iterator<Item = u64>) -> u64 {
    figures.fold(0, u64::saturating_add)
}

/// What the bytes of a VM go through: links and network cards by name, each with what it carries in
/// bytes per second. Never empty.
pub type Way = Vec<(String, u64)>;

/// The lower limits of the total time and of the mean individual time, in milliseconds.
fn bounds(arrived: &[Arrived], way: &dyn Fn(&Arrived) -> Way) -> (u64, u64) {
    let mut busy: BTreeMap<String, f64> = BTreeMap::new();
    let mut times = Vec::new();
    for one in arrived {
        let way = way(one);
        let rate = way.iter().map(|(_, carries)| *carries).min().unwrap_or(0).max(1);
        let alone = alone_ms(one.bytes_needed, rate, one.dirty_bytes_per_sec);
        for (thing, carries) in way {
            *busy.entry(thing).or_default() += alone as f64 * rate as f64 / carries.max(1) as f64;
        }
        times.push(alone);
    }
    let slowest = times.iter().copied().max().unwrap_or(0);
    let busiest = busy.values().copied().fold(0.0, f64::max).round() as u64;
    (slowest.max(busiest), sum(times.iter().copied()) / (times.len() as u64).max(1))
}

/// Measures `arrived` against links that together carry `capacity` bytes per second, and against the
/// `way` of each VM. `None` without arrivals.
pub fn measures(
    arrived: &[Arrived],
    capacity: u64,
    capacity_from: &str,
    way: &dyn Fn(&Arrived) -> Way,
) -> Option<Measures> {
    let count = u64::try_from(arrived.len()).ok().filter(|count| *count > 0)?;
    // Figures come from other hosts, too: absurd ones give absurd measures, and no more.
    let mean = |of: &dyn Fn(&Arrived) -> u64| sum(arrived.iter().map(of)) / count;
    let total_ms = arrived.iter().map(|one| one.end_ms).max().unwrap_or(0).max(1);
    let individual = |one: &Arrived| one.end_ms.saturating_sub(one.start_ms);
    let (bound_total_ms, bound_individual_ms) = bounds(arrived, way);
    let mean_individual_ms = mean(&individual);
    let pauses: Vec<u64> = arrived.iter().filter_map(|one| one.downtime_ms).collect();
    let not_known = arrived.iter().filter(|one| one.ran && one.downtime_ms.is_none()).count();
    let counted: Vec<(u64, u64)> =
        arrived.iter().filter_map(|one| Some((one.bytes_needed, one.bytes_sent?))).collect();
    let bytes_sent = sum(counted.iter().map(|(_, sent)| *sent));
    let link_use = u64::try_from(u128::from(bytes_sent) * 1000 / could(capacity, total_ms));
    let vms_not_counted = count - counted.len() as u64;
    let ratio = |value: u64, bound: u64| value as f64 / bound.max(1) as f64;
    Some(Measures {
        total_ms,
        mean_individual_ms,
        mean_completion_ms: mean(&|one| one.end_ms),
        max_downtime_ms: pauses.iter().copied().max(),
        mean_downtime_ms: sum(pauses.iter().copied()).checked_div(pauses.len() as u64),
        pauses_not_known: not_known as u64,
        bytes_needed: sum(counted.iter().map(|(needed, _)| *needed)),
        bytes_sent: (!counted.is_empty()).then_some(bytes_sent),
        bytes_saved: sum(arrived.iter().map(|one| one.bytes_saved)),
        vms_not_counted,
        capacity_bytes_per_sec: capacity,
        capacity_from: capacity_from.to_owned(),
        link_use_permille: link_use.ok().filter(|_| vms_not_counted == 0),
        bound_total_ms,
        bound_individual_ms,
        score: (ratio(total_ms, bound_total_ms) * ratio(mean_individual_ms, bound_individual_ms))
            .sqrt(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arrived(downtime_ms: Option<u64>, bytes_sent: Option<u64>) -> Arrived {
        Arrived {
            id: String::new(),
            name: String::new(),
            from: String::new(),
            to: String::new(),
            start_ms: 0,
            end_ms: 2000,
            ran: true,
            downtime_ms,
            bytes_needed: 100,
            bytes_sent,
            bytes_saved: 0,
            attempts: 1,
            dirty_bytes_per_sec: 0,
        }
    }

    #[test]
    fn the_slowest_thing_on_the_way_bounds() {
        let from = |host: &str| Arrived { from: host.to_owned(), ..arrived(None, None) };
        let check = |nic: u64, vms: &[Arrived], expect: (u64, u64)| {
            let way = |one: &Arrived| vec![("wan".to_owned(), 100), (one.from.clone(), nic)];
            assert_eq!(bounds(vms, &way), expect, "{nic}");
        };
        check(1000, &[from("a1"), from("a1")], (2000, 1000));
        check(50, &[from("a1"), from("a1")], (4000, 2000));
        // Two cards of half its speed fill the link.
        check(50, &[from("a1"), from("a2")], (2000, 2000));
        check(25, &[from("a1"), from("a2")], (4000, 4000));
    }

    #[test]
    fn what_is_not_known_is_left_out() {
        let measures = |arrived: &[Arrived]| {
            measures(arrived, 100, "configured", &|_| vec![("wan".to_owned(), 100)])
        };
        let both = [arrived(Some(80), Some(110)), arrived(None, None)];
        let found = measures(&both).unwrap();
        assert_eq!((found.mean_downtime_ms, found.max_downtime_ms), (Some(80), Some(80)));
        assert_eq!(found.pauses_not_known, 1);
        let bytes = (found.bytes_needed, found.bytes_sent, found.vms_not_counted);
        assert_eq!(bytes, (100, Some(110), 1));
        assert_eq!(found.link_use_permille, None, "what the other one used is not known");
        assert_eq!((found.bound_total_ms, found.bound_individual_ms), (2000, 1000));
        assert_eq!(measures(&[]), None);
        let none = measures(&both[1..]).unwrap();
        assert_eq!((none.mean_downtime_ms, none.max_downtime_ms), (None, None));
        assert_eq!((none.bytes_sent, none.link_use_permille), (None, None));
        let all = measures(&both[..1]).unwrap();
        assert_eq!(all.link_use_permille, Some(550));
    }
}
