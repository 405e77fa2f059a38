//! Keeps the outcomes of completed migrations, as either end reports them.

use alloc::vec::Vec;
use core::time::Duration;

use super::Requests;
use crate::{
    effects::Effects,
    evacuation::Known,
    ids::{EvacuationId, NodeId, VmId},
    journal::{Key, Value},
    savings::{Measured, Supplement},
    vm::Outcome,
};

/// Whether two outcomes are of the same migration: between the same hosts, at the same time.
fn is_same(one: &Outcome, other: &Outcome) -> bool {
    (&one.from, &one.to) == (&other.from, &other.to)
        && one.start_ms <= other.end_ms
        && other.start_ms <= one.end_ms
}

impl Requests {
    /// A migration from this host has ended. Its outcome is in the journal already.
    pub(crate) fn completed(&mut self, evacuation: EvacuationId, outcome: Outcome) {
        self.outcomes.insert((evacuation, outcome.vm), outcome);
    }

    /// Takes in an outcome from one end of a migration.
    pub(crate) fn merge_outcome(
        &mut self,
        from: NodeId,
        evacuation: EvacuationId,
        told: &Outcome,
        fx: &mut Effects,
    ) {
        if let Some(Supplement::Measured(evacuation, vm, measured)) =
            Supplement::from_outcome(evacuation, told)
        {
            return self.store_measured(evacuation, vm, measured, fx);
        }
        // Each is repeated with every status.
        let is_known = self.outcomes.get(&(evacuation, told.vm)) == Some(told);
        if is_known || self.evacuations.get(evacuation).is_none() {
            return;
        }
        let (name, told) = (self.local.directory.name(from), told.clone());
        if told.from != name && told.to != name {
            return;
        }
        let learnt = match self.outcomes.get(&(evacuation, told.vm)).cloned() {
            None => told,
            Some(known) if is_same(&known, &told) && told.from == name => {
                Outcome { end_ms: known.end_ms, ..told }
            }
            Some(known) if is_same(&known, &told) => Outcome { end_ms: told.end_ms, ..known },
            // The VM came back and migrated again.
            Some(known) if told.end_ms > known.end_ms => told,
            Some(_) => return,
        };
        self.store_outcome(evacuation, learnt, fx);
    }

    pub(crate) fn store_outcome(
        &mut self,
        evacuation: EvacuationId,
        outcome: Outcome,
        fx: &mut Effects,
    ) {
        let vm = outcome.vm;
        if self.outcomes.get(&(evacuation, vm)) != Some(&outcome) {
            fx.persist(&Key::Outcome(evacuation, vm), &Value::Outcome(outcome.clone()));
            self.outcomes.insert((evacuation, vm), outcome);
        }
    }

    /// Keeps the figures of a VM's latest migration. They may arrive before its outcome.
    pub(crate) fn store_measured(
        &mut self,
        evacuation: EvacuationId,
        vm: VmId,
        measured: Measured,
        fx: &mut Effects,
    ) {
        let known = self.measured.get(&(evacuation, vm));
        let is_new = known.is_none_or(|known| known.start_ms < measured.start_ms);
        if is_new && self.evacuations.get(evacuation).is_some() {
            let (under, stored) = Supplement::Measured(evacuation, vm, measured).to_outcome();
            fx.persist(&Key::Outcome(under, vm), &Value::Outcome(stored));
            self.measured.insert((evacuation, vm), measured);
        }
    }

    pub(super) fn forget_measured(&mut self, id: EvacuationId, fx: &mut Effects) {
        self.measured.retain(|&(evacuation, vm), measured| {
            if evacuation == id {
                let (under, _) = Supplement::Measured(id, vm, *measured).to_outcome();
                fx.erase(&Key::Outcome(under, vm));
            }
            evacuation != id
        });
    }

    /// The figures that belong to a VM's outcome, if its source had any.
    pub(crate) fn measured(&self, evacuation: EvacuationId, vm: VmId) -> Option<Measured> {
        let measured = *self.measured.get(&(evacuation, vm))?;
        (self.outcomes.get(&(evacuation, vm))?.start_ms == measured.start_ms).then_some(measured)
    }

    /// The last migration of a VM that an evacuation moved. `None` if a later evacuation found it running.
    pub(crate) fn last_migration(
        &self,
        mover: EvacuationId,
        vm: VmId,
    ) -> Option<(EvacuationId, &Outcome)> {
        let started = |id: EvacuationId| self.evacuations.get(id).map(|known| known.started_at);
        let moves = self.outcomes.iter().filter(|((_, moved), _)| *moved == vm);
        let moves = moves.map(|((by, _), outcome)| (*by, outcome));
        let since = moves.filter(|(by, _)| *by == mover || started(*by) > started(mover));
        let since: Vec<(EvacuationId, &Outcome)> = since.collect();
        let ran_later = since.iter().any(|(by, outcome)| *by != mover && outcome.ran);
        since.into_iter().filter(|_| !ran_later).max_by_key(|(by, _)| started(*by))
    }

    /// Which other evacuation has taken a VM out of the drained hosts since this one started, and where to.
    pub(crate) fn migrated_since(&self, known: &Known, vm: VmId) -> Option<(EvacuationId, NodeId)> {
        let moves = self.outcomes.iter().filter(|((_, moved), _)| *moved == vm);
        let ended = moves.filter_map(|((by, _), outcome)| {
            let started_at = self.evacuations.get(*by)?.started_at;
            let at = started_at + Duration::from_millis(outcome.end_ms);
            Some((at, *by, NodeId::of(&outcome.to)))
        });
        let (_, by, to) = ended.filter(|(at, ..)| *at > known.started_at).max()?;
        let site = self.local.directory.site_of(to);
        site.is_none_or(|site| !known.record.covers(to, site)).then_some((by, to))
    }
}
