//! The figures behind forecasts and savings, for which [`Input`](crate::Input) has no variants.
//!
//! They change no decision and cause no output. Other hosts get them with the next status.

use super::Node;
use crate::{
    ids::{EvacuationId, MoveId, VmId},
    savings::Savings,
    sorted::Map,
};

impl Node {
    /// Sets an upper bound of each guest's memory that is not zero, in bytes. A VM that is left out counts in full.
    pub fn set_touched_memory(&mut self, touched: impl IntoIterator<Item = (VmId, u64)>) {
        // A migration reads all memory, which may then count as touched.
        let departures = self.migration.departures();
        let is_migrating = |vm| departures.get(vm).is_some_and(|one| one.begun());
        self.host.set_touched(touched.into_iter().collect(), is_migrating);
    }

    /// Takes what the carrier has saved so far in an outgoing migration.
    pub fn count_savings(&mut self, id: MoveId, savings: Savings) {
        self.migration_mut().count_savings(id, savings);
    }

    /// The savings of the migrations in [`Self::outcomes_view`], without those for which nobody counted them.
    pub fn savings_view(&self, evacuation: EvacuationId) -> Map<VmId, Savings> {
        self.report().savings_view(evacuation)
    }
}
