//! Evacuations of selected VMs, restores, and pinned VMs.

use std::time::Duration;

use lifeboat_protocol::{
    Adjustment, EvacuationId, Input, SiteId, command::Command, plan::Terms, problem,
    selection::Selection, units::BytesPerSec, view::EvacuationView,
};

use super::{
    LIMIT,
    cluster::{Cluster, Setup},
    warm,
};

const DRILL: EvacuationId = EvacuationId(1);

fn start(world: &mut Cluster, host: usize, id: EvacuationId, way: [&str; 2], vms: Selection) {
    let [from_sites, to] = way.map(|site| vec![SiteId::of(site)]);
    let now = world.local(host);
    let terms = Terms { from_sites, to, ..Terms::default() };
    world.hosts[host].daemon.as_mut().unwrap().evacuate(now, id, terms, vms);
    world.input(host, Input::Wake);
}

fn drill(world: &mut Cluster, host: usize, names: &[&str]) {
    let names = names.iter().map(ToString::to_string).collect();
    start(
        world,
        host,
        DRILL,
        ["here", "there"],
        Selection::matching(names, Vec::new(), Vec::new()),
    );
}

fn view(world: &Cluster, host: usize, id: EvacuationId) -> Option<EvacuationView> {
    world.node(host).evacuations_view(world.local(host)).into_iter().find(|view| view.id == id)
}

fn homes(world: &Cluster) -> Vec<Option<usize>> {
    world.vms.iter().map(|vm| world.home(*vm)).collect()
}

/// Runs until an evacuation has ended by itself on every host.
fn finish(world: &mut Cluster, id: EvacuationId) {
    world.run_until(LIMIT, "it is finished everywhere", |world| {
        (0..world.hosts.len())
            .all(|host| world.node(host).knows_of(id) && !world.node(host).goes_on(id))
    });
    assert!((0..world.hosts.len()).all(|host| view(world, host, id).is_some_and(|view| view.done)));
}

#[test]
fn only_the_selected_vms_move_despite_loss_and_a_restart() {
    for seed in 0..8 {
        let mut world = warm(&Setup::new(3, 3).lossy(seed), 6);
        let before = homes(&world);
        drill(&mut world, 4, &["vm2", "vm6"]);
        world.run(Duration::from_secs(1 + seed));
        world.crash(1);
        world.run(Duration::from_secs(2));
        world.start(1);
        finish(&mut world, DRILL);
        for (number, home) in homes(&world).into_iter().enumerate() {
            match number {
                1 | 5 => assert!(home.is_some_and(|home| home >= 3), "seed {seed}"),
                _ => assert_eq!(home, before[number], "seed {seed}"),
            }
        }
    }
}

#[test]
fn amendments_survive_an_initiator_that_dies_at_once() {
    for (initiator, delay_ms) in (1..6).flat_map(|host| [(host, 0), (host, 170), (host, 340)]) {
        let mut world = warm(&Setup::new(3, 3), 1);
        world.run(Duration::from_millis(delay_ms));
        drill(&mut world, initiator, &["vm1"]);
        world.run(Duration::from_millis(100));
        world.crash(initiator);
        world.run_until(LIMIT, "the selected VM has moved", Cluster::all_safe);
    }
}

#[test]
fn a_finished_drill_takes_no_later_vm_even_after_all_daemons_restart() {
    let mut world = warm(&Setup::new(2, 2), 2);
    drill(&mut world, 0, &["vm*"]);
    finish(&mut world, DRILL);
    world.run(Duration::from_secs(1));
    (0..4).for_each(|host| world.crash(host));
    let later = world.add_vm(0, 1 << 28, 0);
    (0..4).for_each(|host| world.start(host));
    world.run(Duration::from_secs(60));
    assert_eq!(world.home(later), Some(0));
    assert!(view(&world, 1, DRILL).is_some_and(|view| view.done && view.arrived == 2));
}

#[test]
fn a_source_that_was_cut_off_learns_the_selection_before_it_moves_anything() {
    let mut world = warm(&Setup::new(3, 2), 6);
    world.cut(&[2], &[0, 1, 3, 4]);
    drill(&mut world, 0, &["vm1", "vm3"]);
    world.run(Duration::from_secs(60));
    assert!(view(&world, 0, DRILL).is_some_and(|view| !view.done && view.not_heard == 1));
    world.heal();
    finish(&mut world, DRILL);
    let moved: Vec<bool> = homes(&world).iter().map(|home| home.unwrap() >= 3).collect();
    assert_eq!(moved, [true, false, true, false, false, false]);
}

#[test]
fn a_restore_prefers_the_original_host_and_falls_back_to_its_site() {
    let mut world = warm(&Setup::new(3, 2), 6);
    let resident = world.add_vm(3, 1 << 28, 0);
    let out = world.evacuate(0);
    world.run_until(LIMIT, "done", |world| view(world, 0, out).is_some_and(|view| view.done));
    world.kill_host(2);
    world.run(Duration::from_secs(10));
    world.command(0, Command::Cancel { id: out, abort: false });
    let back = EvacuationId(out.0 + 1);
    start(&mut world, 0, back, ["there", "here"], Selection::MovedBy(vec![out]));
    world.run_until(LIMIT, "all are back", |world| !world.node(0).goes_on(back));
    let homes = homes(&world);
    assert_eq!([homes[0], homes[1], homes[3], homes[4]], [0, 1, 0, 1].map(Some));
    assert!([homes[2], homes[5]].iter().all(|home| home.is_some_and(|home| home < 2)));
    assert_eq!(world.home(resident), Some(3));
}

#[test]
fn a_restore_is_not_ended_by_a_host_that_has_yet_to_learn_where_its_vm_came_from() {
    let mut world = warm(&Setup::new(2, 1), 1);
    let out = world.evacuate(0);
    world.run_until(LIMIT, "it has arrived", Cluster::all_safe);
    world.cut(&[0], &[1, 2]);
    world.command(1, Command::Cancel { id: out, abort: false });
    let back = EvacuationId(out.0 + 1);
    start(&mut world, 1, back, ["there", "here"], Selection::MovedBy(vec![out]));
    world.run_until(LIMIT, "the request has spread", |world| world.node(2).knows_of(back));
    world.crash(1);
    world.run(Duration::from_secs(2));
    assert!(world.node(2).outcomes_view(out).is_empty() && world.node(2).goes_on(back));
    world.heal();
    world.run_until(LIMIT, "it is finished", |world| !world.node(2).goes_on(back));
    assert_eq!(homes(&world), [Some(0)]);
}

#[test]
fn a_restore_that_starts_as_its_vm_arrives_returns_it() {
    for (seed, initiator) in (0..12).flat_map(|seed| [(seed, 0), (seed, 1), (seed, 2)]) {
        let mut world = warm(&Setup::new(2, 2).lossy(seed), 1);
        let out = world.evacuate(0);
        world.run_until(LIMIT, "reported", |world| {
            !world.node(initiator).outcomes_view(out).is_empty()
        });
        world.command(initiator, Command::Cancel { id: out, abort: false });
        let back = EvacuationId(out.0 + 1);
        start(&mut world, initiator, back, ["there", "here"], Selection::MovedBy(vec![out]));
        finish(&mut world, back);
        assert!(homes(&world)[0].is_some_and(|home| home < 2), "seed {seed}, host {initiator}");
    }
}

#[test]
fn a_pinned_vm_stays_and_the_evacuation_is_done_without_it() {
    let mut world = warm(&Setup::new(2, 2), 4);
    let pinned = world.vms[1];
    world.edit(pinned, |vm| vm.obstacles.push(problem!(VmPinned, "it never migrates")));
    world.run(Duration::from_secs(3));
    let id = world.evacuate(2);
    world.run_until(LIMIT, "done", |world| view(world, 2, id).is_some_and(|view| view.done));
    assert_eq!((world.home(pinned), view(&world, 2, id).unwrap().arrived), (Some(1), 3));
}

#[test]
fn a_ceiling_reaches_every_host_and_ends_with_its_evacuation() {
    let mut world = warm(&Setup::new(2, 2), 8);
    let id = world.evacuate(0);
    world.run(Duration::from_secs(5));
    let link = world.directory.link_between(SiteId::of("here"), SiteId::of("there")).unwrap();
    let (ceiling, now) = (BytesPerSec(4_000_000), world.local(1));
    assert!(world.node(0).estimate_of(link) > ceiling);
    world.hosts[1].daemon.as_mut().unwrap().adjust(
        now,
        id,
        Adjustment::Ceiling(link, Some(ceiling)),
    );
    world.input(1, Input::Wake);
    world.run(Duration::from_secs(10));
    assert!((0..4).all(|host| world.node(host).estimate_of(link) <= ceiling));
    world.command(0, Command::Cancel { id, abort: false });
    world.command(0, world.evacuation(EvacuationId(id.0 + 1)));
    world.run_until(LIMIT, "faster", |world| world.node(0).estimate_of(link) > ceiling);
}
