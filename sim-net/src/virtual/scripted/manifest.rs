//! What an evacuation found to leave is remembered: what is lost with its host is named, what arrived is counted
//! once, and nothing that comes later changes how an evacuation ended.

use super::{
    LIMIT, MIB,
    cluster::{Cluster, Setup},
    finish,
    shown::{held_up, listed, seen, under_way},
};
use crate::r#virtual::{Place, checks::Check};
use lifeboat_protocol::{
    EvacuationId, Incarnation, Input, VmId,
    command::Command,
    message::{Inventory, Message, VmState},
    view::{EvacuationView, Way},
    vm::{Outcome, RunState, Vm},
    wire,
};
use std::time::Duration;

/// What a host says to be gone, of its newest evacuation.
fn gone(world: &Cluster, host: usize) -> Vec<(String, String, Option<Way>)> {
    let gone = seen(world, host).gone;
    gone.into_iter().map(|one| (one.name, one.host, one.way)).collect()
}

/// When the only VM arrived, as a host knows it, in milliseconds after the start of its evacuation.
fn ended(world: &Cluster, host: usize) -> u64 {
    let known = world.node(host).outcomes_view(seen(world, host).id);
    assert_eq!(known.len(), 1, "{host}: {known:?}");
    known[0].end_ms
}

/// An evacuation that is not the newest one, as a host sees it.
fn earlier(world: &Cluster, host: usize, id: EvacuationId) -> EvacuationView {
    let views = world.node(host).evacuations_view(world.local(host));
    views.into_iter().find(|view| view.id == id).expect("it is remembered")
}

/// The hypervisor of a host keeps no definitions: nothing is left of a guest.
fn forget(world: &mut Cluster, host: usize, vm: VmId) -> Vm {
    world.died_with_host.insert(vm);
    let description = world.hosts[host].hypervisor.guests[&vm].vm.clone();
    world.remove(host, vm);
    description
}

#[test]
fn what_died_with_its_host_is_named_for_as_long_as_its_evacuation_is_known() {
    let mut world = under_way();
    let other = world.add_vm(0, 300 * MIB, 0);
    world.run(Duration::from_secs(3));
    world.kill_host(0);
    let vms: Vec<VmId> = world.hosts[0].hypervisor.guests.keys().copied().collect();
    assert!(vms.contains(&other));
    for vm in &vms {
        forget(&mut world, 0, *vm);
    }
    world.run(Duration::from_secs(10));
    world.power_on(0);
    world.start(0);
    world.run(Duration::from_secs(15));
    let named = |world: &Cluster, host: usize| {
        let lost = gone(world, host);
        assert_eq!(lost.len(), vms.len(), "{host}: {lost:?}");
        assert!(
            lost.iter().all(|one| (one.1.as_str(), one.2) == ("a1", Some(Way::WithHost))),
            "{host}: {lost:?}"
        );
    };
    (0..4).for_each(|host| named(&world, host));
    assert!(seen(&world, 2).done, "nothing is left to move");
    world.crash(3);
    world.start(3);
    let id = seen(&world, 2).id;
    world.command(2, Command::Cancel { id, abort: false });
    world.run(Duration::from_secs(15));
    (0..4).for_each(|host| named(&world, host));
}

#[test]
fn what_somebody_ended_is_told_apart_until_it_turns_up() {
    let mut world = Cluster::new(&Setup::new(2, 2));
    let vm = world.add_vm(0, 300 * MIB, 0);
    world.run(Duration::from_secs(10));
    // Nothing can leave.
    world.cut(&[0, 1], &[2, 3]);
    world.run(Duration::from_secs(5));
    world.evacuate(1);
    world.run(Duration::from_secs(5));
    assert!(gone(&world, 1).is_empty());
    let guest = forget(&mut world, 0, vm);
    world.run(Duration::from_secs(12));
    let expect = [("vm1".to_owned(), "a1".to_owned(), Some(Way::Ended))];
    assert!((0..2).all(|host| gone(&world, host) == expect));
    world.define(1, &guest, Place::Running);
    world.died_with_host.clear();
    world.run(Duration::from_secs(12));
    assert!((0..2).all(|host| gone(&world, host).is_empty()));
}

#[test]
fn what_is_started_after_the_end_had_not_to_leave() {
    let mut world = held_up();
    let stays = world.vms[0];
    let id = seen(&world, 1).id;
    world.command(1, Command::Cancel { id, abort: false });
    world.run(Duration::from_secs(3));
    let new = world.add_vm(0, 300 * MIB, 0);
    world.run(Duration::from_secs(5));
    for host in [0, 1] {
        let had_to_leave = world.node(host).not_moved(id).expect("it has seen the beginning");
        assert_eq!((had_to_leave.contains(&stays), had_to_leave.contains(&new)), (true, false));
    }
}

#[test]
fn one_that_was_ended_with_the_one_that_moved_its_vms_still_tells_of_these() {
    let mut world = under_way();
    let first = seen(&world, 0).id;
    let second = EvacuationId(first.0 + 1);
    world.command(1, world.evacuation(second));
    finish(&mut world);
    world.run(Duration::from_secs(3));
    for id in [first, second] {
        world.command(3, Command::Cancel { id, abort: false });
        world.run(Duration::from_secs(12));
    }
    world.run(Duration::from_secs(10));
    world.crash(2);
    world.start(2);
    world.run(Duration::from_secs(10));
    for host in 0..4 {
        assert_eq!(world.node(host).outcomes_view(second).len(), 1, "{host}");
    }
}

#[test]
fn what_arrived_while_its_source_fell_silent_is_counted_once_and_not_told_anew() {
    let mut world = under_way();
    let vm = world.vms[0];
    world.run_until(LIMIT, "it runs there", |world| {
        world.places(vm).iter().any(|(host, place)| *host > 1 && *place == Place::Running)
    });
    world.crash(0);
    world.run(Duration::from_secs(12));
    let before = ended(&world, 1);
    for host in 1..4 {
        let view = seen(&world, host);
        assert_eq!((view.arrived, view.vms_left, view.not_heard, view.bytes_left), (1, 0, 0, 0));
        assert!(view.done, "all that the silent host had has left: {view:?}");
    }
    world.start(0);
    world.run(Duration::from_secs(12));
    for host in 0..4 {
        let now = ended(&world, host);
        assert!(now.abs_diff(before) < 1000, "{host}: {now} ms, and {before} ms before");
    }
}

/// It was down, and has not heard yet how old the evacuation is.
#[test]
fn a_source_that_reckons_anew_does_not_change_when_a_vm_arrived() {
    let mut world = under_way();
    finish(&mut world);
    world.run(Duration::from_secs(3));
    let id = seen(&world, 3).id;
    let known = world.node(3).outcomes_view(id).remove(0);
    assert!(known.end_ms > known.start_ms);
    let told = Outcome { end_ms: known.start_ms, ..known.clone() };
    let (incarnation, version) = (Incarnation(1), u64::MAX);
    let outcomes = vec![(id, told)];
    let inventory =
        Inventory { incarnation, version, part: 0, parts: 1, vms: Vec::new(), outcomes };
    let bytes = wire::encode(&Message::Inventory(inventory));
    world.input(3, Input::Received { from: world.hosts[0].id, bytes });
    assert_eq!(ended(&world, 3), known.end_ms);
}

#[test]
fn what_died_with_its_hypervisor_was_ended_by_nobody() {
    let mut world = held_up();
    let vm = world.vms[0];
    world.silence(0, Duration::from_secs(3));
    world.input(0, Input::HypervisorDown("it was killed".into()));
    forget(&mut world, 0, vm);
    world.run(Duration::from_secs(15));
    let expect = [("vm1".to_owned(), "a1".to_owned(), Some(Way::WithHost))];
    assert!((0..2).all(|host| gone(&world, host) == expect), "{:?}", gone(&world, 1));
}

#[test]
fn what_another_evacuation_moved_is_not_laid_to_somebody_else() {
    let mut world = under_way();
    let first = seen(&world, 0).id;
    world.command(1, Command::Cancel { id: first, abort: true });
    world.run(Duration::from_secs(5));
    let second = EvacuationId(first.0 + 1);
    world.command(1, world.evacuation(second));
    finish(&mut world);
    world.run(Duration::from_secs(10));
    for host in 0..4 {
        let found: Vec<_> =
            earlier(&world, host, first).gone.iter().map(|one| (one.way, one.by)).collect();
        assert_eq!(found, [(Some(Way::Elsewhere), Some(second))], "{host}");
    }
}

#[test]
fn what_is_lost_is_named_although_its_evacuation_was_ended_before_and_until_it_turns_up() {
    let mut world = held_up();
    let vm = world.vms[0];
    let id = seen(&world, 1).id;
    world.heal();
    world.kill_host(0);
    let guest = forget(&mut world, 0, vm);
    world.command(1, Command::Cancel { id, abort: false });
    world.run(Duration::from_secs(10));
    world.power_on(0);
    world.start(0);
    world.run(Duration::from_secs(15));
    let expect = [("vm1".to_owned(), "a1".to_owned(), Some(Way::WithHost))];
    assert!([0, 1].iter().all(|host| gone(&world, *host) == expect), "{:?}", gone(&world, 1));
    // Its owner starts it from its disk.
    world.define(3, &guest, Place::Running);
    world.died_with_host.clear();
    world.run(Duration::from_secs(15));
    let expect = [("vm1".to_owned(), "b2".to_owned(), Some(Way::Elsewhere))];
    assert!([0, 1].iter().all(|host| gone(&world, *host) == expect), "{:?}", gone(&world, 1));
    // What becomes of it there is no business of that evacuation.
    forget(&mut world, 3, vm);
    world.run(Duration::from_secs(15));
    assert!([0, 1].iter().all(|host| gone(&world, *host) == expect), "{:?}", gone(&world, 1));
}

#[test]
fn a_restarted_daemon_knows_that_nothing_had_stayed() {
    let mut world = under_way();
    finish(&mut world);
    world.run(Duration::from_secs(3));
    let id = seen(&world, 2).id;
    world.command(2, Command::Cancel { id, abort: false });
    world.run(Duration::from_secs(3));
    world.crash(2);
    world.start(2);
    world.run(Duration::from_secs(10));
    assert_eq!(world.node(2).not_moved(id), Some(Default::default()));
}

#[test]
fn what_somebody_ended_is_not_in_doubt_because_hosts_go_dark_later() {
    let mut world = under_way();
    world.cut(&[1], &[2, 3]);
    world.run(Duration::from_secs(5));
    // The others report success until they learn of the new VM.
    world.tolerate(&[Check::Evacuated]);
    let other = world.add_vm(1, 300 * MIB, 0);
    // It stays where it is until somebody ends it.
    world.edit(other, |vm| vm.obstacles.push("it has a device of its host".into()));
    world.run(Duration::from_secs(5));
    world.heal();
    let is_known = |world: &Cluster| {
        [2, 3].iter().all(|host| {
            let all = world.node(*host).vms_view(world.local(*host));
            all.iter().any(|one| one.vm.vm.id == other)
        })
    };
    world.run_until(LIMIT, "all know of the other", is_known);
    world.tolerate(&[]);
    world.run(Duration::from_secs(2));
    forget(&mut world, 1, other);
    world.run_until(LIMIT, "the first is safe", Cluster::all_safe);
    world.run(Duration::from_secs(15));
    let check = |world: &Cluster| {
        for host in [2, 3] {
            let gone = seen(world, host).gone;
            assert_eq!(gone.len(), 1, "{host}: {gone:?}");
            assert_eq!((gone[0].way, gone[0].unheard.len()), (Some(Way::Ended), 0), "{gone:?}");
        }
    };
    check(&world);
    world.kill_host(0);
    world.kill_host(1);
    world.run(Duration::from_secs(15));
    check(&world);
}

/// A plain `virsh migrate` leaves a definition where the guest came from.
#[test]
fn an_old_definition_elsewhere_does_not_hide_a_loss() {
    let mut world = Cluster::new(&Setup::new(2, 2));
    let vm = world.add_vm(0, 300 * MIB, 0);
    let definition = world.hosts[0].hypervisor.guests[&vm].vm.clone();
    world.run(Duration::from_secs(10));
    world.cut(&[0, 1], &[2, 3]);
    world.run(Duration::from_secs(5));
    world.evacuate(1);
    world.run(Duration::from_secs(5));
    forget(&mut world, 0, vm);
    world.define(3, &definition, Place::ShutOff);
    world.heal();
    world.run(Duration::from_secs(20));
    for host in [0, 1] {
        assert_eq!(gone(&world, host), [("vm1".to_owned(), "a1".to_owned(), Some(Way::Ended))]);
        assert!(seen(&world, host).done, "{host}");
    }
}

#[test]
fn a_site_that_is_dark_was_emptied_for_a_restarted_daemon_too() {
    let mut world = under_way();
    let off = world.add_vm_as(0, 300 * MIB, 0, RunState::ShutOff);
    finish(&mut world);
    world.run(Duration::from_secs(3));
    assert!(world.home(off).is_some_and(|home| home > 1));
    world.kill_host(0);
    world.kill_host(1);
    world.run(Duration::from_secs(10));
    // One that stayed up would tell the other how long those hosts have been silent.
    (2..4).for_each(|host| world.crash(host));
    (2..4).for_each(|host| world.start(host));
    world.run(Duration::from_secs(1));
    assert!(!seen(&world, 2).done, "those hosts may speak any moment, and have VMs again");
    world.run(Duration::from_secs(10));
    for host in [2, 3] {
        let view = seen(&world, host);
        assert!(view.done && view.silent.is_empty(), "{host}: {view:?}");
    }
}

#[test]
fn hosts_that_are_not_in_the_cluster_file_any_more_hold_nothing_up() {
    let mut world = under_way();
    let stayed = world.add_vm(0, 30_000 * MIB, 0);
    world.run_until(LIMIT, "the first is safe", |world| {
        world.home(world.vms[0]).is_some_and(|home| home > 1)
    });
    world.run(Duration::from_secs(3));
    world.kill_host(0);
    world.kill_host(1);
    world.run(Duration::from_secs(10));
    assert!(!seen(&world, 2).done, "one VM was on them");
    world.list_only("there");
    for host in [2, 3] {
        world.crash(host);
        world.start(host);
    }
    world.run(Duration::from_secs(15));
    for host in [2, 3] {
        let view = seen(&world, host);
        let gone: Vec<(VmId, Option<Way>)> =
            view.gone.iter().map(|one| (one.vm, one.way)).collect();
        assert_eq!(gone, [(stayed, Some(Way::WithHost))], "{host}");
        assert!(view.done, "{host}: {view:?}");
    }
}

#[test]
fn what_was_brought_back_and_died_with_its_host_is_lost() {
    let mut world = held_up();
    let vm = world.vms[0];
    let first = seen(&world, 1).id;
    world.command(1, Command::Cancel { id: first, abort: false });
    world.heal();
    world.run(Duration::from_secs(5));
    let second = EvacuationId(first.0 + 1);
    world.command(1, world.evacuation(second));
    let is_at = |world: &Cluster, hosts: [usize; 2]| {
        let places = world.places(vm);
        places.len() == 1 && places[0].1 == Place::Running && hosts.contains(&places[0].0)
    };
    world.run_until(LIMIT, "it is there", |world| is_at(world, [2, 3]));
    world.run(Duration::from_secs(5));
    world.command(1, Command::Cancel { id: second, abort: false });
    world.run(Duration::from_secs(5));
    let back = world.evacuate_back(2, second);
    world.run_until(LIMIT, "it is back", |world| is_at(world, [0, 1]));
    world.run(Duration::from_secs(5));
    world.command(2, Command::Cancel { id: back, abort: false });
    world.run(Duration::from_secs(5));
    let host = world.places(vm)[0].0;
    world.kill_host(host);
    forget(&mut world, host, vm);
    world.run(Duration::from_secs(10));
    world.power_on(host);
    world.start(host);
    world.run(Duration::from_secs(15));
    for seen_from in [0, 1] {
        let view = earlier(&world, seen_from, first);
        let ways: Vec<Option<Way>> = view.gone.iter().map(|one| one.way).collect();
        assert_eq!(ways, [Some(Way::WithHost)], "{seen_from}: {:?}", view.gone);
    }
}

#[test]
fn a_source_that_never_heard_of_an_arrival_does_not_take_it_back() {
    let mut world = under_way();
    let vm = world.vms[0];
    world.run_until(LIMIT, "it runs there", |world| {
        world.places(vm).iter().any(|(host, place)| *host > 1 && *place == Place::Running)
    });
    world.cut_one_way(&[1, 2, 3], &[0]);
    world.run(Duration::from_secs(8));
    let told = listed(&world, 0).into_iter().filter(|(host, _)| host == "a1");
    let states: Vec<VmState> = told.map(|(_, one)| one.state).collect();
    assert_eq!(states, [VmState::Unknown], "nobody has told it");
    world.kill_host(0);
    world.run(Duration::from_secs(12));
    for host in [1, 2, 3] {
        let view = seen(&world, host);
        assert_eq!((view.arrived, view.not_heard), (1, 0), "{host}: {view:?}");
        assert!(view.done, "{host}: {view:?}");
    }
}

/// As a plain `virsh migrate` leaves it; the host where the guest runs then falls silent.
#[test]
fn an_old_definition_had_not_to_leave() {
    let mut world = Cluster::new(&Setup::new(2, 2));
    let vm = world.add_vm(2, 300 * MIB, 0);
    let definition = world.hosts[2].hypervisor.guests[&vm].vm.clone();
    world.define(0, &definition, Place::ShutOff);
    world.run(Duration::from_secs(10));
    let id = world.evacuate(1);
    world.run(Duration::from_secs(5));
    world.kill_host(2);
    world.run(Duration::from_secs(10));
    world.crash(3);
    world.start(3);
    world.run(Duration::from_secs(15));
    for host in [0, 1, 3] {
        assert_eq!(world.node(host).not_moved(id), Some(Default::default()), "{host}");
        assert!(seen(&world, host).done, "{host}: {:?}", seen(&world, host));
    }
}

#[test]
fn a_restarted_daemon_names_what_is_on_a_silent_host() {
    let mut world = under_way();
    world.add_vm(0, 3000 * MIB, 0);
    world.run(Duration::from_secs(3));
    world.kill_host(0);
    world.run(Duration::from_secs(3));
    world.crash(1);
    world.start(1);
    world.run(Duration::from_secs(15));
    let named = gone(&world, 1);
    assert!(named.contains(&("vm2".to_owned(), "a1".to_owned(), None)), "{named:?}");
    let view = seen(&world, 1);
    assert!(view.not_heard >= 1 && view.bytes_left >= 3000 * MIB, "{view:?}");
    // The others know it from that host itself.
    assert!(gone(&world, 2).is_empty());
}
