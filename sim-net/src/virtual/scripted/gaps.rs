//! Other migrations fill the gaps of a bursty one, but never at the cost of a more urgent VM.

use std::time::Duration;

use lifeboat_protocol::VmId;

use super::{
    LIMIT, MIB,
    cluster::{Cluster, Setup},
    finish,
};

fn bursty_vms(sources: usize, vms: usize) -> (Cluster, Vec<VmId>) {
    let mut world = Cluster::new(&Setup::new(sources, 2));
    let vms = Vec::from_iter((0..vms).map(|it| world.add_vm(it % sources, 1024 * MIB, MIB)));
    world.bursty.extend(&vms);
    world.run(Duration::from_secs(10));
    (world, vms)
}

/// One at a time, they would use under 60 %.
#[test]
fn bursty_migrations_use_seven_tenths_of_the_link() {
    for sources in [1, 2, 8] {
        let (mut world, _) = bursty_vms(sources, 8);
        world.evacuate(0);
        let possible = finish(&mut world).as_secs_f64() * world.links[0].capacity;
        let used = world.links[0].carried / possible;
        assert!(used > 0.7, "{sources} sources use {used}");
    }
}

#[test]
fn an_urgent_vm_arrives_as_early_as_if_it_were_alone() {
    let [alone, among_others] = [1, 6].map(|count| {
        let (mut world, vms) = bursty_vms(3, count);
        world.prioritise(vms[0], 90);
        world.evacuate(0);
        world.run_until(LIMIT, "it has arrived", |world| world.home(vms[0]) >= Some(3))
    });
    assert!(among_others < alone.mul_f64(1.03), "{among_others:?}, and alone {alone:?}");
}

#[test]
fn a_host_starts_only_one_further_migration_for_its_gaps() {
    let (mut world, _) = bursty_vms(1, 8);
    world.evacuate(0);
    world.run_until(LIMIT, "all are safe", |world| {
        let far_from_done = world.moves.iter().filter(|it| it.remaining > (256 * MIB) as f64);
        assert!(far_from_done.count() <= 2);
        world.all_safe()
    });
}
