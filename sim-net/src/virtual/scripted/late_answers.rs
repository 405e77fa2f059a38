//! The daemon decides while the answer of its hypervisor is still on its way, or already outdated.

use std::time::Duration;

use lifeboat_protocol::{Input, vm::Copy};

use super::{
    LIMIT,
    cluster::Cluster,
    persons_word::declare_dead,
    restart::unbootable,
    shown::{receiver, until},
};
use crate::r#virtual::Place;

#[test]
fn a_copy_that_was_wrongly_reported_lost_does_not_block_the_next_attempt() {
    let (mut world, vm) = unbootable(0);
    world.evacuate(0);
    until(&mut world, Place::Incoming);
    let to = receiver(&world);
    world.silence(to, Duration::from_secs(4));
    let is_committed = |it: &Cluster| it.node(to).arrivals().get(vm).is_some_and(|it| it.committed);
    world.run_until(LIMIT, "it is committed", is_committed);
    world.input(to, Input::Looked { vm, copy: Copy::Absent, outgoing: false });
    world.run_until(LIMIT, "it runs at the safe site", Cluster::all_safe);
    world.run_until(LIMIT, "all is closed", Cluster::settled);
    assert_eq!(world.places(vm), [(to, Place::Running)]);
}

#[test]
fn a_restarted_daemon_boots_the_copy_that_it_has_taken_over() {
    let (mut world, vm) = unbootable(1);
    world.evacuate(0);
    until(&mut world, Place::MovedAway);
    let to = receiver(&world);
    world.kill_host(0);
    world.run(Duration::from_secs(20));
    assert!(declare_dead(&mut world, to, 0, false));
    let is_committed = |it: &Cluster| it.node(to).arrivals().get(vm).is_some_and(|it| it.committed);
    world.run_until(LIMIT, "it is taken over", is_committed);
    world.run(Duration::from_secs(1));
    assert_eq!(world.hosts[to].hypervisor.place(vm), Some(Place::ShutOff));
    world.crash(to);
    // Its list of VMs then comes before the answer about this one.
    world.freeze(to, Duration::from_secs(2));
    world.start(to);
    world.run(Duration::from_secs(30));
    assert_eq!(world.hosts[to].hypervisor.place(vm), Some(Place::Running));
}
