//! A fixed range of seeds, and the seeds that are known to fail.
//!
//! Only a missed liveness bound can be listed: never a safety violation, a panic or a stuck VM.

use std::collections::BTreeSet;

use lifeboat_sim_net::r#virtual::{checks::Check, sweep::Failure};
use serde::Deserialize;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SeedList {
    first: u64,
    last: u64,
    /// As `sweep --permits`.
    #[serde(default)]
    pub(crate) permits: bool,
    #[serde(default)]
    known: Vec<Known>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Known {
    seed: u64,
    check: String,
    cause: String,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Invalid {
    #[error(transparent)]
    Syntax(#[from] toml::de::Error),
    #[error("the range has no seed; `first` must not exceed `last`")]
    EmptyRange,
    #[error("seed {0} is listed twice; remove one entry")]
    Duplicate(u64),
    #[error("seed {0} has no cause; describe it")]
    NoCause(u64),
    #[error("seed {seed}: {check:?} is not a liveness bound ({}); fix the fault", bounds().join(", "))]
    NotABound { seed: u64, check: String },
}

/// How the result of a seed differs from the list.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Mismatch {
    #[error("now passes; remove it from the list")]
    Passed,
    #[error("is listed for the check {0}, but misses another bound; fix it or update the list")]
    OtherBound(String),
    #[error("misses a liveness bound; fix it, or list it with its cause")]
    Unlisted,
    #[error("fails in a way that cannot be listed; fix the fault")]
    Forbidden,
}

/// The checks that a listed seed may fail. `leaves` finds a VM that is stuck, not one that is late.
fn bounds() -> Vec<&'static str> {
    let is_bound = |check: &Check| check.is_liveness() && *check != Check::Leaves;
    Check::ALL.into_iter().filter(is_bound).map(Check::name).collect()
}

impl SeedList {
    pub(crate) fn parse(text: &str) -> Result<Self, Invalid> {
        let list: Self = toml::from_str(text)?;
        if list.first > list.last {
            return Err(Invalid::EmptyRange);
        }
        let mut seen = BTreeSet::new();
        for Known { seed, check, cause } in &list.known {
            if !seen.insert(seed) {
                return Err(Invalid::Duplicate(*seed));
            }
            if !bounds().contains(&check.as_str()) {
                return Err(Invalid::NotABound { seed: *seed, check: check.clone() });
            }
            if cause.trim().is_empty() {
                return Err(Invalid::NoCause(*seed));
            }
        }
        Ok(list)
    }

    /// Each seed once: the known failures, then the rest of the range.
    pub(crate) fn seeds(&self) -> impl Iterator<Item = u64> {
        let rest = (self.first..=self.last).filter(|seed| self.entry(*seed).is_none());
        self.known.iter().map(|known| known.seed).chain(rest)
    }

    pub(crate) fn known_count(&self) -> usize {
        self.known.len()
    }

    pub(crate) fn compare(&self, seed: u64, failure: Option<&Failure>) -> Result<(), Mismatch> {
        match (self.entry(seed), failure.map(Failure::name)) {
            (None, None) => Ok(()),
            (Some(_), None) => Err(Mismatch::Passed),
            (_, Some(check)) if !bounds().contains(&check) => Err(Mismatch::Forbidden),
            (None, Some(_)) => Err(Mismatch::Unlisted),
            (Some(known), Some(check)) if known.check == check => Ok(()),
            (Some(known), Some(_)) => Err(Mismatch::OtherBound(known.check.clone())),
        }
    }

    fn entry(&self, seed: u64) -> Option<&Known> {
        self.known.iter().find(|known| known.seed == seed)
    }
}

#[cfg(test)]
mod tests {
    use lifeboat_sim_net::r#virtual::checks::Violation;

    use super::*;

    fn list(known: &[(u64, &str, &str)]) -> Result<SeedList, Invalid> {
        let mut text = "first = 1\nlast = 3\n".to_owned();
        for (seed, check, cause) in known {
            text += &format!("[[known]]\nseed = {seed}\ncheck = '{check}'\ncause = '{cause}'\n");
        }
        SeedList::parse(&text)
    }

    #[test]
    fn only_a_liveness_bound_can_be_listed() {
        let safety = Check::ALL.into_iter().filter(|check| !check.is_liveness()).map(Check::name);
        for check in safety.chain(["leaves", "panic", "typo"]) {
            assert!(matches!(list(&[(1, check, "x")]), Err(Invalid::NotABound { .. })), "{check}");
        }
    }

    #[test]
    fn an_entry_is_unique_and_has_a_cause() {
        assert!(matches!(list(&[(1, "idle", "x"); 2]), Err(Invalid::Duplicate(1))));
        assert!(matches!(list(&[(1, "idle", " ")]), Err(Invalid::NoCause(1))));
    }

    #[test]
    fn each_seed_runs_once() {
        let list = list(&[(9, "idle", "x"), (2, "idle", "x")]).unwrap();
        assert_eq!(list.seeds().collect::<Vec<_>>(), [9, 2, 1, 3]);
    }

    #[test]
    fn only_the_listed_result_is_accepted() {
        let list = list(&[(2, "idle", "x")]).unwrap();
        let fails =
            |check| Some(Failure::Violation(Violation { check, at_ms: 0, what: "".into() }));
        for (seed, failure, expected) in [
            (1, None, Ok(())),
            (1, fails(Check::Idle), Err(Mismatch::Unlisted)),
            (1, fails(Check::Lost), Err(Mismatch::Forbidden)),
            (2, fails(Check::Idle), Ok(())),
            (2, None, Err(Mismatch::Passed)),
            (2, fails(Check::Starves), Err(Mismatch::OtherBound("idle".into()))),
            (2, fails(Check::RunsTwice), Err(Mismatch::Forbidden)),
            (2, Some(Failure::Panic("idle".into())), Err(Mismatch::Forbidden)),
        ] {
            assert_eq!(list.compare(seed, failure.as_ref()), expected, "{seed}: {failure:?}");
        }
    }
}
