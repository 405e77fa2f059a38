//! Evacuations that overlap only in part, and records that meet again after a partition.

use super::{
    cluster::{Cluster, Setup},
    finish, warm,
};
use lifeboat_protocol::{EvacuationId, SiteId, command::Command, evacuation::State};
use std::time::Duration;

#[test]
fn a_host_and_then_its_site() {
    let mut world = warm(&Setup::new(3, 3), 9);
    let host = world.hosts[1].id;
    world.command(
        4,
        Command::Evacuate {
            id: EvacuationId(1),
            from_sites: Vec::new(),
            from_hosts: vec![host],
            to: vec![SiteId::of("there")],
            deadline_ms: Some(600_000),
        },
    );
    world.run(Duration::from_secs(3));
    let elsewhere = (0..9).filter(|number| number % 3 != 1);
    for number in elsewhere {
        assert!(world.home(world.vms[number]).is_some_and(|home| home < 3), "only that host");
    }
    world.command(0, world.evacuation(EvacuationId(2)));
    finish(&mut world);
}

#[test]
fn two_halves_that_each_start_one() {
    let mut world = warm(&Setup::new(4, 2), 8);
    world.cut(&[0, 1], &[2, 3]);
    let (one, other) = (world.evacuate(0), world.evacuate(2));
    world.run(Duration::from_secs(5));
    world.heal();
    finish(&mut world);
    world.run(Duration::from_secs(6));
    for host in 0..6 {
        let known: Vec<_> = world
            .node(host)
            .evacuations_view(world.local(host))
            .iter()
            .map(|view| view.id)
            .collect();
        assert!(known.contains(&one) && known.contains(&other));
    }
}

/// Each would wait for the other for ever.
#[test]
fn of_two_opposite_ones_that_meet_the_first_stands() {
    let mut world = warm(&Setup::new(2, 2), 4);
    world.cut(&[0, 1], &[2, 3]);
    let there = world.evacuate(0);
    let back = world.evacuate_back(2, there);
    world.run(Duration::from_secs(5));
    world.heal();
    finish(&mut world);
    for host in 0..4 {
        assert_eq!(state(&world, host, back), Some(State::Cancelled), "{host}");
        assert_eq!(state(&world, host, there), Some(State::Active), "{host}");
    }
}

fn state(world: &Cluster, host: usize, id: EvacuationId) -> Option<State> {
    let view = world.node(host).evacuations_view(world.local(host));
    view.iter().find(|one| one.id == id).map(|one| one.state)
}

/// A host that lost its power before the first one was cancelled hears of the way back first.
#[test]
fn the_way_back_is_not_given_up_for_one_that_was_cancelled() {
    let mut world = warm(&Setup::new(2, 2), 4);
    let there = world.evacuate(0);
    finish(&mut world);
    world.run(Duration::from_secs(3));
    for host in [0, 1] {
        world.crash(host);
    }
    world.command(2, Command::Cancel { id: there, abort: false });
    world.run(Duration::from_secs(10));
    let back = world.evacuate_back(2, there);
    world.run(Duration::from_secs(1));
    for host in [0, 1] {
        world.start(host);
    }
    world.run(Duration::from_secs(30));
    for host in 0..4 {
        assert_eq!(state(&world, host, there), Some(State::Cancelled), "{host}");
        assert_eq!(state(&world, host, back), Some(State::Active), "{host}");
    }
}
