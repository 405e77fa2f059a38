//! A person says that a host is dead, or starts a VM cold beside a copy that waits: what nobody but he
//! can know. Right or wrong, what the cluster can notice it notices.

use super::{
    LIMIT,
    cluster::{Cluster, Setup},
    finish,
    shown::{listed, receiver, seen, under_way, until},
};
use crate::r#virtual::{Place, checks::Check};
use lifeboat_protocol::{
    SiteId,
    command::Command,
    message::VmState,
    output::{Notice, NoticeKind},
    plan::Terms,
    vm::{RunState, Vm},
};
use std::time::Duration;

/// Of the plan to empty the site once more: the VMs that go, and the reasons of those that do not.
pub(super) fn planned(world: &Cluster, at: usize) -> (usize, Vec<Vec<String>>) {
    let terms = Terms {
        from_sites: vec![SiteId::of("here")],
        to: vec![SiteId::of("there")],
        ..Terms::default()
    };
    let plan = world.node(at).plan(world.local(at), &terms);
    let (go, stay): (Vec<_>, Vec<_>) = plan.vms.into_iter().partition(|one| one.to.is_some());
    (go.len(), stay.into_iter().map(|one| one.reasons).collect())
}

/// The VM as its owner has it.
fn the_vm(world: &Cluster) -> Vm {
    let id = world.vms[0];
    let guests = world.hosts.iter().find_map(|host| host.hypervisor.guests.get(&id));
    Vm { state: RunState::Running, ..guests.expect("it is somewhere").vm.clone() }
}

/// Boots the VM as a host without the libvirt hook would.
pub(super) fn start_cold(world: &mut Cluster, host: usize) {
    let vm = the_vm(world);
    world.define(host, &vm, Place::Running);
    world.run(Duration::from_secs(3));
}

pub(super) fn end(world: &mut Cluster, host: usize) {
    let vm = world.vms[0];
    world.remove(host, vm);
    world.run(Duration::from_secs(8));
}

pub(super) fn declare_dead(world: &mut Cluster, at: usize, dead: usize, whole_site: bool) -> bool {
    let node = world.hosts[dead].id;
    let refused = |world: &Cluster| {
        let notices = world.notices_of(at);
        notices.iter().filter(|one| one.kind == NoticeKind::Rejected).count()
    };
    let before = refused(world);
    world.command(at, Command::DeclareDead { node, whole_site });
    refused(world) == before
}

pub(super) fn reasons(world: &Cluster, at: usize) -> String {
    let all = listed(world, at).into_iter().flat_map(|(_, one)| one.reasons);
    all.collect::<Vec<_>>().join("; ")
}

/// The destination's daemon is dead with the VM complete there; which host that is.
fn given_to_a_silent_host() -> (Cluster, usize) {
    silence_destination(under_way())
}

pub(super) fn silence_destination(mut world: Cluster) -> (Cluster, usize) {
    until(&mut world, Place::Switching);
    let to = receiver(&world);
    world.crash(to);
    world.run(Duration::from_secs(12));
    assert_eq!(world.hosts[to].hypervisor.place(world.vms[0]), Some(Place::Arrived));
    (world, to)
}

#[test]
fn a_vm_started_cold_after_the_word_never_runs_where_it_had_left_for() {
    let (mut world, to) = given_to_a_silent_host();
    assert!(declare_dead(&mut world, 0, to, false));
    world.run(Duration::from_secs(3));
    assert_back_at_source(&world);
    // The takeover outlives the daemon that made it.
    world.crash(0);
    world.start(0);
    world.run(Duration::from_secs(3));
    start_cold(&mut world, 0);
    world.run(Duration::from_secs(20));
    assert_runs_only_on(&world, 5 - to);
    world.start(to);
    world.run(Duration::from_secs(40));
    assert_runs_only_on(&world, 5 - to);
}

#[test]
fn a_host_that_returns_before_the_takeover_has_ended_resumes_its_copy() {
    let (mut world, to) = given_to_a_silent_host();
    assert!(declare_dead(&mut world, 0, to, false));
    world.start(to);
    world.run(Duration::from_secs(20));
    assert_runs_only_on(&world, to);
    assert!(world.settled() && seen(&world, 1).done, "{}", world.describe());
    assert_eq!(seen(&world, 1).arrived, 1);
}

#[test]
fn a_copy_is_not_resumed_while_a_living_host_runs_the_vm() {
    let (mut world, to) = given_to_a_silent_host();
    let other = 5 - to;
    assert!(!may_start(&world, other), "only a host without the hook lets it start");
    start_cold(&mut world, other);
    world.start(to);
    world.run(Duration::from_secs(40));
    assert_runs_only_on(&world, other);
    assert_conflict_alarm(&world);
}

pub(super) fn still_waits(world: &Cluster, at: usize) {
    let place = world.hosts[at].hypervisor.place(world.vms[0]);
    assert_eq!(place, Some(Place::Arrived), "{}", world.describe());
}

fn may_start(world: &Cluster, host: usize) -> bool {
    world.node(host).may_start(world.local(host), world.vms[0])
}

#[track_caller]
pub(super) fn assert_runs_only_on(world: &Cluster, host: usize) {
    let mut places = world.places(world.vms[0]);
    places.retain(|(_, place)| *place == Place::Running);
    assert_eq!(places, [(host, Place::Running)], "{}", world.describe());
}

#[track_caller]
pub(super) fn assert_conflict_alarm(world: &Cluster) {
    let alarms = world.notices(NoticeKind::Alarm);
    assert!(alarms.iter().any(|one| one.text.ends_with("[vm-conflict]")), "{}", world.describe());
}

fn is_told_to_start(world: &Cluster) -> bool {
    let mut reasons = super::shown::listed(world, 1).into_iter().flat_map(|(_, vm)| vm.reasons);
    reasons.any(|it| it.ends_with("boot it on this host with `virsh start` [copy-lost]"))
}

#[test]
fn a_vm_that_is_off_at_its_source_is_reported_until_it_starts_or_is_removed() {
    for starts in [true, false] {
        let (mut world, to) = given_to_a_silent_host();
        assert!(declare_dead(&mut world, 0, to, false));
        world.run(Duration::from_secs(60));
        assert!(is_told_to_start(&world), "{}", world.describe());
        world.crash(0);
        world.start(0);
        world.run(Duration::from_secs(10));
        assert!(is_told_to_start(&world), "{}", world.describe());
        let vm = world.vms[0];
        match starts {
            true => world.turn(0, vm, Place::MovedAway, Place::Running),
            false => world.remove(0, vm),
        }
        world.run(Duration::from_secs(5));
        assert!(!is_told_to_start(&world), "{}", world.describe());
    }
}

/// Only the source may start the VM, and it says so.
#[track_caller]
pub(super) fn assert_back_at_source(world: &Cluster) {
    let advises = |one: &Notice| one.text.contains("this host has the VM again, and it is off");
    assert!(world.notices_of(0).iter().any(advises), "{}", world.describe());
    assert!(is_told_to_start(world), "{}", world.describe());
    for host in (0..world.hosts.len()).filter(|host| world.hosts[*host].daemon.is_some()) {
        assert_eq!(may_start(world, host), host == 0, "{host}: {}", world.describe());
    }
}

/// What a third host has started holds while its daemon is away, and while all are.
#[test]
fn a_daemon_that_restarts_does_not_resume_an_overtaken_copy() {
    for all in [false, true] {
        let (mut world, to) = given_to_a_silent_host();
        let other = 5 - to;
        start_cold(&mut world, other);
        let hosts = if all { vec![0, 1, other] } else { vec![other] };
        hosts.iter().for_each(|host| world.crash(*host));
        world.start(to);
        world.run(Duration::from_secs(20));
        assert_runs_only_on(&world, other);
        hosts.iter().for_each(|host| world.start(*host));
        world.run(Duration::from_secs(30));
        assert_runs_only_on(&world, other);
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
    assert_runs_only_on(&world, 5 - to);
    assert_conflict_alarm(&world);
}

/// That it arrived is known by how it went on, which its last destination tells where the host between
/// is lost: nobody is asked for a word.
#[test]
fn a_source_that_was_away_learns_from_a_later_host_that_its_vm_arrived() {
    let mut world = under_way();
    let first = seen(&world, 1).id;
    until(&mut world, Place::Switching);
    let to = receiver(&world);
    world.run_until(LIMIT, "it runs there", |world| {
        world.hosts[to].hypervisor.place(world.vms[0]) == Some(Place::Running)
    });
    world.crash(0);
    world.command(1, Command::Cancel { id: first, abort: false });
    world.evacuate_back(1, first);
    world.run_until(LIMIT, "it goes back", |world| {
        world.hosts[1].hypervisor.place(world.vms[0]) == Some(Place::Running)
    });
    world.run(Duration::from_secs(8));
    world.kill_host(to);
    world.start(0);
    world.run(Duration::from_secs(30));
    assert_eq!(reasons(&world, 0), "");
    assert!(seen(&world, 1).done && world.settled(), "{}", world.describe());
}

#[test]
fn the_word_is_not_taken_for_a_copy_of_what_a_third_host_runs() {
    let (mut world, to) = given_to_a_silent_host();
    let other = 5 - to;
    start_cold(&mut world, other);
    world.kill_host(0);
    world.start(to);
    world.run(Duration::from_secs(20));
    declare_dead(&mut world, to, 0, false);
    world.crash(other);
    world.run(Duration::from_secs(20));
    assert_runs_only_on(&world, other);
}

#[test]
fn a_vm_that_moves_on_does_not_run_from_its_older_copy() {
    let (mut world, to) = given_to_a_silent_host();
    start_cold(&mut world, 1);
    world.start(to);
    world.run(Duration::from_secs(60));
    assert_runs_only_on(&world, 5 - to);
}

#[test]
fn a_vm_that_is_started_on_its_source_is_not_given_away_any_more() {
    let (mut world, to) = given_to_a_silent_host();
    assert!(!may_start(&world, 0), "only a host without the hook lets it start");
    start_cold(&mut world, 0);
    world.start(to);
    world.run(Duration::from_secs(40));
    assert_runs_only_on(&world, 5 - to);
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

/// The whole link is cut with the copy complete at its destination; the guest runs on at its source.
fn cut_in_the_switchover() -> (Cluster, usize) {
    let mut world = under_way();
    until(&mut world, Place::Switching);
    let to = receiver(&world);
    // Just late enough for the copy to be complete, and too early for the word.
    world.cut_one_way(&[2, 3], &[0, 1]);
    world.cut_one_way(&[0, 1], &[2, 3]);
    world.run(Duration::from_secs(12));
    (world, to)
}

#[test]
fn a_cut_link_is_not_taken_for_a_dead_host() {
    let (mut world, to) = cut_in_the_switchover();
    assert!(!declare_dead(&mut world, to, 0, false), "all of its site is silent");
    let refusals = world.notices(NoticeKind::Rejected);
    let said = refusals.last().expect("it is refused").text.clone();
    assert!(said.contains("[site-unreachable]") && said.contains("--whole-site"), "{said}");
    world.heal();
    finish(&mut world);
}

#[test]
fn two_copies_that_run_are_an_alarm_and_do_not_move() {
    let mut world = under_way();
    until(&mut world, Place::Switching);
    let to = receiver(&world);
    let other = 5 - to;
    world.cut(&[0, 1], &[2, 3]);
    world.run(Duration::from_secs(12));
    // That it runs twice is the point here.
    world.tolerate(&[Check::RunsTwice]);
    let vm = world.vms[0];
    // As a person's wrong word would have it: the guest runs at both ends.
    let guest = the_vm(&world);
    world.define(0, &guest, Place::Running);
    world.define(to, &guest, Place::Running);
    world.run(Duration::from_secs(10));
    world.heal();
    world.run(Duration::from_secs(30));
    let places = world.places(vm);
    assert_eq!(places, [(0, Place::Running), (to, Place::Running)], "it went on to {other}");
    for host in 0..4 {
        let view = seen(&world, host);
        assert!(!view.done && view.unknown > 0, "{host}: {view:?}");
        let doubles = world.node(host).doubles_view(world.local(host));
        assert_eq!(doubles.len(), 1, "{host}: {doubles:?}");
        let said = world.notices_of(host);
        let alarms = said.iter().filter(|one| one.kind == NoticeKind::Alarm);
        assert_eq!(alarms.filter(|one| one.text.contains("runs twice")).count(), 1, "{host}");
        let (go, stay) = planned(&world, host);
        assert_eq!((go, stay.len()), (0, 1), "{host}: {stay:?}");
        let why = stay[0].join("; ");
        let to = &world.hosts[to].name;
        assert!(why.matches(&format!("also runs on {to}")).count() == 1, "{host}: {why}");
    }
    world.crash(to);
    world.run(Duration::from_secs(20));
    assert_eq!(world.places(vm), [(0, Place::Running), (to, Place::Running)], "it went on");
    assert!(!seen(&world, 1).done, "{:?}", seen(&world, 1));
    // What a word on the silent one would free.
    assert_eq!(world.node(0).held_by(world.hosts[to].id), [guest.name]);
    world.start(to);
    world.remove(0, vm);
    world.run(Duration::from_secs(12));
    assert!(seen(&world, 1).done, "{:?}", seen(&world, 1));
}

#[test]
fn what_was_left_of_a_vm_that_runs_elsewhere_does_not_move() {
    let mut world = under_way();
    finish(&mut world);
    world.run(Duration::from_secs(8));
    let (vm, home) = (the_vm(&world), world.home(world.vms[0]).expect("it has arrived"));
    world.define(1, &vm, Place::ShutOff);
    world.run(Duration::from_secs(20));
    assert_eq!(world.places(vm.id), [(1, Place::ShutOff), (home, Place::Running)]);
    for host in 0..4 {
        let view = seen(&world, host);
        assert!(view.done && view.stuck == 0, "{host}: {view:?}");
    }
    for host in 0..4 {
        assert_eq!(planned(&world, host), (0, Vec::new()), "{host}: it is no VM to move");
    }
    let all = listed(&world, 2);
    let (_, left) = all.iter().find(|(at, _)| *at == world.hosts[1].name).expect("it is listed");
    assert_eq!(left.state, VmState::Resting);
    assert!(left.reasons.join("").contains("[vm-fenced]"), "{:?}", left.reasons);
}

#[test]
fn a_vm_that_two_hosts_of_one_site_run_is_planned_once_and_stays() {
    let mut world = Cluster::new(&Setup::new(2, 2));
    world.add_vm(0, 256 << 20, 0);
    world.tolerate(&[Check::RunsTwice]);
    let guest = the_vm(&world);
    world.define(1, &guest, Place::Running);
    world.run(Duration::from_secs(6));
    for host in 0..4 {
        let (go, stay) = planned(&world, host);
        assert_eq!((go, stay.len()), (0, 1), "{host}: {stay:?}");
        let why = stay[0].join("; ");
        assert_eq!(why.matches("[vm-duplicate]").count(), 1, "{host}: {why}");
    }
}

#[test]
fn what_a_destination_has_left_over_is_named_as_the_reason() {
    let mut world = Cluster::new(&Setup::new(1, 2));
    let vm = world.add_vm(0, 256 << 20, 0);
    let left = the_vm(&world);
    for host in [1, 2] {
        world.define(host, &left, Place::ShutOff);
    }
    world.run(Duration::from_secs(8));

    for host in 0..3 {
        let (go, stay) = planned(&world, host);
        assert_eq!((go, stay.len(), stay[0].len()), (0, 1, 1), "{host}: {stay:?}");
        let why = &stay[0][0];
        assert!(
            why.starts_with("each of b1, b2: ") && why.ends_with("[uuid-taken]"),
            "{host}: {why}"
        );
    }
    world.evacuate(0);
    world.run(Duration::from_secs(20));
    assert_eq!(world.hosts[0].hypervisor.place(vm), Some(Place::Running));
    // Between two attempts it is just being tried.
    world.run_until(Duration::from_secs(20), "its reasons are told", |world| {
        reasons(world, 1).contains("each of b1, b2: the last attempt failed")
    });
    let said = reasons(&world, 1);
    assert!(said.contains("the destination refused: a VM with this UUID"), "{said}");
}

#[test]
fn what_runs_by_a_persons_word_counts_as_recovered() {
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
        let recovered = world.node(host).recoveries().count();
        assert_eq!((view.arrived, view.unknown, recovered), (0, 0, 1), "{host}: {view:?}");
    }
}

#[test]
fn an_uncommitted_copy_with_shared_disks_must_be_destroyed_before_a_declaration() {
    let mut world = under_way();
    until(&mut world, Place::Switching);
    let (to, source) = (receiver(&world), world.hosts[0].id);
    world.crash(0);
    world.run(Duration::from_secs(12));
    assert_eq!(world.node(to).resume_refused(source, |_| false), None);
    let refusal = world.node(to).resume_refused(source, |_| true).unwrap();
    assert!(refusal.ends_with("[copy-may-be-stale]"), "{refusal}");
    // The operator gives up its memory.
    let vm = world.vms[0];
    world.died_with_host.insert(vm);
    end(&mut world, to);
    assert_eq!(world.node(to).resume_refused(source, |_| true), None);
}
