//! The released default of the library, in which daemons keep no ownership records.
//!
//! Only the handover differs from the other tests, so these disturb it.

mod cold_starts;

use std::time::Duration;

use super::{
    LIMIT, MIB,
    cluster::{Cluster, Setup},
    finish, warm,
};
use crate::r#virtual::Place;

fn setup(sources: usize, safe: usize) -> Setup {
    Setup { permits: false, ..Setup::new(sources, safe) }
}

#[test]
fn all_arrive_on_a_bad_network() {
    for seed in 0..10 {
        let mut world = warm(&setup(2, 2).lossy(seed), 4);
        world.evacuate(seed as usize % 4);
        finish(&mut world);
    }
}

/// Causes a fault of 5 s at each moment of a switchover.
fn disturb_switchover(fault: fn(&mut Cluster), repair: fn(&mut Cluster)) {
    for after_ms in (0..200).step_by(20) {
        let mut world = Cluster::new(&setup(1, 1));
        let vm = world.add_vm(0, 300 * MIB, 8_000_000);
        world.run(Duration::from_secs(10));
        world.evacuate(0);
        world.run_until(LIMIT, "it switches", |it| it.places(vm).contains(&(0, Place::Switching)));
        world.run(Duration::from_millis(after_ms));
        fault(&mut world);
        world.run(Duration::from_secs(5));
        repair(&mut world);
        finish(&mut world);
    }
}

#[test]
fn a_switchover_outlives_a_cut() {
    disturb_switchover(|world| world.cut(&[0], &[1]), Cluster::heal);
}

#[test]
fn a_switchover_outlives_either_daemon() {
    disturb_switchover(|world| world.crash(0), |world| world.start(0));
    disturb_switchover(|world| world.crash(1), |world| world.start(1));
}
