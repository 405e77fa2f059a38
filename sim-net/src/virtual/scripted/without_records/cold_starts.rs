//! Without records, nothing keeps a person from starting a VM beside a copy that waits. The hosts' inventories then hold
//! that copy. [`super::super::persons_word`] has the same cases with permits.

use std::time::Duration;

use lifeboat_protocol::{message::VmState, output::NoticeKind};

use super::{
    super::{
        Cluster, MIB,
        persons_word::{
            declare_dead, end, planned, reasons, silence_destination, start_cold, still_waits,
        },
        shown::{listed, receiver, seen, under_way_in, until},
    },
    setup,
};
use crate::r#virtual::Place;

fn under_way() -> Cluster {
    under_way_in(&setup(2, 2), 300 * MIB)
}

fn given_to_a_silent_host() -> (Cluster, usize) {
    silence_destination(under_way())
}

#[test]
fn a_vm_started_cold_after_the_word_never_runs_where_it_had_left_for() {
    let (mut world, to) = given_to_a_silent_host();
    let other = 5 - to;
    assert!(declare_dead(&mut world, 0, to, false));
    world.run(Duration::from_secs(1));
    assert!(reasons(&world, 1).contains("[declared-dead]"), "{}", reasons(&world, 1));
    for host in [0, 1, other] {
        let (go, stay) = planned(&world, host);
        assert_eq!((go, stay.len()), (0, 1), "{host}: {stay:?}");
        assert!(
            stay[0].iter().all(|reason| reason.contains("[declared-dead]")),
            "{host}: {stay:?}"
        );
    }
    // The word outlives the daemon that took it.
    world.crash(0);
    world.start(0);
    start_cold(&mut world, other);
    world.run(Duration::from_secs(8));
    assert!(seen(&world, 1).done, "it runs: {:?}", seen(&world, 1));
    world.start(to);
    world.run(Duration::from_secs(40));
    assert_eq!(world.hosts[to].hypervisor.place(world.vms[0]), Some(Place::Arrived));
    for host in 0..4 {
        assert!(!seen(&world, host).done, "{host}: {:?}", seen(&world, host));
        let why = reasons(&world, host);
        assert!(why.contains("`virsh destroy` the copy here"), "{host}: {why}");
        // Whoever resumes it makes it run twice.
        let runs = format!("{} reports running", world.hosts[other].name);
        assert!(why.contains(&runs) && !why.contains("resume"), "{host}: {why}");
    }
    end(&mut world, to);
    assert!(world.settled(), "{}", world.describe());
    assert!(seen(&world, 1).done, "{:?}", seen(&world, 1));
}

#[test]
fn a_copy_that_waits_after_the_word_may_be_resumed_by_hand() {
    let (mut world, to) = given_to_a_silent_host();
    assert!(declare_dead(&mut world, 0, to, false));
    world.start(to);
    world.run(Duration::from_secs(10));
    let vm = world.vms[0];
    world.turn(to, vm, Place::Arrived, Place::Running);
    world.run(Duration::from_secs(10));
    assert!(world.settled() && seen(&world, 1).done, "{}", world.describe());
    assert_eq!(seen(&world, 1).arrived, 1);
}

#[test]
fn a_copy_is_not_resumed_while_a_living_host_runs_the_vm() {
    let (mut world, to) = given_to_a_silent_host();
    let other = 5 - to;
    start_cold(&mut world, other);
    world.start(to);
    world.run(Duration::from_secs(40));
    assert_eq!(world.hosts[to].hypervisor.place(world.vms[0]), Some(Place::Arrived));
    assert!(!seen(&world, 1).done);
    let why = reasons(&world, 1);
    let expect = format!("{} reports running", world.hosts[other].name);
    assert!(why.contains(&expect), "{why}");
    end(&mut world, to);
    world.run(Duration::from_secs(5));
    assert!(world.settled() && seen(&world, 1).done, "{}", world.describe());
}

/// What a third host said holds while its daemon is away, and while all are.
#[test]
fn a_daemon_that_restarts_does_not_let_go_of_a_copy_that_is_held() {
    for all in [false, true] {
        let (mut world, to) = given_to_a_silent_host();
        let other = 5 - to;
        start_cold(&mut world, other);
        world.start(to);
        world.run(Duration::from_secs(10));
        let hosts = if all { vec![0, 1, to, other] } else { vec![other] };
        hosts.iter().for_each(|host| world.crash(*host));
        world.run(Duration::from_secs(if all { 1 } else { 20 }));
        still_waits(&world, to);
        if !all {
            assert!(!seen(&world, 1).done, "{:?}", seen(&world, 1));
        }
        hosts.iter().for_each(|host| world.start(*host));
        world.run(Duration::from_secs(30));
        still_waits(&world, to);
        assert!(!seen(&world, 1).done, "{:?}", seen(&world, 1));
        end(&mut world, to);
        world.run(Duration::from_secs(10));
        assert!(world.settled() && seen(&world, 1).done, "{}", world.describe());
    }
}

/// The source's daemon has not seen how the VM was started.
#[test]
fn a_source_that_was_away_hears_what_the_others_run_before_it_gives_anything_away() {
    let mut world = under_way();
    until(&mut world, Place::Switching);
    let to = receiver(&world);
    world.crash(to);
    world.run(Duration::from_millis(800));
    world.crash(0);
    world.run(Duration::from_secs(5));
    still_waits(&world, to);
    start_cold(&mut world, 5 - to);
    world.start(0);
    world.start(to);
    world.run(Duration::from_secs(40));
    still_waits(&world, to);
    assert!(!seen(&world, 1).done, "{:?}", seen(&world, 1));
}

#[test]
fn the_word_is_not_taken_for_a_copy_of_what_a_third_host_runs() {
    let (mut world, to) = given_to_a_silent_host();
    let other = 5 - to;
    start_cold(&mut world, other);
    world.start(to);
    world.run(Duration::from_secs(10));
    world.kill_host(0);
    world.run(Duration::from_secs(6));
    assert!(!declare_dead(&mut world, to, 0, false));
    world.crash(other);
    world.run(Duration::from_secs(20));
    still_waits(&world, to);
}

/// It is itself moved on, into the safe site: at its switchover it is as certain as before.
#[test]
fn a_vm_that_moves_on_still_holds_its_older_copy() {
    let (mut world, to) = given_to_a_silent_host();
    start_cold(&mut world, 1);
    world.start(to);
    world.run(Duration::from_secs(60));
    still_waits(&world, to);
    let other = 5 - to;
    let vm = world.vms[0];
    assert_eq!(world.hosts[other].hypervisor.place(vm), Some(Place::Running));
}

#[test]
fn a_vm_that_is_started_on_its_source_is_not_given_away_any_more() {
    let (mut world, to) = given_to_a_silent_host();
    start_cold(&mut world, 0);
    world.start(to);
    world.run(Duration::from_secs(40));
    still_waits(&world, to);
    let alarms = world.notices(NoticeKind::Alarm);
    assert!(alarms.iter().any(|one| one.text.contains("was started here")), "{alarms:?}");
}

#[test]
fn a_vm_that_runs_nowhere_is_not_forgotten_with_its_source() {
    let (mut world, to) = given_to_a_silent_host();
    assert!(declare_dead(&mut world, 0, to, false));
    world.run(Duration::from_secs(5));
    world.kill_host(0);
    world.run(Duration::from_secs(10));
    for host in [1, 5 - to] {
        assert!(!seen(&world, host).done, "{host}: {:?}", seen(&world, host));
    }
}

#[test]
fn what_runs_by_a_persons_word_counts_as_arrived() {
    let mut world = under_way();
    until(&mut world, Place::Switching);
    let to = receiver(&world);
    world.crash(0);
    world.run(Duration::from_secs(12));
    assert!(declare_dead(&mut world, to, 0, false));
    world.run(Duration::from_secs(5));
    assert_eq!(world.hosts[to].hypervisor.place(world.vms[0]), Some(Place::Running));
    for host in 1..4 {
        let view = seen(&world, host);
        assert_eq!((view.arrived, view.unknown), (1, 0), "{host}: {view:?}");
    }
}

#[test]
fn a_copy_that_its_host_lost_is_not_said_to_arrive() {
    let mut world = under_way();
    until(&mut world, Place::Switching);
    let to = receiver(&world);
    world.crash(to);
    world.run(Duration::from_secs(5));
    let vm = world.vms[0];
    world.died_with_host.insert(vm);
    world.remove(to, vm);
    world.start(to);
    world.run(Duration::from_secs(5));
    let there = listed(&world, 1).into_iter().find(|(at, _)| *at == world.hosts[to].name);
    let (_, one) = there.expect("it is looked for there");
    assert_eq!(one.state, VmState::Unknown);
    assert!(one.reasons.join(" ").contains("[copy-lost]"), "{:?}", one.reasons);
}
