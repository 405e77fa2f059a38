//! One guest's process hangs in the middle of its move: the others leave, and it is said.

use super::{
    LIMIT, MIB,
    cluster::{Cluster, Setup},
    finish,
    shown::listed,
};
use crate::r#virtual::{Place, scenario::End};
use lifeboat_protocol::{VmId, command::Command, output::NoticeKind};
use std::time::Duration;

/// Six VMs on two hosts, of which the first one to move has just stopped to flow.
fn with_one_that_hangs(hung: End) -> (Cluster, VmId) {
    let mut world = Cluster::new(&Setup::new(2, 2));
    for number in 0..6 {
        world.add_vm(number % 2, 300 * MIB, 1_000_000);
    }
    world.run(Duration::from_secs(10));
    world.evacuate(0);
    world.run_until(LIMIT, "one moves", |world| {
        world.vms.iter().any(|vm| world.places(*vm).iter().any(|one| one.1 == Place::Incoming))
    });
    world.run(Duration::from_millis(300));
    let moving = |vm: &&VmId| world.places(**vm).iter().any(|one| one.1 == Place::Incoming);
    let vm = *world.vms.iter().find(moving).expect("one moves");
    world.hang(vm, Some(hung));
    (world, vm)
}

fn others_are_safe(world: &Cluster, but: VmId) -> bool {
    let safe = |vm: VmId| world.home(vm).is_some_and(|host| host > 1);
    world.vms.iter().filter(|vm| **vm != but).all(|vm| safe(*vm))
}

#[test]
fn a_frozen_daemon_reports_no_stall_without_a_reason() {
    let mut world = Cluster::new(&Setup::new(1, 1));
    let vm = world.add_vm(0, 1000 * MIB, 1_000_000);
    world.run(Duration::from_secs(10));
    world.evacuate(0);
    world.run(Duration::from_secs(3));
    assert!(world.places(vm).iter().any(|one| one.1 == Place::Incoming));
    world.freeze(0, Duration::from_secs(11));
    world.run_until(LIMIT, "it arrives", |world| world.home(vm) == Some(1));
    let notices = world.notices(NoticeKind::Failed);
    assert!(notices.iter().all(|one| !one.text.ends_with(": ")), "{notices:?}");
}

#[test]
fn a_source_that_hangs_holds_up_no_other_and_is_named() {
    let (mut world, vm) = with_one_that_hangs(End::Source);
    let took = world.run_until(LIMIT, "the others are safe", |world| others_are_safe(world, vm));
    assert!(took < Duration::from_secs(60), "{took:?}");
    world.run(Duration::from_secs(10));
    let named = world.notices(NoticeKind::Failed);
    assert!(named.iter().any(|one| one.text.contains("has stalled") && one.text.contains("[migration-stalled]")), "{named:?}");
    let reasons: Vec<String> = listed(&world, 3)
        .into_iter()
        .filter(|one| one.1.vm.id == vm)
        .flat_map(|one| one.1.reasons)
        .collect();
    assert!(reasons.iter().any(|one| one.contains("[migration-stalled]")), "{reasons:?}");
    world.hang(vm, None);
    finish(&mut world);
}

#[test]
fn a_vm_whose_destination_hangs_is_moved_elsewhere() {
    let (mut world, _) = with_one_that_hangs(End::Destination);
    let took = finish(&mut world);
    assert!(took < Duration::from_secs(90), "{took:?}");
}

#[test]
fn a_destination_that_hangs_inside_the_switchover_does_not_freeze_the_guest() {
    for abort in [false, true] {
        let mut world = Cluster::new(&Setup::new(1, 2));
        let vm = world.add_vm(0, 300 * MIB, 8_000_000);
        world.run(Duration::from_secs(10));
        let evacuation = world.evacuate(0);
        let switches =
            |world: &Cluster| world.places(vm).iter().any(|(_, place)| *place == Place::Switching);
        world.run_until(LIMIT, "it switches", switches);
        world.hang(vm, Some(End::Destination));
        if abort {
            world.command(0, Command::Cancel { id: evacuation, abort: true });
        }
        let runs =
            |world: &Cluster| world.places(vm).iter().any(|(_, place)| *place == Place::Running);
        let took = world.run_until(LIMIT, "it runs", runs);
        assert!(took < Duration::from_secs(10), "{took:?}");
        if !abort {
            world.run(Duration::from_secs(2));
            let named = world.notices(NoticeKind::Failed);
            assert!(named.iter().any(|one| one.text.contains("[downtime-exceeded]")), "{named:?}");
            finish(&mut world);
        }
    }
}

/// Where room is scarce each VM has a place of its own: one that hangs is not waited for.
#[test]
fn a_vm_does_not_wait_for_its_place_at_a_host_that_hangs() {
    let mut world = Cluster::unstarted(&Setup::new(1, 2));
    world.hosts[1].hypervisor.memory = 1000 * MIB;
    world.hosts[2].hypervisor.memory = 1100 * MIB;
    let vm = world.add_vm(0, 900 * MIB, 0);
    (0..3).for_each(|host| world.start(host));
    world.run(Duration::from_secs(10));
    world.evacuate(0);
    let moves = |world: &Cluster| world.places(vm).iter().any(|one| one.1 == Place::Incoming);
    world.run_until(LIMIT, "it moves", moves);
    world.run(Duration::from_secs(1));
    world.hang(vm, Some(End::Destination));
    let took = finish(&mut world);
    assert!(took < Duration::from_secs(50), "{took:?}");
}
