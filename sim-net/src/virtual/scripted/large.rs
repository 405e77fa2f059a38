//! What hosts of a large cluster, which do not all speak to each other, say of each other.

use std::time::Duration;

use lifeboat_protocol::{SiteId, command::Command, membership::Liveness, output::NoticeKind};

use super::{
    LIMIT, MIB,
    cluster::{Cluster, Setup},
    persons_word::{assert_conflict_alarm, assert_runs_only_on, declare_dead, planned},
    shown::{seen, until},
};
use crate::r#virtual::Place;

/// 34 hosts, too many for broadcasts, that have found each other.
fn world() -> Cluster {
    let mut world = Cluster::new(&Setup::new(17, 17));
    for host in 0..17 {
        world.add_vm(host, 64 * MIB, 0);
    }
    world.run(Duration::from_secs(15));
    world
}

/// The hosts of a site, in the order in which they become its root.
fn ranked(world: &Cluster, site: &str) -> Vec<usize> {
    let ranked = world.node(0).directory().stewards(SiteId::of(site), usize::MAX);
    ranked.iter().map(|id| world.hosts.iter().position(|host| host.id == *id).unwrap()).collect()
}

/// The hosts that are in this state, as `at` sees them.
fn seen_as(world: &Cluster, at: usize, liveness: Liveness) -> Vec<usize> {
    let views = world.node(at).nodes_view(world.local(at));
    let is_so = |host: &usize| {
        views.iter().any(|view| view.id == world.hosts[*host].id && view.liveness == liveness)
    };
    (0..world.hosts.len()).filter(is_so).collect()
}

#[test]
fn every_host_sees_the_whole_cluster() {
    let world = world();
    for host in 0..34 {
        let (node, now) = (world.node(host), world.local(host));
        assert_eq!(seen_as(&world, host, Liveness::Alive).len(), 34, "{host}");
        assert_eq!(node.vms_view(now).len(), 17, "{host}");
        assert_eq!(planned(&world, host), (17, Vec::new()), "{host}");
        let oldest = world.hosts.iter().map(|other| node.data_age(now, other.id).unwrap()).max();
        assert!(oldest < Some(Duration::from_millis(3500)), "{host}: {oldest:?}");
    }
}

#[test]
fn every_host_knows_the_round_trip_time() {
    let world = world();
    for host in 0..34 {
        let links = world.node(host).links_view(world.local(host));
        assert!((39..=42).contains(&links[0].round_trip.as_millis()), "{host}: {links:?}");
    }
}

#[test]
fn no_host_reports_success_before_every_source_is_empty() {
    let mut world = world();
    world.evacuate(0);
    world.run(Duration::from_secs(3));
    while world.vms.iter().any(|vm| world.home(*vm).is_some_and(|at| at < 17)) {
        (0..34).for_each(|host| assert!(!seen(&world, host).done, "{:?}", seen(&world, host)));
        world.run(Duration::from_millis(500));
    }
    world.run(Duration::from_secs(6));
    for host in 0..34 {
        let view = seen(&world, host);
        assert!(view.done && view.arrived == 17 && view.fallen.is_empty(), "{host}: {view:?}");
    }
}

#[test]
fn a_source_that_died_before_it_was_empty_keeps_the_evacuation_open() {
    let mut world = world();
    let last = *ranked(&world, "here").last().unwrap();
    world.crash(last);
    world.evacuate(20);
    world.run(Duration::from_secs(60));
    for host in (0..34).filter(|host| *host != last) {
        let view = seen(&world, host);
        assert_eq!((view.done, view.arrived), (false, 16), "{host}: {view:?}");
        assert_eq!(view.silent, [world.hosts[last].name.clone()], "{host}");
    }
}

#[test]
fn losing_both_roots_makes_no_other_host_unreachable() {
    let mut world = world();
    let roots = [ranked(&world, "here")[0], ranked(&world, "there")[0]];
    roots.iter().for_each(|root| world.crash(*root));
    let others = || (0..34).filter(|host| !roots.contains(host));
    for _ in 0..40 {
        world.run(Duration::from_millis(500));
        for host in others() {
            let dead = seen_as(&world, host, Liveness::Dead);
            assert!(dead.iter().all(|dead| roots.contains(dead)), "{host}: {dead:?}");
        }
    }
    others().for_each(|host| assert_eq!(seen_as(&world, host, Liveness::Dead), roots, "{host}"));
}

#[test]
fn the_last_host_of_each_site_keeps_the_view() {
    let mut world = world();
    let last = ["here", "there"].map(|site| *ranked(&world, site).last().unwrap());
    (0..34).filter(|host| !last.contains(host)).for_each(|host| world.crash(host));
    world.run(Duration::from_secs(20));
    for host in last {
        assert_eq!(seen_as(&world, host, Liveness::Alive), last);
        assert_eq!(world.node(host).vms_view(world.local(host)).len(), 17);
    }
}

#[test]
fn a_restarted_host_learns_of_a_lost_site_from_its_own() {
    let mut world = world();
    (0..17).for_each(|host| world.kill_host(host));
    world.run(Duration::from_secs(20));
    world.crash(20);
    world.start(20);
    world.run(Duration::from_secs(3));
    assert_eq!(seen_as(&world, 20, Liveness::Dead), Vec::from_iter(0..17));
    assert_eq!(world.node(20).vms_view(world.local(20)).len(), 17);
}

#[test]
fn a_daemon_that_stops_is_not_reported_unreachable() {
    for rank in [0, 16] {
        let mut world = world();
        let host = ranked(&world, "there")[rank];
        world.command(host, Command::Leave);
        world.crash(host);
        world.run(Duration::from_secs(20));
        assert_eq!(seen_as(&world, 0, Liveness::Left), [host], "rank {rank}");
    }
}

#[test]
fn a_live_host_cannot_be_declared_dead_by_one_that_never_contacts_it() {
    let mut world = world();
    let [at, other] = ["here", "there"].map(|site| *ranked(&world, site).last().unwrap());
    assert!(!declare_dead(&mut world, at, other, true));
    world.kill_host(other);
    world.run(Duration::from_secs(15));
    assert!(declare_dead(&mut world, at, other, false));
}

#[test]
fn a_copy_is_not_resumed_while_a_third_host_runs_the_vm() {
    let mut world = Cluster::new(&Setup::new(17, 17));
    let vm = world.add_vm(0, 300 * MIB, 8_000_000);
    let running = world.hosts[0].hypervisor.guests[&vm].vm.clone();
    world.run(Duration::from_secs(15));
    world.evacuate(0);
    until(&mut world, Place::Switching);
    let to = world.node(0).departures().get(vm).unwrap().to;
    let to = world.hosts.iter().position(|host| host.id == to).unwrap();
    world.crash(to);
    world.run(Duration::from_secs(12));
    let third = (17..34).find(|host| *host != to).unwrap();
    world.define(third, &running, Place::Running);
    world.run(Duration::from_secs(6));
    world.start(to);
    world.run(Duration::from_secs(40));
    assert_runs_only_on(&world, third);
    assert_conflict_alarm(&world);
}

#[test]
fn an_undisturbed_evacuation_raises_no_alarm() {
    let mut world = world();
    world.evacuate(0);
    world.run_until(LIMIT, "all are safe", Cluster::all_safe);
    world.run(Duration::from_secs(30));
    for kind in [NoticeKind::Alarm, NoticeKind::Rejected, NoticeKind::Unknown] {
        assert!(world.notices(kind).is_empty(), "{:?}", world.notices(kind));
    }
}

/// Each host is told of a few that have room, and of others where these are too small.
#[test]
fn a_large_vm_finds_the_only_host_that_takes_it() {
    let mut world = Cluster::unstarted(&Setup::new(17, 17));
    for host in 17..33 {
        world.hosts[host].hypervisor.memory = 1024 * MIB;
    }
    for host in 0..5 {
        world.add_vm(host, 2048 * MIB, 0);
    }
    (0..34).for_each(|host| world.start(host));
    world.run(Duration::from_secs(15));
    world.evacuate(0);
    world.run_until(LIMIT, "all are safe", Cluster::all_safe);
}

/// To start it from its disk would be to run it twice.
#[test]
fn of_a_vm_that_may_have_moved_on_it_is_not_said_that_it_fell() {
    let mut world = world();
    let there = world.evacuate(0);
    world.run_until(LIMIT, "all are safe", Cluster::all_safe);
    world.run(Duration::from_secs(12));
    world.command(0, Command::Cancel { id: there, abort: false });
    world.run(Duration::from_secs(5));
    world.evacuate_back(0, there);
    let are_back =
        |world: &Cluster| world.vms.iter().all(|vm| world.home(*vm).is_some_and(|at| at < 17));
    world.run_until(LIMIT, "all are back", are_back);
    world.run(Duration::from_secs(12));
    (17..34).for_each(|host| world.kill_host(host));
    world.run(Duration::from_secs(30));
    for host in 0..17 {
        let evacuations = world.node(host).evacuations_view(world.local(host));
        let fallen: Vec<_> = evacuations.into_iter().flat_map(|one| one.fallen).collect();
        assert!(fallen.is_empty(), "{host}: {fallen:?}");
    }
}

/// Kills the best-ranked destinations during an evacuation, and returns the world once data flows again.
fn after_losing(lost: usize) -> (Cluster, Vec<usize>) {
    let mut world = Cluster::new(&Setup::new(17, 17));
    for host in 0..17 {
        world.add_vm(host, 512 * MIB, 0);
    }
    world.run(Duration::from_secs(15));
    world.evacuate(0);
    world.run(Duration::from_secs(1));
    let lost = ranked(&world, "there")[..lost].to_vec();
    lost.iter().for_each(|host| world.crash(*host));
    world.run(Duration::from_secs(5));
    assert_eq!(tokens_in_use(&world), 0, "all leases have expired");
    let all_in_use = |world: &Cluster| tokens_in_use(world) > 900;
    world.run_until(Duration::from_secs(15), "a successor grants the link", all_in_use);
    (world, lost)
}

fn tokens_in_use(world: &Cluster) -> u16 {
    (0..17).map(|host| world.node(host).usable_tokens(world.local(host), world.link)).sum()
}

#[test]
fn a_site_that_loses_all_its_stewards_still_takes_vms() {
    for lost in [3, 16] {
        let (mut world, lost) = after_losing(lost);
        let alive = |world: &Cluster| {
            let is_there = |at: usize| at >= 17 && !lost.contains(&at);
            world.vms.iter().filter(|vm| world.home(**vm).is_some_and(is_there)).count()
        };
        world.run_until(LIMIT, "VMs arrive", |world| alive(world) >= 10);
    }
}

/// The world checks token conservation after every event.
#[test]
fn a_successor_stands_down_when_stewards_return() {
    for returning in [1, 3] {
        let (mut world, lost) = after_losing(3);
        let successor = ranked(&world, "there")[3];
        assert_eq!(world.node(successor).issued(world.link), 1000);
        lost[..returning].iter().for_each(|host| world.start(*host));
        world.run(Duration::from_secs(10));
        assert_eq!(world.node(successor).issued(world.link), 0);
        let issued = lost[..returning].iter().map(|host| world.node(*host).issued(world.link));
        assert_eq!(issued.sum::<u16>(), 1000);
        // Its second term's tables must not be taken for old ones.
        lost[..returning].iter().for_each(|host| world.crash(*host));
        world.run(Duration::from_secs(5));
        world.run_until(Duration::from_secs(15), "it takes over again", |world| {
            tokens_in_use(world) > 900
        });
    }
}

/// One of them divides the link for all, and the others go by what it said.
#[test]
fn whichever_steward_dies_the_others_go_on() {
    let others_there = |world: &Cluster| {
        world.vms.iter().filter(|vm| world.home(**vm).is_some_and(|at| at >= 17)).count()
    };
    let warm = world();
    let issuers = (17..34).filter(|host| warm.node(*host).issued(warm.link) > 0);
    let issuers: Vec<usize> = issuers.collect();
    assert_eq!(issuers.len(), 3);
    for victim in issuers {
        let mut world = world();
        world.evacuate(0);
        world.run(Duration::from_secs(2));
        let before = others_there(&world);
        world.crash(victim);
        world.run(Duration::from_secs(10));
        let after = others_there(&world);
        assert!(after > before, "{victim}: {before} VMs had left, and then {after}");
        world.start(victim);
        world.run_until(LIMIT, "all are safe", Cluster::all_safe);
    }
}
