//! Sources that share a battery.

use lifeboat_units::ByteSize;

use super::{draw::ms, rare::met};
use crate::r#virtual::scenario::{Battery, Spec};

/// The evacuation must last well beyond a host's shutdown, or switching off gains nothing.
const LONGER: u64 = 6;

/// In one scenario of twenty, the sources are on one battery, or on two. The evacuation needs up to twice its runtime.
pub(super) fn draw_batteries(seed: u64, spec: &mut Spec) {
    let Some(mut random) = met(seed, "sweep batteries", 50) else { return };
    let scenario = &mut spec.scenario;
    scenario.vms.iter_mut().for_each(|vm| vm.memory = ByteSize(vm.memory.0 * LONGER));
    for host in &mut scenario.hosts {
        host.memory = ByteSize(host.memory.0 * LONGER);
        host.power.take_if(|_| host.site == "here");
    }
    scenario.limit.0 *= LONGER as u32;
    let bytes: u64 = scenario.vms.iter().map(|vm| vm.memory.0).sum();
    let rate: u64 = scenario.links.iter().map(|link| link.capacity.bytes_per_sec()).sum();
    let sources = scenario.hosts.iter().filter(|host| host.site == "here");
    let sources = Vec::from_iter(sources.map(|host| host.name.clone()));
    let each = if random.permille(200) { sources.len().div_ceil(2) } else { sources.len() };
    for hosts in sources.chunks(each) {
        let runtime = ms(10_000 + bytes * 1000 / rate * 1000 / random.between(600, 2000));
        let mut battery = Battery::shared_by(hosts.to_vec(), runtime);
        battery.switch_off.retain(|_| random.permille(850));
        battery.at = ms(random.between(0, 10_000));
        battery.fixed_permille = *random.pick(&[100, 250, 250, 600, 950]);
        battery.estimate_permille = *random.pick(&[600, 1000, 1000, 1300]);
        battery.load_permille = *random.pick(&[None, Some(100), Some(700)]);
        battery.shutdown = ms(random.between(2000, 30_000));
        spec.batteries.push(battery);
    }
}
