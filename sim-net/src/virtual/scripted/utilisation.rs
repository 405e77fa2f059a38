//! Tokens pass from one sender to the next so quickly that the link is hardly ever idle.

use super::{
    LIMIT, MIB,
    cluster::{Cluster, Setup},
    finish,
};
use std::time::Duration;

/// Share of the time in which the link carried something, in thousandths.
fn utilisation(setup: &Setup, vms: usize, memory: u64) -> u64 {
    let mut world = Cluster::new(setup);
    for number in 0..vms {
        world.add_vm(number % setup.sources, memory, 0);
    }
    world.run(Duration::from_secs(10));
    world.evacuate(0);
    world.run_until(LIMIT, "it begins", |world| world.links[0].carried > 0.0);
    let (began, before) = (world.now, world.links[0].carried);
    let took = finish(&mut world);
    let possible = setup.capacity as f64 * Duration::from_nanos(world.now - began).as_secs_f64();
    let used = (1000.0 * (world.links[0].carried - before) / possible) as u64;
    println!(
        "{vms} VMs of {} MiB on {} hosts: {took:?}, {used} permille",
        memory / MIB,
        setup.sources
    );
    used
}

#[test]
fn many_small_vms_on_alternating_hosts_keep_the_link_busy() {
    assert!(utilisation(&Setup::new(4, 4), 24, 256 * MIB) > 750);
}

#[test]
fn many_very_small_vms_do_not_starve_each_other() {
    assert!(utilisation(&Setup::new(4, 4), 48, 64 * MIB) > 450);
}

#[test]
fn one_host_alone_keeps_the_link_busy() {
    assert!(utilisation(&Setup::new(1, 2), 12, 512 * MIB) > 800);
}

#[test]
fn large_vms_keep_the_link_busy() {
    assert!(utilisation(&Setup::new(3, 3), 6, 2048 * MIB) > 900);
}

#[test]
fn hosts_that_are_done_one_after_the_other_keep_the_link_busy() {
    assert!(utilisation(&Setup::new(6, 6), 6, 128 * MIB) > 600);
}
