//! Changes of ownership that are decided elsewhere: by an operator, or by a release without ownership records.

use alloc::{collections::BTreeSet, vec::Vec};
use core::ops::Deref;

use super::{
    Handover, Ownership, State,
    api::{Cause, Fence, OlderClaim, Refusal},
    record::Fate,
};
use crate::{
    effects::Effects,
    ids::{NodeId, VmId},
    time::Instant,
};

impl<S: Deref<Target = State>> Ownership<'_, S> {
    /// Older releases' claims on a VM that this host has not dealt with.
    pub(super) fn older_claims(&self, vm: VmId) -> impl Iterator<Item = &OlderClaim> {
        let all = self.state.older.values().flatten();
        all.filter(move |claim| claim.vm == vm && !self.state.older_taken.contains(&claim.id))
    }

    /// A host that may own the VM without knowing of the copy here, and so would not ask this host after a boot.
    fn would_not_ask(&self, vm: VmId) -> Option<NodeId> {
        let (me, record) = (self.local.me, self.record(vm));
        let is_spare = record.fate(me) == Some(Fate::Spare);
        let mut owners = record.rivals(me).map(|(host, _)| host).filter(|_| is_spare);
        let was_off = |host| record.copy(me).is_some_and(|claim| claim.lost.contains(&host));
        let silent = self.unanswered(vm);
        // A VM that has moved onto its only standby is not held there until the next one has its promise.
        let may_be_unguarded = |host| {
            record
                .copy(host)
                .is_some_and(|it| matches!(it.cause, Cause::Migrated | Cause::Observed))
                && !record.has_sent(host)
                && record.fate(host).is_none_or(|it| it == Fate::Rejected)
                && !record.standbys().any(|(standby, _)| record.asks(host, standby))
        };
        // The same holds for a destination whose claim has not reached this host. It may be off and still count as up.
        let begun = self.handover(vm).filter(|it| !matches!(it, Handover::Reserving { .. }));
        let unseen = begun.and_then(Handover::destination).filter(|to| {
            !record.is_owner(*to)
                && !record.standbys().any(|(other, _)| other != *to && record.asks(me, other))
        });
        owners
            .find(|host| !record.asks(*host, me))
            .or(unseen)
            .or_else(|| self.uninformed(vm).find(|host| silent.contains(host) && !was_off(*host)))
            .or_else(|| {
                silent.iter().copied().find(|host| may_be_unguarded(*host) && !was_off(*host))
            })
    }

    /// Whether an operator has made `host` the owner. `None` until it has answered in this boot.
    pub(crate) fn is_unfenced_on(&self, vm: VmId, host: NodeId) -> Option<bool> {
        let is_known =
            self.is_ready() && (self.is_confirmed(vm) || !self.unanswered(vm).contains(&host));
        is_known.then(|| {
            self.record(vm).owners().any(|(it, claim)| it == host && claim.cause == Cause::Unfenced)
        })
    }

    /// The ids of the older claims that need not be reported again.
    pub(crate) fn settled_older_claims(&self) -> BTreeSet<u64> {
        let is_settled = |claim: &&OlderClaim| {
            let is_absent = self.listed(claim.vm).is_none() && self.handover(claim.vm).is_none();
            self.is_settled()
                && (self.state.older_taken.contains(&claim.id) || claim.is_complete && is_absent)
        };
        self.state.older.values().flatten().filter(is_settled).map(|claim| claim.id).collect()
    }
}

impl Ownership<'_, &mut State> {
    /// An operator has confirmed that the VM runs nowhere else. `is_not_held`: and that nothing will start it there.
    pub(crate) fn unfence(
        &mut self,
        now: Instant,
        vm: VmId,
        is_not_held: bool,
        fx: &mut Effects,
    ) -> Result<(), Refusal> {
        let me = self.local.me;
        if !self.is_ready() {
            return Err(Refusal::NotReady);
        }
        self.listed(vm).ok_or(Refusal::NotHere)?;
        let fence = self.fence(now, vm).ok_or(Refusal::NotFenced)?;
        let (record, name) = (self.record(vm), |host| self.host_name(vm, host));
        let owner = record.rivals(me).map(|(host, _)| host).find(|host| self.is_up(now, *host));
        if let Some(host) = self.active_on(now, vm).next().or(owner) {
            return Err(Refusal::Elsewhere(name(host)));
        }
        if let Some((host, _)) = record.intents().find(|(host, _)| self.is_up(now, *host)) {
            return Err(Refusal::Recovering(name(host)));
        }
        // Before the commit, the disks here may be incomplete.
        if let Some(Handover::Receiving { is_committed, .. }) = self.handover(vm)
            && !(is_committed && matches!(fence, Fence::Held(_)))
        {
            return Err(Refusal::Migrating(name(me)));
        }
        if let Some(host) = self.would_not_ask(vm).filter(|_| !is_not_held) {
            return Err(Refusal::NotHeld(name(host)));
        }
        let older: Vec<u64> = self.older_claims(vm).map(|claim| claim.id).collect();
        self.state.older_taken.extend(older);
        self.claim(now, vm, Cause::Unfenced, Some(Fate::Displaced), fx);
        self.set_confirmed(now, vm, true, fx);
        self.dismiss_former_members(now, vm, fx);
        Ok(())
    }

    /// An operator has chosen this host's instance of a VM with several owners.
    pub(crate) fn keep(&mut self, now: Instant, vm: VmId, fx: &mut Effects) -> Result<(), Refusal> {
        let record = self.record(vm);
        if !self.is_ready() {
            return Err(Refusal::NotReady);
        }
        // Its record is out of date, and no member would stop its own instance.
        if self.is_removed() {
            return Err(Refusal::Removed);
        }
        if !record.is_owner(self.local.me) || record.owners().count() < 2 {
            return Err(Refusal::NoConflict);
        }
        // A claim can outlast its VM by seconds, and the other instance would be stopped for nothing.
        self.listed(vm).ok_or(Refusal::NotHere)?;
        self.claim(now, vm, Cause::Chosen, Some(Fate::Rejected), fx);
        // If it is shut off, it starts only when the others have stopped.
        self.dismiss_former_members(now, vm, fx);
        self.set_confirmed(now, vm, false, fx);
        self.state.polls.remove(&vm);
        Ok(())
    }

    /// Takes a host's complete list of the claims that fence this one.
    pub(crate) fn set_older_claims(&mut self, from: NodeId, claims: Vec<OlderClaim>) {
        self.state.older.insert(from, claims);
        self.state.reviewed_at = None;
    }

    pub(super) fn take_older_claims(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        for claim in self.older_claims(vm).cloned().collect::<Vec<_>>() {
            // A VM that runs on another host than the claim's source has migrated here since.
            let has_come = self.is_active(vm) && claim.source != self.local.me;
            if claim.is_complete && !has_come {
                // A definition beside a known owner's has no claim yet.
                if self.listed(vm).is_some() && self.record(vm).copy(self.local.me).is_none() {
                    self.claim(now, vm, Cause::Found, None, fx);
                }
                self.give_way(now, vm, Fate::Displaced, fx);
            }
            if claim.is_complete || self.is_active(vm) {
                self.state.older_taken.insert(claim.id);
            }
        }
    }
}
