//! Whether a VM may start on this host, leave it, or send it a replication round.

use alloc::{collections::BTreeSet, vec::Vec};
use core::{ops::Deref, time::Duration};

use super::{
    Handover, Ownership, State,
    api::{Cause, Duty, Exposed, Fence},
    exchange::Purpose,
    frame::Presence,
    record::Fate,
};
use crate::{
    effects::Effects,
    ids::{MoveId, NodeId, VmId},
    time::Instant,
};

/// How long a new daemon waits for hosts that it has not heard of, before it starts a VM.
const LISTENS_FOR: Duration = Duration::from_secs(5);
/// How long a VM is held with [`crate::ownership::Facts::starts_without_peers`].
const GIVES_UP_AFTER: Duration = Duration::from_secs(30);

impl<S: Deref<Target = State>> Ownership<'_, S> {
    pub(super) fn is_exposed(&self, vm: VmId) -> bool {
        self.state.facts.as_ref().zip(self.listed(vm)).is_some_and(|(facts, listed)| {
            match &facts.exposed {
                Exposed::Named(names) => names.contains(&listed.name),
                Exposed::All => true,
            }
        })
    }

    pub(crate) fn is_guarded(&self, vm: VmId) -> bool {
        self.state.is_enabled() && (self.record(vm).is_guarded() || self.is_exposed(vm))
    }

    /// Identifies this boot of the host, if it keeps ownership records.
    pub(crate) fn boot(&self) -> Option<u64> {
        self.state.facts.as_ref().map(|facts| facts.boot)
    }

    /// Whether this host knows that nobody took the VM while it was off.
    pub(super) fn is_confirmed(&self, vm: VmId) -> bool {
        let boot = self.state.ledger.get(vm).and_then(|stored| stored.confirmed_in);
        boot.is_some() && boot == self.state.facts.as_ref().map(|facts| facts.boot)
    }

    /// The hosts that could have taken an exposed VM.
    pub(super) fn exposed_to(&self, vm: VmId) -> impl Iterator<Item = NodeId> {
        let others = self.is_exposed(vm).then(|| self.others()).into_iter().flatten();
        others.filter(|host| self.local.directory.site_of(*host) != Some(self.local.site))
    }

    /// The hosts that must answer after a boot.
    pub(super) fn awaited(&self, vm: VmId) -> BTreeSet<NodeId> {
        if !self.is_guarded(vm) {
            return BTreeSet::new();
        }
        let is_dismissed = |host: &NodeId| {
            !self.is_member(*host)
                && self.state.ledger.get(vm).is_some_and(|it| it.dismissed.contains(host))
        };
        let destination = self.handover(vm).and_then(Handover::destination);
        let all = self.record(vm).parties().chain(destination).chain(self.exposed_to(vm));
        all.filter(|host| *host != self.local.me && !is_dismissed(host)).collect()
    }

    /// Those that have not.
    pub(super) fn unanswered(&self, vm: VmId) -> BTreeSet<NodeId> {
        let has_answered = |host: NodeId| match self.answer_of(vm, Purpose::Boot, host) {
            // It has yet to claim or to stop its guest.
            Some(Presence::Active) => self.record(vm).is_owner(host),
            Some(_) => true,
            None => self.is_older(host) && self.state.older.contains_key(&host),
        };
        let older = self.exposed_to(vm).filter(|host| !self.state.older.contains_key(host));
        self.awaited(vm).into_iter().filter(|host| !has_answered(*host)).chain(older).collect()
    }

    /// What forbids the VM here whatever the other hosts answer.
    fn dispute(&self, vm: VmId) -> Option<Fence> {
        let (me, record) = (self.local.me, self.record(vm));
        let recovering = record.intents().next().map(|(host, _)| self.host_name(vm, host));
        if record.is_displaced(me) {
            Some(Fence::Displaced)
        } else if record.is_owner(me) && record.is_in_conflict() {
            Some(Fence::Conflict(self.host_names(vm, record.owners().map(|(host, _)| host))))
        } else {
            recovering
                .or_else(|| Some(self.older_claims(vm).next()?.target.clone()))
                .map(Fence::Recovering)
        }
    }

    /// Why the VM must not start here. `None` for a definition that an administrator has added beside the owner's.
    pub(crate) fn fence(&self, now: Instant, vm: VmId) -> Option<Fence> {
        if !self.is_guarded(vm) {
            return None;
        }
        let (me, record) = (self.local.me, self.record(vm));
        if let Some(fence) = self.dispute(vm) {
            return Some(fence);
        }
        let is_old = self.listed(vm).is_some_and(|it| it.was_in_first_list);
        if record.copy(me).is_none() && !is_old {
            return None;
        }
        if !self.is_confirmed(vm) {
            let held = || Fence::Held(self.host_names(vm, self.unanswered(vm)));
            return Some(if self.is_removed() { Fence::Removed } else { held() });
        }
        if let Some(host) = self.recipient(vm) {
            return Some(Fence::HandedOver(self.host_name(vm, host)));
        }
        let may_run = |host: &NodeId| {
            !self.is_up(now, *host) || self.active_on(now, vm).any(|it| it == *host)
        };
        let owner = record.rivals(me).map(|(host, _)| host).find(may_run);
        owner.map(|host| Fence::Elsewhere(self.host_name(vm, host)))
    }

    /// The host that has, or may have, a VM that this one has committed.
    fn recipient(&self, vm: VmId) -> Option<NodeId> {
        let (me, record) = (self.local.me, self.record(vm));
        let pending = match self.handover(vm) {
            Some(Handover::Committed { to, is_lost: false }) => Some(to),
            _ => None,
        };
        record.rivals(me).map(|(host, _)| host).next().or(pending).filter(|_| record.has_sent(me))
    }

    /// `None` while they are not known, or rest on a change that is not durable.
    pub(crate) fn fences(&self, now: Instant) -> Option<Vec<(VmId, Fence)>> {
        let fenced = || {
            self.own_vms().into_iter().filter_map(|vm| Some((vm, self.fence(now, vm)?))).collect()
        };
        self.is_settled().then(fenced)
    }

    /// Whether all that is known has been reviewed and journalled.
    pub(super) fn is_settled(&self) -> bool {
        self.is_ready() && self.is_durable() && self.state.reviewed_at.is_some()
    }

    /// Whether Lifeboat itself may boot the VM here.
    pub(crate) fn may_start(&self, now: Instant, vm: VmId) -> bool {
        let has_listened = now.since(self.local.started_at) >= LISTENS_FOR;
        let is_known = |host| match self.is_up(now, host) {
            true => self.inventory.is_known(host) && self.inventory.is_complete(host),
            false => has_listened,
        };
        self.is_settled()
            && self.record(vm).is_owner(self.local.me)
            && self.is_confirmed(vm)
            && self.fence(now, vm).is_none()
            && self.handover(vm).is_none()
            && self.others().all(is_known)
            && self.active_on(now, vm).next().is_none()
    }

    /// Whether the copy here is the VM's current one, so that it may be migrated, replicated and described to others.
    pub(crate) fn is_current(&self, vm: VmId) -> bool {
        !self.is_guarded(vm)
            || self.is_confirmed(vm) && self.dispute(vm).is_none() && !self.is_left_over(vm)
    }

    /// Whether the copy here is only what a guarded VM has left behind.
    pub(crate) fn is_left_over(&self, vm: VmId) -> bool {
        self.is_guarded(vm) && self.record(vm).is_left_over(self.local.me)
    }

    /// Whether the copy here is displaced, or may turn out to be.
    pub(crate) fn may_have_diverged(&self, vm: VmId) -> bool {
        let (me, record) = (self.local.me, self.record(vm));
        self.is_guarded(vm)
            && record.copy(me).is_some()
            && (record.is_displaced(me) || !self.is_confirmed(vm))
    }

    /// Whether the VM is shut off here, or the hypervisor has yet to say so.
    pub(crate) fn may_have_stopped_copy(&self, vm: VmId) -> bool {
        self.state.is_enabled()
            && (!self.is_ready() || self.listed(vm).is_some() && !self.is_active(vm))
    }

    /// Whether the destination of a migration knows whom to ask after a boot.
    pub(crate) fn is_handed_over(&self, id: MoveId, to: NodeId) -> bool {
        !self.is_guarded(id.vm)
            || self.is_older(to)
            || self.answer_of(id.vm, Purpose::Handover(id), to).is_some()
    }

    /// Whether the VM was taken from the source of a migration, whose copy must then not run.
    pub(super) fn is_overtaken(&self, vm: VmId, source: NodeId) -> bool {
        let record = self.record(vm);
        let claim = record.claims().find(|(host, _)| *host == source);
        // Unfencing the copy that has come displaces its source too.
        let is_unfenced =
            matches!(self.handover(vm), Some(Handover::Receiving { is_committed: true, .. }))
                && record
                    .owners()
                    .any(|(host, it)| host == self.local.me && it.cause == Cause::Unfenced);
        !is_unfenced
            && claim
                .is_some_and(|(_, it)| record.fate_at(source, it.stamp) >= Some(Fate::Displaced))
    }

    /// Whether a migration from `source` may be committed, and its copy resumed.
    pub(crate) fn may_commit(&self, vm: VmId, source: NodeId) -> bool {
        let (me, record) = (self.local.me, self.record(vm));
        let is_held = source == me
            && record.copy(me).is_some()
            && self.is_guarded(vm)
            && !self.is_confirmed(vm);
        // This host's agreed recovery takes the place of those that lost hosts had begun.
        let replaced = |host| self.own_intent(vm)?.replaces.as_ref()?.get(&host).copied();
        !self.state.is_enabled()
            || !is_held
                && !self.is_overtaken(vm, source)
                && record.intents().all(|(host, it)| host == me || Some(it.stamp) <= replaced(host))
    }

    /// Whether the VM here, if there is one, cannot have come by a migration from `source`.
    pub(crate) fn was_taken_from(&self, vm: VmId, source: NodeId) -> bool {
        let (me, record) = (self.local.me, self.record(vm));
        // A third host's instance has moved on since, so it may be the one here.
        let sent = record.claims().find(|(host, _)| *host == source).map(|(_, it)| it.epoch);
        let has_other_origin = record.claims().any(|(host, it)| {
            host != me
                && it.cause.is_forced()
                && !record.is_owner(host)
                && !record.is_displaced(host)
                && sent.is_some_and(|epoch| epoch < it.epoch)
        });
        // An arrival supersedes its source's claim, unless that was too new to be known here.
        let came_from_another = record.copy(me).is_some_and(|own| {
            own.cause == Cause::Migrated
                && record.current().any(|(host, it)| host == source && it.epoch < own.epoch)
        });
        self.is_overtaken(vm, source)
            || has_other_origin
            || came_from_another
            || record.copy(me).is_some_and(|claim| claim.cause == Cause::Recovered)
            || record.intents().any(|(host, _)| host == me)
    }

    /// False while the record shows that `to` has not taken the VM from this host.
    pub(crate) fn may_have_arrived(&self, vm: VmId, to: NodeId) -> bool {
        !self.is_guarded(vm)
            || self.is_older(to)
            || self.record(vm).current().all(|(host, _)| host != self.local.me)
    }

    /// Whether `source` may replace the replica here, and would ask this host after a boot.
    pub(crate) fn stands_by_for(&self, vm: VmId, source: NodeId) -> bool {
        let record = self.record(vm);
        let is_current = match self.is_older(source) {
            true => record.owners().all(|(_, claim)| !claim.cause.is_forced()),
            false => record.asks(source, self.local.me) && !record.is_left_over(source),
        };
        is_current
            && !record.is_in_conflict()
            && !record.is_displaced(self.local.me)
            && record.intents().next().is_none()
            && self.is_durable()
    }

    pub(crate) fn duties(&self, now: Instant) -> Vec<(VmId, Duty)> {
        let vms = self.is_settled().then(|| self.own_vms()).into_iter().flatten();
        vms.filter_map(|vm| Some((vm, self.duty(now, vm)?))).collect()
    }

    fn duty(&self, now: Instant, vm: VmId) -> Option<Duty> {
        let (me, record) = (self.local.me, self.record(vm));
        if self.is_active(vm) {
            return (record.fate(me) == Some(Fate::Rejected) || self.has_stale_guest(vm))
                .then_some(Duty::Stop);
        }
        let older_has_it = || {
            let mut older = self.inventory.hosts().iter().filter(|(host, _)| self.is_older(**host));
            older
                .any(|(host, known)| self.is_up(now, *host) && known.vms().any(|it| it.vm.id == vm))
        };
        let is_due = record.is_displaced(me)
            && self.handover(vm).is_none()
            && !self.state.retired.contains(&vm);
        let is_last_copy =
            || self.listed(vm).is_some() && record.rivals(me).next().is_none() && !older_has_it();
        (is_due && !is_last_copy()).then_some(Duty::Retire)
    }
}

impl Ownership<'_, &mut State> {
    /// Ends the hold once all awaited hosts have answered.
    pub(super) fn confirm(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        if self.listed(vm).is_none() && self.record(vm).copy(self.local.me).is_none() {
            return;
        }
        if !self.is_confirmed(vm) && self.dispute(vm).is_none() {
            let gives_up =
                self.state.facts.as_ref().is_some_and(|facts| facts.starts_without_peers)
                    && now.since(self.local.started_at) >= GIVES_UP_AFTER
                    && !self.is_removed();
            // A host without peers cannot tell who could have taken an exposed VM.
            let can_ask = !self.is_exposed(vm) || self.exposed_to(vm).next().is_some();
            if self.is_active(vm) || gives_up || can_ask && self.unanswered(vm).is_empty() {
                self.set_confirmed(now, vm, true, fx);
            }
        }
        if self.is_confirmed(vm) && !self.is_removed() {
            self.dismiss_former_members(now, vm, fx);
        }
    }

    pub(super) fn set_confirmed(
        &mut self,
        now: Instant,
        vm: VmId,
        is_confirmed: bool,
        fx: &mut Effects,
    ) {
        let boot = self.state.facts.as_ref().map(|facts| facts.boot).filter(|_| is_confirmed);
        self.store(now, vm, fx, |stored| stored.confirmed_in = boot);
    }

    pub(super) fn dismiss_former_members(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        let former: BTreeSet<NodeId> =
            self.record(vm).parties().filter(|it| !self.is_member(*it)).collect();
        if self.state.ledger.get(vm).is_some_and(|stored| stored.dismissed != former) {
            self.store(now, vm, fx, |stored| stored.dismissed = former);
        }
    }
}
