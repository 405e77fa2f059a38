//! What no schedule can beat in a world with one link, by more than bytes and rates. Goals are judged by the plain
//! bounds; these say how much room a goal leaves.

use lifeboat_protocol::LinkId;

use crate::r#virtual::{link::Link, scenario::Scenario};

/// Round trips of a move in which nothing flows: three to open its streams, one for its last bytes.
const SILENT_ROUND_TRIPS: f64 = 4.0;

/// Time of each move in which nothing of it flows, seconds.
pub(super) fn silent_s(scenario: &Scenario) -> f64 {
    let local = scenario.hypervisor.setup.0 + scenario.hypervisor.switchover.0;
    local.as_secs_f64() + SILENT_ROUND_TRIPS * scenario.links[0].rtt.0.as_secs_f64()
}

/// The least mean completion time, seconds, where a VM's streams may carry less than the link. Nothing that guests
/// rewrite is counted.
///
/// The mean moment at which a VM's bytes flow is least, summed over all, with the smallest first on the whole link;
/// and a VM ends at least half of its time alone after that moment (the mean busy time bound).
pub(super) fn completion_s(scenario: &Scenario) -> f64 {
    let link = Link::new(LinkId(0), &scenario.links[0]);
    let alone = link.most_of_one_move().min(link.capacity);
    let mut sizes: Vec<f64> = scenario.vms.iter().map(|vm| vm.memory.0 as f64).collect();
    sizes.sort_by(f64::total_cmp);
    let (mut before, mut sum) = (0.0, 0.0);
    for size in &sizes {
        sum += (before + size / 2.0) / link.capacity + size / 2.0 / alone;
        before += size;
    }
    silent_s(scenario) + sum / sizes.len() as f64
}

/// The least score of idle VMs with one stream each, and the number at a time that it belongs to.
///
/// With k VMs under way for a time t(k) at the goodput G(k), the total is the sum of t(k), and the individual times add
/// up to that of k t(k). By Cauchy and Schwarz the root of their product is at least the sum of sqrt(k) t(k), and that at least all
/// bytes times the least sqrt(k) / G(k). So to vary the number gains nothing over the best fixed one.
pub(super) fn score(scenario: &Scenario) -> (f64, usize) {
    let link = Link::new(LinkId(0), &scenario.links[0]);
    let with = |vms: f64| vms.sqrt() * link.capacity / link.reach(vms * link.stream_rate());
    let all = (1..=scenario.vms.len()).map(|vms| (with(vms as f64), vms));
    all.min_by(|one, other| one.0.total_cmp(&other.0)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::r#virtual::{
        experiments::{
            course::Course,
            families::{Family, draw},
            kang,
        },
        report::Report,
        rivals::{Kind, Order, Policy, Rival},
    };

    /// The least of a figure with one to six at a time.
    fn best(scenario: &Scenario, order: Order, figure: fn(&Report) -> f64) -> f64 {
        let policy = |vms| Policy::Rival(Rival { kind: Kind::AtATime(vms), streams: 16, order });
        let run = |vms| figure(&Course::of(scenario, policy(vms)).unwrap().report);
        (1..=6).map(run).fold(f64::INFINITY, f64::min)
    }

    #[test]
    fn fixed_numbers_come_near_the_limits_and_never_below() {
        let scenario = kang::as_published(20);
        let over = best(&scenario, Order::LargestFirst, |one| one.score) / score(&scenario).0;
        assert!((1.0..1.02).contains(&over), "{over}");
        for seed in 1..4 {
            let scenario = draw(Family::RoundTrip, seed);
            let best = best(&scenario, Order::SmallestFirst, |one| one.mean_completion_s);
            let over = best / completion_s(&scenario);
            assert!((1.0..1.3).contains(&over), "{seed}: {over}");
        }
    }
}
