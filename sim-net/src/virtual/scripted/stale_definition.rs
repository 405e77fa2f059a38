//! A source loses its journal after the guest has resumed at the destination, and before it has undefined the VM.

use std::time::Duration;

use super::{
    LIMIT,
    cluster::{Cluster, Setup},
    warm,
};
use crate::r#virtual::Place;

const CLEANS_UP_WITHIN: Duration = Duration::from_secs(30);

fn place(world: &Cluster, host: usize) -> Option<Place> {
    world.hosts[host].hypervisor.place(world.vms[0])
}

fn journal_lost_before_cleaning_up() -> Cluster {
    let mut world = warm(&Setup::new(1, 1), 1);
    world.evacuate(0);
    world.run_until(LIMIT, "the guest has resumed", |it| place(it, 1) == Some(Place::Running));
    world.crash(0);
    world.lose_journal(0);
    assert_eq!(place(&world, 0), Some(Place::MovedAway));
    world
}

#[test]
fn the_source_removes_its_definition() {
    let mut world = journal_lost_before_cleaning_up();
    world.start(0);
    world.run(CLEANS_UP_WITHIN);
    assert_eq!([place(&world, 0), place(&world, 1)], [None, Some(Place::Running)]);
}

#[test]
fn a_definition_that_is_not_marked_as_migrated_stays() {
    let mut world = journal_lost_before_cleaning_up();
    world.turn(0, world.vms[0], Place::MovedAway, Place::ShutOff);
    world.start(0);
    world.run(CLEANS_UP_WITHIN);
    assert_eq!([place(&world, 0), place(&world, 1)], [Some(Place::ShutOff), Some(Place::Running)]);
}
