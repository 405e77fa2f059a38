//! A guest that runs at its destination while its memory follows: until all of that has come both hosts
//! have a part of it.

use super::{
    LIMIT, MIB,
    cluster::{Cluster, Setup},
    finish,
    persons_word::declare_dead,
    shown::{listed, receiver, seen},
};
use crate::r#virtual::Place;
use lifeboat_protocol::{command::Command, message::VmState, output::NoticeKind, vm::Copy};
use std::time::Duration;

/// A world with one VM that outruns every move, and whose policy allows post-copy alone.
fn evacuated() -> Cluster {
    let mut world = Cluster::new(&Setup::new(2, 2));
    let vm = world.add_vm(0, 900 * MIB, 300_000_000);
    let policy = &mut world.hosts[0].hypervisor.guests.get_mut(&vm).expect("added").vm.policy;
    (policy.auto_converge, policy.post_copy) = (false, true);
    world.run(Duration::from_secs(10));
    world.evacuate(0);
    world
}

/// The same once its guest has gone ahead.
fn ahead() -> Cluster {
    let mut world = evacuated();
    world.run_until(LIMIT, "its guest goes ahead", Cluster::in_post_copy);
    world.run(Duration::from_millis(500));
    world
}

fn told(world: &Cluster, text: &str) -> bool {
    [NoticeKind::Failed, NoticeKind::Vm, NoticeKind::Alarm]
        .iter()
        .any(|kind| world.notices(*kind).iter().any(|one| one.text.contains(text)))
}

#[test]
fn it_is_the_last_that_is_done_for_a_guest_that_outruns_its_moves() {
    let mut world = ahead();
    assert!(told(&world, "next attempt uses post-copy"));
    world.run(Duration::from_secs(2));
    let listed = listed(&world, 1).into_iter().map(|(at, one)| (at, one.state)).collect::<Vec<_>>();
    let half = |at: &str, state| (at.to_owned(), state);
    let there = world.hosts[receiver(&world)].name.clone();
    assert_eq!(listed, [half("a1", VmState::Moving), half(&there, VmState::Arriving)]);
    finish(&mut world);
    world.run(Duration::from_secs(3));
    assert!(seen(&world, 1).done, "{:?}", seen(&world, 1));
}

#[test]
fn a_guest_whose_disk_proves_to_be_shared_after_the_start_gets_post_copy() {
    let mut world = Cluster::new(&Setup::new(2, 2));
    let vm = world.add_vm(0, 900 * MIB, 300_000_000);
    world.edit(vm, |vm| (vm.policy.auto_converge, vm.disk) = (false, MIB));
    world.run(Duration::from_secs(10));
    world.evacuate(0);
    world.run_until(LIMIT, "it starts", |world| told(world, "started migrating"));
    world.edit(vm, |vm| (vm.policy.post_copy, vm.disk) = (true, 0));
    world.run_until(LIMIT, "it enters post-copy", Cluster::in_post_copy);
    finish(&mut world);
}

#[test]
fn daemons_die_and_the_link_is_cut_meanwhile_and_the_guest_lives() {
    for after_ms in (0..4000).step_by(400) {
        for dies in 0..4 {
            let mut world = evacuated();
            world.run_until(LIMIT, "its guest goes ahead", Cluster::in_post_copy);
            world.run(Duration::from_millis(after_ms));
            let at = if dies < 3 { dies } else { receiver(&world) };
            world.crash(at);
            world.run(Duration::from_secs(8));
            world.start(at);
            finish(&mut world);
        }
    }
    let mut world = ahead();
    world.cut(&[0, 1], &[2, 3]);
    world.run(Duration::from_secs(90));
    world.heal();
    finish(&mut world);
}

#[test]
fn a_source_without_its_journal_reports_it_although_it_hears_late_of_the_evacuation() {
    let mut world = ahead();
    let (id, to) = (seen(&world, 1).id, receiver(&world));
    world.cut(&[0], &[1, 2, 3]);
    for host in [0, to] {
        world.crash(host);
        world.lose_journal(host);
        world.start(host);
    }
    world.run_until(LIMIT, "the source finds it", |it| !it.node(0).departures().is_empty());
    world.heal();
    world.run_until(LIMIT, "all is closed", Cluster::settled);
    world.run(Duration::from_secs(10));
    let reported = Vec::from_iter(world.node(1).outcomes_view(id).iter().map(|it| it.vm));
    assert_eq!(reported, world.vms);
}

#[test]
fn the_destination_becomes_the_only_owner_whichever_journals_are_lost() {
    for (loses_source, loses_destination) in [(true, true), (true, false), (false, true)] {
        for (is_source_first, later_s) in
            [(true, 0), (true, 8), (true, 60), (false, 8), (false, 60)]
        {
            println!(
                "lost {loses_source} {loses_destination}, first {is_source_first}, {later_s} s"
            );
            let mut world = ahead();
            let to = receiver(&world);
            for (host, loses) in [(0, loses_source), (to, loses_destination)] {
                world.crash(host);
                if loses {
                    world.lose_journal(host);
                }
            }
            let (first, second) = if is_source_first { (0, to) } else { (to, 0) };
            world.start(first);
            world.run(Duration::from_secs(later_s));
            world.start(second);
            finish(&mut world);
            world.run(Duration::from_secs(20));
            let owns = |host: &usize| world.node(*host).has_current_copy(world.vms[0]);
            assert_eq!(Vec::from_iter((0..4).filter(owns)), [to]);
            assert!(!told(&world, "[vm-conflict]"));
        }
    }
}

#[test]
fn nobody_gives_it_up_once_its_guest_has_gone_ahead() {
    let mut world = ahead();
    let id = seen(&world, 0).id;
    world.command(0, Command::Cancel { id, abort: true });
    world.run(Duration::from_secs(1));
    assert!(told(&world, "[abort-refused]"));
    finish(&mut world);
}

fn doubts(world: &Cluster, at: usize) -> String {
    let listed = listed(world, at).into_iter();
    listed.flat_map(|(_, one)| one.reasons).collect::<Vec<_>>().join("; ")
}

/// Its definition is in one place and nothing else of it anywhere.
fn is_shut_off_somewhere(world: &Cluster) -> bool {
    matches!(world.places(world.vms[0])[..], [(_, Place::ShutOff)])
}

#[test]
fn one_whose_destination_is_dead_ends_on_a_persons_word() {
    let mut world = ahead();
    let to = receiver(&world);
    world.kill_host(to);
    world.run(Duration::from_secs(100));
    let text = doubts(&world, 1);
    assert!(text.contains("--declare-dead") && text.contains("[post-copy-interrupted]"), "{text}");
    assert!(declare_dead(&mut world, 0, to, false));
    world.run_until(LIMIT, "all is closed", Cluster::settled);
    assert!(is_shut_off_somewhere(&world), "{}", world.describe());
}

#[test]
fn what_came_of_one_whose_source_is_dead_ends_on_a_persons_word() {
    let mut world = ahead();
    let to = receiver(&world);
    world.kill_host(0);
    world.run(Duration::from_secs(100));
    assert_eq!(world.hosts[to].hypervisor.place(world.vms[0]), Some(Place::Incoming));
    assert!(doubts(&world, to).contains("[post-copy-interrupted]"), "{}", doubts(&world, to));
    assert!(declare_dead(&mut world, to, 0, false));
    world.run(Duration::from_secs(5));
    assert_eq!(world.hosts[to].hypervisor.place(world.vms[0]), None);
    assert!(!seen(&world, 1).done, "{:?}", seen(&world, 1));
}

#[test]
fn where_its_way_is_closed_it_ends_on_both_hosts_before_it_is_said_to_have_ended() {
    for cut in [false, true] {
        let mut world = ahead();
        let to = receiver(&world);
        if cut {
            world.cut(&[0, 1], &[2, 3]);
        }
        world.kill_carrier(0);
        world.run(Duration::from_secs(20));
        if cut {
            assert_eq!(world.hosts[to].hypervisor.place(world.vms[0]), Some(Place::Incoming));
            assert_eq!(world.hosts[0].hypervisor.look(world.vms[0], false), Copy::Ahead);
            world.heal();
        }
        world.run_until(LIMIT, "all is closed", Cluster::settled);
        assert!(is_shut_off_somewhere(&world), "{}", world.describe());
        assert!(told(&world, "the post-copy connection was closed"));
    }
}

#[test]
fn one_half_of_a_guest_does_not_outlive_the_other() {
    let mut world = ahead();
    let vm = world.vms[0];
    world.kill_process(0, vm);
    world.run_until(LIMIT, "all is closed", Cluster::settled);
    assert!(is_shut_off_somewhere(&world), "{}", world.describe());

    // Its destination loses power and is back, where a hypervisor has its definition already.
    let mut world = ahead();
    let (to, vm) = (receiver(&world), world.vms[0]);
    world.crash(to);
    world.died_with_host.insert(vm);
    world.turn(to, vm, Place::Incoming, Place::ShutOff);
    world.start(to);
    world.run_until(LIMIT, "all is closed", Cluster::settled);
    assert!(is_shut_off_somewhere(&world), "{}", world.describe());
}

/// Its source has nothing to send any more, and cannot know that all has come.
#[test]
fn one_that_is_whole_lives_whatever_its_source_believes() {
    let mut world = ahead();
    let (to, vm) = (receiver(&world), world.vms[0]);
    world.kill_carrier(0);
    world.turn(to, vm, Place::Incoming, Place::Running);
    world.died_with_host.clear();
    world.run_until(LIMIT, "all is closed", Cluster::settled);
    assert_eq!(world.places(vm), [(to, Place::Running)], "{}", world.describe());
}

#[test]
fn a_hypervisor_that_cannot_do_it_is_not_asked_for_ever() {
    let mut world = evacuated();
    world.hosts[0].hypervisor.lacks_post_copy = true;
    let yields = |world: &Cluster| told(world, "allows no further step");
    world.run_until(LIMIT, "it leaves the link to others", yields);
}
