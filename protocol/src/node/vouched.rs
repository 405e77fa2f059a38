//! How moves ended, as others tell it, so that it is known even when one end of them is lost.
//!
//! The source tells it, since it knows all of it. If it falls silent before, the destination tells what it knows.
//! What the source says once it is heard again takes the place of that, but for the time of the arrival: a source
//! that was down reckons it anew.

use alloc::vec::Vec;
use core::time::Duration;

use super::Node;
use crate::{
    effects::Effects,
    ids::{EvacuationId, NodeId},
    journal::{Key, Value},
    settled::Settled,
    time::{Instant, milliseconds},
    vm::{Outcome, RunState},
};

/// How long the word of the source is waited for.
const WAITED_FOR: Duration = Duration::from_secs(3);

impl Node {
    /// Tells how moves ended of which nobody else can.
    pub(super) fn vouch_for_arrivals(&mut self, now: Instant, fx: &mut Effects) {
        let is_untold = |one: &&Settled| {
            // Of one that arrived shut off only its source knows whether it had run.
            one.vm.state != RunState::ShutOff
                && now.since(one.since) >= WAITED_FOR
                && !self.outcomes.contains_key(&(one.evacuation, one.id.vm))
                && !self.membership.is_up(now, one.id.source)
        };
        let untold = self.arrivals.settled.iter().filter(is_untold);
        let told = untold.filter_map(|one| Some((one.evacuation, self.as_seen_here(now, one)?)));
        for (evacuation, outcome) in told.collect::<Vec<_>>() {
            self.learn_outcome(evacuation, outcome, fx);
        }
    }

    /// One end of a move tells how it ended.
    pub(super) fn told_outcome(
        &mut self,
        from: NodeId,
        evacuation: EvacuationId,
        told: Outcome,
        fx: &mut Effects,
    ) {
        let name = self.directory.name(from);
        if told.from != name && told.to != name {
            return;
        }
        let learnt = match self.outcomes.get(&(evacuation, told.vm)).cloned() {
            None => told,
            Some(known) if is_same(&known, &told) && told.from == name => {
                Outcome { end_ms: known.end_ms, ..told }
            }
            Some(known) if is_same(&known, &told) => Outcome { end_ms: told.end_ms, ..known },
            // It was brought back, and moved again.
            Some(known) if told.end_ms > known.end_ms => told,
            Some(_) => return,
        };
        self.learn_outcome(evacuation, learnt, fx);
    }

    /// Remembers how a move ended.
    fn learn_outcome(&mut self, evacuation: EvacuationId, outcome: Outcome, fx: &mut Effects) {
        let vm = outcome.vm;
        if self.outcomes.get(&(evacuation, vm)) != Some(&outcome) {
            fx.persist(&Key::Outcome(evacuation, vm), &Value::Outcome(outcome.clone()));
            self.outcomes.insert((evacuation, vm), outcome);
        }
    }

    /// How a move ended, as far as its destination knows.
    fn as_seen_here(&self, now: Instant, one: &Settled) -> Option<Outcome> {
        let age = self.evacuations.get(one.evacuation)?.age(now);
        let after_start = |at: Instant| milliseconds(age.saturating_sub(now.since(at)));
        Some(Outcome {
            vm: one.id.vm,
            name: one.vm.name.clone(),
            from: self.directory.name(one.id.source),
            to: self.directory.name(self.me),
            start_ms: after_start(one.came_at),
            end_ms: after_start(one.since),
            ran: one.vm.state.resumes(),
            ended: false,
            downtime_ms: one.downtime_ms,
            bytes_needed: one.vm.bytes(),
            bytes_sent: 0,
            bytes_saved: 0,
            attempts: 1,
            dirty_rate: 0,
        })
    }
}

/// Whether two outcomes are of the same move: between the same hosts, at the same time.
fn is_same(one: &Outcome, other: &Outcome) -> bool {
    (&one.from, &one.to) == (&other.from, &other.to)
        && one.start_ms <= other.end_ms
        && other.start_ms <= one.end_ms
}
