//! What is shown of an evacuation while hosts are silent: nothing is called done that nobody knows of,
//! and it is said which VM waits for whom.

use super::{
    LIMIT, MIB,
    cluster::{Cluster, Setup},
    finish,
};
use crate::r#virtual::{MILLISECOND, Place, SECOND};
use lifeboat_protocol::{
    EvacuationId, Input,
    command::Command,
    input::{DepartureEvent, LinkSample},
    membership::Liveness,
    message::{HeldBack, InventoryVm, VmState},
    output::NoticeKind,
    units::BytesPerSec,
    view::{EvacuationView, Fall},
    vm::RunState,
};
use std::time::Duration;

/// One VM on the first of two hosts that are emptied, some seconds after the start, and once a byte
/// of it has arrived.
pub(super) fn under_way() -> Cluster {
    under_way_with(300 * MIB)
}

/// The same with so many bytes.
fn under_way_with(memory: u64) -> Cluster {
    under_way_in(&Setup::new(2, 2), memory)
}

pub(super) fn under_way_in(setup: &Setup, memory: u64) -> Cluster {
    let mut world = Cluster::new(setup);
    world.add_vm(0, memory, 8_000_000);
    world.run(Duration::from_secs(10));
    world.evacuate(2);
    until(&mut world, Place::Incoming);
    world.run(Duration::from_millis(500));
    world
}

/// One VM on the first of two hosts that are emptied, which cannot leave: the link is cut.
pub(super) fn held_up() -> Cluster {
    let mut world = Cluster::new(&Setup::new(2, 2));
    world.add_vm(0, 300 * MIB, 0);
    world.run(Duration::from_secs(10));
    world.cut(&[0, 1], &[2, 3]);
    world.run(Duration::from_secs(5));
    world.evacuate(1);
    world.run(Duration::from_secs(5));
    world
}

pub(super) fn until(world: &mut Cluster, place: Place) {
    world.run_until(LIMIT, "the VM is there", |world| {
        world.places(world.vms[0]).iter().any(|(_, found)| *found == place)
    });
}

pub(super) fn seen(world: &Cluster, host: usize) -> EvacuationView {
    world.node(host).evacuations_view(world.local(host)).pop().expect("one is known")
}

/// The VM as a host lists it, with the hosts that have it.
pub(super) fn listed(world: &Cluster, host: usize) -> Vec<(String, InventoryVm)> {
    let listed = world.node(host).vms_view(world.local(host));
    listed.into_iter().map(|one| (one.host, one.vm)).collect()
}

pub(super) fn receiver(world: &Cluster) -> usize {
    let places = world.places(world.vms[0]);
    places.iter().map(|(host, _)| *host).find(|host| *host > 1).expect("one receives")
}

#[test]
fn what_a_silent_host_had_to_move_is_not_done() {
    let mut world = under_way();
    world.kill_host(0);
    world.run(Duration::from_secs(20));
    for host in [1, 2, 3] {
        let view = seen(&world, host);
        assert!(!view.done, "{host}: {view:?}");
        assert_eq!((view.silent.as_slice(), view.not_heard), (&["a1".to_owned()][..], 1), "{host}");
    }
}

#[test]
fn a_host_that_was_heard_to_be_empty_may_go_dark() {
    let mut world = under_way();
    finish(&mut world);
    world.run(Duration::from_secs(3));
    world.kill_host(0);
    world.run(Duration::from_secs(10));
    for host in [1, 2, 3] {
        let view = seen(&world, host);
        assert!(view.done && view.silent.is_empty(), "{host}: {view:?}");
    }
    world.kill_host(1);
    world.run(Duration::from_secs(10));
    for host in [2, 3] {
        assert!(seen(&world, host).done, "{:?}", seen(&world, host));
    }
}

/// As when it is shut down in order: its hypervisor ends before its daemon.
#[test]
fn an_emptied_host_may_be_shut_down() {
    let mut world = under_way();
    finish(&mut world);
    world.run(Duration::from_secs(3));
    let into_a_second = world.now % SECOND;
    world.run(Duration::from_nanos(SECOND - into_a_second + MILLISECOND));
    world.input(0, Input::HypervisorDown("it was stopped".into()));
    world.run(Duration::from_millis(600));
    for host in 0..4 {
        let view = seen(&world, host);
        assert!(view.done && view.hypervisor_down.is_empty(), "{host}: {view:?}");
    }
    world.command(0, Command::Leave);
    world.kill_host(0);
    world.run(Duration::from_secs(10));
    for host in 1..4 {
        let view = seen(&world, host);
        assert!(view.done && view.silent.is_empty(), "{host}: {view:?}");
    }
}

#[test]
fn a_host_whose_hypervisor_stops_before_it_is_empty_is_not_done() {
    let mut world = under_way();
    world.input(0, Input::HypervisorDown("it was stopped".into()));
    world.kill_host(0);
    world.run(Duration::from_secs(10));
    for host in 1..4 {
        assert!(!seen(&world, host).done, "{host}: {:?}", seen(&world, host));
    }
}

/// Its goodbye keeps neither end from what it owes to a guest that is paused by then.
#[test]
fn a_daemon_that_is_stopped_in_a_switchover_sees_it_through() {
    for at_destination in [false, true] {
        let mut world = under_way();
        let vm = world.vms[0];
        world.run_until(LIMIT, "it switches over", |world| world.switchover(vm).is_some());
        let stopped = if at_destination { receiver(&world) } else { 0 };
        world.command(stopped, Command::Leave);
        world.run(Duration::from_millis(50));
        if !at_destination {
            assert!(world.node(0).sees_switchover_through());
        }
        world.run(Duration::from_secs(2));
        assert!(!world.node(stopped).sees_switchover_through());
        world.crash(stopped);
        let (host, place) = world.places(vm)[0];
        assert!(host > 1 && place == Place::Running, "{place:?} at {host}");
    }
}

#[test]
fn a_daemon_that_is_stopped_says_so_even_right_after_a_heartbeat() {
    let mut world = under_way();
    let before = world.heartbeats(1);
    world.run_until(LIMIT, "it speaks", |world| world.heartbeats(1) > before);
    world.command(1, Command::Leave);
    world.crash(1);
    world.run(Duration::from_secs(5));
    for host in [0, 2, 3] {
        let liveness = |world: &Cluster| {
            let nodes = world.node(host).nodes_view(world.local(host));
            nodes.into_iter().find(|one| one.name == "a2").expect("listed").liveness
        };
        assert_eq!(liveness(&world), Liveness::Left, "{host}");
    }
    world.start(1);
    finish(&mut world);
}

#[test]
fn what_cannot_go_and_what_a_silent_host_had_is_left_as_well() {
    let mut world = Cluster::new(&Setup::new(2, 2));
    world.add_vm(0, 300 * MIB, 0);
    world.add_vm(1, 500 * MIB, 0);
    world.run(Duration::from_secs(10));
    world.cut(&[0, 1], &[2, 3]);
    world.run(Duration::from_secs(5));
    world.evacuate(0);
    world.run(Duration::from_secs(5));
    let all = 800 * MIB;
    for host in [0, 1] {
        assert_eq!(seen(&world, host).bytes_left, all, "{host}: {:?}", seen(&world, host));
        assert_eq!(seen(&world, host).remaining, None);
    }
    world.kill_host(1);
    world.run(Duration::from_secs(5));
    assert_eq!(seen(&world, 0).bytes_left, all);
}

#[test]
fn memory_that_is_short_by_a_little_is_said_to_be_short() {
    let mut world = Cluster::new(&Setup::new(1, 1));
    world.add_vm(0, 64 * MIB, 0);
    world.hosts[1].hypervisor.memory = 64 * MIB;
    world.run(Duration::from_secs(10));
    world.evacuate(0);
    world.run(Duration::from_secs(3));
    let why = listed(&world, 0)[0].1.reasons.join(" ");
    assert!(why.contains("66 MiB of memory are needed and 64 MiB are free"), "{why}");
}

/// Why the copy of the VM is not certain, as its destination says.
fn why_it_waits(world: &Cluster) -> String {
    let to = receiver(world);
    assert_eq!(world.hosts[to].hypervisor.place(world.vms[0]), Some(Place::Arrived));
    let all = listed(world, to);
    let (_, waits) = all.iter().find(|(at, _)| *at == world.hosts[to].name).expect("listed");
    waits.reasons.join(" ")
}

#[test]
fn a_copy_that_waits_for_a_silent_site_is_not_called_the_last_one() {
    let mut world = under_way();
    until(&mut world, Place::Switching);
    world.crash(0);
    world.crash(1);
    world.run(Duration::from_secs(12));
    let why = why_it_waits(&world);
    assert!(why.contains("all of site here is unreachable"), "{why}");
}

#[test]
fn a_copy_that_waits_for_a_silent_hypervisor_says_so() {
    let mut world = under_way();
    until(&mut world, Place::Switching);
    world.crash(0);
    world.silence(0, Duration::from_secs(600));
    world.run(Duration::from_secs(4));
    world.start(0);
    world.input(0, Input::HypervisorDown("no answer".into()));
    world.run(Duration::from_secs(12));
    let why = why_it_waits(&world);
    assert!(why.contains("because its hypervisor does not answer"), "{why}");
}

#[test]
fn a_copy_that_waits_for_a_silent_source_is_counted_and_named() {
    let mut world = under_way();
    until(&mut world, Place::Switching);
    world.crash(0);
    world.run(Duration::from_secs(12));
    let to = receiver(&world);
    assert_eq!(world.hosts[to].hypervisor.place(world.vms[0]), Some(Place::Arrived));
    for host in [1, 2, 3] {
        let view = seen(&world, host);
        assert_eq!((view.unknown, view.done), (1, false), "{host}: {view:?}");
        let all = listed(&world, host);
        let (_, waits) = all.iter().find(|(at, _)| *at == world.hosts[to].name).expect("listed");
        assert_eq!(waits.state, VmState::Unknown, "{host}");
        let why = waits.reasons.join(" ");
        let name = &world.hosts[to].name;
        assert!(
            why.contains("[awaiting-commit]") && why.contains("a1") && why.contains("unreachable"),
            "{why}"
        );
        assert!(why.contains("cancel --declare-dead a1") && why.contains(name.as_str()), "{why}");
    }
    world.start(0);
    finish(&mut world);
    world.run(Duration::from_secs(3));
    assert!(seen(&world, 3).done);
}

#[test]
fn a_vm_that_is_given_to_a_silent_destination_is_counted_and_named() {
    let mut world = under_way();
    until(&mut world, Place::Switching);
    let to = receiver(&world);
    world.crash(to);
    world.run(Duration::from_secs(12));
    let name = world.hosts[to].name.clone();
    for host in (0..4).filter(|host| *host != to) {
        let view = seen(&world, host);
        assert_eq!((view.unknown, view.done), (1, false), "{host}: {view:?}");
        let all = listed(&world, host);
        // What the silent host said last is older than what the source says.
        assert_eq!(all.len(), 1, "{host}: {all:?}");
        assert_eq!((all[0].0.as_str(), all[0].1.state), ("a1", VmState::Unknown), "{host}");
        let why = all[0].1.reasons.join(" ");
        assert!(why.contains(&name) && why.contains("unreachable"), "{why}");
    }
    world.start(to);
    finish(&mut world);
}

#[test]
fn a_move_that_waits_for_a_silent_destination_says_so() {
    let mut world = under_way_with(500 * MIB);
    world.crash(receiver(&world));
    world.run_until(Duration::from_secs(5), "it says so", |world| {
        let all = listed(world, 1);
        let here = all.iter().find(|(host, _)| host == "a1");
        here.is_some_and(|(_, vm)| {
            vm.state == VmState::Moving
                && vm
                    .reasons
                    .iter()
                    .any(|why| why.starts_with("it stays on this host while its destination b"))
        })
    });
}

#[test]
fn what_a_silent_host_said_of_a_vm_that_runs_elsewhere_is_not_listed() {
    let mut world = under_way();
    let dead = receiver(&world);
    world.kill_host(dead);
    finish(&mut world);
    world.run(Duration::from_secs(3));
    let other = 5 - dead;
    let only_there = |world: &Cluster| {
        let all = listed(world, 1);
        assert_eq!(all.len(), 1, "{all:?}");
        assert_eq!((&all[0].0, all[0].1.state), (&world.hosts[other].name, VmState::Resting));
    };
    only_there(&world);
    world.power_on(dead);
    world.start(dead);
    for _ in 0..100 {
        world.run(Duration::from_millis(20));
        only_there(&world);
    }
    let nodes = world.node(1).nodes_view(world.local(1));
    assert!(
        nodes.iter().any(|one| one.id == world.hosts[dead].id && one.liveness == Liveness::Alive)
    );
}

#[test]
fn how_a_vm_settled_is_said_as_it_is() {
    let mut world = Cluster::new(&Setup::new(1, 1));
    for state in [RunState::Running, RunState::Paused, RunState::ShutOff] {
        world.add_vm_as(0, 64 * MIB, 0, state);
    }
    world.run(Duration::from_secs(10));
    world.evacuate(1);
    finish(&mut world);
    let said: Vec<&str> = world.notices_of(0).iter().map(|one| one.text.as_str()).collect();
    for expect in ["vm1 has arrived at b1", "vm2 is at b1, paused", "vm3 is at b1, shut off"] {
        assert!(said.contains(&expect), "{said:#?}");
    }
    for expect in ["vm1 started migrating", "vm2 started migrating", "vm3 started migrating"] {
        assert_eq!(said.iter().filter(|text| **text == expect).count(), 1, "{said:#?}");
    }
}

#[test]
fn room_that_is_set_aside_is_no_vm() {
    let mut world = Cluster::new(&Setup::new(2, 1));
    world.add_vm(0, 300 * MIB, 0);
    world.run(Duration::from_secs(10));
    world.evacuate(2);
    let reserved = |world: &Cluster| world.node(2).arrivals().all().next().is_some();
    world.run_until(LIMIT, "room is set aside", reserved);
    let hosts = |world: &Cluster, host: usize| -> Vec<String> {
        listed(world, host).into_iter().map(|(host, _)| host).collect()
    };
    while world.places(world.vms[0]).len() == 1 {
        assert_eq!(hosts(&world, 2), ["a1"]);
        world.run(Duration::from_millis(20));
    }
    world.run(Duration::from_millis(20));
    assert_eq!(hosts(&world, 2), ["a1", "b1"], "it is listed as soon as something comes");
}

#[test]
fn room_for_a_vm_that_died_with_its_host_is_no_vm() {
    let mut world = Cluster::new(&Setup::new(2, 1));
    world.add_vm(0, 300 * MIB, 0);
    world.run(Duration::from_secs(10));
    world.evacuate(2);
    let reserved = |world: &Cluster| world.node(2).arrivals().all().next().is_some();
    world.run_until(LIMIT, "room is set aside", reserved);
    world.kill_host(0);
    world.run(Duration::from_secs(8));
    assert!(reserved(&world), "it is still kept");
    for host in [1, 2] {
        let hosts: Vec<String> = listed(&world, host).into_iter().map(|(host, _)| host).collect();
        assert_eq!(hosts, ["a1"], "{host}");
    }
}

#[test]
fn an_outage_in_the_switchover_is_named_as_the_reason() {
    let mut world = under_way();
    until(&mut world, Place::Switching);
    let (here, there) = world.sites();
    world.cut(&here, &there);
    world.run_until(Duration::from_secs(4), "the others are told why", |world| {
        let all = listed(world, 1);
        let here = all.into_iter().find(|(host, _)| host == "a1").map(|(_, one)| one);
        here.is_some_and(|one| {
            one.state == VmState::Failed
                && one.reasons.iter().any(|why| why.contains("attempt 1 failed: b"))
        })
    });
    world.run(Duration::from_secs(4));
    world.heal();
    finish(&mut world);
    let failed = world.notices(NoticeKind::Failed);
    let said: Vec<&str> = failed.iter().map(|one| one.text.as_str()).collect();
    assert!(said.iter().any(|text| text.contains("briefly unreachable")), "{said:?}");
    assert!(!said.iter().any(|text| text.contains("aborted")), "nobody asked: {said:?}");
}

#[test]
fn an_end_is_estimated_only_while_vms_flow() {
    let mut world = Cluster::new(&Setup::new(1, 1));
    world.add_vm(0, 300 * MIB, 0);
    world.run(Duration::from_secs(10));
    world.evacuate(1);
    world.run(Duration::from_secs(2));
    for (arrived, known) in [(0, false), (400, false), (10_000_000, true)] {
        let sample = LinkSample {
            link: world.link,
            sent: BytesPerSec(0),
            arrived: BytesPerSec(arrived),
            held_back: HeldBack::Idle,
            round_trip: None,
        };
        world.input(1, Input::Link(sample));
        let view = seen(&world, 1);
        assert!(view.bytes_left > 0, "{view:?}");
        assert_eq!(view.remaining.is_some(), known, "{arrived}: {:?}", view.remaining);
    }
}

#[test]
fn what_is_given_up_is_not_said_to_be_tried_again() {
    let mut world = under_way();
    let id = seen(&world, 0).id;
    world.command(3, Command::Cancel { id, abort: true });
    world.run(Duration::from_secs(5));
    let failed = world.notices(NoticeKind::Failed);
    let said: Vec<&str> = failed.iter().map(|one| one.text.as_str()).collect();
    assert!(
        said.len() == 1
            && said[0].ends_with("; it stays on this host, see `lifeboat vms` [migration-failed]"),
        "{said:?}"
    );
}

#[test]
fn a_destination_that_is_lost_is_named_as_the_reason() {
    let mut world = under_way();
    let dead = receiver(&world);
    world.kill_host(dead);
    finish(&mut world);
    let failed = world.notices(NoticeKind::Failed);
    let said: Vec<&str> = failed.iter().map(|one| one.text.as_str()).collect();
    let expect = format!(
        "{} is unreachable; it will be retried, see `lifeboat vms` [host-unreachable]",
        world.hosts[dead].name
    );
    assert!(said.iter().any(|text| text.contains(&expect)), "{said:?}");
}

#[test]
fn a_move_that_failed_at_its_start_does_not_switch_over() {
    let mut world = under_way();
    let id = world.node(0).departures().all().next().expect("it leaves").id;
    let end = DepartureEvent::JobEnded(Err("no storage pool".to_owned()));
    world.input(0, Input::Departure(id, end));
    let all = listed(&world, 0);
    let states: Vec<VmState> =
        all.iter().filter(|(host, _)| host == "a1").map(|(_, one)| one.state).collect();
    assert_eq!(states, [VmState::Moving], "{all:?}");
}

#[test]
fn what_stops_coming_says_why() {
    let mut world = under_way();
    let to = receiver(&world);
    let (here, there) = world.sites();
    world.cut(&here, &there);
    world.run(Duration::from_secs(6));
    let (_, one) =
        listed(&world, to).into_iter().find(|(at, _)| *at == world.hosts[to].name).unwrap();
    assert_eq!(one.state, VmState::Arriving);
    let [why] = &one.reasons[..] else { panic!("{:?}", one.reasons) };
    assert!(why.contains("source a1") && why.ends_with("[host-unreachable]"), "{why}");
    world.heal();
    finish(&mut world);
}

#[test]
fn a_vm_that_was_ended_by_hand_on_its_way_is_told_once_and_not_tried_again() {
    let mut world = under_way();
    let vm = world.vms[0];
    world.end_by_hand(0, vm);
    world.run(Duration::from_secs(12));
    for host in 0..4 {
        assert!(seen(&world, host).done, "{host}: {:?}", seen(&world, host));
    }
    let failed = world.notices(NoticeKind::Failed);
    let said: Vec<&str> = failed.iter().map(|one| one.text.as_str()).collect();
    assert_eq!(said.len(), 1, "{said:?}");
    assert!(
        said[0].contains("(the VM was destroyed)") && said[0].ends_with("[vm-vanished]"),
        "{said:?}"
    );
    assert!(!said[0].contains("retried"), "{said:?}");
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
    assert_eq!(seen(&world, 1).arrived, 0);
    let alarms = world.notices(NoticeKind::Alarm);
    assert!(alarms.iter().any(|one| one.text.ends_with("[copy-lost]")), "{}", world.describe());
    super::persons_word::assert_back_at_source(&world);
}

#[test]
fn an_arrival_after_the_deadline_says_so() {
    let mut world = Cluster::new(&Setup::new(1, 1));
    world.add_vm(0, 300 * MIB, 0);
    world.run(Duration::from_secs(10));
    let id = EvacuationId(7);
    let Command::Evacuate { from_sites, from_hosts, to, .. } = world.evacuation(id) else {
        unreachable!()
    };
    let deadline_ms = Some(1000);
    world.command(1, Command::Evacuate { id, from_sites, from_hosts, to, deadline_ms });
    finish(&mut world);
    let arrived = world.notices(NoticeKind::Vm);
    let said: Vec<&str> = arrived.iter().map(|one| one.text.as_str()).collect();
    let late =
        |text: &&str| text.starts_with("vm1 has arrived at b1, ") && text.ends_with("deadline");
    assert!(said.iter().any(late), "{said:?}");
}

/// Names of the VMs that are not known to run since they arrived.
fn fallen(world: &Cluster, host: usize) -> Vec<(String, Fall)> {
    let view = seen(world, host);
    assert!(view.done, "{host}: {view:?}");
    view.fallen.into_iter().map(|one| (one.outcome.name, one.fall)).collect()
}

#[test]
fn what_does_not_run_any_more_where_it_arrived_is_named() {
    let mut world = under_way();
    finish(&mut world);
    world.run(Duration::from_secs(12));
    let receiver = receiver(&world);
    assert!((0..4).all(|host| fallen(&world, host).is_empty()));
    world.kill_host(receiver);
    world.run(Duration::from_secs(10));
    for host in (0..4).filter(|host| *host != receiver) {
        assert_eq!(fallen(&world, host), [("vm1".to_owned(), Fall::Unheard)], "{host}");
    }
    let vm = world.vms[0];
    world.turn(receiver, vm, Place::Running, Place::ShutOff);
    world.power_on(receiver);
    world.start(receiver);
    world.run(Duration::from_secs(10));
    for host in 0..4 {
        assert_eq!(fallen(&world, host), [("vm1".to_owned(), Fall::ShutOff)], "{host}");
    }
    world.remove(receiver, vm);
    world.run(Duration::from_secs(10));
    for host in 0..4 {
        assert_eq!(fallen(&world, host), [("vm1".to_owned(), Fall::Gone)], "{host}");
    }
}

/// Has everything at the site "there" go back "here".
fn evacuate_back(world: &mut Cluster) {
    let first = seen(world, 0).id;
    world.command(0, Command::Cancel { id: first, abort: false });
    world.run(Duration::from_secs(3));
    world.evacuate_back(0, first);
}

/// What has fallen, of all evacuations: where it was last, and what is known.
fn all_fallen(world: &Cluster, host: usize) -> Vec<(String, Fall)> {
    let all = world.node(host).evacuations_view(world.local(host));
    let fallen = all.into_iter().flat_map(|one| one.fallen);
    fallen.map(|one| (one.hosts.join(" and "), one.fall)).collect()
}

#[test]
fn what_is_off_since_it_arrived_is_named_where_its_definition_goes_later() {
    let mut world = under_way();
    finish(&mut world);
    let (receiver, vm) = (receiver(&world), world.vms[0]);
    world.run(Duration::from_secs(12));
    world.kill_host(receiver);
    world.turn(receiver, vm, Place::Running, Place::ShutOff);
    world.power_on(receiver);
    world.start(receiver);
    world.run(Duration::from_secs(10));
    evacuate_back(&mut world);
    world.run(Duration::from_secs(30));
    let here = (0..2).find(|host| world.hosts[*host].hypervisor.place(vm) == Some(Place::ShutOff));
    let here = world.node(0).directory().name(world.hosts[here.expect("it is back")].id);
    for host in 0..4 {
        assert_eq!(all_fallen(&world, host), [(here.clone(), Fall::ShutOff)], "{host}");
    }
}

#[test]
fn what_has_moved_on_is_not_missed_where_it_was_before() {
    let mut world = under_way();
    finish(&mut world);
    evacuate_back(&mut world);
    let back = |world: &Cluster| world.home(world.vms[0]).filter(|home| *home < 2);
    world.run_until(LIMIT, "it goes back", |world| back(world).is_some());
    world.run(Duration::from_secs(12));
    let home = back(&world).expect("it stays there");
    world.crash(home);
    world.run(Duration::from_secs(10));
    for host in (0..4).filter(|host| *host != home) {
        let expect = world.node(host).directory().name(world.hosts[home].id);
        assert_eq!(all_fallen(&world, host), [(expect, Fall::Unheard)], "{host}");
    }
}

/// Who is cut off does not hear where it went on to.
#[test]
fn one_that_may_have_moved_on_unheard_is_sought_at_all_silent_hosts() {
    let mut world = under_way();
    finish(&mut world);
    let before = receiver(&world);
    // Its host does not hear of the evacuation back before the other one there is cut off.
    let observer = 5 - before;
    world.run(Duration::from_secs(12));
    evacuate_back(&mut world);
    world.run_until(LIMIT, "the observer knows", |world| {
        world.node(observer).evacuations_view(world.local(observer)).len() == 2
    });
    world.cut(&[observer], &[0, 1, before]);
    let back = |world: &Cluster| world.home(world.vms[0]).filter(|home| *home < 2);
    world.run_until(LIMIT, "it goes back", |world| back(world).is_some());
    world.run(Duration::from_secs(12));
    let home = world.hosts[back(&world).expect("it stays there")].id;
    let home = world.node(observer).directory().name(home);
    let named = all_fallen(&world, observer);
    assert!(named.iter().any(|(hosts, _)| hosts.contains(&home)), "{named:?}");
}
