//! A destination's hypervisor answers nothing while something is made ready there: what it was told to do
//! may still take effect.

use super::{
    LIMIT, MIB,
    cluster::{Cluster, Setup},
    finish,
};
use crate::r#virtual::SECOND;
use lifeboat_protocol::vm::RunState;
use std::time::Duration;

/// Two VMs in this state at one site; all hypervisors of the other one fall silent as they are to come.
fn to_silent_hosts(state: RunState, safe: usize, silence: Duration) -> Cluster {
    let mut world = Cluster::new(&Setup::new(1, safe));
    for _ in 0..2 {
        world.add_vm_as(0, 300 * MIB, 0, state);
    }
    world.run(Duration::from_secs(10));
    (1..=safe).for_each(|host| world.silence(host, silence));
    world.evacuate(0);
    world
}

/// All is over, and stays so: each VM is on one host.
fn ends_well(world: &mut Cluster) {
    finish(world);
    world.run(Duration::from_secs(30));
    assert!(world.all_safe(), "{}", world.describe());
}

#[test]
fn what_takes_effect_late_leaves_nothing_behind() {
    for state in [RunState::ShutOff, RunState::Running] {
        for safe in [1, 2] {
            for silence in [3, 6, 8, 20] {
                let mut world = to_silent_hosts(state, safe, Duration::from_secs(silence));
                ends_well(&mut world);
            }
        }
    }
}

#[test]
fn one_that_hangs_for_long_holds_up_nobody_who_can_go_elsewhere() {
    let mut world = to_silent_hosts(RunState::ShutOff, 2, Duration::from_secs(1));
    world.silence(1, Duration::from_secs(60));
    let arrived = |world: &Cluster| world.vms.iter().all(|vm| world.places(*vm)[0].0 == 2);
    let took = world.run_until(LIMIT, "they have gone elsewhere", arrived);
    assert!(took < Duration::from_secs(30), "{took:?}");
    ends_well(&mut world);
}

/// Its daemon dies before the hypervisor has defined anything, and finds in its journal what it had ordered.
#[test]
fn a_restarted_destination_promises_nothing_that_is_not_there() {
    for after in [200, 2000, 5500] {
        let mut world = to_silent_hosts(RunState::ShutOff, 1, Duration::from_secs(7));
        world.run(Duration::from_millis(after));
        world.crash(1);
        world.run(Duration::from_nanos(SECOND / 2));
        world.start(1);
        ends_well(&mut world);
    }
}
