//! Keeps this host's [promises](crate::leases): without a lease it takes no step for a VM.
//!
//! A lapse counts as a power cut for that VM, unless the host has a permit that nothing else uses. That permit is only
//! *suspended*. It is valid again if the session with the arbiter is intact. The host gives it up as soon as that cannot
//! happen, or a poll would succeed.

use alloc::collections::{BTreeMap, BTreeSet};
use core::ops::Deref;

use super::{
    Permits, State,
    guests::FRESH_AFTER_LISTS,
    ledger::Stored,
    record::{Fate, Member},
    rules::{Part, Rules},
};
use crate::{
    effects::Effects,
    ids::{NodeId, VmId},
    leases::{Report, SessionState, Suspension},
    time::Instant,
};

/// The last lapse of a VM's lease.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) struct Lapse {
    at: Instant,
    /// From this list of the hypervisor on, none can show the stopped guest as running.
    settled_by: u64,
    suspension: Option<Suspension>,
}

/// What the record says about a VM's failover.
#[derive(Debug, Clone)]
pub(crate) struct Roles {
    pub(crate) owner: NodeId,
    /// The hosts that could recover it.
    pub(crate) takers: BTreeSet<NodeId>,
    pub(crate) epoch: u64,
    /// A host with a seat that is no member any more.
    pub(crate) removed: Option<NodeId>,
}

fn is_in_use(rules: &Rules) -> bool {
    rules.is_busy(false) || rules.part() != Part::None
}

impl State {
    /// Differs after each boot, and after each lapse of the VM's lease.
    pub(super) fn boot_of(boot: u64, lapses: &BTreeMap<VmId, Lapse>, vm: VmId) -> u64 {
        boot.wrapping_add(lapses.get(&vm).map_or(0, |it| it.at.0))
    }

    /// Takes the last lapses. Call it before the first facts.
    pub(crate) fn set_lapses(&mut self, report: &Report) {
        // Only a lapse that was not final can be undone. A guard that has lost its memory reports none.
        self.lapses.retain(|vm, it| it.suspension.is_none() || report.lapses.contains_key(vm));
        for (&vm, &(at, _)) in &report.lapses {
            let suspension = report.suspensions.get(&vm).copied();
            if let Some(known) = self.lapses.get_mut(&vm).filter(|it| it.at == at) {
                known.suspension = suspension;
                continue;
            }
            let was_busy = self.ledger.get(vm).is_some_and(|it| is_in_use(&it.rules));
            let settled_by = if was_busy { self.guests.lists() + FRESH_AFTER_LISTS } else { 0 };
            self.lapses.insert(vm, Lapse { at, settled_by, suspension });
            self.wishes.remove(&vm);
            self.starts.remove(&vm);
        }
        if self.facts.converts {
            self.note_boot();
        }
        self.reviewed_at = None;
    }

    pub(super) fn note_boot(&mut self) {
        let (boot, lapses) = (self.facts.boot, &self.lapses);
        self.ledger.note_boot(|vm, stored| {
            let is_plain = stored.rules.has_permit() && stored.rules.part() == Part::None;
            let suspension = lapses.get(&vm).and_then(|it| it.suspension).filter(|_| is_plain);
            let before = suspension.map(|it| boot.wrapping_add(it.follows.map_or(0, |at| at.0)));
            before.filter(|it| *it == stored.boot).unwrap_or(Self::boot_of(boot, lapses, vm))
        });
    }
}

impl<S: Deref<Target = State>> Permits<'_, S> {
    /// `None` unless the VM has one owner.
    pub(crate) fn roles(&self, vm: VmId) -> Option<Roles> {
        let (record, notes) = (self.record(vm), self.notes(vm));
        let mut owners = record.newest().filter(|(_, it)| it.cause.is_some()).map(|(it, _)| it);
        let owner = owners.next().filter(|_| owners.next().is_none())?;
        // An admitted guest that may have run is a conflict too, which no takeover could pass.
        if self.owners(vm).any(|(it, _)| it != owner) {
            return None;
        }
        let could_take = |it: &Member| {
            let is_standby = notes.of(*it).is_some_and(|note| note.is_standby);
            it.host != owner.host
                && !self.is_gone(vm, *it)
                && (is_standby || record.entry(*it).fate() < Some(Fate::Displaced))
        };
        Some(Roles {
            owner: owner.host,
            takers: record.seated().filter(could_take).map(|it| it.host).collect(),
            epoch: record.epoch(),
            removed: record.seated().map(|it| it.host).find(|it| !self.is_member(*it)),
        })
    }

    pub(crate) fn has_copy_on(&self, vm: VmId, host: NodeId) -> bool {
        self.notes(vm).0.get(&host).is_some_and(|it| it.has_copy)
    }

    /// The epoch of this host's last generation, if it has ever taken the VM over.
    pub(crate) fn epoch_taken(&self, vm: VmId) -> Option<u64> {
        let own = self.record(vm).entry(self.me());
        own.generation.filter(|_| own.has_taken_over).map(|it| it.epoch)
    }

    /// Whether the libvirt hook leaves the VM's start after a boot to the daemon.
    pub(crate) fn is_held_after_boot(&self, vm: VmId) -> bool {
        self.state.facts.held.contains(&vm)
    }

    /// Whether this host may take a step for the VM now.
    pub(crate) fn is_leased(&self, now: Instant, vm: VmId) -> bool {
        let is_mistaken = || self.leases.concerns(vm) && self.mistaken(now, vm).next().is_some();
        self.leases.covers(now, vm)
            && (!self.is_bound(now, vm) && !is_mistaken()
                || self.runs(vm)
                || self.is(vm, is_in_use))
    }

    /// The hosts with a seat that may still count on a promise which this host has lost with its files.
    pub(crate) fn mistaken(&self, now: Instant, vm: VmId) -> impl Iterator<Item = NodeId> {
        self.record(vm).seated().map(|it| it.host).filter(move |it| {
            *it != self.local.me
                && self.leases.may_be_mistaken(vm, *it)
                && self.is_member(*it)
                && !self.waived(now, vm).contains(it)
        })
    }

    /// Whether this host has kept its permit through a lapse, and may not use it yet.
    pub(crate) fn is_suspended(&self, vm: VmId) -> bool {
        let is_kept =
            |it: &Stored| it.boot != State::boot_of(self.state.facts.boot, &self.state.lapses, vm);
        self.state.lapses.contains_key(&vm) && self.stored(vm).is_some_and(is_kept)
    }

    /// The lapses since which no guest can start or be taken for running.
    pub(crate) fn settled_lapses(&self) -> BTreeSet<(VmId, Instant)> {
        let is_settled = |vm: VmId, lapse: &Lapse| {
            self.is_ready()
                && self.is_durable()
                && self.state.guests.lists() >= lapse.settled_by
                && !self.is_active(vm)
                && !self.runs(vm)
                && !self.may_start_unseen(vm)
        };
        let lapses = self.state.lapses.iter().filter(|(vm, it)| is_settled(**vm, it));
        lapses.map(|(vm, it)| (*vm, it.at)).collect()
    }
}

impl Permits<'_, &mut State> {
    /// Gives a suspended permit up. That is journalled, since a later daemon would otherwise have it again.
    pub(super) fn review_suspension(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        if !self.is_suspended(vm) || !self.is_closed(vm) || self.runs(vm) {
            return;
        }
        let can_poll = || {
            let mut others = self.record(vm).seated().filter(|it| *it != self.me());
            self.leases.has_lease(now, vm) && others.all(|it| self.is_up(now, it.host))
        };
        let is_hopeless = match self.state.lapses[&vm].suspension.map(|it| it.session) {
            _ if self.is_taking_over(vm) || !self.is(vm, Rules::is_sole_newest) => true,
            Some(SessionState::Intact) => false,
            Some(SessionState::Unknown) => can_poll(),
            Some(SessionState::Ended) | None => true,
        };
        if is_hopeless {
            let boot = State::boot_of(self.state.facts.boot, &self.state.lapses, vm);
            self.change(vm, fx, |stored| {
                stored.rules.give_up();
                stored.rules.drop_permit(false);
                stored.boot = boot;
            });
        }
    }
}
