//! Room at the destination is asked for, and never given twice.

use super::{
    MIB,
    cluster::{Cluster, Setup},
    finish,
    persons_word::planned,
    shown::until,
};
use crate::r#virtual::Place;
use lifeboat_protocol::output::NoticeKind;
use std::time::Duration;

#[test]
fn tight_destinations_are_filled_and_never_overfilled() {
    for seed in 0..20 {
        let mut world = Cluster::new(&Setup { memory: 2200 * MIB, seed, ..Setup::new(3, 3) });
        for number in 0..18 {
            world.add_vm(number % 3, 340 * MIB, 500_000);
        }
        world.run(Duration::from_secs(10));
        world.evacuate(0);
        finish(&mut world);
    }
}

#[test]
fn a_destination_without_its_journal_counts_the_guest_that_it_receives() {
    let mut world = Cluster::new(&Setup { memory: 1000 * MIB, ..Setup::new(2, 1) });
    world.add_vm(0, 900 * MIB, 0);
    world.run(Duration::from_secs(10));
    world.evacuate(0);
    until(&mut world, Place::Incoming);
    // Without its daemon, the source does not learn that its reservation is gone.
    world.crash(0);
    world.lose_journal(2);
    world.start(2);
    let other = world.add_vm(1, 900 * MIB, 0);
    world.run(Duration::from_secs(8));
    assert!(world.node(2).arrivals().get(other).is_none(), "{}", world.describe());
    assert!(world.node(2).arrivals().reserved() >= 900 * MIB, "{}", world.describe());
    world.start(0);
    world.run(Duration::from_secs(90));
    let safe = world.vms.iter().filter(|vm| world.home(**vm) == Some(2)).count();
    assert_eq!(safe, 1, "{}", world.describe());
}

#[test]
fn what_does_not_fit_stays_and_is_named() {
    let mut world = Cluster::new(&Setup { memory: 1000 * MIB, ..Setup::new(2, 1) });
    for number in 0..4 {
        world.add_vm(number % 2, 400 * MIB, 0);
    }
    world.run(Duration::from_secs(10));
    world.evacuate(0);
    world.run(Duration::from_secs(60));
    let safe = world.vms.iter().filter(|vm| world.home(**vm) == Some(2)).count();
    assert_eq!(safe, 2, "{}", world.describe());
    let view = &world.node(0).evacuations_view(world.local(0))[0];
    assert_eq!((view.stuck, view.done), (2, false), "{view:?}");
    assert!(!world.notices(NoticeKind::Failed).is_empty());
}

#[test]
fn where_room_is_scarce_the_urgent_go() {
    for seed in 0..10 {
        let mut world = Cluster::new(&Setup { memory: 1000 * MIB, seed, ..Setup::new(2, 1) });
        for number in 0..4 {
            let vm = world.add_vm(number % 2, 400 * MIB, 0);
            world.prioritise(vm, 89 - number as u8);
        }
        world.run(Duration::from_secs(10));
        world.evacuate(0);
        world.run(Duration::from_secs(60));
        let safe: Vec<bool> = world.vms.iter().map(|vm| world.home(*vm) == Some(2)).collect();
        assert_eq!(safe, [true, true, false, false], "seed {seed}: {}", world.describe());
    }
}

/// Reservations of VMs that come later must not keep an urgent one out.
#[test]
fn an_urgent_one_that_appears_late_has_the_room_of_those_that_only_wait() {
    for (seed, here) in (0..10).zip([0, 1].into_iter().cycle()) {
        let capacity = 5_000_000;
        let mut world =
            Cluster::unstarted(&Setup { seed, capacity, believed: capacity, ..Setup::new(2, 1) });
        world.hosts[2].hypervisor.memory = 200 * MIB;
        // The first one takes half a minute; two others have room and wait.
        world.add_vm(0, 90 * MIB, 0);
        for number in 0..2 {
            world.add_vm(number, (45 + number as u64) * MIB, 0);
        }
        for vm in world.vms.clone().into_iter().skip(1) {
            world.prioritise(vm, 10);
        }
        (0..3).for_each(|host| world.start(host));
        world.run(Duration::from_secs(10));
        world.evacuate(0);
        world.run(Duration::from_secs(8));
        let urgent = world.add_vm(here, 80 * MIB, 0);
        world.prioritise(urgent, 95);
        world.run(Duration::from_secs(60));
        assert_eq!(world.home(urgent), Some(2), "seed {seed}: {}", world.describe());
    }
}

/// There is one way only to place them all: the largest alone on the smaller host.
#[test]
fn room_that_just_suffices_is_enough() {
    let sizes = [32, 32, 48, 48, 96];
    for seed in 0..40 {
        let mut world = Cluster::unstarted(&Setup { seed, ..Setup::new(2, 2) });
        let needed = |sizes: &[u64]| sizes.iter().map(|size| size * MIB * 102 / 100).sum::<u64>();
        world.hosts[2].hypervisor.memory = needed(&sizes[4..]) + MIB;
        world.hosts[3].hypervisor.memory = needed(&sizes[..4]) + 3 * MIB;
        for (number, size) in sizes.into_iter().enumerate() {
            world.add_vm((number + seed as usize) % 2, size * MIB, 500_000);
        }
        (0..4).for_each(|host| world.start(host));
        world.run(Duration::from_secs(10));
        world.evacuate(0);
        finish(&mut world);
    }
}

#[test]
fn one_that_is_on_its_way_to_the_only_room_is_not_said_to_find_none() {
    let mut world = Cluster::new(&Setup { memory: 1000 * MIB, ..Setup::new(2, 1) });
    world.add_vm(0, 900 * MIB, 0);
    world.run(Duration::from_secs(10));
    world.evacuate(0);
    until(&mut world, Place::Incoming);
    world.run(Duration::from_secs(2));
    for host in 0..3 {
        assert_eq!(planned(&world, host), (1, Vec::new()), "{host}");
    }
}

/// The room of one that only waits would do for a larger one, and it finds another.
#[test]
fn one_that_only_waits_goes_elsewhere_where_a_larger_one_needs_its_room() {
    let capacity = 2_000_000;
    let mut world = Cluster::unstarted(&Setup { capacity, believed: capacity, ..Setup::new(2, 2) });
    world.hosts[2].hypervisor.memory = 195 * MIB;
    world.hosts[3].hypervisor.memory = 60 * MIB;
    let first = world.add_vm(0, 90 * MIB, 0);
    world.prioritise(first, 90);
    world.add_vm(0, 50 * MIB, 0);
    world.add_vm(1, 96 * MIB, 0);
    (0..3).for_each(|host| world.start(host));
    world.run(Duration::from_secs(10));
    world.evacuate(0);
    world.run(Duration::from_secs(6));
    world.start(3);
    finish(&mut world);
}
