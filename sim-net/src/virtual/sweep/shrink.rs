//! From a failing scenario to a small one that fails in the same way.
//!
//! Parts are left out greedily, larger ones first, and a change stays if the same check still
//! objects. What one message meets does not depend on what happens elsewhere, so that most of what
//! matters stays as it was.

use lifeboat_units::Span;

use super::run_spec;
use crate::r#virtual::scenario::{Scenario, Spec, parse_spec};

/// Leaves out whatever the failure does not need, within so many runs.
pub fn shrink(scenario: &Scenario, runs: usize) -> Scenario {
    shrink_spec(&scenario.clone().into(), runs).scenario
}

/// The same for a scenario with all its keys.
pub fn shrink_spec(spec: &Spec, runs: usize) -> Spec {
    let Some(name) = failure(spec) else { return spec.clone() };
    let mut best = spec.clone();
    let mut left = runs;
    loop {
        let before = best.clone();
        thin(&mut best, name, &mut left, |one| &mut one.scenario.faults);
        thin(&mut best, name, &mut left, |one| &mut one.triggers);
        thin(&mut best, name, &mut left, |one| &mut one.post_copy);
        thin(&mut best, name, &mut left, |one| &mut one.bursty);
        thin(&mut best, name, &mut left, |one| &mut one.protect);
        thin(&mut best, name, &mut left, |one| &mut one.restart);
        thin(&mut best, name, &mut left, |one| &mut one.batteries);
        thin(&mut best, name, &mut left, |one| &mut one.scenario.vms);
        thin(&mut best, name, &mut left, |one| &mut one.scenario.evacuations);
        thin(&mut best, name, &mut left, |one| &mut one.scenario.links);
        thin(&mut best, name, &mut left, |one| &mut one.scenario.hosts);
        for simpler in SIMPLER {
            let mut candidate = best.clone();
            simpler(&mut candidate);
            keep_if_it_fails(&mut best, candidate, name, &mut left);
        }
        if best == before || left == 0 {
            return best;
        }
    }
}

/// One thing made plain.
type Simpler = fn(&mut Spec);

const SIMPLER: [Simpler; 11] = [
    |one| one.replication_ceiling = None,
    |one| one.operator.declares_dead_after = None,
    |one| one.operator.errs_every = None,
    |one| one.scenario.network.loss_permille = 0,
    |one| one.scenario.network.duplicate_permille = 0,
    |one| one.scenario.network.jitter = Span::default(),
    |one| one.scenario.hosts.iter_mut().for_each(|host| host.clock_ppm = 0),
    |one| one.scenario.hosts.iter_mut().for_each(|host| host.start = Span::default()),
    |one| one.scenario.links.iter_mut().for_each(|link| link.changes.clear()),
    |one| one.scenario.vms.iter_mut().for_each(|vm| vm.state = Default::default()),
    |one| one.scenario.evacuations.iter_mut().for_each(|evacuation| evacuation.deadline = None),
];

fn failure(spec: &Spec) -> Option<&'static str> {
    run_spec(spec).ok()?.failure.map(|failure| failure.name())
}

fn keep_if_it_fails(
    best: &mut Spec,
    candidate: Spec,
    name: &'static str,
    left: &mut usize,
) -> bool {
    if *left == 0 || candidate == *best || !makes_sense(&candidate) {
        return false;
    }
    *left -= 1;
    let fails = failure(&candidate) == Some(name);
    if fails {
        *best = candidate;
    }
    fails
}

/// Leaves out halves, quarters, and so on, down to single items of a list.
fn thin<T: Clone>(
    best: &mut Spec,
    name: &'static str,
    left: &mut usize,
    list: fn(&mut Spec) -> &mut Vec<T>,
) {
    let mut size = list(best).len().div_ceil(2).max(1);
    loop {
        let mut at = 0;
        while at < list(best).len() {
            let mut candidate = best.clone();
            let items = list(&mut candidate);
            let end = (at + size).min(items.len());
            items.drain(at..end);
            if !keep_if_it_fails(best, candidate, name, left) {
                at += size;
            }
        }
        if size == 1 || *left == 0 {
            return;
        }
        size = size.div_ceil(2);
    }
}

/// Whether every name still means something.
fn makes_sense(spec: &Spec) -> bool {
    toml::to_string(spec).is_ok_and(|text| parse_spec(&text).is_ok())
}
