//! Unattended failover by real processes, as the demo shows it.

use std::process::Command;

use lifeboat_tests::program;

#[test]
fn a_cut_link_moves_nothing_and_a_lost_site_fails_over() {
    let arguments = "demo --failover --hosts 1 --vms 2".split(' ');
    let output = Command::new(program()).args(arguments).output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    let verdict = "the cut link disturbed no VM, and every VM runs exactly once, at site b";
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && said.contains(verdict), "{said}{errors}");
}
