//! `lifeboat-sim verify` as CI runs it.

use std::{fs, process::Command};

fn check(list: &str, status: i32, expected: &str) {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, list).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_lifeboat-sim"));
    let output = command.arg("verify").arg(file.path()).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(status), "{text}");
    assert!(text.contains(expected), "{text}");
}

#[test]
fn the_whole_range_runs() {
    check("first = 1\nlast = 2", 0, "2 of 2 seeds ran");
}

#[test]
fn a_listed_seed_outside_the_range_runs_and_must_fail() {
    let list = "first = 1\nlast = 1\nknown = [{ seed = 2, check = 'idle', cause = 'test' }]";
    check(list, 1, "seed 2 now passes");
}

#[test]
fn an_empty_range_is_refused() {
    check("first = 2\nlast = 1", 64, "no seed");
}
