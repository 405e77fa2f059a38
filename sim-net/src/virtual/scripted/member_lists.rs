//! Hosts are added and removed while VMs move, and the others learn of it at different times.
//!
//! The simulator checks token conservation and the other safety properties after every event.

use std::time::Duration;

use lifeboat_protocol::{Directory, EvacuationId, SiteId, command::Command, units::BytesPerSec};

use super::{
    LIMIT, MIB,
    cluster::{Cluster, Setup},
    finish,
};
use crate::{random::SplitMix, r#virtual::checks::Check};

const SOURCES: usize = 4;

/// `LIFEBOAT_LIST_SEEDS` asks for a longer run.
fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("LIFEBOAT_LIST_SEEDS").map_or(8, |count| count.parse().expect("a number"))
}

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// A cluster whose VMs take more than a minute to move. No daemon runs yet.
fn cluster(setup: Setup) -> Cluster {
    let mut world =
        Cluster::unstarted(&Setup { capacity: 12_500_000, believed: 12_500_000, ..setup });
    for number in 0..3 * setup.sources {
        world.add_vm(number % setup.sources, (64 + 8 * number as u64) * MIB, 200_000);
    }
    world
}

fn of_seed(seed: u64, safe: usize) -> Cluster {
    println!("seed {seed}");
    let setup = Setup { seed, ..Setup::new(SOURCES, safe) };
    cluster(if seed.is_multiple_of(2) { setup } else { setup.lossy(seed) })
}

/// The hosts of "there", stewards first.
fn ranked(world: &Cluster) -> Vec<usize> {
    let all = world.directory.stewards(SiteId::of("there"), usize::MAX);
    all.iter().map(|node| world.index(*node)).collect()
}

fn start_all_but(world: &mut Cluster, absent: &[usize]) {
    for host in (0..world.hosts.len()).filter(|host| !absent.contains(host)) {
        world.list_all_but(host, absent);
    }
    world.run(seconds(10));
}

/// Gives these hosts a new list in random order: some at once, some many seconds after the one before.
fn spread(world: &mut Cluster, random: &mut SplitMix, mut hosts: Vec<usize>, absent: &[usize]) {
    while !hosts.is_empty() {
        let host = hosts.swap_remove(random.below(hosts.len() as u64) as usize);
        world.list_all_but(host, absent);
        let longest_ms = [100, 3_000, 25_000][random.below(3) as usize];
        world.run(Duration::from_millis(random.below(longest_ms)));
    }
}

fn all_but(world: &Cluster, absent: &[usize]) -> Vec<usize> {
    (0..world.hosts.len()).filter(|host| !absent.contains(host)).collect()
}

/// What a host says differs: the other hosts' names, then those of the settings.
fn differences(world: &Cluster, host: usize) -> Vec<String> {
    let node = world.node(host);
    let lasting = node.differences(world.local(host)).into_iter().filter(|one| one.is_lasting);
    let texts = lasting.map(|one| {
        let mut hosts: Vec<_> = one.hosts.iter().map(|id| node.directory().name(*id)).collect();
        hosts.sort();
        let names: Vec<_> = one.mismatches.into_iter().map(|it| it.name).collect();
        format!("{}: {}", hosts.join(" "), names.join(", "))
    });
    texts.collect()
}

#[test]
fn a_steward_and_a_source_join_in_mid_evacuation() {
    for seed in seeds() {
        let mut random = SplitMix::named(seed, "lists");
        let mut world = of_seed(seed, 2 + seed as usize % 4);
        let steward = ranked(&world)[random.below(2) as usize];
        let new = [steward, SOURCES - 1];
        if seed.is_multiple_of(3) {
            // Refused by all, it takes every slice before anybody lists it.
            world.list_all_but(steward, &[]);
        }
        start_all_but(&mut world, &new);
        world.evacuate(0);
        world.run(Duration::from_millis(random.below(8_000)));
        // The source that invites them knows them first.
        for host in [0, steward, SOURCES - 1] {
            world.list_all_but(host, &[]);
        }
        let others = all_but(&world, &[0, steward, SOURCES - 1]);
        spread(&mut world, &mut random, others, &[]);
        finish(&mut world);
        world.run(seconds(20));
        assert!((0..world.hosts.len()).all(|host| differences(&world, host).is_empty()));
        assert!(world.node(steward).issued(world.link) > 0, "the new steward issues nothing");
    }
}

#[test]
fn stewards_are_removed_in_mid_evacuation_and_keep_running() {
    for seed in seeds() {
        let mut random = SplitMix::named(seed, "lists");
        let mut world = of_seed(seed, 3 + seed as usize % 4);
        let mut stewards = ranked(&world)[..3].to_vec();
        let removed = [0, 1].map(|taken| stewards.swap_remove(random.below(3 - taken) as usize));
        // A VM in handover with a removed host would wait for the operator.
        removed.iter().for_each(|host| world.hosts[*host].hypervisor.memory = 0);
        start_all_but(&mut world, &[]);
        world.evacuate(0);
        world.run(Duration::from_millis(random.below(8_000)));
        // Two operators remove one each, and every host hears of one of them first.
        let mut others = all_but(&world, &removed);
        let half = others.extract_if(.., |_| random.below(2) == 0).collect();
        spread(&mut world, &mut random, half, &removed[..1]);
        spread(&mut world, &mut random, others, &removed[1..]);
        let others = all_but(&world, &removed);
        spread(&mut world, &mut random, others.clone(), &removed);
        finish(&mut world);
        world.run(seconds(30));
        // Lost heartbeats may make an issuer wait anew at any time.
        world.run_until(seconds(20), "the remaining hosts issue the whole link", |world| {
            others.iter().map(|host| world.node(*host).issued(world.link)).sum::<u16>() == 1000
        });
    }
}

/// An evacuation in a cluster where some hosts, a2 among them, never list one steward.
fn with_a_forgotten_steward(seed: u64, start: impl Fn(&mut Cluster, usize, Directory)) -> Cluster {
    let mut random = SplitMix::named(seed, "lists");
    let mut world = of_seed(seed, 2 + seed as usize % 4);
    let forgotten = [ranked(&world)[random.below(2) as usize]];
    for host in 0..world.hosts.len() {
        let knows = host == forgotten[0] || host == 0 || host != 1 && random.below(2) == 0;
        let directory = world.directory_without(if knows { &[] } else { &forgotten });
        start(&mut world, host, directory);
    }
    world.run(seconds(30));
    world.evacuate(1);
    world
}

#[test]
fn lists_that_stay_different_stop_no_source() {
    for seed in seeds() {
        let mut world = with_a_forgotten_steward(seed, Cluster::give);
        if seed.is_multiple_of(3) {
            let steward = ranked(&world)[seed as usize % 2];
            let directory = world.node(steward).directory().clone();
            world.run(seconds(10));
            world.crash(steward);
            world.run(seconds(seed % 25));
            world.give(steward, directory);
        }
        finish(&mut world);
    }
}

#[test]
fn without_announcements_the_same_lists_grant_too_much() {
    let grants_too_much = |seed| {
        let mut world = with_a_forgotten_steward(seed, Cluster::start_with);
        world.tolerate(&Check::ALL);
        world.run(seconds(20));
        world.violated(Check::Conservation)
    };
    assert!((0..8).any(grants_too_much));
}

#[test]
fn hosts_that_do_not_compare_work_with_those_that_do() {
    let mut world = cluster(Setup::new(2, 2));
    for host in 0..4_usize {
        let start = if host.is_multiple_of(2) { Cluster::give } else { Cluster::start_with };
        let directory = world.directory_without(&[]);
        start(&mut world, host, directory);
    }
    world.evacuate(0);
    finish(&mut world);
    assert!((0..4).all(|host| differences(&world, host).is_empty()));
}

#[test]
fn every_host_names_the_difference_even_the_forgotten_one() {
    let mut world = cluster(Setup::new(2, 2));
    for host in 0..4 {
        world.list_all_but(host, if host < 2 { &[] } else { &[1] });
    }
    world.run(seconds(5));
    assert!(differences(&world, 0).is_empty(), "it may still be a change on its way");
    world.run(seconds(15));
    assert_eq!(differences(&world, 0), ["b1 b2: host a2"]);
    assert_eq!(differences(&world, 1), ["b1 b2: host a2"]);
    assert_eq!(differences(&world, 2), ["a1: host a2"]);
}

#[test]
fn no_vm_goes_to_a_host_that_denies_its_site() {
    for safe in 1..=3 {
        let mut world = Cluster::unstarted(&Setup::new(2, safe));
        for _ in 0..6 {
            world.add_vm(0, 256 * MIB, 0);
        }
        world.hosts[1].hypervisor.memory *= 8;
        let wrong =
            world.directory_with(|host, site| Some(if host == 1 { "there" } else { site }), |_| {});
        world.give(0, wrong);
        (1..world.hosts.len()).for_each(|host| world.list_all_but(host, &[]));
        world.run(seconds(10));
        // Only a1 is drained, so a2 would accept its VMs.
        let command = Command::Evacuate {
            id: EvacuationId(1),
            from_sites: Vec::new(),
            from_hosts: vec![world.hosts[0].id],
            to: vec![SiteId::of("there")],
            deadline_ms: None,
        };
        world.command(0, command);
        finish(&mut world);
    }
}

#[test]
fn a_cluster_grows_from_one_host() {
    let mut world = cluster(Setup::new(2, 2));
    for count in 1..=4 {
        let absent: Vec<usize> = (count..4).collect();
        for host in (0..count).rev() {
            world.list_all_but(host, &absent);
            world.run(seconds(2));
        }
    }
    world.evacuate(0);
    finish(&mut world);
}

#[test]
fn a_host_that_lists_another_late_gets_its_inventory() {
    for late in 0..5 {
        let mut world = cluster(Setup::new(3, 2));
        let new = usize::from(late == 0);
        for host in 0..5 {
            world.list_all_but(host, if host == late { std::slice::from_ref(&new) } else { &[] });
        }
        world.run(seconds(20));
        let known = |world: &Cluster| world.node(late).vms_view(world.local(late)).len();
        assert!(known(&world) < world.vms.len());
        world.list_all_but(late, &[]);
        world.run_until(seconds(10), "it knows all VMs", |world| known(world) == world.vms.len());
    }
}

#[test]
fn a_new_ceiling_applies_to_running_migrations() {
    let mut world = cluster(Setup::new(1, 2));
    start_all_but(&mut world, &[]);
    world.evacuate(0);
    world.run(seconds(3));
    let running: Vec<_> = world.moves.iter().map(|one| one.id).collect();
    let ceiling = BytesPerSec(2_000_000);
    let slower = world.directory_with(|_, site| Some(site), |link| link.ceiling = Some(ceiling));
    (0..3).for_each(|host| world.give(host, slower.clone()));
    world.run(seconds(1));
    let before = world.links[0].carried;
    world.run(seconds(4));
    let rate = (world.links[0].carried - before) / 4.0;
    assert!((1_000_000.0..=2_000_000.0).contains(&rate), "{rate}");
    assert!(!running.is_empty());
    assert!(running.iter().all(|id| world.moves.iter().any(|one| one.id == *id)));
    finish(&mut world);
}

#[test]
fn a_destination_or_its_whole_site_is_removed_under_a_migration() {
    for whole_site in [false, true] {
        let mut world = cluster(Setup::new(1, 2));
        start_all_but(&mut world, &[]);
        world.evacuate(0);
        world.run_until(LIMIT, "a VM moves", |world| !world.moves.is_empty());
        let to = world.node(0).departures().all().find(|one| one.begun()).expect("one moves").to;
        let to = world.index(to);
        world.list_all_but(3 - to, &[to]);
        world.list_all_but(0, if whole_site { &[1, 2] } else { std::slice::from_ref(&to) });
        world.kill_host(to);
        for _ in 0..30 {
            world.run(seconds(1));
            let (node, now) = (world.node(0), world.local(0));
            assert_eq!(node.links_view(now).is_empty(), whole_site);
            assert!(!node.evacuations_view(now).is_empty() && !node.nodes_view(now).is_empty());
            assert!(!node.vms_view(now).is_empty());
        }
        world.list_all_but(0, &[to]);
        finish(&mut world);
    }
}
