//! A command that gets no answer says so, and does not take that for "there is none".

use std::{fs, os::unix::net::UnixListener, path::Path};

use lifeboat_tests::run_program;
use serde_json::{Value, json};

use crate::mock::{Mock, check};

#[test]
fn status_names_the_lists_that_the_daemon_has_not_given() {
    let daemon = |other: Value| {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("compat/224fcb66/json/status.json");
        let mut status: Value = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
        status["problems"] = json!([]);
        Mock::new(move |request| match request["op"] == "status" {
            true => status.clone(),
            false => other.clone(),
        })
    };
    let silent = daemon(Value::Null);
    check(&silent.run("status"), 0, &["has not answered: replicas, owners, operations."]);
    check(
        &silent.run("status --json"),
        0,
        &[r#""unanswered": [ "replicas", "owners", "operations" ]"#],
    );
    let refused = daemon(json!("this hypervisor keeps no replicas")).run("status");
    assert!(
        refused.code == Some(0) && !refused.text.contains("has not answered"),
        "{}",
        refused.text
    );
}

#[test]
fn restore_says_that_it_has_not_checked_the_way_back() {
    let mock = Mock::new(|request| match request["op"] == "way_back" {
        true => json!("it is busy"),
        false => json!({
            "of": "6b2e", "cancels": [], "missing": [], "id": null,
            "vms": [{ "id": "1", "name": "db", "from": "b1", "to": "a1" }],
        }),
    });
    check(&mock.run("restore --dry-run"), 0, &["it is busy [vm-unchecked]", "should return"]);
}

/// The test stands in for the carrier, so a command that stops it all the same ends the test.
#[test]
fn a_carrier_that_does_not_list_its_migrations_is_not_stopped() {
    let directory = tempfile::tempdir_in("/tmp").unwrap();
    let top = directory.path().display();
    let run = |line: String| run_program(&Vec::from_iter(line.split(' '))).unwrap();
    let places = format!("--dir {top} --run-dir {top} --state-dir {top}");
    check(
        &run(format!("init a1 --site a --hypervisor embedded --address 127.0.0.1:1 {places}")),
        0,
        &[],
    );
    let _carrier = UnixListener::bind(directory.path().join("carrier.sock")).unwrap();
    let kill = format!("kill process {}", std::process::id());
    check(
        &run(format!("carrier --stop --config {top}/lifeboat.toml")),
        1,
        &["was not stopped", &kill],
    );
}
