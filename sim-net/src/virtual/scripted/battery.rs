//! Hosts on a shared battery that is too short are emptied one after the other.

use lifeboat_protocol::{
    SiteId,
    plan::{Outlook, Terms},
    preflight::Verdicts,
    restart::Consent,
    selection::Selection,
};

use crate::r#virtual::{
    SECOND, World,
    experiments::battery::{saved, site},
    scenario::{Restart, Spec},
    world::Ended,
};

const VMS: usize = 24;

fn short(needs: f64) -> Spec {
    let mut spec = site(3, (4, VMS), 200.0, needs);
    spec.batteries[0].shutdown.0 /= 3;
    spec
}

fn ran(spec: &Spec) -> World {
    let mut world = World::from_spec(spec).unwrap();
    assert_eq!(world.run(), Ended::Done);
    world
}

/// The VMs in the order in which they have begun to leave.
fn order(world: &World) -> Vec<&str> {
    let mut all = Vec::from_iter(world.vms.values().filter(|it| it.began.is_some()));
    all.sort_by_key(|it| it.began);
    all.iter().map(|it| &it.spec.name[..]).collect()
}

/// What a host of the safe site expects.
fn outlook(world: &World) -> Outlook {
    let host = world.hosts.last().unwrap();
    let (from_sites, to) = (vec![SiteId::of("here")], vec![SiteId::of("there")]);
    let terms = Terms { from_sites, to, ..Terms::default() };
    let node = host.daemon.as_ref().unwrap();
    node.outlook(host.local(world.now), &terms, &Selection::All, &Verdicts::default(), None)
}

#[test]
fn switching_off_saves_the_vms_that_would_be_lost() {
    let spec = short(1.4);
    assert!(saved(&spec.clone().without_switching_off()).unwrap() <= VMS - 2);
    let world = ran(&spec);
    assert!(world.died_with_host.is_empty());
    let node = world.hosts.last().unwrap().daemon.as_ref().unwrap();
    let history = node.battery_history(world.evacuations[0].unwrap().0);
    let (first, last) = (history[0], history[history.len() - 1]);
    assert_eq!((first.hosts_on, last.hosts_on), (4, 1));
    assert!(last.at + last.runtime > first.runtime * 14 / 10, "{history:?}");
}

#[test]
fn with_ample_time_or_separate_batteries_the_order_is_the_usual_one() {
    let mut separate = short(1.4);
    let shared = separate.batteries.remove(0);
    for host in &shared.hosts {
        let mut own = shared.clone();
        (own.hosts, own.switch_off) = (vec![host.clone()], vec![host.clone()]);
        separate.batteries.push(own);
    }
    for spec in [short(0.8), separate] {
        let (with, without) = (ran(&spec), ran(&spec.without_switching_off()));
        assert_eq!(order(&with)[..VMS / 2], order(&without)[..VMS / 2]);
    }
}

#[test]
fn the_highest_priority_leaves_first_although_that_delays_the_switch_offs() {
    let mut spec = short(1.4);
    spec.scenario.vms[..4].iter_mut().for_each(|vm| vm.priority = 90);
    let world = ran(&spec);
    let mut first = order(&world)[..4].to_vec();
    first.sort_unstable();
    assert_eq!(first, ["vm0", "vm1", "vm2", "vm3"]);
    assert!(VMS - world.died_with_host.len() > saved(&spec.without_switching_off()).unwrap());
}

#[test]
fn a_gain_that_does_not_come_costs_no_restart() {
    let mut spec = short(1.4);
    spec.batteries[0].fixed_permille = 1000;
    let restart = |vm: &String| Restart {
        vm: vm.clone(),
        when: Consent::IfLate,
        shutdown: spec.batteries[0].shutdown,
        failed_boots: 0,
        after: Vec::new(),
    };
    spec.restart = spec.scenario.vms.iter().map(|vm| restart(&vm.name)).collect();
    assert_eq!(saved(&spec), Ok(VMS));
}

#[test]
fn the_plan_gives_the_gain_before_the_setting_is_on_and_corrects_it_by_what_happens() {
    let mut spec = short(1.4).without_switching_off();
    spec.batteries[0].at.0 *= 100;
    spec.scenario.evacuations[0].at.0 *= 100;
    let mut world = World::from_spec(&spec).unwrap();
    world.run_until(20 * SECOND);
    let gain = outlook(&world).switch_off.unwrap();
    assert!(gain.without == gain.as_configured && gain.with_all > gain.without, "{gain:?}");
    assert!(!gain.is_measured && gain.vms == VMS);

    let mut spec = short(1.7);
    spec.batteries[0].fixed_permille = 1000;
    let mut world = World::from_spec(&spec).unwrap();
    world.run_until(170 * SECOND);
    let gain = outlook(&world).switch_off.unwrap();
    assert!(gain.is_measured && gain.with_all == gain.without, "{gain:?}");
}
