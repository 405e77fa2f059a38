//! The recoveries that count for evacuations. They are an index of the ownership records, and are not journalled.

use alloc::vec::Vec;

use super::Requests;
use crate::{
    ids::{EvacuationId, VmId},
    owner_terms::Recovery,
};

impl Requests {
    /// Takes in a recovery, unless it is known.
    pub(crate) fn note_recovery(&mut self, recovery: &Recovery) {
        let known: &mut Vec<Recovery> = self.recoveries.entry(recovery.vm).or_default();
        let key = (recovery.epoch, &recovery.to);
        if let Err(at) = known.binary_search_by(|it| (it.epoch, &it.to).cmp(&key)) {
            known.insert(at, recovery.clone());
        }
    }

    /// By VM, and oldest first.
    pub(crate) fn recoveries(&self) -> impl Iterator<Item = &Recovery> {
        self.recoveries.values().flatten()
    }

    /// The recoveries of a VM that count for an evacuation, oldest first.
    pub(crate) fn recoveries_in(
        &self,
        id: EvacuationId,
        vm: VmId,
    ) -> impl Iterator<Item = &Recovery> {
        let all = self.recoveries.get(&vm).into_iter().flatten();
        all.filter(move |it| it.evacuations.iter().any(|(of, _)| *of == id))
    }

    /// The host that had a VM before these evacuations migrated it, or before it was recovered instead.
    pub(crate) fn origin(&self, movers: &[EvacuationId], vm: VmId) -> Option<&str> {
        let outcome = movers.iter().find_map(|mover| self.outcomes.get(&(*mover, vm)));
        let recovery = movers.iter().find_map(|mover| self.recoveries_in(*mover, vm).next());
        let from_source = recovery.filter(|it| outcome.is_none_or(|outcome| outcome.to != it.from));
        from_source.map(|it| &*it.from).or(outcome.map(|it| &*it.from))
    }
}
