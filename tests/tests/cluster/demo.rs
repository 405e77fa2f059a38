//! The demo as a program: it ends well, and leaves nothing running, also if it is killed or nobody reads its output
//! any more.

use std::{
    fs,
    io::Read,
    path::Path,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use lifeboat_embedded::{
    client,
    hypervisor::protocol::{Description, Request, State},
};
use lifeboat_tests::program;
use serde_json::Value;

/// As small as can be.
const SMALL: [&str; 6] = ["--hosts", "1", "--vms", "1", "--kill", "none"];

/// A demo in a directory of its own.
fn demo(directory: &Path, words: &[&str], wan: &str, output: Stdio) -> Child {
    Command::new(program())
        .arg("demo")
        .args(words)
        .args(["--wan", wan])
        .arg("--json")
        .arg(directory.with_extension("json"))
        .arg("--svg")
        .arg(directory.with_extension("svg"))
        .arg("--keep")
        .arg(directory)
        .stdin(Stdio::null())
        .stdout(output)
        .stderr(Stdio::null())
        .spawn()
        .expect("the program can be run")
}

/// Processes whose command line names something within this directory.
fn processes_in(directory: &Path) -> Vec<String> {
    let place = directory.join("").display().to_string();
    let processes = fs::read_dir("/proc").expect("/proc is there").flatten();
    let lines = processes.filter_map(|entry| fs::read(entry.path().join("cmdline")).ok());
    lines
        .map(|line| String::from_utf8_lossy(&line).replace('\0', " "))
        .filter(|line| line.contains(&place))
        .collect()
}

fn until(what: &str, within: Duration, mut is_so: impl FnMut() -> bool) {
    let deadline = Instant::now() + within;
    while !is_so() {
        assert!(Instant::now() < deadline, "not within {} s: {what}", within.as_secs());
        std::thread::sleep(Duration::from_millis(40));
    }
}

/// Two daemons, two carriers, two hypervisors, and the WAN emulator.
fn until_all_run(directory: &Path) {
    until("all processes run", Duration::from_secs(20), || processes_in(directory).len() >= 7);
}

fn until_none_runs(directory: &Path) {
    let mut left = Vec::new();
    until("no process is left", Duration::from_secs(10), || {
        left = processes_in(directory);
        left.is_empty()
    });
}

/// Plays it to its end; its exit status, and what it wrote.
fn played_with(
    words: &[&str],
    within: Duration,
    meanwhile: impl FnOnce(&Path),
) -> (Option<i32>, Value) {
    let around = tempfile::tempdir_in("/tmp").expect("a directory");
    let directory = around.path().join("demo");
    let mut demo = demo(&directory, words, "400Mbit/s", Stdio::null());
    meanwhile(&directory);
    let mut status = None;
    until("the demo has ended", within, || {
        status = demo.try_wait().expect("it can be waited for");
        status.is_some()
    });
    until_none_runs(&directory);
    let read = |extension| {
        fs::read_to_string(directory.with_extension(extension)).expect("it was written")
    };
    assert!(read("svg").trim_end().ends_with("</svg>"));
    let record = serde_json::from_str(&read("json")).expect("it is JSON");
    (status.and_then(|status| status.code()), record)
}

/// Plays it to its good end; what it wrote.
fn played(words: &[&str], within: Duration) -> Value {
    let (code, record) = played_with(words, within, |_| ());
    assert!(code == Some(0) && record["verdict"]["all_intact"] == true, "{code:?}: {record}");
    record
}

#[test]
fn with_a_short_battery_the_vm_restarts() {
    let arguments = "demo --hosts 1 --vms 1 --wan 5Mbit/s --battery 60s".split(' ');
    let output = Command::new(program()).args(arguments).output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && said.contains("1 restarted, 0 did not"), "{output:?}");
    assert!(said.contains("the battery lasted 1m, so Lifeboat restarted 1 VM."), "{said}");
}

#[test]
fn to_its_end() {
    let record = played(&SMALL, Duration::from_secs(90));
    assert!(record["kill"].is_null(), "{record}");
}

#[test]
fn to_its_end_although_the_initiator_dies() {
    let words = ["--hosts", "2", "--vms", "6"];
    let record = played(&words, Duration::from_secs(150));
    let kill = &record["kill"];
    assert_eq!(kill["host"], "a1", "{record}");
    assert!(kill["restarted_at_ms"].as_u64() > kill["killed_at_ms"].as_u64(), "{record}");
}

#[test]
fn to_its_end_although_a_named_host_dies() {
    let words = ["--hosts", "2", "--vms", "4", "--rtt", "10ms", "--seed", "7", "--kill", "b1@2s"];
    let record = played(&words, Duration::from_secs(150));
    let (kill, setting) = (&record["kill"], &record["setting"]);
    assert!(kill["host"] == "b1" && kill["killed_at_ms"].as_u64() >= Some(2000), "{record}");
    assert!(setting["rtt_ms"] == 10 && setting["seed"] == 7, "{record}");
}

/// The hypervisor loses a VM that has arrived: the demo believes what is there, not what was.
#[test]
fn to_a_bad_end_if_a_vm_is_lost() {
    let destroy_an_arrival = |directory: &Path| {
        let socket = directory.join("b1/hypervisor.sock");
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        until("a VM has arrived", Duration::from_secs(60), || {
            let listed = runtime.block_on(client::call(&socket, &Request::List));
            let vms: Vec<Description> = listed.unwrap_or_default();
            let arrived = vms.into_iter().find(|vm| vm.state == State::Running);
            let Some(arrived) = arrived else { return false };
            let request = Request::Destroy { vm: arrived.definition.uuid };
            let _: Value = runtime.block_on(client::call(&socket, &request)).expect("destroyed");
            true
        });
    };
    let words = ["--hosts", "1", "--vms", "2", "--kill", "none"];
    let (code, record) = played_with(&words, Duration::from_secs(200), destroy_an_arrival);
    let verdict = &record["verdict"];
    assert!(code == Some(1) && verdict["all_intact"] == false, "{code:?}: {record}");
    assert!(verdict["vms"].to_string().contains("missing"), "{record}");
}

#[test]
fn by_sigkill() {
    let around = tempfile::tempdir_in("/tmp").expect("a directory");
    let directory = around.path().join("demo");
    let mut demo = demo(&directory, &SMALL, "20Mbit/s", Stdio::null());
    until_all_run(&directory);
    demo.kill().expect("it runs");
    demo.wait().expect("it was killed");
    until_none_runs(&directory);
}

#[test]
fn by_a_reader_that_goes_away() {
    let around = tempfile::tempdir_in("/tmp").expect("a directory");
    let directory = around.path().join("demo");
    let mut demo = demo(&directory, &SMALL, "20Mbit/s", Stdio::piped());
    until_all_run(&directory);
    let mut output = demo.stdout.take().expect("it is a pipe");
    output.read_exact(&mut [0; 20]).expect("it has said something");
    drop(output);
    let mut status = None;
    until("the demo has ended", Duration::from_secs(20), || {
        status = demo.try_wait().expect("it can be waited for");
        status.is_some()
    });
    // It was neither finished nor in a panic.
    assert_eq!(status.and_then(|status| status.code()), Some(1));
    until_none_runs(&directory);
}
