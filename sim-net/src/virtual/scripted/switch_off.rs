//! An evacuated host on battery may switch off, but only once nothing depends on it.

use std::time::Duration;

use lifeboat_protocol::{
    command::Command,
    switch_off::{Obstacle, Outage, SwitchOff},
};

use super::{
    LIMIT, MIB,
    cluster::{Cluster, Setup},
    finish, warm,
};

const HOUR: Duration = Duration::from_secs(3600);

fn long_outage() -> Option<Outage> {
    Some(Outage::new(HOUR, HOUR))
}

/// The decision of the first host after ten seconds.
fn decision(world: &mut Cluster, outage: Option<Outage>) -> Result<(), Obstacle> {
    let mut switch = SwitchOff::default();
    let review = |_| {
        world.run(Duration::from_secs(1));
        switch.review(world.local(0), world.node(0).check_switch_off(world.local(0), outage))
    };
    Vec::from_iter((0..10).map(review)).remove(9)
}

/// Two sources with a VM each, and two destinations.
fn site() -> Cluster {
    warm(&Setup::new(2, 2), 2)
}

#[test]
fn a_host_that_switches_off_as_early_as_it_may_loses_nothing() {
    for seed in 1..=8 {
        let mut world = warm(&Setup::new(3, 2).lossy(seed), 7);
        world.evacuate(3);
        let mut switches = vec![Some(SwitchOff::default()); 3];
        let began = world.now;
        while switches.iter().any(Option::is_some) {
            assert!(Duration::from_nanos(world.now - began) < LIMIT, "seed {seed}: {switches:?}");
            world.run(Duration::from_millis(100));
            for (host, switch) in switches.iter_mut().enumerate() {
                let is_due = |it: &mut SwitchOff| {
                    let now = world.local(host);
                    it.review(now, world.node(host).check_switch_off(now, long_outage())).is_ok()
                };
                if switch.take_if(is_due).is_some() {
                    assert!(world.hosts[host].hypervisor.guests.is_empty());
                    world.kill_host(host);
                }
            }
        }
        finish(&mut world);
        assert!(world.node(3).evacuations_view(world.local(3))[0].done, "seed {seed}");
    }
}

#[test]
fn it_needs_an_outage_and_an_active_evacuation() {
    let mut world = site();
    assert_eq!(decision(&mut world, long_outage()), Err(Obstacle::NotEvacuated));
    let id = world.evacuate(2);
    finish(&mut world);
    let flicker = Outage::new(Duration::from_secs(2), HOUR);
    let evacuated_for = world.node(0).emptied_for(world.local(0)).unwrap();
    let noticed_late = Outage::new(evacuated_for - Duration::from_secs(2), HOUR);
    assert_eq!(world.node(0).check_switch_off(world.local(0), Some(noticed_late)), Ok(()));
    assert_eq!(decision(&mut world, None), Err(Obstacle::NotOnBattery));
    assert_eq!(decision(&mut world, Some(flicker)), Err(Obstacle::OutageTooShort));
    assert_eq!(decision(&mut world, long_outage()), Ok(()));
    world.command(2, Command::Cancel { id, abort: false });
    assert_eq!(decision(&mut world, long_outage()), Err(Obstacle::NotEvacuated));
}

#[test]
fn a_vm_that_cannot_leave_keeps_it_on() {
    let mut world = site();
    let vm = world.vms[0];
    world.edit(vm, |vm| vm.obstacles.push("it has a host device".into()));
    world.evacuate(2);
    assert_eq!(decision(&mut world, long_outage()), Err(Obstacle::VmStays("vm1".into())));
}

#[test]
fn it_stays_on_if_the_new_host_of_its_vm_is_unreachable() {
    let mut world = site();
    world.evacuate(2);
    finish(&mut world);
    let home = world.home(world.vms[0]).unwrap();
    world.crash(home);
    assert_eq!(decision(&mut world, long_outage()), Err(Obstacle::CopyNeeded("vm1".into())));
    world.crash(5 - home);
    assert_eq!(decision(&mut world, long_outage()), Err(Obstacle::CutOff));
}

#[test]
fn only_the_last_standby_of_another_sites_vm_stays_on() {
    let mut world = site();
    let vm = world.add_vm(2, 256 * MIB, 0);
    world.evacuate(2);
    for (standby, expected) in [(0, Err(Obstacle::OnlyReplica("vm3".into()))), (3, Ok(()))] {
        world.run(Duration::from_secs(10));
        let now = world.local(standby);
        world.hosts[standby].daemon.as_mut().unwrap().stand_by(now, vm, true);
        assert_eq!(decision(&mut world, long_outage()), expected);
    }
}
