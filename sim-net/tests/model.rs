//! Small worlds of the protocol, searched whole; and bugs put back around the shipped code, each of
//! which the search must see. `lifeboat-model` searches larger ones.

use lifeboat_sim_net::model::{
    Report, Size, handover, names, ownership, run, search, tested, tokens,
};

/// What was searched is shown with `--nocapture`.
fn searched(name: &str) -> Report {
    let report = run(name, tested(name), 1).expect("a model of the catalogue");
    println!("{report}");
    report
}

/// Nothing is broken, in a world that may be too small to reach everything.
fn nothing_broken(name: &str) {
    let report = searched(name);
    assert!(report.broken().next().is_none(), "{report}");
    assert!(report.unique > 50, "hardly anything was searched: {report}");
}

/// Whether a model of the tokens is searched in its smallest size.
fn is_small(name: &&str) -> bool {
    name.starts_with("tokens") && tested(name) == Size::Small
}

#[test]
fn tokens_are_conserved_and_everything_is_reached() {
    for name in names().filter(|name| name.starts_with("tokens") && !is_small(name)) {
        let report = searched(name);
        assert!(report.holds(), "{report}");
    }
}

#[test]
fn tokens_are_conserved_where_two_issuers_restart() {
    names().filter(is_small).for_each(nothing_broken);
}

const QUICK_HANDOVERS: [&str; 2] = ["handover", "handover-cut"];

#[test]
fn a_handover_loses_nothing_and_doubles_nothing() {
    QUICK_HANDOVERS.into_iter().for_each(nothing_broken);
}

#[test]
#[ignore = "takes over ten minutes; a long group of tests/run has it"]
fn a_handover_loses_nothing_and_doubles_nothing_under_other_faults() {
    let is_covered = |name: &str| QUICK_HANDOVERS.contains(&name) || name == "handover-restarted";
    names()
        .filter(|name| name.starts_with("handover") && !is_covered(name))
        .for_each(nothing_broken);
}

/// A destination that dies before its commit is durable, and then hears a source that answers a
/// repeated `Reserved` with `SourceKept` although it gave the VM away, destroys the only copy.
#[test]
fn a_handover_survives_a_daemon_that_dies() {
    nothing_broken("handover-restarted");
}

#[test]
fn everything_is_reached_with_one_sender_and_one_issuer() {
    let mut bounds = tokens::Bounds::new(1, 1);
    (bounds.sender_crashes, bounds.issuer_crashes) = (1, 1);
    let report = search("1x1", tokens::Tokens::new(bounds, tokens::Planted::Nothing), 2);
    assert!(report.holds(), "{report}");
}

/// The other issuer may go on for a while by what the former life echoed, and hear the new one without being
/// heard by it.
#[test]
fn a_restarted_issuer_takes_nothing_over_while_the_other_one_may_issue() {
    let mut bounds = tokens::Bounds::new(1, 2);
    (bounds.wants, bounds.issuer_crashes) = (0, 1);
    (bounds.cuts, bounds.mutual_silence) = (3, 2);
    (bounds.losses, bounds.ticks) = (Some(0), Some(5));
    let model = tokens::Tokens::new(bounds, tokens::Planted::Nothing);
    let report = search("1x2-restarted-one-way", model, 2);
    assert!(report.broken().next().is_none(), "{report}");
}

#[test]
fn a_model_that_does_not_exist_is_refused() {
    assert!(run("nonsense", Size::Small, 1).is_err());
}

fn tokens_with(bounds: tokens::Bounds, planted: tokens::Planted) -> Report {
    search("planted", tokens::Tokens::new(bounds, planted), 1)
}

fn seen(report: &Report, property: &str) {
    let found = report.broken().any(|verdict| verdict.property.starts_with(property));
    assert!(found, "the bug was not seen by {property:?}: {report}");
}

#[test]
fn planted_lease_counted_from_receipt() {
    let report = tokens_with(tokens::Bounds::new(2, 1), tokens::Planted::LeaseFromReceipt);
    seen(&report, "nothing is used a lease after");
}

#[test]
fn planted_lowered_grant_given_on_before_it_is_confirmed() {
    let report = tokens_with(tokens::Bounds::new(2, 1), tokens::Planted::LoweredBeforeConfirmed);
    seen(&report, "what is used is in its issuer's book");
}

#[test]
fn planted_slice_taken_over_without_waiting() {
    let mut bounds = tokens::Bounds::new(1, 2);
    (bounds.wants, bounds.issuer_crashes, bounds.losses) = (0, 1, Some(0));
    let report = tokens_with(bounds, tokens::Planted::TakenOverAtOnce);
    seen(&report, "a slice changes hands only");
}

#[test]
fn planted_restarted_issuer_grants_at_once() {
    let mut bounds = tokens::Bounds::new(2, 1);
    (bounds.issuer_crashes, bounds.urgent) = (1, 1);
    let report = tokens_with(bounds, tokens::Planted::RestartedGrantsAtOnce);
    seen(&report, "conservation");
}

#[test]
fn planted_answer_to_a_former_life() {
    let mut bounds = tokens::Bounds::new(1, 1);
    (bounds.wants, bounds.sender_crashes) = (0, 1);
    let report = tokens_with(bounds, tokens::Planted::FormerLifeAnswered);
    seen(&report, "nothing is used a lease after");
}

#[test]
fn planted_lease_handed_on_and_kept() {
    let mut bounds = tokens::Bounds::new(2, 1);
    (bounds.wants, bounds.hand_ons) = (0, 1);
    let report = tokens_with(bounds, tokens::Planted::HandedOnAndKept);
    seen(&report, "conservation");
}

#[test]
fn planted_lease_handed_on_counted_from_receipt() {
    let mut bounds = tokens::Bounds::new(2, 1);
    (bounds.wants, bounds.hand_ons) = (0, 1);
    let report = tokens_with(bounds, tokens::Planted::HandedOnFromReceipt);
    seen(&report, "nothing is used a lease after");
}

const ONE_DEATH: handover::Bounds = handover::Bounds {
    pauses: 1,
    long_pauses: 0,
    crashes: 0,
    deaths: 1,
    breaks: 0,
    lost_jobs: 0,
    cuts: 0,
    cold_starts: 0,
    process_deaths: 0,
    reports_exits: false,
    arrivals: 1,
    stale_looks: false,
};

fn handover_with(planted: handover::Planted) -> Report {
    search("planted", handover::Handover::new(ONE_DEATH, planted), 1)
}

/// A person takes a silent destination for dead and starts the VM cold elsewhere.
fn declared_with(planted: handover::Planted) -> Report {
    let bounds = handover::Bounds {
        pauses: 0,
        long_pauses: 1,
        crashes: 1,
        deaths: 0,
        cold_starts: 1,
        ..ONE_DEATH
    };
    search("planted", handover::Handover::new(bounds, planted), 1)
}

#[test]
fn planted_destination_resumes_without_commit() {
    let report = handover_with(handover::Planted::ResumesWithoutCommit);
    seen(&report, "it runs at its destination only after");
}

#[test]
fn planted_silence_of_a_dead_source_taken_for_its_commit() {
    let report = handover_with(handover::Planted::SilenceIsCommit);
    seen(&report, "it runs at its destination only after");
}

#[test]
fn planted_silence_of_a_dead_source_taken_for_keeping() {
    let report = handover_with(handover::Planted::SilenceIsKept);
    seen(&report, "never no copy");
}

#[test]
fn planted_lost_reply_taken_for_a_failure() {
    let report = handover_with(handover::Planted::LostReplyIsFailure);
    seen(&report, "never two running");
}

#[test]
fn planted_commit_from_before_the_word_believed() {
    let report = declared_with(handover::Planted::OldCommitBelieved);
    seen(&report, "never two running");
}

#[test]
fn planted_commit_of_a_former_life_believed() {
    let report = declared_with(handover::Planted::FormerCommitBelieved);
    seen(&report, "never two running");
}

fn ownership_models_hold(prefix: &str) {
    let reports =
        Vec::from_iter(ownership::names().filter(|it| it.starts_with(prefix)).map(searched));
    assert_eq!(reports.len(), 16);
    for report in reports {
        assert!(report.holds(), "{report}");
    }
}

#[test]
fn a_vm_has_one_owner_on_three_sites() {
    ownership_models_hold("permits-");
}

#[test]
#[ignore = "only until a cluster has converted; a long group of tests/run has it"]
fn a_vm_has_one_owner_under_the_rules_of_0_2_0() {
    ownership_models_hold("ownership-");
}

#[test]
fn planted_faults_of_recovery_and_fencing() {
    use ownership::{Planted::*, Rule::*};
    for (bug, model, rule) in [
        (RemovedHostStarts, "membership", OneInstance),
        (MovedVmNotHeld, "virsh", OneInstance),
        (ReplayIgnoresOthers, "replay", OneInstance),
        (UnfenceUnrecorded, "unfence", OneInstance),
        (SilenceIgnored, "two-recoveries", OneInstance),
        (ChoiceIgnored, "wrong-confirmation", NothingStopped),
        (RecoveryIsArrival, "handover", TruthfulReport),
        (DivergedDiskReused, "handover", WritesKept),
        (RemovedHostUnknown, "membership", RunsAgain),
        (LocalDeviceHeld, "unprotected", NoNeedlessHold),
        (RepeatDoesNotBoot, "failed-recovery", RunsAgain),
        (PartialRecoveryWithdrawn, "failed-recovery", OneInstance),
        (UndecodableIsConsent, "unreadable", OneInstance),
        (DamageSkipped, "unreadable", OneInstance),
    ] {
        println!("{bug:?}");
        let report = ownership::run(&format!("ownership-{model}"), Size::Small, Some(bug), 1);
        seen(&report.expect("a model of the catalogue"), rule.text());
    }
}

#[test]
fn an_ownership_walk_replays_from_its_seed() {
    let walk = ownership::walk(1, true);
    assert_eq!(walk, ownership::walk(1, true));
    assert_ne!(walk.trace, ownership::walk(2, true).trace);
}

/// In these a former source kept a recovered VM off, replaced its replica, or undefined it after its return.
#[test]
fn ownership_walks_with_left_over_copies_hold() {
    for seed in [181, 322, 404, 450, 515, 784, 1041] {
        let walk = ownership::walk_with(seed, false, 0);
        assert!(walk.broken.is_none() && !walk.has_panicked, "seed {seed}: {:?}", walk.broken);
    }
}

/// In these an `unfence` was unknown to the owner, two instances were no conflict, or a recovery had no way forward.
#[test]
fn ownership_walks_with_unknown_or_stuck_claims_hold() {
    for seed in
        [240, 480, 881, 945, 975, 1563, 1868, 2277, 2532, 3330, 4132, 4984].map(|it| 100_000 + it)
    {
        let walk = ownership::walk_with(seed, false, 0);
        assert!(walk.broken.is_none() && !walk.has_panicked, "seed {seed}: {:?}", walk.broken);
    }
}

/// In these a conflict was forgotten, a removed host resolved one, or a recovery overlooked a migration's destination.
#[test]
fn ownership_walks_with_unguarded_vms_and_removed_hosts_hold() {
    assert_walks_hold(&[106_343, 106_399, 106_588, 107_099, 107_484, 107_800]);
}

#[test]
fn ownership_walks_with_a_vm_on_a_removed_host_hold() {
    assert_walks_hold(&[121_751, 121_814, 125_499]);
}

#[test]
fn a_definition_that_was_left_behind_does_not_start_beside_a_vm_that_has_just_moved() {
    assert_walks_hold(&[125_200, 125_721, 126_721]);
}

/// In these a former witness did not ask after its boot, an old arrival kept a recovered VM off, an outdated copy took
/// over, or `resolve` stopped an instance that the operator did not know of.
#[test]
fn ownership_walks_with_claims_that_had_not_spread_hold() {
    assert_walks_hold(&[133_593, 137_181, 138_223, 138_821]);
}

/// In the first, a source was unfenced although its silent destination would start the VM without asking.
/// In the others, what `virsh migrate` had left behind was in the way of a recovery, or passed for an arrival.
#[test]
fn ownership_walks_with_the_remains_of_a_migration_hold() {
    assert_walks_hold(&[149_781, 146_679, 147_615, 148_136, 152_887]);
}

#[test]
fn an_old_arrival_gives_way_when_the_vm_was_recovered_onto_its_source() {
    assert_walks_hold(&[140_915, 142_516]);
}

/// In the first, `resolve` kept a host that no longer had the VM. In the second, a later migration to the same
/// destination passed for an abandoned one. In the third, the autostart of a leftover definition must stay off.
#[test]
fn ownership_walks_with_a_vm_that_has_moved_again_hold() {
    assert_walks_hold(&[157_016, 158_934, 157_059]);
}

#[test]
fn a_lost_host_that_returns_during_the_recovered_vms_migration_is_displaced() {
    let walk = ownership::walk(156_743, true);
    assert!(walk.broken.is_none() && !walk.has_panicked, "{:?}", walk.broken);
    let first = walk.trace.iter().find(|line| line.ends_with("Some(Displaced)"));
    assert!(first.is_some_and(|line| line.contains("C1")), "{first:?}");
}

/// In the first, a recovery waited for ever behind an old departure. In the second, a host that failed during the
/// recovery kept its definition, and started it later.
#[test]
fn a_recovery_ends_what_it_replaces() {
    assert_walks_hold(&[161_743, 162_585]);
}

fn assert_walks_hold(seeds: &[u64]) {
    for &seed in seeds {
        let walk = ownership::walk(seed, false);
        assert!(walk.broken.is_none() && !walk.has_panicked, "seed {seed}: {:?}", walk.broken);
    }
}

#[test]
fn strict_walks_hold_and_reach_every_kind_of_change() {
    let mut marks = std::collections::BTreeSet::new();
    let overtaken_migrations = [
        734, 799, 1799, 2162, 3285, 3939, 4192, 5928, 8478, 14077, 22950, 28702, 81356, 137594,
        3105981, 3196230,
    ];
    let conversions_during_migrations = [
        3930, 9141, 11806, 12478, 35601, 79040, 82043, 83436, 113951, 256892, 260867, 430010,
        452615, 481964, 509903, 805608, 1528136, 1580564,
    ];
    let last_copies =
        [11030, 34569, 49456, 67901, 274622, 300363, 450763, 513496, 898814, 1010616, 1050272];
    let starts_by_others = [
        2904, 4871, 9778, 11957, 18678, 23570, 70073, 247498, 277298, 562145, 758145, 837671,
        1388444, 3172937, 3983040,
    ];
    let takeovers = [
        2885, 25170, 62403, 109738, 134103, 178864, 266139, 285041, 433118, 450492, 865361, 872970,
        1202096, 1320291, 3495092, 3686389,
    ];
    let stops_after_failed_switchovers = [221234];
    let arrivals_beside_takeovers =
        [764697, 766295, 774777, 785809, 790904, 815750, 857453, 865480];
    let conversions_before_power_cuts = [470396, 496048, 527243];
    let stuck_migrations =
        [460356, 460370, 475824, 482061, 491661, 495927, 505609, 512506, 542968, 544057, 548037];
    let vms_left_off = [461888, 463801, 470134, 488544, 900187, 901295, 928504];
    let migrations_beside_conflicts = [901445, 911628, 925972];
    let forgotten_migrations = [906885];
    let hosts_without_permits = [926926, 929632, 1027029, 1106054, 1210060, 1219877, 1235589];
    let polls_beside_requests = [600403, 606805, 1071286];
    let found = [
        &overtaken_migrations[..],
        &conversions_during_migrations,
        &last_copies,
        &starts_by_others,
        &takeovers,
        &stops_after_failed_switchovers,
        &conversions_before_power_cuts,
        &arrivals_beside_takeovers,
        &stuck_migrations,
        &vms_left_off,
        &migrations_beside_conflicts,
        &forgotten_migrations,
        &hosts_without_permits,
        &polls_beside_requests,
    ];
    // The fixed seeds have the walks up to 300.
    for seed in (301..=500).chain(found.concat()) {
        let walk = ownership::strict_walk(seed, false);
        assert!(walk.broken.is_none() && !walk.has_panicked, "seed {seed}: {:?}", walk.broken);
        marks.extend(walk.marks);
    }
    for mark in [
        "joined",
        "moved cold",
        "moved by virsh",
        "recovered",
        "converted",
        "declared dead",
        "refused",
        "stuck VM",
        "command worked",
        "boot order",
    ] {
        assert!(marks.iter().any(|it| it.contains(mark)), "no walk has {mark}");
    }
}

#[test]
fn close_walks_hold_and_reach_their_end() {
    let forgotten_migrations = [941738, 951330];
    let lost_copies_of_unreachable_hosts = [952990, 958431, 961184];
    let refused_takeovers = [944250, 947244, 955069];
    let found = [&forgotten_migrations[..], &lost_copies_of_unreachable_hosts, &refused_takeovers];
    let armed_but_not_recovered = [1100411, 1101611];
    let needless_leases = [1103029, 1107143];
    let recoveries_without_a_lease = [1104013, 1104253];
    let leased = [armed_but_not_recovered, needless_leases, recoveries_without_a_lease];
    let plain = found.concat().into_iter().map(|it| (it, ownership::close_walk(it, false)));
    let leased = leased.concat().into_iter().map(|it| (it, ownership::close_lease_walk(it, false)));
    for (seed, walk) in plain.chain(leased) {
        assert!(walk.broken.is_none() && !walk.has_panicked, "seed {seed}: {:?}", walk.broken);
    }
}

#[test]
fn lease_walks_hold_and_reach_every_kind_of_failover() {
    let mut marks = std::collections::BTreeSet::new();
    let new_arbiters_that_are_down = [640666, 641962, 1390636];
    let starts_that_a_stalled_guard_refuses = [642411, 660815];
    let migrations_of_hosts_without_a_lease = [689391, 713251, 722971, 911600, 913845, 1017830];
    let conflicts_without_a_lease = [1016666, 1046489];
    let promises_that_outlive_their_daemon = [700054, 751465];
    let failovers_beside_operators = [1437435, 1467577, 1478175];
    let promises_that_never_arrive = [1224061];
    let armed_but_not_recovered = [713004, 757865, 778853, 924329];
    let found = [
        &[5587, 8074, 16093, 321425, 349111, 392268, 682575, 699554, 723489, 901314, 1354377][..],
        &armed_but_not_recovered,
        &migrations_of_hosts_without_a_lease,
        &conflicts_without_a_lease,
        &promises_that_outlive_their_daemon,
        &promises_that_never_arrive,
        &failovers_beside_operators,
        &new_arbiters_that_are_down,
        &starts_that_a_stalled_guard_refuses,
    ];
    for seed in (0..250).chain(found.concat()) {
        let walk = ownership::lease_walk(seed, false);
        assert!(walk.broken.is_none() && !walk.has_panicked, "seed {seed}: {:?}", walk.broken);
        marks.extend(walk.marks);
    }
    for mark in [
        "after the end of a lease",
        "after fencing",
        "two hosts in turn",
        "running host powered off",
        "stopped by its guard",
        "reset by its watchdog",
        "excused by a lapse",
        "too old",
        "claim refused",
        "only reported",
        "armed VM recovered",
        "unarmed VM withdrawn",
        "kept through a lapse",
        "promises withdrawn",
        "boot order",
        "another left running",
    ] {
        assert!(marks.iter().any(|it| it.contains(mark)), "no walk has {mark}");
    }
}
