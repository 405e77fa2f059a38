//! Worlds in which a check once objected never fail again, and every run of one is the same.

use std::path::{Path, PathBuf};

use lifeboat_sim_net::r#virtual::{
    Ended, World,
    scenario::{self, FaultKind, Spec, VmState},
    sweep,
};

/// The worlds of a folder under `tests/regressions`.
fn worlds(folder: &str) -> Vec<(PathBuf, Spec)> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/regressions").join(folder);
    let entries = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let files =
        entries.filter(|path| path.extension().is_some_and(|extension| extension == "toml"));
    let read = |path: PathBuf| {
        let scenario = scenario::read_spec(&path).unwrap_or_else(|error| panic!("{error}"));
        (path, scenario)
    };
    let worlds: Vec<_> = files.map(read).collect();
    assert!(!worlds.is_empty(), "there is no world to replay");
    worlds
}

/// No claim was broken in these, but VMs died that could have left, or all took far longer than they had to.
#[test]
fn all_leave_in_time_where_they_once_did_not() {
    let mut late = Vec::new();
    for (path, spec) in worlds("saved") {
        let mut world = World::from_spec(&spec).unwrap();
        let ended = world.run();
        let report = world.report(&ended);
        let (arrived, all) = (report.arrived, spec.scenario.vms.len());
        let (total, bound) = (report.total_s, report.bound_total_s);
        if arrived != all || total >= 2.0 * bound {
            let path = path.display();
            late.push(format!("{path}: {arrived} of {all} in {total} s; {bound} s are possible"));
        }
    }
    assert!(late.is_empty(), "{late:#?}");
}

#[test]
fn no_world_fails_again() {
    for (path, spec) in worlds("") {
        let outcome = sweep::run_spec(&spec).unwrap();
        assert_eq!(outcome.failure, None, "{}: {}", path.display(), spec.scenario.about);
    }
}

/// No check objects to a migration that stays open after its VM has arrived.
#[test]
fn a_migration_ends_however_many_writes_its_source_loses() {
    let text = include_str!("../../../tests/regressions/source-loses-end-of-migration.toml");
    let mut spec = scenario::parse_spec(text).unwrap();
    for state in [VmState::ShutOff, VmState::Paused, VmState::Running] {
        for lost in 1..20 {
            spec.scenario.vms[0].state = state;
            let FaultKind::LyingDisk { writes, .. } = &mut spec.scenario.faults[0].kind else {
                panic!("the first fault is another");
            };
            *writes = lost;
            assert_eq!(World::from_spec(&spec).unwrap().run(), Ended::Done, "{state:?}, {lost}");
        }
    }
}

#[test]
fn a_vm_whose_handover_is_withdrawn_is_reported_as_off() {
    let text = include_str!("../../../tests/regressions/handover-withdrawn-at-the-switchover.toml");
    let mut world = World::from_spec(&scenario::parse_spec(text).unwrap()).unwrap();
    world.run();
    let state = world.describe();
    assert!(state.contains("withdrew the handover") && !state.contains("runs at here1"), "{state}");
}

#[test]
fn every_world_runs_the_same_twice() {
    for (path, spec) in worlds("") {
        let hash = || sweep::run_spec(&spec).unwrap().hash;
        assert_eq!(hash(), hash(), "{}", path.display());
    }
}

#[test]
fn a_drawn_world_is_what_its_text_says() {
    for seed in 1..40 {
        let drawn = sweep::draw(seed);
        let text = toml::to_string(&drawn).unwrap();
        assert_eq!(scenario::parse(&text).unwrap(), drawn, "seed {seed}");
    }
}
