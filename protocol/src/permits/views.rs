//! The records as operators, reports and drivers see them.

use alloc::{collections::BTreeSet, format, string::String, vec::Vec};
use core::ops::Deref;

use super::{
    Permits, State,
    record::{Fate, Member},
};
use crate::{
    ids::VmId,
    owner_terms::{Cause, OwnerView, Recovery},
};

impl State {
    /// The recoveries that the records remember, on whichever host.
    pub(crate) fn recoveries(&self) -> impl Iterator<Item = &Recovery> {
        self.ledger.iter().flat_map(|(_, stored)| stored.notes.recoveries())
    }
}

impl<S: Deref<Target = State>> Permits<'_, S> {
    pub(crate) fn name(&self, vm: VmId) -> String {
        let (record, notes) = (self.record(vm), self.notes(vm));
        let newest = record.newest().filter_map(|(it, _)| notes.0.get(&it.host));
        let named = newest.chain(notes.0.values()).find(|note| !note.name.is_empty());
        named.map_or_else(|| format!("{vm}"), |note| note.name.clone())
    }

    /// The hosts that have a newest copy. One that has only admitted a guest counts once its migration is over.
    pub(super) fn owners(&self, vm: VmId) -> impl Iterator<Item = (Member, Cause)> {
        self.record(vm).newest().filter_map(move |(member, generation)| {
            let note = self.notes(vm).of(member).filter(|note| note.has_copy)?;
            Some((member, generation.cause.or(note.is_in_doubt.then_some(Cause::Observed))?))
        })
    }

    /// The VMs for which this host has declared itself a standby.
    pub(crate) fn standing_by(&self) -> BTreeSet<VmId> {
        let vms = self.state.ledger.iter().map(|(vm, _)| vm);
        vms.filter(|vm| self.own_note(*vm).is_some_and(|it| it.is_standby)).collect()
    }

    pub(crate) fn views(&self) -> Vec<OwnerView> {
        self.state.ledger.iter().filter_map(|(vm, _)| self.view(vm)).collect()
    }

    pub(crate) fn view(&self, vm: VmId) -> Option<OwnerView> {
        let (record, notes) =
            (Some(self.record(vm)).filter(|it| it.has_generation())?, self.notes(vm));
        let name = |member: Member| self.host_name(vm, member.host);
        let names = |members: &mut dyn Iterator<Item = Member>| {
            self.host_names(vm, members.map(|it| it.host))
        };
        let mut owners = Vec::from_iter(self.owners(vm).map(|(it, cause)| (name(it), cause)));
        owners.sort_by(|one, other| one.0.cmp(&other.0));
        let is_displaced =
            |it: &Member| record.entry(*it).fate() >= Some(Fate::Displaced) && notes.has_copy(*it);
        let unbooted =
            self.owners(vm).filter_map(|(it, _)| notes.of(it)).find(|note| note.awaits_boot);
        Some(OwnerView {
            vm,
            name: self.name(vm),
            epoch: record.epoch(),
            is_in_conflict: owners.len() > 1,
            missing_from: record.sole_newest().filter(|it| notes.is_replaced(*it)).map(name),
            displaced: names(&mut record.seated().filter(is_displaced)),
            standbys: names(
                &mut record.seated().filter(|it| notes.of(*it).is_some_and(|it| it.is_standby)),
            ),
            awaited: names(&mut record.seated().filter(|it| !record.is_newest(*it))),
            awaits_boot_from: unbooted.and_then(|note| Some(note.recoveries.last()?.from.clone())),
            former_owners: names(
                &mut record.0.iter().filter(|(_, it)| it.fate().is_some()).map(|(it, _)| *it),
            ),
            owners,
        })
    }
}
