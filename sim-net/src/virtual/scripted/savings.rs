//! Forecasts and reports allow for bytes that need not be sent.
//!
//! The simulator sends every byte, so these tests give the daemons the figures of a hypervisor and a carrier.

use std::time::Duration;

use lifeboat_protocol::{
    EvacuationId, Input, MoveId, Node, SiteId, VmId,
    command::Command,
    input::DepartureEvent,
    output::NoticeKind,
    plan::{Plan, Terms},
    savings::Savings,
    vm::Progress,
};

use super::{
    LIMIT, MIB,
    cluster::{Cluster, Setup},
    finish,
};
use crate::r#virtual::scenario::End;

const GIB: u64 = 1024 * MIB;
const SPREADS_WITHIN: Duration = Duration::from_secs(3);

/// One source with VMs of one size, and two destinations behind a known link.
fn cluster(vms: usize, memory: u64) -> Cluster {
    let mut world = Cluster::new(&Setup { ceiling: Some(125_000_000), ..Setup::new(1, 2) });
    (0..vms).for_each(|_| _ = world.add_vm(0, memory, 0));
    world.run(Duration::from_secs(10));
    world
}

fn source(world: &mut Cluster) -> &mut Node {
    world.hosts[0].daemon.as_mut().expect("the daemon runs")
}

fn plan(world: &Cluster, host: usize) -> Plan {
    let (from_sites, to) = (vec![SiteId::of("here")], vec![SiteId::of("there")]);
    world.node(host).plan(world.local(host), &Terms { from_sites, to, ..Terms::default() })
}

/// Waits until a migration other than those `before` sends data.
fn next_migration(world: &mut Cluster, before: &[MoveId]) -> MoveId {
    let find = |world: &Cluster| {
        let mut all = world.node(0).departures().all();
        all.find(|one| one.progress.sent > 0 && !before.contains(&one.id)).map(|one| one.id)
    };
    world.run_until(LIMIT, "a migration runs", |world| find(world).is_some());
    find(world).expect("it was found")
}

#[test]
fn every_host_plans_without_untouched_memory() {
    let mut world = cluster(1, 4 * GIB);
    let (vm, full) = (world.vms[0], plan(&world, 2));
    source(&mut world).set_touched_memory([(vm, 128 * MIB)]);
    world.run(SPREADS_WITHIN);
    for host in 0..3 {
        let plan = plan(&world, host);
        assert_eq!((plan.bytes / MIB, plan.vms[0].vm.memory), (128 + 15, 4 * GIB));
        assert!((1900..full.total_ms / 10).contains(&plan.total_ms), "{plan:?}");
    }
    source(&mut world).set_touched_memory([]);
    world.run(SPREADS_WITHIN);
    assert_eq!(plan(&world, 2).bytes, 4 * GIB);
    assert!(world.notices(NoticeKind::Rejected).is_empty());
}

#[test]
fn savings_outlast_the_source_and_restarts() {
    let mut world = cluster(2, 256 * MIB);
    let evacuation = world.evacuate(0);
    let (counted, savings) = (next_migration(&mut world, &[]), Savings::new(3, 2, 1));
    source(&mut world).count_savings(counted, savings);
    source(&mut world).count_savings(counted, Savings::new(1, 1, 1));
    finish(&mut world);
    world.run(SPREADS_WITHIN);
    let check = |world: &Cluster, host: usize| {
        let found: Vec<(VmId, Savings)> =
            world.node(host).savings_view(evacuation).into_iter().collect();
        assert_eq!(found, [(counted.vm, savings)], "the other VM has no figures, not zeros");
        assert_eq!(world.node(host).outcomes_view(evacuation).len(), 2);
    };
    (0..3).for_each(|host| check(&world, host));
    world.kill_host(0);
    (1..3).for_each(|host| world.crash(host));
    for host in 1..3 {
        world.start(host);
        check(&world, host);
    }
}

#[test]
fn completed_migrations_shorten_the_forecasts_but_one_does_not_end_the_warnings() {
    // A VM takes 9 s. By the carrier's count each stands for ten times its bytes.
    let mut world = cluster(8, GIB);
    let id = EvacuationId(7);
    let mut command = world.evacuation(id);
    if let Command::Evacuate { deadline_ms, .. } = &mut command {
        *deadline_ms = Some(40_000);
    }
    world.command(0, command);
    let mut seen = Vec::new();
    let mut forecasts = Vec::new();
    for arrived in 0..3 {
        let one = next_migration(&mut world, &seen);
        seen.push(one);
        source(&mut world).count_savings(one, Savings::new(0, 9 * GIB, 0));
        let is_known = |world: &Cluster| world.node(2).outcomes_view(id).len() == arrived;
        world.run_until(LIMIT, "the last arrival is known", is_known);
        world.run(Duration::from_secs(2));
        let (node, now) = (world.node(2), world.local(2));
        let left = node.evacuations_view(now)[0].remaining.expect("data flows");
        forecasts.push((left.as_secs(), node.late_view(now, id).len()));
    }
    let [none, one, two] = forecasts[..] else { unreachable!() };
    assert!(none.0 > 60 && none.1 > 0, "{forecasts:?}");
    assert!((30..50).contains(&one.0) && one.1 > 0, "{forecasts:?}");
    assert!(two.0 < 20 && two.1 == 0, "{forecasts:?}");
}

#[test]
fn other_hosts_learn_from_a_running_migration() {
    let mut world = cluster(1, 4 * GIB);
    world.evacuate(0);
    let id = next_migration(&mut world, &[]);
    source(&mut world).count_savings(id, Savings::default());
    // From here on only this test reports progress.
    world.hang(id.vm, Some(End::Source));
    let (sent, remaining) = (3 * GIB, GIB);
    let progress = Progress { sent, remaining, wire: sent / 20, pass: 1, ..Progress::default() };
    world.input(0, Input::Departure(id, DepartureEvent::Progress(progress)));
    world.run(Duration::from_millis(1600));
    for host in 0..3 {
        assert_eq!(plan(&world, host).bytes / MIB, 1024 / 20);
    }
}
