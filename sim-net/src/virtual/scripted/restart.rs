//! With a short battery, every consenting VM gets out, and as many as possible migrate live.

use std::time::Duration;

use lifeboat_protocol::{
    EvacuationId, VmId,
    command::Command,
    preflight::Verdict,
    restart::{Consent, Stopped},
    vm::RunState,
};
use lifeboat_units::{Rate, Span};

use super::{
    LIMIT, MIB,
    cluster::{Cluster, Setup},
    finish, warm,
};
use crate::{
    random::SplitMix,
    r#virtual::{
        Place, SECOND,
        scenario::{Protection, Restart},
    },
};

/// The usable part of the link, bytes per second.
const USABLE: u64 = 118_750_000;
const DEAF: u64 = 86_400;

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// 2+2 hosts, and a protected VM for each size in MiB.
fn fleet(sizes: &[u64], when: Consent, shutdown_s: u64) -> Cluster {
    let mut world = warm(&Setup { memory: 1 << 40, ..Setup::new(2, 2) }, 0);
    for (number, size) in sizes.iter().enumerate() {
        let id = world.add_vm(number % 2, size * MIB, 0);
        world.edit(id, |vm| vm.disk = 100 << 30);
        let (vm, to) = (format!("vm{}", number + 1), format!("b{}", number % 2 + 1));
        let (every, changes) = (Span(seconds(15)), Rate::from_bytes_per_sec(20_000));
        world.protect(&Protection { vm: vm.clone(), to, every, changes, seeded: true });
        world.allow_restart(&Restart {
            vm,
            when,
            shutdown: Span(seconds(shutdown_s)),
            failed_boots: 0,
            after: Vec::new(),
        });
    }
    world.run(seconds(3));
    world
}

/// Each of these takes 72 s to migrate live.
fn six(when: Consent, shutdown_s: u64) -> Cluster {
    fleet(&[8192; 6], when, shutdown_s)
}

fn set_battery(world: &mut Cluster, left_s: Option<u64>) {
    let ends = left_s.map(|left| (world.now + left * SECOND, true));
    for host in 0..world.sources {
        world.hosts[host].power_ends = ends;
        world.scenario.hosts[host].power = Some(Span::default());
    }
}

fn lose_mains(world: &mut Cluster, left_s: u64) -> EvacuationId {
    set_battery(world, Some(left_s));
    world.run(seconds(2));
    world.evacuate(2)
}

/// How each VM had stopped, once all run at the safe site. That must be before the battery ends.
fn outcomes(world: &mut Cluster, id: EvacuationId) -> Vec<Option<Stopped>> {
    let left = world.hosts[0].power_ends.map_or(LIMIT, |it| Duration::from_nanos(it.0 - world.now));
    world.run_until(left, "all run at the safe site", Cluster::all_safe);
    finish(world);
    world.run(seconds(15));
    world.vms.iter().map(|vm| world.node(3).restarted(id, *vm)).collect()
}

fn live(outcomes: &[Option<Stopped>]) -> usize {
    outcomes.iter().filter(|it| it.is_none()).count()
}

fn is(world: &Cluster, vm: VmId, host: usize, place: Place) -> bool {
    world.hosts[host].hypervisor.place(vm) == Some(place)
}

#[test]
fn the_highest_priorities_migrate_live_and_the_others_restart() {
    for (shutdown_s, stopped) in [(10, Stopped::Cleanly), (DEAF, Stopped::ByForce)] {
        let mut world = six(Consent::IfLate, shutdown_s);
        [3, 4].into_iter().for_each(|number| world.prioritise(world.vms[number], 90));
        let (id, restarted) = (lose_mains(&mut world, 200), Some(stopped));
        assert_eq!(
            outcomes(&mut world, id),
            [restarted, restarted, restarted, None, None, restarted]
        );
    }
}

/// Each VM needs the one before it, which is on the other host.
fn chain(size: u64, when: Consent, shutdown_s: u64) -> Cluster {
    let mut world = fleet(&[size; 3], when, shutdown_s);
    for number in [2, 3] {
        let (vm, after) = (format!("vm{number}"), vec![format!("vm{}", number - 1)]);
        let shutdown = Span(seconds(shutdown_s));
        world.allow_restart(&Restart { vm, when, shutdown, failed_boots: 0, after });
    }
    world.run(seconds(15));
    world
}

#[test]
fn a_guest_stops_only_after_those_that_need_it() {
    for (when, size) in [(Consent::Always, 1024), (Consent::IfLate, 100_000)] {
        let mut world = chain(size, when, 40);
        let (id, vms) = (lose_mains(&mut world, 400), world.vms.clone());
        for number in [2, 1] {
            let has_stopped = |it: &Cluster| !is(it, vms[number], number % 2, Place::Running);
            world.run_until(seconds(400), "the next guest is off", has_stopped);
            world.run(seconds(35));
            assert!(is(&world, vms[number - 1], (number - 1) % 2, Place::Running), "{when}");
        }
        assert_eq!(outcomes(&mut world, id), [Some(Stopped::Cleanly); 3]);
    }
}

#[test]
fn the_stop_order_gives_way_to_a_short_battery() {
    let mut world = chain(100_000, Consent::IfLate, 25);
    let id = lose_mains(&mut world, 60);
    assert_eq!(outcomes(&mut world, id), [Some(Stopped::Cleanly); 3]);
}

#[test]
fn with_ample_power_no_vm_restarts() {
    let mut world = six(Consent::IfLate, 10);
    let id = lose_mains(&mut world, 520);
    assert_eq!(live(&outcomes(&mut world, id)), 6);
}

#[test]
fn the_choice_follows_what_changes_midway() {
    let check = |change: fn(&mut Cluster)| {
        let mut world = six(Consent::IfLate, 10);
        let id = lose_mains(&mut world, 350);
        world.run(seconds(100));
        change(&mut world);
        live(&outcomes(&mut world, id))
    };
    assert_eq!(check(|_| ()), 4);
    assert_eq!(check(|world| world.scale_capacity(0.5)), 3);
    assert_eq!(check(|world| set_battery(world, Some(124))), 2);
    assert_eq!(check(|world| set_battery(world, Some(25))), 1, "a migration is abandoned");
    assert_eq!(check(|world| set_battery(world, None)), 6, "mains returns");
    let kill_initiator = |world: &mut Cluster| {
        world.crash(2);
        world.run(seconds(2));
        world.start(2);
    };
    assert_eq!(check(kill_initiator), 4);
}

#[test]
fn without_consent_waiting_vms_keep_their_recovery_points() {
    let mut world = six(Consent::Never, 10);
    lose_mains(&mut world, 200);
    for _ in 0..38 {
        world.run(seconds(5));
        let waiting =
            world.replicas.all.iter().filter(|one| world.home(one.vm).is_some_and(|it| it < 2));
        let oldest = waiting.filter_map(|one| one.recovery_point).min().unwrap();
        assert!(world.now - oldest <= 30 * SECOND, "{}", world.describe());
    }
}

#[test]
fn a_heavy_writer_does_not_starve_a_migration() {
    let took = |changes: u64, host: usize| {
        let mut world = fleet(&[4096], Consent::Never, 10);
        let (first, writer) = (world.vms[0], world.add_vm(host, 8192 * MIB, 0));
        world.prioritise(first, 90);
        world.edit(writer, |vm| vm.disk = 100 << 30);
        let (every, changes) = (Span(seconds(1)), Rate::from_bytes_per_sec(changes));
        world.protect(&Protection {
            vm: "vm2".into(),
            to: "b1".into(),
            every,
            changes,
            seeded: true,
        });
        world.run(seconds(5));
        world.evacuate(0);
        world.run_until(LIMIT, "it arrives", |world| world.home(first) == Some(2)).as_secs_f64()
    };
    for host in [0, 1] {
        let ratio = took(10 * USABLE, host) / took(0, host);
        assert!((1.02..1.2).contains(&ratio), "{ratio}");
    }
}

#[test]
fn before_the_handover_a_failure_or_a_cancel_leaves_the_guest_running_at_its_source() {
    let faults: [fn(&mut Cluster, EvacuationId); 3] = [
        |world, id| world.command(0, Command::Cancel { id, abort: false }),
        |world, _| [2, 3].into_iter().for_each(|host| world.kill_host(host)),
        |world, _| {
            world.crash(0);
            world.cut(&[0, 1], &[2, 3]);
            world.start(0);
        },
    ];
    let moments: [fn(&Cluster) -> bool; 3] = [
        |world| world.restarts.is_any_stopping_within(world.now, 5 * SECOND),
        |world| is(world, world.vms[0], 0, Place::ShutOff),
        |world| !world.moves.is_empty(),
    ];
    for (fault, moment) in faults.into_iter().flat_map(|it| moments.map(|moment| (it, moment))) {
        let mut world = fleet(&[1024], Consent::Always, 10);
        let (id, vm) = (world.evacuate(0), world.vms[0]);
        world.run_until(LIMIT, "the moment", moment);
        fault(&mut world, id);
        world.run_until(seconds(10), "it stops", |world| is(world, vm, 0, Place::ShutOff));
        world.run_until(seconds(90), "it boots", |world| is(world, vm, 0, Place::Running));
    }
}

/// One VM whose first boots at its destination fail.
pub(super) fn unbootable(failed_boots: u8) -> (Cluster, VmId) {
    let mut world = fleet(&[1024], Consent::Always, 1);
    let (vm, when, shutdown) = ("vm1".into(), Consent::Always, Span(seconds(1)));
    world.allow_restart(&Restart { vm, when, shutdown, failed_boots, after: Vec::new() });
    let vm = world.vms[0];
    // The next attempt may go to a host without its replica.
    world.edit(vm, |vm| vm.disk = 256 * MIB);
    (world, vm)
}

fn destination_of(world: &Cluster, vm: VmId) -> Option<usize> {
    (2..4).find(|host| is(world, vm, *host, Place::ShutOff))
}

#[test]
fn a_vm_that_cannot_boot_after_the_handover_runs_at_its_source_again() {
    let faults: [fn(&mut Cluster, usize); 4] = [
        |_, _| (),
        |world, _| world.crash(0),
        |world, to| world.crash(to),
        |world, to| [0, to].into_iter().for_each(|host| world.crash(host)),
    ];
    for (fault, wait_ms) in faults.into_iter().flat_map(|it| [2, 20, 300, 900].map(|ms| (it, ms))) {
        let (mut world, vm) = unbootable(2);
        let id = world.evacuate(0);
        world
            .run_until(LIMIT, "it is handed over", |it| it.hosts[0].hypervisor.place(vm).is_none());
        let to = destination_of(&world, vm).unwrap();
        let is_committed = |it: &Cluster| it.node(to).arrivals().get(vm).unwrap().committed;
        world.run_until(LIMIT, "it is committed", is_committed);
        world.run_until(seconds(20), "it is declined", |it| !is_committed(it));
        world.run(Duration::from_millis(wait_ms));
        fault(&mut world, to);
        let crashed = Vec::from_iter((0..4).filter(|host| world.hosts[*host].daemon.is_none()));
        crashed.iter().for_each(|host| world.start(*host));
        // A daemon that restarts while it still has the permit cannot know that the guest has not run. It keeps the VM.
        let may_stay = crashed.contains(&to) && wait_ms < 900;
        world.run_until(seconds(30), "it boots", |world| {
            is(world, vm, 0, Place::Running) || may_stay && is(world, vm, to, Place::Running)
        });
        if crashed.is_empty() {
            let failed = Vec::from_iter(world.node(0).failed_restarts(id));
            assert_eq!(
                failed,
                [(vm, "the destination could not start it: the hypervisor refuses")]
            );
        }
        finish(&mut world);
        assert!(world.home(vm) > Some(1));
    }
}

#[test]
fn a_vm_stays_at_its_destination_if_it_may_have_run_there_or_its_source_is_lost() {
    let faults: [fn(&mut Cluster, usize); 2] = [
        |world, _| world.kill_host(0),
        |world, to| {
            world.crash(to);
            world.start(to);
        },
    ];
    for fault in faults {
        let (mut world, vm) = unbootable(4);
        world.evacuate(0);
        world
            .run_until(LIMIT, "it is handed over", |it| it.hosts[0].hypervisor.place(vm).is_none());
        let to = destination_of(&world, vm).unwrap();
        world.run_until(LIMIT, "it is committed", |it| {
            it.node(to).arrivals().get(vm).unwrap().committed
        });
        world.run(Duration::from_millis(100));
        fault(&mut world, to);
        world.run_until(seconds(60), "it boots", |world| {
            assert_eq!(world.hosts[0].hypervisor.place(vm), None);
            is(world, vm, to, Place::Running)
        });
    }
}

#[test]
fn an_arrival_is_confirmed_only_once_it_is_in_the_journal() {
    let (mut world, vm) = unbootable(0);
    world.evacuate(0);
    world.run_until(LIMIT, "it runs there", |it| (2..4).any(|to| is(it, vm, to, Place::Running)));
    let (to, until) = (world.home(vm).unwrap(), world.now + 3 * SECOND);
    world.hosts[to].journal.full_until = until;
    world.run(seconds(2));
    assert!(
        world.node(to).arrivals().get(vm).is_none() && world.node(0).departures().get(vm).is_some()
    );
    finish(&mut world);
}

#[test]
fn a_guest_is_shut_down_only_after_a_recent_check() {
    let mut world = fleet(&[1024], Consent::Always, 1);
    let vm = world.vms[0];
    let pass = |world: &mut Cluster| {
        let mut verdict = Verdict::default();
        verdict.allows_restart = true;
        let (now, to) = (world.local(0), [2, 3].map(|host| world.hosts[host].id));
        world.hosts[0].daemon.as_mut().unwrap().checked(
            now,
            vm,
            to.map(|to| (to, verdict.clone())),
        );
    };
    pass(&mut world);
    world.run(seconds(20));
    world.evacuate(0);
    world.run(seconds(10));
    assert!(is(&world, vm, 0, Place::Running) && world.node(0).departures().get(vm).is_none());
    assert_eq!(world.node(0).checks_due(world.local(0)).len(), 1);
    pass(&mut world);
    finish(&mut world);
    assert!(world.home(vm) > Some(1));
}

#[test]
fn a_guest_that_an_administrator_pauses_meanwhile_keeps_its_memory() {
    let mut world = fleet(&[1024], Consent::Always, DEAF);
    let (id, vm) = (world.evacuate(0), world.vms[0]);
    world.run(seconds(10));
    world.edit(vm, |vm| vm.state = RunState::Paused);
    world.turn(0, vm, Place::Running, Place::Paused);
    world.run_until(seconds(240), "it has arrived", |world| {
        !world.node(0).outcomes_view(id).is_empty()
    });
    assert_eq!(world.node(0).restarted(id, vm), None);
}

/// The best choice migrates the smallest VMs live, for as long as the other VMs' changes leave time.
#[test]
fn of_fifty_vms_nearly_as_many_migrate_live_as_with_full_knowledge() {
    for seed in 1..=3 {
        let mut random = SplitMix::named(seed, "sizes");
        let mut sizes = Vec::from_iter((0..50).map(|_| 1024 << random.below(5)));
        let mut world = fleet(&sizes, Consent::IfLate, 20);
        let battery_s = sizes.iter().sum::<u64>() * MIB / 5 / USABLE;
        let id = lose_mains(&mut world, battery_s);
        let live = live(&outcomes(&mut world, id));
        sizes.sort_unstable();
        let bytes = battery_s * (USABLE - 50 * 20_000);
        let best =
            (1..50).filter(|count| sizes[..*count].iter().sum::<u64>() * MIB <= bytes).count();
        println!("seed {seed}: {live} live of at best {best}, in {battery_s} s");
        assert!(live * 10 >= best * 9, "{live} of {best}");
    }
}
