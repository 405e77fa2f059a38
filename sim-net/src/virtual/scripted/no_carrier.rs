//! A host whose carrier cannot be started: nothing begins there, and everybody knows why.

use super::{
    LIMIT, MIB,
    cluster::{Cluster, Setup},
    finish,
};
use lifeboat_protocol::{Input, SiteId, plan::Terms};
use std::time::Duration;

const A1: usize = 0;
const A2: usize = 1;
const B1: usize = 2;
const B2: usize = 3;

/// A VM on each of two hosts that are to be emptied, some seconds old; these hosts have no carrier.
fn without_carrier(hosts: &[usize]) -> Cluster {
    let mut world = Cluster::new(&Setup::new(2, 2));
    for host in [A1, A2] {
        world.add_vm(host, 256 * MIB, 0);
    }
    world.run(Duration::from_secs(10));
    for host in hosts {
        world.input(*host, Input::Carrier(Err("the port is taken".into())));
    }
    world.run(Duration::from_secs(2));
    world
}

/// Why the VMs that cannot go stay, as `host` plans it.
fn planned_to_stay(world: &Cluster, host: usize) -> Vec<String> {
    let terms = Terms {
        from_sites: vec![SiteId::of("here")],
        to: vec![SiteId::of("there")],
        ..Terms::default()
    };
    let plan = world.node(host).plan(world.local(host), &terms);
    plan.vms.iter().filter(|one| one.to.is_none()).map(|one| one.reasons.join("; ")).collect()
}

#[test]
fn at_a_source_its_vm_waits_and_the_others_leave() {
    let mut world = without_carrier(&[A1]);
    let check = |stay: Vec<String>, cause: &str| {
        let [why] = &stay[..] else { panic!("{stay:?}") };
        assert!(why.starts_with(cause) && why.ends_with("[carrier-failed]"), "{why}");
        assert_eq!(why.matches('[').count(), 1, "only one reason: {why}");
    };
    check(planned_to_stay(&world, B1), "the carrier of a1");
    world.evacuate(B1);
    world.run_until(LIMIT, "the other one has left", |world| {
        world.home(world.vms[1]).is_some_and(|host| host >= B1)
    });
    assert_eq!(world.home(world.vms[0]), Some(A1));
    let why = "the carrier of a1 cannot be started: the port is taken";
    check(planned_to_stay(&world, A1), why);
    world.input(A1, Input::Carrier(Ok(())));
    finish(&mut world);
}

#[test]
fn another_destination_takes_its_part() {
    let mut world = without_carrier(&[B1]);
    assert!(planned_to_stay(&world, A1).is_empty());
    world.evacuate(A1);
    finish(&mut world);
    assert!(world.vms.iter().all(|vm| world.home(*vm) == Some(B2)));
}

#[test]
fn where_no_destination_has_one_nothing_is_tried() {
    let mut world = without_carrier(&[B1, B2]);
    let why = planned_to_stay(&world, A1);
    assert!(why.len() == 2 && why[0].contains("[carrier-failed]"), "{why:?}");
    world.evacuate(A1);
    world.run(Duration::from_secs(8));
    assert_eq!(world.node(A1).departures().all().count(), 0);
}
