//! Scenarios of the sweep with daemons that keep permits.

use lifeboat_sim_net::r#virtual::sweep::{draw_spec, run_spec};

fn passes(seed: u64) {
    let spec = draw_spec(seed).with_permits();
    assert_eq!(run_spec(&spec).unwrap().failure, None, "seed {seed}");
}

#[test]
fn a_destination_that_lost_its_journal_resumes_the_committed_copy() {
    [110, 135, 367].into_iter().for_each(passes);
}

#[test]
fn a_source_that_lost_its_journal_evacuates_its_shut_off_vms() {
    [40, 101, 123, 213].into_iter().for_each(passes);
}

#[test]
fn the_advised_takeover_ends_a_handover_that_cannot_end_by_itself() {
    [61, 91, 349, 590, 783].into_iter().for_each(passes);
}

#[test]
fn a_shut_off_vm_goes_back_to_its_source() {
    [190_242, 190_461].into_iter().for_each(passes);
}

#[test]
fn the_advised_takeover_ends_a_handover_that_began_before_the_conversion() {
    [190_687, 190_855, 191_167].into_iter().for_each(passes);
}
