//! What only few drawn worlds meet: power that ends at a time, cuts within the receiving sites, disks that lie, links of
//! which more changes than the capacity, shut-off VMs with disks.
//!
//! Each kind has its own stream, so that a world without it is the same as if there were none.

use lifeboat_units::{Rate, Span};

use super::draw::{STORY_MS, ms};
use crate::{
    random::SplitMix,
    r#virtual::scenario::{Change, Fault, FaultKind, Host, Scenario, VmState},
};

/// Adds them to a world that has its hosts, links and other faults. Returns whether a cut is never healed.
pub(super) fn draw_rare(seed: u64, scenario: &mut Scenario) -> bool {
    draw_power(seed, scenario);
    draw_lying_disk(seed, scenario);
    draw_link_changes(seed, scenario);
    draw_disks(seed, scenario);
    draw_receiving_cut(seed, scenario)
}

/// The stream of one kind, if this world is one of those that meet it, so many in a thousand.
pub(super) fn met(seed: u64, kind: &str, permille: u64) -> Option<SplitMix> {
    let mut random = SplitMix::named(seed, kind);
    random.permille(permille).then_some(random)
}

/// Hosts run on batteries: most that are emptied, or some of all. One in four does not know for how long.
fn draw_power(seed: u64, scenario: &mut Scenario) {
    let Some(mut random) = met(seed, "sweep power", 100) else { return };
    let (here, elsewhere) = (random.between(300, 1000), random.below(2) * 150);
    let known = random.permille(750);
    for host in &mut scenario.hosts {
        let part = if host.site == "here" { here } else { elsewhere };
        if random.permille(part) {
            host.power = Some(ms(random.between(10_000, 3 * STORY_MS)));
            host.power_known = known;
        }
    }
}

/// Some hosts that take VMs do not hear some others that do. One in five such cuts lasts: then only safety is asked for.
fn draw_receiving_cut(seed: u64, scenario: &mut Scenario) -> bool {
    let Some(mut random) = met(seed, "sweep receiving cut", 80) else { return false };
    let receiving: Vec<&Host> = scenario.hosts.iter().filter(|host| host.site != "here").collect();
    let at = random.between(1000, STORY_MS);
    let (from, to): (Vec<&Host>, Vec<&Host>) =
        receiving.into_iter().partition(|_| random.permille(500));
    if from.is_empty() || to.is_empty() {
        return false;
    }
    let names = |hosts: Vec<&Host>| hosts.into_iter().map(|host| host.name.clone()).collect();
    let cut = FaultKind::Cut { from: names(from), to: names(to), one_way: random.permille(500) };
    scenario.faults.push(Fault { at: ms(at), kind: cut });
    let heals = random.permille(800);
    if heals {
        let at = ms(at + random.between(100, 20_000));
        scenario.faults.push(Fault { at, kind: FaultKind::Heal {} });
    }
    !heals
}

/// A disk says that it has written what it has not, and its host crashes.
fn draw_lying_disk(seed: u64, scenario: &mut Scenario) {
    let Some(mut random) = met(seed, "sweep lying disk", 50) else { return };
    let host = random.pick(&scenario.hosts).name.clone();
    let at = random.between(2000, STORY_MS);
    let back = at + random.between(10, 10_000);
    let lie = FaultKind::LyingDisk { host: host.clone(), writes: random.between(1, 12) as u32 };
    let story = [
        (at, lie),
        (at + 1, FaultKind::Crash { host: host.clone() }),
        (back, FaultKind::Start { host }),
    ];
    scenario.faults.extend(story.map(|(at, kind)| Fault { at: ms(at), kind }));
}

/// Half of the VMs are shut off, and have a disk that travels in place of their memory.
fn draw_disks(seed: u64, scenario: &mut Scenario) {
    let Some(mut random) = met(seed, "sweep disks", 100) else { return };
    for vm in scenario.vms.iter_mut().filter(|_| random.permille(500)) {
        (vm.state, vm.disk) = (VmState::ShutOff, vm.memory);
        vm.dirty_rate = Rate::from_bytes_per_sec(0);
    }
}

/// A link takes another way, or others use it.
fn draw_link_changes(seed: u64, scenario: &mut Scenario) {
    let Some(mut random) = met(seed, "sweep link changes", 100) else { return };
    for link in &mut scenario.links {
        for _ in 0..random.between(1, 4) {
            let rtt: Option<Span> = random
                .permille(500)
                .then(|| ms([1, 5, 20, 60, 180, 400][random.below(6) as usize]));
            let others = link.capacity.bytes_per_sec() * random.below(600) / 1000;
            let production =
                (rtt.is_none() || random.permille(300)).then(|| Rate::from_bytes_per_sec(others));
            let at = ms(random.between(3000, 2 * STORY_MS));
            link.changes.push(Change { at, rtt, production, ..Change::default() });
        }
        link.changes.sort_by_key(|change| change.at.0);
    }
}
