//! The hypervisor's answer describes a moment that has passed when the daemon gets it.

use std::time::Duration;

use lifeboat_protocol::{Input, vm::Copy};

use super::{
    LIMIT,
    cluster::Cluster,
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
