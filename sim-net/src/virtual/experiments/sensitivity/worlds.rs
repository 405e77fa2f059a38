//! The worlds: some of each family, the same as in the experiments of that name, and some for what these do not have:
//! a link that changes, production traffic, batteries and a choice of links.

use super::super::{
    capacity,
    families::{Family, draw},
};
use crate::r#virtual::scenario::{self, Scenario};

/// Kinds of worlds.
pub(super) const KINDS: [&str; 8] =
    ["link", "source", "round trip", "dirty", "changes", "production", "batteries", "two links"];

/// The texts of worlds that the tests keep.
macro_rules! kept {
    ($($name:literal),*) => {
        [$(include_str!(concat!(
            env!("CARGO_MANIFEST_DIR"), "/../tests/regressions/saved/", $name, ".toml"
        ))),*]
    };
}

const BATTERIES: [&str; 2] = kept!("behind-a-class-that-has-time", "behind-one-that-has-time");
const TWO_LINKS: [&str; 2] = kept!("link-that-became-slow", "large-left-to-the-slow-link");

/// A world.
#[derive(Debug, Clone)]
pub(super) struct Tried {
    /// Index of its kind.
    pub(super) kind: usize,
    /// Its number among those of its kind: the seed, if it is drawn.
    pub(super) seed: u64,
    pub(super) scenario: Scenario,
}

/// So many of each family, and all the others.
pub(super) fn all(seeds: u64) -> Vec<Tried> {
    let drawn = |family| (1..=seeds).map(|seed| draw(family, seed)).collect();
    let read = |text| scenario::parse(text).expect("the tests read it, too");
    let [step, outages, production] = capacity::hardest();
    let kinds: [Vec<Scenario>; KINDS.len()] = [
        drawn(Family::Link),
        drawn(Family::Source),
        drawn(Family::RoundTrip),
        drawn(Family::Dirty),
        vec![step, outages],
        vec![production],
        BATTERIES.map(read).into(),
        TWO_LINKS.map(read).into(),
    ];
    let numbered = kinds.into_iter().enumerate().flat_map(|(kind, worlds)| {
        worlds.into_iter().zip(1..).map(move |(scenario, seed)| Tried { kind, seed, scenario })
    });
    numbered.collect()
}
