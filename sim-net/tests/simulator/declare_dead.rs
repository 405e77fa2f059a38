//! The simulated operator resolves handovers that a dead host left in doubt.

use lifeboat_protocol::VmId;
use lifeboat_sim_net::r#virtual::{Ended, Place, World, scenario::parse_spec};

const CLUSTER: &str = r#"
limit = "5m"
host = [{ name = "a1", site = "a" }, { name = "b1", site = "b" }]
link = [{ from = "a", to = ["b"], capacity = "400Mbit/s", initial = "400Mbit/s" }]
evacuation = [{ from = ["a"], to = ["b"], initiator = "a1" }]
"#;
const QUIET: &str = r#"vm = [{ name = "web", host = "a1", memory = "1GiB" }]"#;
const BUSY: &str = r#"post_copy = ["db"]
vm = [{ name = "db", host = "a1", memory = "512MiB", dirty_rate = "200MB/s", auto_converge = false }]"#;
const OPERATOR: &str = r#"operator = { declares_dead_after = "10s" }"#;

/// Runs the cluster with more lines. Returns how it ended, and the copies of the VM on hosts with power.
fn run(lines: &[&str]) -> (World, Ended, Vec<(usize, Place)>) {
    let spec = parse_spec(&format!("{CLUSTER}{}", lines.join("\n"))).unwrap().with_permits();
    let mut world = World::from_spec(&spec).unwrap();
    let ended = world.run();
    let places = world.places(VmId(1_u128.to_be_bytes()));
    (world, ended, places)
}

fn check(lines: &[&str], ended: Ended, places: &[(usize, Place)]) {
    let (world, did_end, are_at) = run(lines);
    assert_eq!((did_end, &are_at[..]), (ended, places), "{}", world.describe());
}

fn dies(end: &str, on: &str, after: &str) -> String {
    format!(
        r#"trigger = [{{ on = "{on}", after = "{after}", end = "{end}", kind = "power_off" }}]"#
    )
}

#[test]
fn a_copy_waits_until_its_dead_source_is_declared_dead() {
    let fault = dies("source", "handover", "0s");
    check(&[QUIET, &fault], Ended::Limit, &[(1, Place::Arrived)]);
    check(&[QUIET, &fault, OPERATOR], Ended::Done, &[(1, Place::Running)]);
}

#[test]
fn a_source_stops_waiting_for_a_destination_that_is_declared_dead() {
    let fault = dies("destination", "handover", "21ms");
    let (world, ended, places) = run(&[QUIET, &fault, OPERATOR]);
    assert!(!matches!(ended, Ended::Violated(_)), "{ended:?}");
    assert_eq!(places, [(0, Place::MovedAway)]);
    assert!(world.describe().contains("withdrew the handover"), "{}", world.describe());
}

#[test]
fn a_declaration_removes_what_is_left_of_a_post_copy() {
    check(&[BUSY, &dies("source", "post_copy", "1s"), OPERATOR], Ended::Done, &[]);
    let fault = dies("destination", "post_copy", "1s");
    check(&[BUSY, &fault, OPERATOR], Ended::Done, &[(0, Place::ShutOff)]);
}

#[test]
fn declaring_a_live_host_dead_is_refused_and_harmless() {
    let (world, ended, places) = run(&[QUIET, r#"operator = { errs_every = "1s" }"#]);
    assert_eq!((ended, places), (Ended::Done, vec![(1, Place::Running)]));
    let marks = &world.stats().marks;
    assert!(marks["a live host was declared dead"] > 5, "{marks:?}");
    assert_eq!(marks["a live host was declared dead"], marks["a message or command was refused"]);
}

/// The source's libvirt dies at the handover, so its guest runs on, and then the host loses power.
#[test]
fn a_copy_that_is_older_than_its_guests_last_run_resumes_only_on_disks_of_its_own() {
    let faults = r#"trigger = [
        { on = "handover", end = "source", kind = "hypervisor_down", lasting = "5s" },
        { on = "handover", after = "5ms", end = "source", kind = "power_off" },
    ]"#;
    let local = r#"vm = [{ name = "web", host = "a1", memory = "1GiB", disk = "1GiB" }]"#;
    for (vm, mark) in
        [(QUIET, "an outdated copy was destroyed"), (local, "a guest went back to its switchover")]
    {
        let (world, ended, places) = run(&[vm, faults, OPERATOR]);
        assert_eq!(
            (ended, places),
            (Ended::Done, vec![(1, Place::Running)]),
            "{}",
            world.describe()
        );
        assert!(world.stats().marks.contains_key(mark), "{:?}", world.stats().marks);
    }
}
