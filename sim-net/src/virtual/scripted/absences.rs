//! A host that has switched off needs no excuse, and takes no VM until the others know that it is back.

use std::{collections::BTreeSet, time::Duration};

use lifeboat_protocol::{
    Node, NodeId, VmId,
    battery::Battery,
    command::Command,
    failover::{Plan, Stage},
    leases::{OptIn, Settings},
    ownership::{RecoveryOrder, Refusal},
    restart::Power,
};

use super::{
    cluster::{Cluster, Setup},
    finish, warm,
};
use crate::random::SplitMix;

const SOURCE: usize = 0;
const A_WHILE: Duration = Duration::from_secs(10);

fn node(world: &mut Cluster, host: usize) -> &mut Node {
    world.hosts[host].daemon.as_mut().unwrap()
}

/// Returns the hosts that it has stored as relying on its promise.
fn switch_off(world: &mut Cluster, may_switch_off: bool) -> BTreeSet<NodeId> {
    let (now, mut power, mut battery) =
        (world.local(SOURCE), Power::default(), Battery::named("a"));
    (power.on_battery, battery.may_switch_off) = (true, may_switch_off);
    node(world, SOURCE).set_power(power);
    node(world, SOURCE).set_battery(now, Some(battery));
    world.switch_off(SOURCE);
    let relying = world.node(SOURCE).relying_hosts();
    world.kill_host(SOURCE);
    world.run(A_WHILE);
    relying
}

fn boot(world: &mut Cluster, relying: BTreeSet<NodeId>) {
    world.power_on(SOURCE);
    world.start(SOURCE);
    node(world, SOURCE).restore_absence(relying);
    world.run(A_WHILE);
}

fn announce_return(world: &mut Cluster, to: usize) {
    let (ids, incarnation) =
        ([SOURCE, to].map(|it| world.hosts[it].id), world.node(SOURCE).incarnation());
    node(world, to).note_return(ids[0], incarnation);
    node(world, SOURCE).return_acknowledged(ids[1]);
}

/// The source's VM has gone to the first of the returned hosts, and the second stands by for it.
fn evacuated() -> (Cluster, VmId, [usize; 2]) {
    let mut world = warm(&Setup::new(1, 2), 1);
    world.evacuate(1);
    finish(&mut world);
    let vm = world.vms[0];
    let owner = world.home(vm).unwrap();
    let now = world.local(3 - owner);
    node(&mut world, 3 - owner).stand_by(now, vm, true);
    world.run(A_WHILE);
    (world, vm, [owner, 3 - owner])
}

#[test]
fn a_recovery_needs_no_confirmation_for_a_host_that_has_switched_off() {
    for may_switch_off in [true, false] {
        let (mut world, vm, [owner, standby]) = evacuated();
        switch_off(&mut world, may_switch_off);
        world.kill_host(owner);
        world.run(A_WHILE);
        let mut order = RecoveryOrder::new(vm, "vm1", &world.hosts[owner].name);
        order.lost.insert(world.hosts[owner].id);
        let silent = Err(Refusal::Silent(vec![world.hosts[SOURCE].name.clone()]));
        let expected = if may_switch_off { Ok(()) } else { silent };
        assert_eq!(world.node(standby).check_recovery(world.local(standby), &order), expected);
    }
}

#[test]
fn a_failover_fences_only_the_lost_owner() {
    for may_switch_off in [true, false] {
        let (mut world, vm, [owner, standby]) = evacuated();
        switch_off(&mut world, may_switch_off);
        let (lost, lease) = (world.hosts[owner].id, Duration::from_secs(6));
        let choice =
            OptIn { max_data_loss: Duration::MAX, uses_leases: false, reports_only: false };
        let settings = Settings { lease, vms: [(vm, choice)].into(), ..Settings::default() };
        node(&mut world, standby).set_failover(settings);
        world.kill_host(owner);
        world.run(A_WHILE * 2);
        let now = world.local(standby);
        let node = node(&mut world, standby);
        node.set_failover_plans(now, [(vm, Plan::Here(None))].into());
        node.intend_failover(now, vm, None);
        let fenced = Vec::from_iter(node.hosts_to_fence(now).into_keys());
        node.fenced(now, lost, Some(now));
        let is_ready = matches!(node.failover_stage(now, vm), Some(Stage::Ready(_)));
        assert_eq!((fenced == [lost], is_ready), (may_switch_off, may_switch_off));
    }
}

#[test]
fn an_operator_can_confirm_that_a_relying_host_is_off() {
    let (mut world, vm, [owner, standby]) = evacuated();
    let relying = switch_off(&mut world, true);
    world.kill_host(standby);
    boot(&mut world, relying);
    announce_return(&mut world, owner);
    assert!(!world.node(SOURCE).is_leased(world.local(SOURCE), vm));
    world
        .command(SOURCE, Command::DeclareDead { node: world.hosts[standby].id, whole_site: false });
    assert!(world.node(SOURCE).is_leased(world.local(SOURCE), vm));
}

/// The source goes off and on at random, and the others hear of its return at random times.
#[test]
fn no_host_is_excused_while_it_could_take_a_vm() {
    let (mut excused, mut free) = (0, 0);
    for seed in 0..4 {
        let (mut world, vm, _) = evacuated();
        let (mut random, mut stored) = (SplitMix::named(seed, "absences"), None);
        for _ in 0..24 {
            let other = 1 + random.below(2) as usize;
            match (random.below(6), stored.is_some()) {
                (0, _) => world.cut(&[SOURCE], &[1, 2]),
                (1, _) => world.heal(),
                (2, true) => world.cut(&[SOURCE], &[1, 2]),
                (_, true) => boot(&mut world, stored.take().unwrap()),
                (2 | 3, false) => stored = Some(switch_off(&mut world, true)),
                (_, false) => announce_return(&mut world, other),
            }
            world.run(A_WHILE);
            let is_free = stored.is_none() && world.node(SOURCE).is_leased(world.local(SOURCE), vm);
            let excuses =
                |it: usize| world.node(it).is_absent(world.local(it), world.hosts[SOURCE].id);
            let is_excused = excuses(1) || excuses(2);
            assert!(!(is_free && is_excused), "seed {seed}");
            excused += usize::from(is_excused && stored.is_none());
            free += usize::from(is_free);
        }
    }
    assert!(excused > 0 && free > 0, "{excused} and {free}");
}
