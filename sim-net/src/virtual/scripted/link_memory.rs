//! Evacuations that start from a remembered or measured capacity, right or wrong.

use std::time::Duration;

use lifeboat_protocol::{capacity::Memory, output::NoticeKind, units::BytesPerSec};

use super::{
    LIMIT, MIB,
    cluster::{Cluster, Setup},
    finish,
};

/// 400 Mbit/s.
const LINE: u64 = 50_000_000;

/// Two sources with two busy VMs each. Every host remembers this rate.
fn cluster(memory: u64) -> Cluster {
    let mut world =
        Cluster::new(&Setup { capacity: LINE, believed: 12_500_000, ..Setup::new(2, 2) });
    let (link, rate) = (world.link, BytesPerSec(memory));
    for host in &mut world.hosts {
        host.daemon.as_mut().unwrap().recall_link(link, Memory::new(rate, Some(rate)));
    }
    for number in 0..4 {
        world.add_vm(number % 2, 512 * MIB, 2_000_000);
    }
    world.run(Duration::from_secs(10));
    world
}

fn estimate(world: &Cluster, host: usize) -> u64 {
    world.node(host).estimate_of(world.link).0
}

#[test]
fn a_memory_that_is_a_hundred_times_off_costs_seconds() {
    let run = |memory| {
        let mut world = cluster(memory);
        assert_eq!(estimate(&world, 0), memory);
        world.evacuate(0);
        let is_right = |world: &Cluster| (LINE / 2..LINE * 3 / 2).contains(&estimate(world, 0));
        let corrected = world.run_until(LIMIT, "it is corrected", is_right);
        assert!(corrected < Duration::from_secs(8), "{memory}: {corrected:?}");
        let took = corrected + finish(&mut world);
        let failures = world.notices(NoticeKind::Failed);
        assert!(failures.is_empty(), "{memory}: {failures:?}");
        took
    };
    let right = run(LINE);
    for memory in [LINE * 100, LINE / 100] {
        let took = run(memory);
        assert!(took < right + Duration::from_secs(8), "{memory}: {took:?} against {right:?}");
    }
}

#[test]
fn a_measurement_on_one_host_reaches_the_others_and_outranks_a_restarted_hosts_memory() {
    let mut world = cluster(LINE * 4);
    let (link, now) = (world.link, world.local(0));
    let node = world.hosts[0].daemon.as_mut().unwrap();
    node.link_measured(now, link, BytesPerSec(LINE), Duration::from_millis(40));
    let all_agree = |world: &Cluster| (0..4).all(|host| estimate(world, host) == LINE);
    world.run_until(Duration::from_secs(20), "all have it", all_agree);
    world.crash(2);
    world.start(2);
    let stale = Memory::new(BytesPerSec(LINE * 4), None);
    world.hosts[2].daemon.as_mut().unwrap().recall_link(link, stale);
    world.run(Duration::from_secs(20));
    assert!(all_agree(&world));
}

#[test]
fn no_pause_is_planned_from_a_memory_until_data_flows() {
    let mut world = cluster(LINE);
    let trusted =
        |world: &Cluster, host| world.node(host).trusted_rate(world.local(host), world.link).0;
    assert_eq!(trusted(&world, 0), 12_500_000);
    world.evacuate(0);
    let flows = |world: &Cluster| (0..2).any(|host| trusted(world, host) > LINE * 3 / 4);
    world.run_until(Duration::from_secs(10), "what flows is trusted", flows);
}
