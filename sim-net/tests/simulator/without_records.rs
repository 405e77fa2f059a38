//! The released default of scenario files and of the library, in which daemons keep no ownership records.
//!
//! Most files in `tests/regressions/` run in this mode too.

use lifeboat_sim_net::r#virtual::{
    scenario::parse_spec,
    sweep::{draw_spec, run_spec},
};

#[test]
fn a_scenario_without_the_key_has_no_permits() {
    assert!(!parse_spec(include_str!("../../scenarios/two-ways-out.toml")).unwrap().permits);
}

#[test]
fn the_first_seeds_pass() {
    for seed in 1..30 {
        let spec = draw_spec(seed);
        assert!(!spec.permits, "seed {seed}");
        assert_eq!(run_spec(&spec).unwrap().failure, None, "seed {seed}");
    }
}
