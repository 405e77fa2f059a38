use std::time::Duration;

use lifeboat_protocol::{
    failover::{Obstacle, Stage},
    leases::OptIn,
    vm::Copy,
};

use super::{
    super::{
        super::{
            actions::Action::{Boot, Evacuate, PowerCut, RestartDaemon},
            checks::{Mark, Rule},
            host::Name::{self, A1, A2, B1, C1},
            world::{Setup, TICK, World},
        },
        commands::Command::{Recover, Shared, StopDaemon, Unfence},
    },
    Fault::{self, *},
    Flaw, Terms,
    faults::Place::{self, A, Arbiter, B},
    lasting::Left,
    orders::{
        Change,
        Order::{self, *},
    },
};

const LEASED: OptIn =
    OptIn { max_data_loss: Duration::from_secs(60), uses_leases: true, reports_only: false };
const SHORT: Terms = Terms {
    lease: Duration::from_secs(6),
    watchdog: Duration::from_secs(2),
    choice: LEASED,
    has_fence_agents: false,
    more_vms: &[],
    flaw: None,
};
const DEFAULT: Terms =
    Terms { lease: Duration::from_secs(30), watchdog: Duration::from_secs(10), ..SHORT };
const FENCED: Terms =
    Terms { choice: OptIn { uses_leases: false, ..LEASED }, has_fence_agents: true, ..SHORT };

/// The VM runs on a1, and b1 could recover it.
fn world(terms: Terms) -> World {
    let setup = Setup { hosts: 4, standbys: 1, shares_disks: false };
    let mut world = World::with_leases(setup, terms, 1, true);
    assert!(world.await_arming(), "{:#?}", world.trace);
    world
}

fn lasting(fault: Fault) -> Order {
    Begin(fault, Duration::from_secs(3600))
}

impl World {
    /// Gives orders, which must be accepted, and lets so many seconds pass.
    fn give(&mut self, orders: &[Order], seconds: u64) {
        for order in orders {
            assert!(self.run_order(*order), "{order:?}: {:#?}", self.trace);
        }
        self.pass(Duration::from_secs(seconds));
    }

    #[track_caller]
    fn expect(&self, hosts: &[Name]) {
        assert_eq!((&self.running()[..], self.audit.broken()), (hosts, None), "{:#?}", self.trace);
    }

    #[track_caller]
    fn expect_undisturbed(&self) {
        self.expect(&[A1]);
        let is_stopped =
            [Mark::Killed, Mark::Reset, Mark::Fenced].iter().any(|it| self.has_mark(*it));
        assert!(!is_stopped, "{:#?}", self.trace);
    }

    fn has_mark(&self, mark: Mark) -> bool {
        self.audit.marks().contains(&mark)
    }
}

#[test]
fn a_vanished_site_is_recovered_within_a_minute() {
    let mut world = world(DEFAULT);
    world.give(&[LoseSite(A)], 50);
    world.expect(&[]);
    world.give(&[], 10);
    world.expect(&[B1]);
}

/// Site A is lost during a migration, which has taken so many seconds.
fn evacuate_and_vanish(armed: &World, to: Name, copy: Copy, seconds: u64) -> World {
    let mut world = armed.clone();
    assert!(world.run_order(Plain(Shared(Evacuate(to)))));
    for (copy, seconds) in [(Copy::Incoming, seconds), (copy, 0)] {
        let has_copy = |_| {
            let has_copy = world[to].domain == Some(copy);
            if !has_copy {
                world.step();
            }
            has_copy
        };
        assert!((0..500).any(has_copy));
        world.prolong_migration(Duration::from_secs(seconds));
    }
    world.give(&[LoseSite(A)], 60);
    world
}

#[test]
fn a_site_that_vanishes_during_an_evacuation_is_recovered_within_a_minute() {
    let armed = world(DEFAULT);
    for to in [B1, C1] {
        evacuate_and_vanish(&armed, to, Copy::Incoming, 0).expect(&[B1]);
        evacuate_and_vanish(&armed, to, Copy::Incoming, 3).expect(&[B1]);
        evacuate_and_vanish(&armed, to, Copy::Paused, 3).expect(&[to]);
    }
}

#[test]
fn a_destination_that_got_the_vm_before_any_promise_waits_for_an_operator() {
    let mut world = evacuate_and_vanish(&world(DEFAULT), C1, Copy::Paused, 0);
    world.expect(&[]);
    assert!(matches!(world.stage(C1), Some(Stage::Lost(Some(Obstacle::NoPromise(_))))));
    world.give(&[Plain(Recover(C1))], 10);
    world.expect(&[C1]);
}

#[test]
fn a_lost_host_is_recovered_through_fencing() {
    let armed = world(FENCED);
    for fault in [Plain(Shared(PowerCut(A1))), lasting(Hang(A1)), lasting(Unplugged(A1))] {
        let mut world = armed.clone();
        world.give(&[lasting(ArbiterDown), fault], 20);
        world.expect(&[B1]);
        assert!(world.has_mark(Mark::PoweredOff) && !world[A1].has_power);
    }
}

#[test]
fn an_isolated_site_is_not_fenced() {
    let mut world = world(FENCED);
    world.give(&[lasting(Isolated(A))], 40);
    world.expect_undisturbed();
}

#[test]
fn no_single_fault_outside_its_host_stops_the_vm() {
    let armed = world(Terms { has_fence_agents: true, ..SHORT });
    let links = Place::ALL.into_iter().flat_map(|one| Place::ALL.map(|other| (one, other)));
    let cuts = links.filter(|(one, other)| one != other).flat_map(|(one, other)| {
        [OneWay(one, other)]
            .into_iter()
            .chain(((one as u8) < other as u8).then_some(Cut(one, other)))
    });
    let others = [lasting(ArbiterDown), WipeArbiter, LoseSite(B), lasting(Isolated(B))];
    let daemons = [A1, B1].map(|it| Plain(StopDaemon(it)));
    for order in cuts.map(lasting).chain(others).chain(daemons) {
        let mut world = armed.clone();
        world.give(&[order], 25);
        world.expect_undisturbed();
    }
}

#[test]
fn an_isolated_site_stops_its_vm_and_starts_it_again_if_the_links_return_in_time() {
    let mut world = world(DEFAULT);
    world.give(&[lasting(Isolated(A))], 25);
    world.expect_undisturbed();
    world.give(&[], 7);
    world.expect(&[]);
    world.give(&[EndFaults], 15);
    world.expect(&[A1]);
}

#[test]
fn a_returning_site_starts_no_old_copy() {
    let armed = world(SHORT);
    for (loss, comeback) in [(LoseSite(A), BootSite(A)), (lasting(Isolated(A)), EndFaults)] {
        let mut world = armed.clone();
        world.give(&[loss], 20);
        world.expect(&[B1]);
        world.give(&[comeback], 20);
        world.expect(&[B1]);
        assert_eq!(world[A1].domain, None);
    }
}

#[test]
fn a_guest_that_cannot_be_stopped_ends_with_its_host() {
    let armed = world(SHORT);
    for fault in [Unkillable, Hang, GuardStall, GuardCrash] {
        let mut world = armed.clone();
        world.give(&[lasting(Isolated(A)), lasting(fault(A1))], 20);
        world.expect(&[B1]);
        assert!(world.has_mark(Mark::Reset));
    }
}

#[test]
fn too_old_data_waits_for_an_operator() {
    let mut world = world(SHORT);
    world.give(&[lasting(NoRounds)], 70);
    world.give(&[LoseSite(A)], 20);
    world.expect(&[]);
    assert!(matches!(world.stage(B1), Some(Stage::Lost(Some(Obstacle::DataTooOld(_))))));
    world.give(&[Plain(Recover(B1))], 5);
    world.expect(&[B1]);
}

#[test]
fn data_that_is_older_than_the_takers_boot_is_too_old() {
    let mut world = world(SHORT);
    world.give(&[lasting(NoRounds)], 70);
    // The other hosts repeat their promises to it only once in two leases.
    world.give(&[LoseSite(B), BootSite(B)], 15);
    let stage = world.stage(B1);
    assert!(matches!(stage, Some(Stage::Watching(Some(Obstacle::DataTooOld(_))))), "{stage:?}");
    world.give(&[LoseSite(A)], 20);
    world.expect(&[]);
}

#[test]
fn unfence_works_without_the_arbiter() {
    let mut world = world(SHORT);
    world.give(&[lasting(ArbiterDown), LoseSite(B)], 15);
    world.expect(&[]);
    world.give(&[Plain(Unfence(A1))], 10);
    world.expect(&[A1]);
    world.give(&[EndFaults, BootSite(B)], 20);
    world.expect(&[A1]);
}

#[test]
fn recover_works_without_the_arbiter() {
    let setup = Setup { hosts: 3, standbys: 2, shares_disks: false };
    let mut world = World::with_leases(setup, SHORT, 1, true);
    assert!(world.await_arming());
    world.give(&[lasting(ArbiterDown), LoseSite(A), LoseSite(Place::C)], 20);
    world.expect(&[]);
    world.give(&[Plain(Recover(B1))], 10);
    world.expect(&[B1]);
    world.give(&[], 40);
    world.expect(&[B1]);
}

#[test]
fn the_arbiter_is_replaced() {
    let armed = world(SHORT);
    for keeps_old in [false, true] {
        let mut world = armed.clone();
        world.give(&[Set(C1, Change::ReplaceArbiter { keeps_old })], 20);
        world.expect_undisturbed();
        world.give(&[LoseSite(A)], 20);
        world.expect(&[B1]);
    }
}

#[test]
fn the_takers_loss_long_after_the_arbiters_stops_nothing() {
    let mut world = world(SHORT);
    world.give(&[lasting(Isolated(Arbiter))], 40);
    world.give(&[LoseSite(B)], 20);
    world.expect_undisturbed();
}

#[test]
fn a_vm_that_is_paused_or_only_reports_is_left_alone() {
    let armed = world(Terms { has_fence_agents: true, ..SHORT });
    for change in [Change::Pause, Change::OptIn { uses_leases: true, reports_only: true }] {
        for fault in [Isolated(A), Unplugged(A1)] {
            let mut world = armed.clone();
            world.give(&[Set(A2, change)], 10);
            world.give(&[lasting(fault)], 25);
            world.expect_undisturbed();
            assert_eq!(world.has_mark(Mark::Reported), change != Change::Pause);
        }
    }
}

#[test]
fn a_rebooted_host_starts_its_vm_again() {
    let mut world = world(DEFAULT);
    world.give(&[Plain(Shared(PowerCut(A1))), Plain(Shared(Boot(A1)))], 10);
    world.expect(&[A1]);
}

#[test]
fn a_host_that_reboots_is_neither_fenced_nor_relieved_of_its_vm_until_it_is_overdue() {
    for terms in [SHORT, FENCED] {
        let mut world = world(terms);
        world.give(&[ShutDown { host: A1, is_reboot: true }], 170);
        world.expect(&[]);
        let mut overdue = world.clone();
        world.give(&[Plain(Shared(Boot(A1)))], 10);
        world.expect(&[A1]);
        overdue.give(&[], 40);
        overdue.expect(&[B1]);
    }
}

#[test]
fn the_loss_after_a_shutdown_ends_with_the_guest_and_not_with_the_last_host() {
    let mut world = world(SHORT);
    world.give(&[ShutDown { host: A1, is_reboot: true }], 150);
    world.give(&[LoseSite(A)], 60);
    world.expect(&[B1]);
}

#[test]
fn what_a_host_said_at_its_shutdown_ends_with_its_return() {
    let mut world = world(SHORT);
    world.give(&[ShutDown { host: A1, is_reboot: true }], 20);
    world.give(&[Plain(Shared(Boot(A1)))], 20);
    world.give(&[lasting(NoRounds)], 90);
    world.give(&[LoseSite(A)], 20);
    assert!(world.has_mark(Mark::TooOld), "{:#?}", world.trace);
}

#[test]
fn the_checks_find_planted_flaws() {
    let cases = [
        (Flaw::IgnoresMustStop, SHORT, lasting(Isolated(A)), Rule::TrueExcuses),
        (Flaw::DeadWatchdog, SHORT, lasting(Hang(A1)), Rule::TrueExcuses),
        (Flaw::FalseFenceAgent, FENCED, lasting(Unplugged(A1)), Rule::TrueExcuses),
        (Flaw::HidesDataAge, SHORT, LoseSite(A), Rule::BoundedLoss),
    ];
    for (flaw, terms, order, rule) in cases {
        let mut world = world(Terms { flaw: Some(flaw), ..terms });
        world.give(&[lasting(NoRounds)], if rule == Rule::BoundedLoss { 70 } else { 0 });
        world.give(&[order], 25);
        let broken = world.audit.broken().map(|(rule, _)| *rule);
        assert_eq!(broken, Some(rule), "{flaw:?}: {:#?}", world.trace);
    }
}

/// Site A is isolated for longer than a lease, and too briefly for a failover.
fn lapsed(terms: Terms) -> World {
    let mut world = world(terms);
    world.give(&[Begin(Isolated(A), Duration::from_secs(35))], 33);
    world.expect(&[]);
    world
}

#[test]
fn after_a_lapse_the_arbiter_alone_lets_the_vm_start_again() {
    let lapsed = lapsed(DEFAULT);
    for fault in [lasting(Cut(A, B)), LoseSite(B), Plain(StopDaemon(B1))] {
        for restarts in [&[][..], &[Plain(Shared(RestartDaemon(A1))), Begin(ArbiterDown, TICK)]] {
            let mut world = lapsed.clone();
            world.give(&[&[fault], restarts].concat(), 20);
            world.expect(&[A1]);
            assert!(world.has_mark(Mark::Resumed));
        }
    }
}

#[test]
fn after_a_lapse_an_arbiter_without_its_state_lets_nothing_start() {
    let mut world = lapsed(DEFAULT);
    world.give(&[LoseSite(B), WipeArbiter], 60);
    world.expect(&[]);
    world.give(&[BootSite(B)], 10);
    world.expect(&[A1]);
}

#[test]
fn a_host_that_was_excused_starts_nothing_when_only_the_arbiter_returns() {
    for (flaw, rule) in [(None, None), (Some(Flaw::ForgetsHolds), Some(Rule::OneInstance))] {
        let mut world = world(Terms { flaw, ..SHORT });
        world.give(&[Begin(Isolated(A), Duration::from_secs(21))], 20);
        world.expect(&[B1]);
        world.give(&[Begin(ArbiterDown, TICK), lasting(Cut(A, B)), lasting(Cut(A, Place::C))], 0);
        world.give(&[lasting(Cut(B, Arbiter))], 15);
        assert_eq!(world.audit.broken().map(|(it, _)| *it), rule, "{:#?}", world.trace);
    }
}

#[test]
fn a_host_that_boots_during_a_cut_polls_through_the_arbiter() {
    let mut world = world(DEFAULT);
    world.give(&[lasting(Cut(A, B)), LoseSite(A), BootSite(A)], 20);
    world.expect(&[A1]);
}

#[test]
fn a_vm_that_has_been_unarmed_for_a_few_leases_outlasts_an_isolation() {
    let armed = world(SHORT);
    let causes: [&[Order]; 5] = [
        &[Plain(StopDaemon(C1))],
        &[Plain(Shared(PowerCut(A2))), LoseSite(B), BootSite(B)],
        &[lasting(Cut(A, B))],
        &[lasting(Cut(B, Arbiter))],
        &[LoseSite(B)],
    ];
    for cause in causes {
        let mut world = armed.clone();
        world.give(cause, 36);
        assert_ne!(world.stage(B1), Some(Stage::Watching(None)), "{cause:?}");
        world.give(&[lasting(Isolated(A))], 30);
        world.expect_undisturbed();
        world.give(&[Heal, LoseSite(A)], 20);
        world.expect(&[B1]);
    }
}

#[test]
fn the_checks_of_lasting_faults_find_planted_flaws() {
    let cut = Some(Left::Link(A, B));
    let cases: [(_, &[Order], _, _); 3] = [
        (Flaw::DeclaresNoIntent, &[], None, Rule::ArmedIsRecovered),
        (Flaw::LosesReleases, &[Plain(StopDaemon(C1))], None, Rule::NoNeedlessLease),
        (Flaw::LosesMessages, &[LoseSite(A)], cut, Rule::RunsWithOneFault),
    ];
    for (flaw, orders, left, rule) in cases {
        for flaw in [None, Some(flaw)] {
            let mut world = world(Terms { flaw, ..SHORT });
            world.give(orders, 0);
            world.examine(left, true);
            let broken = world.audit.broken().map(|(rule, _)| *rule);
            assert_eq!(broken, flaw.map(|_| rule), "{flaw:?}: {:#?}", world.trace);
        }
    }
}

#[test]
fn what_a_host_said_at_its_shutdown_ends_with_its_poll_through_the_arbiter() {
    // A second host of site A would disarm the VM by itself.
    let setup = Setup { hosts: 3, standbys: 1, shares_disks: false };
    let mut world = World::with_leases(setup, SHORT, 1, true);
    assert!(world.await_arming());
    world.give(&[ShutDown { host: A1, is_reboot: true }, lasting(Cut(A, B))], 5);
    world.give(&[Plain(Shared(Boot(A1)))], 90);
    world.expect(&[A1]);
    assert!(matches!(world.stage(B1), Some(Stage::Watching(Some(Obstacle::DataTooOld(_))))));
    world.give(&[LoseSite(A)], 250);
    world.expect(&[]);
}

#[test]
fn a_hold_ends_if_another_host_reaches_the_owner() {
    let mut world = world(SHORT);
    world.give(&[LoseSite(A), lasting(Cut(A, B))], 0);
    world.pass_until(Duration::from_secs(20), |it| {
        it.stage(B1).is_some_and(|it| matches!(it, Stage::Ready(_)))
    });
    world.give(&[Plain(Shared(RestartDaemon(B1))), BootSite(A)], 60);
    assert_eq!((world.running().len(), world.audit.broken()), (1, None), "{:#?}", world.trace);
}
