//! Nothing goes wrong: every VM arrives, once, close to the physical bound.

use super::{
    MIB,
    cluster::{Cluster, Setup},
};
use crate::r#virtual::SECOND;
use lifeboat_protocol::departures::Phase;
use std::time::Duration;

/// The time that the bytes of these VMs take at least: each at its best alone on the whole link.
fn bound(vms: &[(u64, u64)], capacity: u64) -> f64 {
    vms.iter().map(|(memory, dirty)| *memory as f64 / (capacity - dirty) as f64).sum()
}

fn mixed() -> Vec<(u64, u64)> {
    (0..16)
        .map(|number| {
            let memory = [256, 512, 1024, 2048][number % 4] * MIB + number as u64 * MIB;
            (memory, [0, 1_000_000, 4_000_000, 8_000_000][number / 4 % 4])
        })
        .collect()
}

#[test]
fn sixteen_vms_of_mixed_sizes_arrive_close_to_the_bound() {
    let setup = Setup { believed: 12_500_000, ..Setup::new(4, 4) };
    let mut world = Cluster::new(&setup);
    let vms = mixed();
    for (number, (memory, dirty)) in vms.iter().enumerate() {
        world.add_vm(number % 4, *memory, *dirty);
    }
    world.run(Duration::from_secs(10));
    let idle: Vec<u64> = (0..world.hosts.len()).map(|host| world.heartbeats(host)).collect();
    println!("heartbeats in 10 idle seconds: {idle:?}");
    assert!(idle.iter().all(|sent| *sent <= 40), "idle nodes speak too much: {idle:?}");

    world.evacuate(0);
    let took = world.run_until(Duration::from_secs(600), "all arrive", Cluster::all_safe);
    let busy: Vec<u64> = (0..world.hosts.len())
        .zip(&idle)
        .map(|(host, idle)| (world.heartbeats(host) - idle) * SECOND / took.as_nanos() as u64)
        .collect();
    println!("heartbeats per busy second: {busy:?}");
    assert!(busy.iter().all(|rate| *rate < 40), "busy nodes speak too much: {busy:?}");

    let bound = bound(&vms, setup.capacity);
    let ratio = took.as_secs_f64() / bound;
    println!("took {took:?}, bound {bound:.1} s, ratio {ratio:.3}");
    world.run_until(Duration::from_secs(10), "all is closed", Cluster::settled);
    assert!(ratio <= 1.25, "{ratio} times the bound");
}

#[test]
fn a_migration_starts_without_waiting_for_a_repeated_request() {
    let mut world = Cluster::new(&Setup::new(1, 1));
    world.add_vm(0, 256 * MIB, 0);
    world.run(Duration::from_secs(10));
    world.evacuate(0);
    let (within, resend) = (Duration::from_secs(10), lifeboat_protocol::Config::default().resend);
    let is_asking = |it: &Cluster| {
        it.node(0).departures().all().any(|one| matches!(one.phase, Phase::Reserving { .. }))
    };
    world.run_until(within, "it asks", is_asking);
    let took = world.run_until(within, "it is answered", |it| !is_asking(it));
    assert!(took < resend, "the reservation took {took:?}");
    world.run_until(within, "it arrives", Cluster::all_safe);
}
