//! Post-copy in the simulator: what pauses a guest, what destroys it, and what does neither.

use lifeboat_sim_net::r#virtual::{
    Place, World,
    report::Report,
    scenario::{parse, parse_spec},
    sweep,
};

/// A guest that dirties memory faster than the link carries. Pulling its memory takes over 10 s.
const BUSY_GUEST: &str = r#"
limit = "10m"
mesh = 0
post_copy = ["db"]
host = [{ name = "a1", site = "a" }, { name = "b1", site = "b" }]
link = [{ from = "a", to = ["b"], capacity = "400Mbit/s", initial = "400Mbit/s" }]
vm = [{ name = "db", host = "a1", memory = "512MiB", dirty_rate = "200MB/s", auto_converge = false }]
evacuation = [{ from = ["a"], to = ["b"], initiator = "a1" }]
"#;

fn world(text: &str) -> World {
    let spec = parse_spec(text).unwrap_or_else(|error| panic!("{error}"));
    World::from_spec(&spec.with_permits()).unwrap()
}

/// Runs with more keys.
fn run(more: &str) -> (World, Report) {
    let mut world = world(&format!("{BUSY_GUEST}{more}"));
    let ended = world.run();
    let report = world.report(&ended);
    assert_eq!(report.violation, None, "{}", world.describe());
    assert_eq!(world.stats().marks["a guest entered post-copy"], 1);
    (world, report)
}

fn places(world: &World) -> Vec<(usize, Place)> {
    world.places(lifeboat_protocol::VmId(1_u128.to_be_bytes()))
}

/// Runs with a fault one second after the switch to post-copy.
fn with_fault(end: &str, kind: &str, lasting_s: u64) -> (World, Report) {
    let (world, report) = run(&format!(
        r#"trigger = [{{ on = "post_copy", after = "1s", end = "{end}", kind = "{kind}", lasting = "{lasting_s}s" }}]"#
    ));
    assert_eq!(world.stats().faults[kind], 1);
    (world, report)
}

#[test]
fn a_guest_that_never_converges_arrives_with_a_short_pause() {
    let (world, report) = run("");
    assert_eq!(places(&world), [(1, Place::Running)]);
    assert!(report.max_downtime_ms < 300, "{report:?}");
}

#[test]
fn a_cut_pauses_the_guest_for_as_long_as_it_lasts() {
    let (world, report) = with_fault("source", "cut", 90);
    assert_eq!(places(&world), [(1, Place::Running)]);
    assert!((90_000..105_000).contains(&report.max_downtime_ms), "{report:?}");
}

#[test]
fn the_guest_survives_restarts_of_daemons_and_hypervisors() {
    for end in ["source", "destination"] {
        for kind in ["crash", "hypervisor_down"] {
            let (world, _) = with_fault(end, kind, 20);
            assert_eq!(places(&world), [(1, Place::Running)], "{kind} at the {end}");
        }
    }
}

#[test]
fn the_guest_survives_the_loss_of_both_journals() {
    for (source_s, destination_s) in [(2, 2), (2, 20), (20, 2)] {
        let (world, _) = run(&format!(
            r#"trigger = [
                {{ on = "post_copy", after = "1s", end = "source", kind = "lose_journal", lasting = "{source_s}s" }},
                {{ on = "post_copy", after = "1s", end = "destination", kind = "lose_journal", lasting = "{destination_s}s" }},
            ]"#
        ));
        assert_eq!(world.stats().faults["lose_journal"], 2);
        assert_eq!(places(&world), [(1, Place::Running)], "{}", world.describe());
    }
}

#[test]
fn the_guest_dies_with_either_host() {
    for (end, left) in [("source", (1, Place::Incoming)), ("destination", (0, Place::Switching))] {
        let (world, report) = with_fault(end, "power_off", 0);
        assert_eq!((report.vms[0].end, places(&world)), ("died", vec![left]), "{end}");
    }
}

#[test]
fn the_guest_dies_with_either_carrier_and_only_its_definition_remains() {
    for end in ["source", "destination"] {
        let (world, report) = with_fault(end, "kill_carrier", 0);
        assert_eq!(report.vms[0].end, "died", "{end}");
        assert!(matches!(places(&world)[..], [(_, Place::ShutOff)]), "{}", world.describe());
    }
}

#[test]
fn mistakes_in_a_file_are_reported_with_their_line() {
    const LONG_TRIGGER: &str =
        r#"trigger = [{ on = "post_copy", after = "2d", end = "source", kind = "cut" }]"#;
    for (from, to, line, what) in [
        ("[\"db\"]", "[\"web\"]", 4, "no such VM"),
        ("[\"db\"]", "true", 4, "expected a sequence"),
        ("auto_converge = false", "disk = \"1GiB\"", 4, "cannot copy its disk"),
        ("post_copy", "postcopy", 4, "unknown field"),
        ("mesh = 0", LONG_TRIGGER, 3, "a day at most"),
        ("capacity", "capasity", 6, "unknown field"),
    ] {
        let error = parse_spec(&BUSY_GUEST.replacen(from, to, 1)).unwrap_err();
        assert!(error.line == line && error.what.contains(what), "{to}: {error}");
    }
    assert!(parse(BUSY_GUEST).is_err(), "a reader that cannot return the key must not drop it");
}

#[test]
fn drawn_scenarios_are_saved_whole() {
    let drawn: Vec<_> = (1..80).map(sweep::draw_spec).collect();
    assert!(drawn.iter().any(|spec| !spec.post_copy.is_empty()));
    for spec in drawn {
        assert_eq!(parse_spec(&toml::to_string(&spec).unwrap()).unwrap(), spec);
    }
}
