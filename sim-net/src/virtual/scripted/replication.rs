//! Replication rounds get tokens up to a ceiling, give way to evacuations, and shorten them.

use std::time::Duration;

use lifeboat_protocol::{
    SiteId, VmId, output::NoticeKind, plan::Terms, preflight::Verdict, units::BytesPerSec,
};
use lifeboat_units::{Rate, Span};

use super::{
    LIMIT, MIB,
    cluster::{Cluster, Setup},
    finish, warm,
};
use crate::r#virtual::{checks::Check, replica::Replica, scenario::Protection};

/// More than any test can send.
const HUGE: u64 = 1 << 40;
/// The usable part of the link, bytes per second.
const USABLE: f64 = 125e6 * 0.95;

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Adds a VM whose disk changes by 1 MB/s and is replicated every 5 s.
fn protected(world: &mut Cluster, host: usize, to: usize, disk: u64, seeded: bool) -> VmId {
    let vm = world.add_vm(host, 256 * MIB, 0);
    world.edit(vm, |vm| vm.disk = disk);
    let (name, to) = (format!("vm{}", world.vms.len()), world.hosts[to].name.clone());
    let (every, changes) = (Span(seconds(5)), Rate::from_bytes_per_sec(1_000_000));
    world.protect(&Protection { vm: name, to, every, changes, seeded });
    vm
}

fn replica(world: &Cluster, vm: VmId) -> &Replica {
    world.replicas.all.iter().find(|one| one.vm == vm).expect("the VM is protected")
}

fn rounds(world: &Cluster, host: usize) -> Vec<VmId> {
    world.node(host).rounds(world.local(host)).iter().map(|round| round.vm).collect()
}

fn tokens(world: &Cluster, host: usize) -> u16 {
    world.node(host).usable_tokens(world.local(host), world.link)
}

/// Bytes per second that replication sends in the next 4 s, as a part of `rate`.
fn part_of(world: &mut Cluster, rate: f64) -> f64 {
    let before = world.links[0].replicated;
    world.run(seconds(4));
    (world.links[0].replicated - before) / 4.0 / rate
}

fn set_ceiling(world: &mut Cluster, host: usize, rate: u64) {
    world.hosts[host].daemon.as_mut().unwrap().set_replication_ceiling(Some(BytesPerSec(rate)));
}

fn completes_a_round(world: &mut Cluster, vm: VmId, within: u64) {
    let from = Some(world.now);
    world.run_until(seconds(within), "a round", |world| replica(world, vm).recovery_point >= from);
}

#[test]
fn senders_share_the_lowest_ceiling_equally() {
    let mut world = warm(&Setup::new(2, 3), 0);
    for host in [0, 0, 0, 1] {
        protected(&mut world, host, 2, HUGE, false);
    }
    world.run(seconds(2));
    assert_eq!(
        [0, 1].map(|host| (rounds(&world, host).len(), tokens(&world, host))),
        [(2, 250), (1, 250)]
    );
    assert!((0.98..1.001).contains(&part_of(&mut world, USABLE / 2.0)));
    // The second is less than one token.
    for (ceiling, other) in [(10_000_000, 90_000_000), (50_000, 50_000)] {
        set_ceiling(&mut world, 0, ceiling);
        set_ceiling(&mut world, 1, other);
        world.run(seconds(2));
        let part = part_of(&mut world, ceiling as f64);
        assert!((0.9..1.001).contains(&part), "{part} of {ceiling}");
    }
    assert!(world.notices(NoticeKind::Rejected).is_empty());
}

#[test]
fn jobs_that_are_not_due_cause_no_traffic() {
    let traffic = |is_protected: bool| {
        let mut world = warm(&Setup::new(1, 1), 0);
        protected(&mut world, 0, 1, HUGE, true);
        world.replicas.sources.retain(|_| is_protected);
        world.run(seconds(4));
        (world.stats.messages, world.stats.message_bytes)
    };
    assert_eq!(traffic(true), traffic(false));
}

#[test]
fn an_evacuation_gets_the_link_as_soon_as_without_replication() {
    let run = |replicates: bool| {
        let mut world = warm(&Setup::new(2, 3), 0);
        set_ceiling(&mut world, 1, u64::MAX);
        world.add_vm(0, 512 * MIB, 0);
        let seeding = protected(&mut world, 1, 2, HUGE, false);
        world.edit(seeding, |vm| vm.obstacles.push("it has a GPU".into()));
        // The check does not know that a VM can be blocked.
        world.tolerate(&[Check::Idle]);
        world.replicas.ceiling = Some(BytesPerSec(u64::MAX));
        world.replicas.all.retain(|_| replicates);
        world.run(seconds(2));
        assert_eq!(tokens(&world, 1), if replicates { 1000 } else { 0 });
        world.evacuate(0);
        let took = world.run_until(LIMIT, "it has its part", |world| tokens(world, 0) >= 920);
        (world, took)
    };
    let ((mut world, took), (_, alone)) = (run(true), run(false));
    assert!(took <= alone + Duration::from_millis(100), "{took:?}, and {alone:?} alone");
    world.run_until(seconds(2), "it keeps a share", |world| tokens(world, 1) == 80);
    // The site stays drained, and the blocked VM stays on it.
    world.run_until(seconds(20), "it has all again", |world| tokens(world, 1) == 1000);
    assert!(world.home(world.vms[0]) >= Some(2));
    world.run(seconds(1));
    assert!(part_of(&mut world, USABLE) > 0.9);
    assert_eq!(replica(&world, world.vms[1]).interruptions, 0);
}

#[test]
fn a_vm_takes_only_its_delta_to_its_replica_and_protection_reverses() {
    let mut world = warm(&Setup::new(1, 3), 0);
    let vms = [1, 2, 3, 3].map(|to| (protected(&mut world, 0, to, HUGE, true), to));
    let seeding = protected(&mut world, 0, 1, 400 * MIB, false);
    world.run_until(LIMIT, "it seeds", |world| rounds(world, 0) == [seeding]);
    world.evacuate(0);
    world.run(Duration::from_millis(20));
    assert_eq!(rounds(&world, 0), [seeding]);
    finish(&mut world);
    assert_eq!(vms.map(|(vm, _)| world.home(vm)), vms.map(|(_, to)| Some(to)));
    assert!(world.links[0].carried < (1800 * MIB) as f64);
    assert_eq!(world.links[1].replicated, 0.0, "nor does it flow against the evacuation");
    completes_a_round(&mut world, seeding, 40);
    assert_eq!((replica(&world, seeding).source, replica(&world, seeding).at), (1, 0));
}

#[test]
fn a_vm_waits_briefly_for_a_replica_host_that_refuses_but_not_for_a_dead_one() {
    let home = |fault: fn(&mut Cluster)| {
        let mut world = warm(&Setup::new(1, 2), 0);
        let vm = protected(&mut world, 0, 2, 100 * MIB, true);
        fault(&mut world);
        world.evacuate(0);
        world.run_until(seconds(20), "it is safe", Cluster::all_safe);
        world.home(vm).unwrap()
    };
    assert_eq!(
        home(|world| world.hosts[2].hypervisor.refuses_until = world.now + 3_000_000_000),
        2
    );
    assert_eq!(home(|world| world.hosts[2].hypervisor.refuses_until = u64::MAX), 1);
    let dies = |world: &mut Cluster| {
        world.kill_host(2);
        world.run(seconds(12));
    };
    assert_eq!(home(dies), 1);
}

#[test]
fn a_plan_prefers_the_host_that_reports_a_replica() {
    let world = warm(&Setup::new(1, 2), 1);
    let (from_sites, to) = (vec![SiteId::of("here")], vec![SiteId::of("there")]);
    let terms = Terms { from_sites, to, ..Terms::default() };
    for holder in [1, 2] {
        let verdicts = [1, 2].map(|host| {
            let mut verdict = Verdict::default();
            verdict.has_replica = host == holder;
            ((world.vms[0], world.hosts[host].id), verdict)
        });
        let plan = world.node(1).plan_with(world.local(1), &terms, &verdicts.into());
        assert_eq!(plan.vms[0].to.as_ref(), Some(&world.hosts[holder].name));
    }
}

#[test]
fn a_round_outlasts_the_loss_of_all_stewards_but_not_of_its_replica_host() {
    let mut world = warm(&Setup::new(1, 4).lossy(1), 0);
    let ranked = world.directory.stewards(SiteId::of("there"), 4);
    let ranked: Vec<usize> = ranked.iter().map(|node| world.index(*node)).collect();
    let vm = protected(&mut world, 0, ranked[3], HUGE, false);
    world.run_until(LIMIT, "it seeds", |world| replica(world, vm).is_running());
    ranked[..3].iter().for_each(|steward| world.kill_host(*steward));
    world.run(seconds(30));
    assert!(part_of(&mut world, USABLE / 2.0) > 0.7);
    assert_eq!(replica(&world, vm).interruptions, 0);
    world.cut(&[0], &[ranked[3]]);
    world.run_until(seconds(15), "it stops", |world| rounds(world, 0).is_empty());
}

#[test]
fn replication_does_not_change_the_estimate() {
    let mut world = warm(&Setup::new(1, 2), 0);
    // A slow receiver looks like a full link to the sender.
    world.scale_capacity(0.2);
    protected(&mut world, 0, 1, HUGE, false);
    world.run(seconds(12));
    assert!(world.links[0].replicated > 200e6);
    assert_eq!([0, 1, 2].map(|host| world.node(host).estimate_of(world.link).0), [125_000_000; 3]);
}
