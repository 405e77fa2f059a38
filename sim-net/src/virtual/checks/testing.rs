//! Helpers for the tests that show each check failing.

use super::Check;
use crate::r#virtual::{Ended, SECOND, World, scenario::parse_spec};

/// One source, one destination, a link of 400 Mbit/s and an evacuation at 5 s; `more` adds the VMs.
pub(super) fn two_hosts(more: &str) -> World {
    world(&format!(
        r#"{more}
        host = [{{ name = "a1", site = "a" }}, {{ name = "b1", site = "b" }}]
        link = [{{ from = "a", to = ["b"], capacity = "400Mbit/s", initial = "400Mbit/s" }}]
        evacuation = [{{ from = ["a"], to = ["b"], initiator = "a1" }}]"#
    ))
}

pub(super) fn world(text: &str) -> World {
    let spec = parse_spec(text).unwrap_or_else(|error| panic!("{error}"));
    World::from_spec(&spec).unwrap()
}

impl World {
    /// Runs without a violation until a condition holds.
    pub(super) fn run_to(&mut self, holds: impl Fn(&Self) -> bool) {
        while !holds(self) {
            assert!(self.now < 600 * SECOND, "the condition never held");
            assert_eq!(self.run_until(self.now + SECOND / 100), Ended::Limit);
        }
    }

    /// Asserts that a check fails within `seconds` with a message that contains `what`, while `tamper` corrupts the
    /// state every millisecond.
    pub(super) fn fails(
        &mut self,
        check: Check,
        what: &str,
        seconds: u64,
        tamper: impl Fn(&mut Self),
    ) {
        let end = self.now + seconds * SECOND;
        while self.now < end {
            tamper(self);
            if let Ended::Violated(found) = self.run_until(self.now + SECOND / 1000) {
                return assert!(found.check == check && found.what.contains(what), "{found:?}");
            }
        }
        panic!("no check failed:\n{}", self.describe());
    }
}
