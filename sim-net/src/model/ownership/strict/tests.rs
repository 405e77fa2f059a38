use std::{collections::BTreeSet, time::Duration};

use lifeboat_protocol::{ownership::Fence, vm::Copy};

use super::{
    super::{
        actions::Action::{
            Boot, Evacuate, Isolate, PowerCut, Reconnect, Restart, RestartDaemon, RestartInVain,
            Round, Settle, Step,
        },
        checks::{Mark, Rule},
        host::Name::{self, A1, A2, B1, C1},
        world::{Setup, World},
    },
    Options,
    commands::Command::{self, *},
    walk::Lasting,
};
use crate::advice::Advice;

fn world(standbys: usize, shares_disks: bool, options: Options) -> World {
    let mut world = World::strict_world(Setup { hosts: 4, standbys, shares_disks }, options, true);
    world.apply(Settle);
    world
}

impl World {
    /// Gives each command, which must be accepted, and waits for its effects.
    fn play(&mut self, commands: &[Command]) {
        for command in commands {
            assert!(self.run_command(*command), "{command:?}: {:#?}", self.trace);
            self.apply(Settle);
            assert_eq!(self.audit.broken(), None, "{:#?}", self.trace);
        }
    }

    fn evacuate_to(&mut self, host: Name) {
        self.play(&[Shared(Evacuate(host))]);
        self.cancel_evacuations();
        self.apply(Settle);
        self.expect_at(&[host]);
    }

    fn expect_at(&self, hosts: &[Name]) {
        assert_eq!(self.running(), hosts, "{:#?}", self.trace);
    }
}

#[test]
fn a_vm_that_is_defined_again_at_its_source_does_not_start_even_without_the_daemon() {
    let mut world = world(0, true, Options::default());
    world.evacuate_to(B1);
    world.play(&[Stop { host: B1, is_transient: false }, Redefine(A1), StopDaemon(A1), Start(A1)]);
    world.expect_at(&[]);
    assert_eq!(world[A1].gate.published, Some(Some(Fence::Away("b1".into()))));
    world.play(&[Start(B1)]);
    world.expect_at(&[B1]);
}

#[test]
fn a_vm_that_was_never_moved_starts_without_a_peer() {
    let mut world = world(0, false, Options::default());
    world.play(&[Shared(Isolate(A1)), Shared(PowerCut(A1)), Shared(Boot(A1))]);
    world.expect_at(&[A1]);
}

#[test]
fn a_recovered_vm_that_is_unfenced_after_a_boot_still_has_a_home_to_return_to() {
    let mut world = world(1, false, Options::default());
    world.play(&[Shared(Round), Shared(PowerCut(A1)), Shared(Settle), Recover(B1), Shared(Settle)]);
    world.play(&[Shared(PowerCut(B1)), Shared(Boot(B1)), Shared(Settle)]);
    world.expect_at(&[]);
    world.play(&[Unfence(B1), Shared(Settle)]);
    world.expect_at(&[B1]);
    assert!(world[B1].asks(|node| node.recovered_from(world.vm()) == Some("a1")));
}

/// The VM is held after a boot. Its hold ends, and its host refuses to start it.
fn world_with_a_failed_start() -> World {
    let mut world = world(1, false, Options::default());
    world.play(&[Shared(Round), Shared(Isolate(A1)), Shared(PowerCut(A1)), Shared(Boot(A1))]);
    world[A1].refuses_boots = true;
    world.play(&[Shared(Reconnect)]);
    world.expect_at(&[]);
    assert_eq!(world.named(), [Advice::Start].into());
    world
}

#[test]
fn a_held_vm_starts_after_a_brief_failure() {
    let mut world = world_with_a_failed_start();
    world[A1].refuses_boots = false;
    world.pass(Duration::from_secs(15));
    world.expect_at(&[A1]);
    assert_eq!(world.named(), [].into());
}

#[test]
fn a_held_vm_that_keeps_failing_stays_in_status_and_is_left_to_its_administrator() {
    let mut world = world_with_a_failed_start();
    world.play(&[Shared(RestartDaemon(A1))]);
    world.pass(Duration::from_secs(90));
    world[A1].refuses_boots = false;
    world.pass(Duration::from_secs(90));
    world.expect_at(&[]);
    assert_eq!(world.named(), [Advice::Start].into());
    world.play(&[Start(A1)]);
    world.expect_at(&[A1]);
    world.play(&[Stop { host: A1, is_transient: false }]);
    assert_eq!(world.named(), [].into());
}

#[test]
fn an_evacuated_vm_does_not_wait_for_its_lost_source() {
    let mut world = world(0, false, Options::default());
    world.evacuate_to(B1);
    world.play(&[
        Shared(PowerCut(A1)),
        Shared(Isolate(B1)),
        Shared(PowerCut(B1)),
        Shared(Boot(B1)),
    ]);
    if world.running().is_empty() {
        world.play(&[Start(B1)]);
    }
    world.expect_at(&[B1]);
}

#[test]
fn a_protected_vm_reboots_and_moves_within_its_site_during_a_wan_cut() {
    let mut world = world(2, false, Options::default());
    world.play(&[Shared(Round), Shared(Isolate(B1)), Shared(Isolate(C1))]);
    world.play(&[Stop { host: A1, is_transient: false }, Start(A1)]);
    world.expect_at(&[A1]);
    world.play(&[VirshMigrate { to: A2, undefines: false, ticks: 1 }]);
    world.expect_at(&[A2]);
    world.play(&[Start(A1)]);
    world.expect_at(&[A2]);
    world.play(&[MoveCold(A1)]);
    world.expect_at(&[A1]);
}

#[test]
fn a_stopped_vm_does_not_start_from_the_disk_that_it_left_behind() {
    let mut world = world(1, false, Options::default());
    world.play(&[VirshMigrate { to: A2, undefines: false, ticks: 1 }]);
    world.play(&[Stop { host: A2, is_transient: false }, Start(A1)]);
    world.expect_at(&[]);
    assert!(world.audit.marks().contains(&Mark::StartRefused));
}

#[test]
fn a_manager_fails_over_only_where_its_fencing_is_trusted() {
    for (has_manager, running) in [(false, &[][..]), (true, &[A2])] {
        let mut world = world(1, true, Options { has_manager, ..Options::default() });
        world.play(&[Shared(PowerCut(A1)), Redefine(A2)]);
        world.expect_at(running);
    }
}

#[test]
fn a_host_that_joins_unseen_gets_a_protected_vm_only_once_the_standby_knows_it() {
    let mut world = world(1, false, Options { has_newcomer: true, ..Options::default() });
    world.play(&[Shared(Round), Shared(Isolate(B1)), Join(A2)]);
    world.play(&[VirshMigrate { to: A2, undefines: true, ticks: 1 }]);
    (0..4).for_each(|_| _ = world.apply(Settle));
    world.expect_at(&[A1]);
    world.play(&[Shared(Reconnect), VirshMigrate { to: A2, undefines: true, ticks: 1 }]);
    world.expect_at(&[A2]);
}

#[test]
fn the_checks_find_a_start_that_has_bypassed_the_hook() {
    for (stops, rule) in [(false, Rule::OneInstance), (true, Rule::NoOutdatedStart)] {
        let mut world = world(0, false, Options::default());
        world.evacuate_to(B1);
        if stops {
            world.play(&[Stop { host: B1, is_transient: false }]);
        }
        world.set_domain(A1, Some(Copy::ShutOff));
        world.run_guest(A1);
        assert_eq!(world.audit.broken().map(|(rule, _)| *rule), Some(rule));
    }
}

#[test]
fn the_paused_remainder_of_a_post_copy_migration_is_no_second_owner() {
    let mut world = world(0, false, Options::default());
    world.evacuate_to(B1);
    world.set_domain(A1, Some(Copy::Paused));
    world.play(&[Shared(Round), Shared(Round)]);
    assert_eq!(world[A1].owners(), [B1], "{:#?}", world.trace);
}

#[test]
fn the_source_of_a_long_virsh_migration_is_no_second_owner_while_its_list_lags() {
    let mut world = world(1, false, Options::default());
    assert!(world.run_command(VirshMigrate { to: A2, undefines: false, ticks: 20 }));
    world[A1].misreported = Some(Some(Copy::Running));
    while !world[A2].runs() || !world[A1].owners().contains(&A2) {
        assert!(!world.is_at_rest(), "{:#?}", world.trace);
        world.step();
    }
    world.list(A1);
    world[A1].misreported = None;
    world.apply(Settle);
    assert_eq!(world[A1].owners(), [A2], "{:#?}", world.trace);
    assert!(!world[A1].has_alarmed && !world[A2].has_alarmed);
}

#[test]
fn a_vm_migrates_to_the_host_whose_instance_was_rejected() {
    let mut world = world(1, false, Options { is_careless: true, ..Options::default() });
    world.play(&[Shared(Round), Shared(PowerCut(A1)), Recover(B1), Shared(PowerCut(B1))]);
    world.play(&[Shared(Isolate(A1)), Shared(Boot(A1)), Unfence(A1)]);
    world.play(&[Shared(Reconnect), Shared(Boot(B1)), Resolve(A1)]);
    world.evacuate_to(B1);
}

/// Gives the command at each step of a cold move in turn. Returns the rules that this breaks.
fn during(moving: Command, command: Command) -> BTreeSet<Rule> {
    let mut world = world(1, false, Options::default());
    world.trace = None;
    assert!(world.run_command(moving));
    let mut broken = BTreeSet::new();
    let mut has_stopped = false;
    while !has_stopped || world.running().is_empty() {
        has_stopped |= world.running().is_empty();
        world.apply(Step);
        let mut copy = world.clone();
        if copy.run_command(command) {
            copy.apply(Settle);
            copy.run_command(Heal);
            broken.extend(copy.audit.broken().map(|(rule, _)| *rule));
        }
    }
    broken
}

#[test]
fn a_start_or_a_crash_between_any_two_jobs_breaks_no_rule() {
    for command in [Start(A1), Start(B1), Shared(RestartDaemon(A1)), Shared(PowerCut(A1))] {
        for moving in [Shared(Restart(B1)), Shared(RestartInVain(B1)), MoveCold(A2)] {
            assert_eq!(during(moving, command), [].into(), "{command:?}");
        }
    }
}

#[test]
fn the_checks_find_a_gate_that_lists_its_marks_before_it_publishes_its_fences() {
    let mut walks = (0..5000).map(|seed| super::walk::walk_with(seed, false, Lasting::Once, true));
    let broken = walks.find_map(|it| it.broken);
    assert_eq!(broken.map(|(rule, _)| rule), Some(Rule::FollowsSpecification));
}

#[test]
fn the_checks_find_a_paused_copy_for_which_no_command_is_named() {
    let mut world = world(0, false, Options::default());
    world.set_domain(A1, Some(Copy::Paused));
    world.check_not_stuck();
    assert_eq!(world.audit.broken().map(|(rule, _)| *rule), Some(Rule::NotStuckSilently));
}

#[test]
fn a_copy_that_a_migration_has_left_paused_is_named_with_its_command() {
    let mut world = world(1, false, Options::default());
    world.set_domain(C1, Some(Copy::Paused));
    world.check_not_stuck();
    assert_eq!(world.audit.broken(), None, "{:#?}", world.trace);
    assert!(world.named().contains(&crate::advice::Advice::Destroy), "{:#?}", world.trace);
}

#[test]
fn nobody_is_advised_to_destroy_the_source_of_a_post_copy_migration() {
    let mut world = world(0, false, Options::default());
    world.evacuate_to(B1);
    world.set_domain(A1, Some(Copy::Switching));
    world.pass(crate::advice::NAMED_WITHIN);
    assert!(!world.named().contains(&crate::advice::Advice::Destroy), "{:#?}", world.trace);
}

#[test]
fn a_reservation_beside_an_old_definition_ends_when_its_source_is_declared_dead() {
    let mut world = world(1, false, Options::default());
    assert!(world.run_command(Shared(Evacuate(C1))));
    assert!((0..500).any(|_| world.apply(Step) && world[C1].prepared.is_some()));
    world.set_domain(C1, Some(Copy::ShutOff));
    world.play(&[Shared(PowerCut(A1)), Shared(PowerCut(A2))]);
    world.pass(crate::advice::NAMED_WITHIN);
    assert!(world[C1].is_migrating(), "{:#?}", world.trace);
    world.play(&[DeclareDead(C1)]);
    assert!(!world[C1].is_migrating() && world[C1].is_shut_off(), "{:#?}", world.trace);
}

#[test]
fn a_recovery_of_several_vms_keeps_their_boot_order() {
    let mut world = world(1, false, Options { more_vms: &[A1, A1], ..Options::default() });
    world.play(&[Shared(Round), Shared(PowerCut(A1))]);
    assert!(world.run_command(RecoverAll(B1)));
    let mut booted = Vec::new();
    for _ in 0..3 {
        let runs = |world: &World| Vec::from_iter(world[B1].vms.those(|it| it.runs()));
        world.pass_until(crate::advice::NAMED_WITHIN, |it| runs(it).len() > booted.len());
        booted.extend(runs(&world).into_iter().find(|it| !booted.contains(it)));
    }
    assert!(booted.iter().eq(world.vms().iter().rev()), "{:#?}", world.trace);
    assert_eq!(world.audit.broken(), None);
}

/// Lets these faults and commands follow each step of a handover to b1 in turn. Some are refused at some steps.
fn check_at_each_step(moving: Command, sequence: &[Command]) {
    let mut world = world(1, false, Options { is_careless: true, ..Options::default() });
    world.play(&[Shared(Round)]);
    assert!(world.run_command(moving));
    let mut steps = 0;
    while !world.is_at_rest() {
        world.apply(Step);
        if world[B1].domain.is_none() || !world[A1].is_migrating() {
            continue;
        }
        steps += 1;
        let mut copy = world.clone();
        for command in sequence {
            copy.run_command(*command);
            copy.apply(Settle);
        }
        copy.in_copy(World::check_not_stuck);
        copy.run_command(Heal);
        let end = copy.trace.iter().flatten().filter(|it| !it.contains(" stores "));
        assert_eq!(
            copy.audit.broken(),
            None,
            "{moving:?} {sequence:?}: {:#?}",
            Vec::from_iter(end)
        );
    }
    assert!(steps >= 5, "{moving:?} has only {steps} steps");
}

#[test]
fn several_faults_during_a_handover_leave_no_vm_stuck() {
    let (off, on) = (|host| Shared(PowerCut(host)), |host| Shared(Boot(host)));
    let stop = Stop { host: B1, is_transient: false };
    let back = VirshMigrate { to: A1, undefines: true, ticks: 1 };
    let sequences: [&[Command]; 10] = [
        &[off(A1), Remove(A1)],
        &[off(B1), Remove(B1)],
        &[off(A1), off(B1), on(B1)],
        &[Shared(Isolate(B1)), stop, Shared(Reconnect), off(A1), on(A1)],
        &[off(A1), off(C1), DeclareDead(B1)],
        &[off(B1), off(C1), DeclareDead(A1)],
        &[off(A1), Recover(B1), on(A1), off(B1), Reinstall(B1)],
        &[off(A1), Reinstall(A1), StopDaemon(B1), back],
        &[Shared(Isolate(B1)), Unfence(A1), Shared(Reconnect)],
        &[Shared(Isolate(B1)), Unfence(A1), Recover(B1), off(A1), Shared(Reconnect), Reinstall(A1)],
    ];
    for sequence in sequences {
        check_at_each_step(Shared(Evacuate(B1)), sequence);
        check_at_each_step(Shared(Restart(B1)), sequence);
    }
}
