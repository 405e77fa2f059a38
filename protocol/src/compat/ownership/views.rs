//! The records as operators, reports and drivers see them.

use alloc::{collections::BTreeSet, vec::Vec};
use core::ops::Deref;

use super::{
    Ownership, State,
    api::{OwnerView, Recovery},
    record::{Holding, Record},
};
use crate::ids::{NodeId, VmId};

impl State {
    /// The recoveries that the records remember, on whichever host.
    pub(crate) fn recoveries(&self) -> impl Iterator<Item = &Recovery> {
        self.ledger.records().flat_map(|(_, record)| record.recoveries())
    }

    pub(crate) fn guarded(&self) -> BTreeSet<VmId> {
        self.ledger.records().filter(|(_, record)| record.is_guarded()).map(|(vm, _)| vm).collect()
    }

    /// The VMs for which a host has declared itself a standby.
    pub(crate) fn standing_by(&self, host: NodeId) -> BTreeSet<VmId> {
        let all =
            self.ledger.records().filter(|(_, record)| record.standbys().any(|(it, _)| it == host));
        all.map(|(vm, _)| vm).collect()
    }
}

impl<S: Deref<Target = State>> Ownership<'_, S> {
    pub(crate) fn views(&self) -> Vec<OwnerView> {
        self.state.ledger.records().map(|(vm, record)| self.view_of(vm, record)).collect()
    }

    pub(crate) fn view(&self, vm: VmId) -> Option<OwnerView> {
        Some(self.view_of(vm, &self.state.ledger.get(vm)?.record))
    }

    fn view_of(&self, vm: VmId, record: &Record) -> OwnerView {
        let name = |host| self.host_name(vm, host);
        let mut owners: Vec<_> =
            record.owners().map(|(host, claim)| (name(host), claim.cause)).collect();
        owners.sort_by(|one, other| one.0.cmp(&other.0));
        let last = record.current().max_by_key(|(_, claim)| claim.epoch);
        let missing =
            last.filter(|(_, claim)| claim.holding == Holding::Missing && owners.is_empty());
        let unbooted = record.owners().find(|(_, claim)| claim.awaits_boot);
        let is_awaited =
            |host: &NodeId| record.is_guarded() && !record.is_owner(*host) && self.is_member(*host);
        let awaited = match record.is_owner(self.local.me) {
            true => self.awaited(vm),
            false => record.parties().filter(is_awaited).collect(),
        };
        OwnerView {
            vm,
            name: record.name(vm),
            epoch: record.epoch(),
            owners,
            former_owners: Vec::new(),
            is_in_conflict: record.is_in_conflict(),
            missing_from: missing.map(|(host, _)| name(host)),
            displaced: self
                .host_names(vm, record.parties().filter(|host| record.is_displaced(*host))),
            standbys: self.host_names(vm, record.standbys().map(|(host, _)| host)),
            awaited: self.host_names(vm, awaited),
            awaits_boot_from: unbooted
                .and_then(|(host, _)| Some(record.entries[&host].recoveries.last()?.from.clone())),
        }
    }
}
