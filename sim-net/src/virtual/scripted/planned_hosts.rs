//! A plan names the destinations that the scheduler then chooses.

use std::{collections::BTreeSet, time::Duration};

use lifeboat_protocol::{SiteId, plan::Terms};

use super::{
    MIB,
    cluster::{Cluster, Setup},
    finish, warm,
};

/// Compares the first source's plan with the evacuation. Returns the hosts that received VMs.
fn evacuate_as_planned(mut world: Cluster) -> BTreeSet<usize> {
    let (from_sites, to) = (vec![SiteId::of("here")], vec![SiteId::of("there")]);
    let plan = world.node(0).plan(world.local(0), &Terms { from_sites, to, ..Terms::default() });
    assert_eq!(plan.vms.len(), world.vms.len());
    world.evacuate(0);
    finish(&mut world);
    let homes = plan.vms.iter().map(|planned| {
        let home = world.home(planned.vm.id).unwrap();
        assert_eq!(planned.to.as_ref(), Some(&world.hosts[home].name), "{}", planned.vm.name);
        home
    });
    homes.collect()
}

#[test]
fn the_first_vms_spread_over_equal_hosts_as_planned() {
    for hosts in 2..=5 {
        assert_eq!(evacuate_as_planned(warm(&Setup::new(1, hosts), 2)).len(), 2);
    }
}

#[test]
fn a_host_with_a_slow_interface_is_avoided_although_it_has_the_most_memory() {
    for (slow, fast) in [(1, 2), (2, 1)] {
        let mut world = warm(&Setup::new(1, 2), 4);
        world.hosts[slow].nic = 1e6;
        world.hosts[slow].hypervisor.memory *= 4;
        world.run(Duration::from_secs(30));
        assert_eq!(evacuate_as_planned(world), [fast].into());
    }
}

#[test]
fn scarce_memory_is_packed_as_planned() {
    // VMs of 256, 512 and 768 MiB fit in one way only.
    let mut world = warm(&Setup::new(1, 2), 3);
    world.hosts[1].hypervisor.memory = 600 * MIB;
    world.hosts[2].hypervisor.memory = 1150 * MIB;
    world.run(Duration::from_secs(30));
    assert_eq!(evacuate_as_planned(world).len(), 2);
}
