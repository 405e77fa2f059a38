//! Protected VMs.

use lifeboat_units::{ByteSize, Rate};

use super::{
    draw::{STORY_MS, ms},
    rare::met,
};
use crate::r#virtual::scenario::{Link, Protection, Spec};

/// The rate at which replication starts on a link of unknown capacity, bytes per second.
const FIRST_RATE: u64 = 6_000_000;

/// In one scenario of six, up to six VMs get a disk and a replica, and the evacuations start later. Half of these
/// scenarios get links back, so that protection reverses.
pub(super) fn draw_protection(seed: u64, spec: &mut Spec) {
    let Some(mut random) = met(seed, "sweep protection", 167) else { return };
    let scenario = &mut spec.scenario;
    let site_of = |name: &str| scenario.hosts.iter().find(|it| it.name == name).map(|it| &it.site);
    for _ in 0..random.between(1, 6) {
        let number = random.below(scenario.vms.len() as u64) as usize;
        let Some(vm) = scenario.vms.get_mut(number) else { return };
        let leaving = scenario.links.iter().filter(|link| Some(&link.from) == site_of(&vm.host));
        let sites: Vec<&String> = leaving.flat_map(|link| &link.to).collect();
        let hosts: Vec<_> = scenario.hosts.iter().filter(|it| sites.contains(&&it.site)).collect();
        let is_protected = spec.protect.iter().any(|one| one.vm == vm.name);
        if hosts.is_empty() || is_protected || spec.post_copy.contains(&vm.name) {
            continue;
        }
        if vm.disk.0 == 0 {
            vm.disk = ByteSize(FIRST_RATE * random.between(100, 20_000) / 1000);
        }
        spec.protect.push(Protection {
            vm: vm.name.clone(),
            to: random.pick(&hosts).name.clone(),
            every: ms(*random.pick(&[1000, 5000, 20_000])),
            changes: Rate::from_bytes_per_sec(random.below(FIRST_RATE / 4)),
            seeded: random.permille(500),
        });
    }
    let ceiling = Rate::from_bytes_per_sec(FIRST_RATE * random.between(1, 20));
    spec.replication_ceiling = random.permille(300).then_some(ceiling);
    // Otherwise nearly all faults would fall into the evacuation, when no round runs.
    let delay = ms(random.below(STORY_MS)).0;
    for evacuation in &mut scenario.evacuations {
        evacuation.at.0 += delay;
        evacuation.cancel.iter_mut().for_each(|at| at.0 += delay);
    }
    if !random.permille(500) {
        return;
    }
    for link in scenario.links.clone() {
        for site in &link.to {
            if !scenario.links.iter().any(|back| back.from == *site && back.to.contains(&link.from))
            {
                let back = Link::between(site, &link.from, link.capacity);
                scenario.links.push(Link { rtt: link.rtt, ..back });
            }
        }
    }
}
