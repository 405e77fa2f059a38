//! Guests that only post-copy can move, and faults while it does.

use lifeboat_units::{ByteSize, Rate};

use super::{draw::ms, rare::met};
use crate::r#virtual::scenario::{End, Mishap, Moment, Spec, Trigger, VmState};

const MISHAPS: [Mishap; 6] = [
    Mishap::PowerOff,
    Mishap::KillCarrier,
    Mishap::Crash,
    Mishap::LoseJournal,
    Mishap::HypervisorDown,
    Mishap::Cut,
];

/// In one scenario of eight, up to three guests dirty memory faster than any link carries and allow post-copy.
pub(super) fn draw_post_copy(seed: u64, spec: &mut Spec) {
    let Some(mut random) = met(seed, "sweep post-copy", 125) else { return };
    let scenario = &mut spec.scenario;
    let fastest = scenario.links.iter().map(|link| link.capacity.bytes_per_sec()).max();
    let fastest = fastest.unwrap_or(1);
    let mut running: Vec<_> =
        scenario.vms.iter_mut().filter(|vm| vm.state == VmState::Running).collect();
    // A small guest fits into one pause, however busy it is.
    running.sort_by_key(|vm| std::cmp::Reverse(vm.memory));
    let Some(pull_ms) = running.first().map(|vm| vm.memory.0 * 1000 / fastest) else { return };
    for vm in running.into_iter().take(random.between(1, 3) as usize) {
        vm.dirty_rate = Rate::from_bytes_per_sec(fastest * random.between(2, 4));
        vm.working_set = Some(ByteSize(vm.memory.0 * random.between(700, 1000) / 1000));
        vm.auto_converge = random.permille(100);
        // After two failed attempts the daemon no longer uses post-copy.
        vm.stop_and_copy = true;
        spec.post_copy.push(vm.name.clone());
    }
    for _ in 0..random.below(4) {
        spec.triggers.push(Trigger {
            on: Moment::PostCopy,
            after: ms(if random.permille(250) { 0 } else { random.below(pull_ms * 3 / 2) }),
            end: *random.pick(&[End::Source, End::Destination]),
            kind: *random.pick(&MISHAPS),
            lasting: ms(*random.pick(&[10, 2000, 5000, 20_000, 70_000])),
        });
    }
}
