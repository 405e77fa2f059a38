//! Keeps the outcomes of completed migrations, as either end reports them.

use alloc::vec::Vec;
use core::time::Duration;

use super::Requests;
use crate::{
    effects::Effects,
    evacuation::Known,
    ids::{EvacuationId, NodeId, VmId},
    journal::restart::Record,
    journal::{self, Key, Value},
    message::frame::Fact,
    restart::Stopped,
    savings::Measured,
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

    /// Takes in a fact from a host's inventory.
    pub(crate) fn merge_fact(&mut self, from: NodeId, fact: &Fact, fx: &mut Effects) {
        match fact {
            Fact::Outcome(id, outcome) => self.merge_outcome(from, *id, outcome, fx),
            Fact::Measured(id, vm, measured) => self.store_measured(*id, *vm, *measured, fx),
            Fact::Restarted(id, vm, stopped) => self.store_restart(*id, *vm, *stopped, fx),
            Fact::Touched(..)
            | Fact::Consent(..)
            | Fact::Restarting(_)
            | Fact::Power(_)
            | Fact::Needs(..) => {}
        }
    }

    /// Takes in an outcome from one end of a migration.
    fn merge_outcome(
        &mut self,
        from: NodeId,
        evacuation: EvacuationId,
        told: &Outcome,
        fx: &mut Effects,
    ) {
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
            fx.changes.push(journal::savings_change(evacuation, vm, Some(&measured)));
            self.measured.insert((evacuation, vm), measured);
        }
    }

    pub(crate) fn restore_measured(&mut self, id: EvacuationId, vm: VmId, measured: Measured) {
        self.measured.insert((id, vm), measured);
    }

    pub(super) fn forget_measured(&mut self, id: EvacuationId, fx: &mut Effects) {
        self.measured.retain(|&(evacuation, vm), _| {
            if evacuation == id {
                fx.changes.push(journal::savings_change(id, vm, None));
            }
            evacuation != id
        });
    }

    pub(crate) fn store_restart(
        &mut self,
        id: EvacuationId,
        vm: VmId,
        stopped: Stopped,
        fx: &mut Effects,
    ) {
        if self.restarted(id, vm) < Some(stopped) && self.evacuations.get(id).is_some() {
            fx.changes.push(Record::Completed(id, vm, stopped).stored());
            self.restore_restart(id, vm, stopped);
        }
    }

    pub(crate) fn restore_restart(&mut self, id: EvacuationId, vm: VmId, stopped: Stopped) {
        self.restarted.insert((id, vm), stopped);
    }

    pub(super) fn forget_restarts(&mut self, id: EvacuationId, fx: &mut Effects) {
        self.restarted.retain(|&(evacuation, vm), stopped| {
            fx.changes
                .extend((evacuation == id).then(|| Record::Completed(id, vm, *stopped).erased()));
            evacuation != id
        });
    }

    pub(crate) fn restarted(&self, id: EvacuationId, vm: VmId) -> Option<Stopped> {
        self.restarted.get(&(id, vm)).copied()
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
