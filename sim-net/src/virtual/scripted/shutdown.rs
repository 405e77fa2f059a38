//! A host that shuts down takes its guests back from their migrations, and a report counts every pause.

use super::{
    LIMIT, MIB,
    cluster::{Cluster, Setup},
    finish,
    switchover_cut::outcome,
};
use crate::r#virtual::Place;
use lifeboat_protocol::departures::Departure;
use std::time::Duration;

fn evacuated_until(place: Place) -> Cluster {
    let mut world = Cluster::new(&Setup::new(1, 2));
    let vm = world.add_vm(0, 900 * MIB, 8_000_000);
    world.run(Duration::from_secs(10));
    world.evacuate(0);
    world.run_until(LIMIT, "it migrates", |it| it.places(vm).iter().any(|(_, at)| *at == place));
    world
}

fn holds_guest(world: &Cluster) -> bool {
    world.node(0).departures().all().any(Departure::holds_guest)
}

fn close(world: &mut Cluster) {
    world.hosts[0].daemon.as_mut().expect("it runs").close_for_shutdown();
}

#[test]
fn a_migration_is_aborted_and_not_begun_again() {
    let mut world = evacuated_until(Place::Incoming);
    world.run(Duration::from_secs(1));
    let ends_within = |time| world.node(0).has_migration_ending_within(world.local(0), time);
    assert!(holds_guest(&world) && ends_within(LIMIT) && !ends_within(Duration::from_millis(1)));
    close(&mut world);
    world.run_until(Duration::from_secs(2), "its guest is free", |it| !holds_guest(it));
    world.run(Duration::from_secs(5));
    assert_eq!(world.places(world.vms[0]), [(0, Place::Running)]);
}

#[test]
fn a_switchover_completes() {
    let mut world = evacuated_until(Place::Switching);
    world.run_until(LIMIT, "the daemon knows", |it| {
        it.node(0).departures().all().any(Departure::guest_is_paused)
    });
    close(&mut world);
    finish(&mut world);
}

#[test]
fn the_pause_of_a_failed_attempt_is_reported_if_it_was_the_longest() {
    let mut world = evacuated_until(Place::Switching);
    let vm = world.vms[0];
    world.cut(&[0], &[1, 2]);
    let paused =
        world.run_until(LIMIT, "it runs again", |it| it.places(vm).contains(&(0, Place::Running)));
    world.heal();
    finish(&mut world);
    let reported = outcome(&world).downtime_ms;
    assert!(paused > Duration::from_secs(1), "{paused:?}");
    assert!(reported >= Some(paused.as_millis() as u64 - 200), "{reported:?} for {paused:?}");
}
