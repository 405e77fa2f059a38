//! Which evacuations a recovery counts for.
//!
//! The recovering host decides that once, and its answer spreads with the recovery.
//!
//! Invariant: a VM that was recovered for an evacuation has neither arrived in it, nor is it still due.

use alloc::vec::Vec;
use core::ops::Deref;

use super::{Manifests, State};
use crate::{
    due::Way,
    evacuation::{self, Known},
    ids::{EvacuationId, NodeId, VmId},
    owner_terms::{Recovery, RecoveryOrder},
    selection::Selection,
    sorted::{Map, Set},
    time::{Instant, milliseconds},
};

impl<S: Deref<Target = State>> Manifests<'_, S> {
    /// The evacuations that a recovery counts for, each with its age in milliseconds.
    pub(crate) fn evacuations_awaiting(
        &self,
        now: Instant,
        order: &RecoveryOrder,
    ) -> Vec<(EvacuationId, u64)> {
        let all = self.requests.evacuations().all().filter(|known| self.awaits(known, order));
        let mut ids = Set::from_iter(all.map(|known| known.record.id));
        // Otherwise the evacuation that has brought a copy would report its recovery as an arrival.
        let copy = self.migration.arrivals().get(order.vm).filter(|it| it.has_come());
        let is_open = |id: &EvacuationId| !self.requests.outcomes().contains_key(&(*id, order.vm));
        ids.extend(copy.map(|it| it.evacuation).filter(is_open));
        let age = |id| self.requests.evacuations().get(id).map(|known| known.age(now));
        ids.iter().map(|id| (*id, age(*id).map_or(0, milliseconds))).collect()
    }

    /// A cancelled evacuation awaits only the VMs that it left behind, and a finished one none.
    fn awaits(&self, known: &Known, order: &RecoveryOrder) -> bool {
        let id = known.record.id;
        let due = self.all_due(id).and_then(|all| all.get(&order.vm).map(|due| due.way));
        let is_left = matches!(due, Some(None | Some(Way::WithHost)));
        match known.record.state {
            _ if self.requests.evacuations().is_finished(id) => false,
            evacuation::State::Active => {
                is_left || self.lost_source(known, order) || self.lost_destination(id, order)
            }
            evacuation::State::Cancelled | evacuation::State::Aborted => is_left,
        }
    }

    /// Whether the VM had to leave its lost host, which may have died before it reported.
    fn lost_source(&self, known: &Known, order: &RecoveryOrder) -> bool {
        let (record, from) = (&known.record, NodeId::of(&order.from));
        let site = self.local.directory.site_of(from);
        let is_source =
            site.map_or(record.from_hosts.contains(&from), |site| record.covers(from, site));
        let inventory = self.inventory.hosts().get(&from);
        let listed = inventory.and_then(|it| it.vms().find(|one| one.vm.id == order.vm));
        is_source
            && match (listed, self.requests.selection(record.id)) {
                (Some(one), _) => self.requests.selects(record.id, from, &one.vm),
                (None, Selection::All) => true,
                (None, selection) => self.requests.home(selection, order.vm).is_some(),
            }
    }

    /// Whether the evacuation had brought the VM to its lost host.
    fn lost_destination(&self, evacuation: EvacuationId, order: &RecoveryOrder) -> bool {
        self.merged_with(evacuation).iter().any(|mover| {
            let migrated = self.requests.outcomes().get(&(*mover, order.vm)).map(|it| &it.to);
            let recovered = self.requests.recoveries_in(*mover, order.vm).map(|it| &it.to);
            recovered.chain(migrated).any(|to| *to == order.from)
        })
    }

    pub(crate) fn is_recovered(&self, movers: &Set<EvacuationId>, vm: VmId) -> bool {
        movers.iter().any(|mover| self.requests.recoveries_in(*mover, vm).next().is_some())
    }

    /// The last recovery of each VM that counts for an evacuation.
    pub(crate) fn recovered(&self, evacuation: EvacuationId) -> Vec<Recovery> {
        let (movers, mut last) = (self.merged_with(evacuation), Map::new());
        for recovery in self.requests.recoveries() {
            if recovery.evacuations.iter().any(|(id, _)| movers.contains(id)) {
                last.insert(recovery.vm, recovery);
            }
        }
        last.into_values().cloned().collect()
    }

    /// Whether a recovery has confirmed the loss of a host, and nothing of its last inventory is still due.
    pub(crate) fn is_emptied_by_recovery(&self, evacuation: EvacuationId, host: &str) -> bool {
        let lists_a_recovered_vm = |mover: &EvacuationId| {
            let vms = self.state.due.get(mover).into_iter().flat_map(|due| due.keys());
            vms.flat_map(|vm| self.requests.recoveries_in(*mover, *vm)).any(|it| it.from == host)
        };
        self.merged_with(evacuation).iter().any(lists_a_recovered_vm)
            && self.left_at(evacuation, NodeId::of(host)).0 == 0
    }
}
