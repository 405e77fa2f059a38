//! VMs that may be restarted.

use lifeboat_protocol::restart::Consent;

use super::{draw::ms, rare::met};
use crate::{
    random::SplitMix,
    r#virtual::scenario::{Restart, Spec},
};

/// A guest that takes this long ignores the request.
const DAY_MS: u64 = 86_400_000;

/// In one scenario of five, some VMs consent. Most of these scenarios get a deadline.
pub(super) fn draw_restarts(seed: u64, spec: &mut Spec) {
    let Some(mut random) = met(seed, "sweep restarts", 200) else { return };
    let share = random.between(200, 1000);
    let mut boots = SplitMix::named(seed, "sweep failed boots");
    for vm in &spec.scenario.vms {
        if random.permille(share) {
            spec.restart.push(Restart {
                vm: vm.name.clone(),
                when: *random.pick(&[Consent::IfLate, Consent::IfLate, Consent::Always]),
                shutdown: ms(*random.pick(&[300, 1000, 3000, 10_000, 30_000, DAY_MS])),
                failed_boots: *boots.pick(&[0, 0, 0, 0, 0, 1, 2, 2]),
                after: Vec::new(),
            });
        }
    }
    draw_boot_order(seed, spec);
    for evacuation in &mut spec.scenario.evacuations {
        if random.permille(700) {
            evacuation.deadline.get_or_insert(ms(random.between(10_000, 90_000)));
        }
    }
    // Such a guest is powered off after three minutes.
    spec.scenario.limit.0 += ms(400_000).0;
}

/// In one of three such scenarios, some of those VMs need another, which may make a cycle.
fn draw_boot_order(seed: u64, spec: &mut Spec) {
    let Some(mut random) = met(seed, "sweep boot order", 333) else { return };
    for restart in &mut spec.restart {
        if random.permille(600) {
            restart.after.push(random.pick(&spec.scenario.vms).name.clone());
        }
    }
    // A guest waits five minutes at most for those that need it.
    spec.scenario.limit.0 += ms(300_000).0;
}
