//! The ownership walk that each seed of a sweep has beside its scenario.

use lifeboat_sim_net::{
    model::ownership::{Rule, Walk, strict_walk},
    r#virtual::{
        checks::{Check, Violation},
        sweep::{Failure, Outcome},
    },
};

/// Runs a seed's walk. Its failure replaces a missed liveness bound, which a list of seeds could excuse.
pub(crate) fn add_to(outcome: &mut Outcome, seed: u64) {
    let walk = strict_walk(seed, false);
    for mark in &walk.marks {
        *outcome.stats.marks.entry(mark).or_default() += 1;
    }
    let is_bound = |it: &Failure| matches!(it, Failure::Violation(it) if it.check.is_liveness());
    if let Some(failure) = failure(&walk)
        && outcome.failure.as_ref().is_none_or(is_bound)
    {
        outcome.failure = Some(failure);
    }
}

/// Prints the steps of a seed's walk if it fails. Returns whether it does.
pub(crate) fn replay(seed: u64) -> bool {
    let walk = strict_walk(seed, true);
    let has_failed = failure(&walk).is_some();
    if has_failed {
        println!("The ownership walk fails:\n{}", walk.trace.join("\n"));
    }
    has_failed
}

fn failure(walk: &Walk) -> Option<Failure> {
    if walk.has_panicked {
        return Some(Failure::Panic("in the ownership walk".into()));
    }
    let (rule, what) = walk.broken.as_ref()?;
    let check = match rule {
        Rule::OneInstance | Rule::BothAlarm => Check::RunsTwice,
        Rule::TruthfulReport => Check::Evacuated,
        _ => Check::Lost,
    };
    let what = format!("the ownership walk breaks {:?}: {what}", rule.text());
    Some(Failure::Violation(Violation { check, at_ms: walk.elapsed.as_millis() as u64, what }))
}
