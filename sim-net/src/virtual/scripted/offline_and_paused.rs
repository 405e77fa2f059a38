//! What is paused stays paused; what is shut off travels as its definition.

use super::{
    LIMIT, MIB,
    cluster::{Cluster, Setup},
    finish,
};
use crate::r#virtual::Place;
use lifeboat_protocol::{
    EvacuationId, Incarnation, Input, MoveId,
    departures::Phase,
    message::{Direct, Message},
    output::Output,
    vm::{Copy, RunState, Vm},
    wire,
};
use std::time::Duration;

fn mixed(setup: &Setup) -> Cluster {
    let mut world = Cluster::new(setup);
    for state in [RunState::Running, RunState::Paused, RunState::ShutOff] {
        for _ in 0..2 {
            world.add_vm_as(0, 300 * MIB, 0, state);
        }
    }
    world.run(Duration::from_secs(10));
    world
}

fn check(world: &Cluster) {
    for (index, vm) in world.vms.iter().enumerate() {
        let (host, place) = world.places(*vm)[0];
        assert!(host >= world.sources);
        let expected: &[Place] = match index / 2 {
            0 => &[Place::Running],
            1 => &[Place::Paused, Place::Arrived],
            _ => &[Place::ShutOff],
        };
        assert!(expected.contains(&place), "vm{} is {place:?}", index + 1);
    }
}

/// While a VM waits for its turn with room set aside for it, its owner pauses it, or has it run on.
#[test]
fn what_its_owner_does_while_it_waits_counts() {
    for (state, place, other) in [
        (RunState::Running, Place::Running, Place::Paused),
        (RunState::Paused, Place::Paused, Place::Running),
    ] {
        let mut world = Cluster::new(&Setup::new(1, 2));
        world.add_vm(0, 500 * MIB, 0);
        let vm = world.add_vm_as(0, 600 * MIB, 0, state);
        world.run(Duration::from_secs(10));
        world.evacuate(0);
        let reserved = |world: &Cluster| {
            let departure = world.node(0).departures().get(vm);
            departure.is_some_and(|one| one.phase == Phase::Reserved)
        };
        world.run_until(LIMIT, "room is set aside", reserved);
        world.turn(0, vm, place, other);
        finish(&mut world);
        let (host, arrived) = world.places(vm)[0];
        let expected: &[Place] = match other {
            Place::Running => &[Place::Running],
            _ => &[Place::Paused, Place::Arrived],
        };
        assert!(host > 0 && expected.contains(&arrived), "{arrived:?}, was {other:?}");
    }
}

#[test]
fn states_are_kept() {
    let mut world = mixed(&Setup::new(1, 2));
    world.evacuate(0);
    finish(&mut world);
    check(&world);
}

#[test]
fn states_are_kept_on_a_bad_network_with_restarts() {
    for seed in 0..30 {
        let mut world = mixed(&Setup::new(1, 2).lossy(seed));
        world.evacuate(0);
        for round in 0..4 {
            world.run(Duration::from_millis(300 + seed * 40 + round * 500));
            let host = (seed + round) as usize % 3;
            world.crash(host);
            world.run(Duration::from_millis(200));
            world.start(host);
        }
        finish(&mut world);
        check(&world);
    }
}

/// Its source has no record of the move that took its disks, and its hypervisor is slow to forget it.
#[test]
fn what_disks_leave_behind_is_forgotten_before_they_may_come_back() {
    let mut world = Cluster::new(&Setup::new(1, 1));
    let vm = world.add_vm_as(1, MIB, 0, RunState::ShutOff);
    let stored = Vm { disk: MIB, ..world.hosts[1].hypervisor.guests[&vm].vm.clone() };
    world.run(Duration::from_secs(10));
    let (now, source, from) = (world.local(0), world.hosts[0].id, world.hosts[1].id);
    let node = world.hosts[0].daemon.as_mut().unwrap();
    let said = |direct| Input::Received { from, bytes: wire::encode(&Message::Direct(direct)) };

    let id = MoveId { vm, source, incarnation: Incarnation(0), attempt: 1 };
    node.handle(now, said(Direct::Ask { id, offline: true }));
    node.handle(now, Input::Looked { vm, copy: Copy::MovedAway, outgoing: false });
    assert!(std::iter::from_fn(|| node.poll_output()).any(|one| one == Output::Forget { id }));

    let (id, evacuation) = (MoveId { source: from, ..id }, EvacuationId(1));
    for copy in [Copy::ShutOff, Copy::Absent] {
        node.handle(now, Input::Looked { vm, copy, outgoing: false });
        node.handle(
            now,
            said(Direct::Reserve { id, evacuation, vm: stored.clone(), definition: None }),
        );
        assert_eq!(node.arrivals().get(vm).is_some(), copy == Copy::Absent);
    }
}
