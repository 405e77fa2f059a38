//! What the gate must say: whether a VM may start on this host, now and after the next boot.

use alloc::{collections::BTreeSet, vec::Vec};
use core::ops::Deref;

use super::{
    Permits, State,
    migrations::Stage,
    record::Fate,
    rules::{Part, Rules},
};
use crate::{
    effects::Effects,
    ids::{NodeId, VmId},
    owner_terms::{Exposed, Fence, texts},
    time::Instant,
};

impl<S: Deref<Target = State>> Permits<'_, S> {
    /// Identifies this boot of the host.
    pub(crate) fn boot(&self) -> Option<u64> {
        self.is_enabled().then_some(self.state.facts.boot)
    }

    /// Whether the gate held the VM, although the journal has lost what this host knew of it.
    pub(super) fn is_exposed(&self, vm: VmId) -> bool {
        let is_named = self.listed(vm).is_some_and(|listed| match &self.state.facts.exposed {
            Exposed::Named(names) => names.contains(&listed.name),
            Exposed::All => true,
        });
        is_named && self.record(vm).entry(self.me()).generation.is_none()
    }

    /// Whether the driver has reported that no start passes the gate, and that none is under way.
    pub(super) fn is_closed(&self, vm: VmId) -> bool {
        self.state.facts.closed.contains(&vm)
    }

    /// Whether a start may have passed the gate unknown to this host, which then cannot say that it is not busy.
    pub(super) fn may_start_unseen(&self, vm: VmId) -> bool {
        self.record(vm).has_generation() && !self.is_closed(vm)
    }

    /// Why the VM must not start here.
    pub(crate) fn fence(&self, vm: VmId) -> Option<Fence> {
        let (me, record, name) = (self.me(), self.record(vm), |host| self.host_name(vm, host));
        if let Some(handover) = self.stored(vm).and_then(|it| it.handover) {
            return Some(Fence::Migrating(name(handover.peer)));
        }
        let Some(stored) = self.stored(vm).filter(|_| record.has_generation()) else {
            return (self.is_enabled() && self.is_exposed(vm)).then(|| Fence::Held(Vec::new()));
        };
        let leg = self.state.legs.get(&vm).filter(|it| it.gives()).map(|it| it.peer);
        let rivals = record.newest().filter(|(it, _)| *it != me);
        let rival = rivals.max_by_key(|(_, it)| it.cause.is_some()).map(|(it, _)| it);
        let committed = stored.rules.committed().map(|(to, _)| to.host);
        Some(match (record.is_newest(me), rival) {
            (true, _) if self.owners(vm).count() > 1 => {
                Fence::Conflict(self.host_names(vm, self.owners(vm).map(|(it, _)| it.host)))
            }
            (true, Some(rival)) => Fence::HandedOver(name(rival.host)),
            (true, None) if let Some(to) = committed => Fence::HandedOver(name(to)),
            (true, None) if !stored.rules.has_permit() && self.state.facts.is_removed => {
                Fence::Removed
            }
            (true, None) if !stored.rules.has_permit() || self.is_suspended(vm) => {
                Fence::Held(self.host_names(vm, self.awaited(vm)))
            }
            (true, None) if self.state.yielding.contains_key(&vm) => Fence::Held(Vec::new()),
            (true, None) => Fence::Migrating(name(leg?)),
            (false, _)
                if stored.is_displaced || stored.rules.own().fate() == Some(Fate::Rejected) =>
            {
                Fence::Displaced
            }
            (false, Some(owner)) if owner.host == me.host && self.is_exposed(vm) => {
                Fence::Held(Vec::new())
            }
            (false, owner) => Fence::Away(name(owner?.host)),
        })
    }

    /// `None` while they are not known, or rest on a change that is not durable.
    pub(crate) fn fences(&self) -> Option<Vec<(VmId, Fence)>> {
        let vms = || {
            BTreeSet::from_iter(
                self.state.ledger.iter().map(|(vm, _)| vm).chain(self.state.guests.vms()),
            )
        };
        self.is_settled()
            .then(|| vms().into_iter().filter_map(|vm| Some((vm, self.fence(vm)?))).collect())
    }

    /// Whether this host is about to change a VM's record in a way that the hook's own poll must not overlook.
    pub(super) fn is_changing(&self, vm: VmId) -> bool {
        self.has_requests(vm)
            || self.is_taking_over(vm)
            || self.is(vm, |it| it.part() != Part::None)
    }

    pub(crate) fn awaits_gate(&self) -> bool {
        let State { pending, attempts, legs, wishes, facts, .. } = &*self.state;
        let is_open = |vm: &VmId| {
            self.fence(*vm).is_some() != self.is_closed(*vm)
                || !facts.held.contains(vm) && self.is_changing(*vm)
        };
        let asked = pending.keys().map(|(vm, _)| vm).chain(attempts.keys());
        let ends = legs.iter().any(|(_, leg)| {
            !leg.is_live && matches!(leg.stage, Stage::Complete { .. } | Stage::Ready)
        });
        ends || asked.chain(legs.keys()).chain(wishes.keys()).any(is_open)
    }

    /// The VMs that the hook must hold after a boot.
    pub(crate) fn guarded(&self) -> BTreeSet<VmId> {
        let State { ledger, pending, attempts, .. } = &*self.state;
        let recorded = ledger
            .iter()
            .filter(|(vm, it)| it.rules.record().has_generation() || self.is_changing(*vm));
        let asked = pending
            .keys()
            .map(|(vm, _)| vm)
            .chain(attempts.keys())
            .filter(|vm| self.is_changing(**vm));
        recorded.map(|(vm, _)| vm).chain(asked.copied()).collect()
    }

    /// Whether the gate lets the copy of a restart migration boot.
    pub(crate) fn may_boot(&self, vm: VmId) -> bool {
        !self.is_enabled() || self.has_taken(vm) && !self.is_closed(vm)
    }

    /// Whether Lifeboat itself may boot the VM here.
    pub(crate) fn may_start(&self, now: Instant, vm: VmId) -> bool {
        let is_open = self.fence(vm).is_none()
            && !self.is_closed(vm)
            && self.is_leased(now, vm)
            && !self.is_taking_over(vm)
            && !self.state.legs.contains_key(&vm);
        let is_alone = self.is(vm, Rules::has_permit) || self.running_on(now, vm).next().is_none();
        !self.is_enabled() || self.is_settled() && is_open && is_alone
    }

    /// Whether `source` may replace the replica here, and would ask this host after a boot.
    pub(crate) fn stands_by_for(&self, vm: VmId, source: NodeId) -> bool {
        self.record(vm).sole_newest().is_some_and(|it| it.host == source)
            && self.stored(vm).is_some_and(|it| it.rules.has_ordinary_seat() && !it.is_displaced)
            && !self.is_taking_over(vm)
            && self.is_durable()
    }
}

impl Permits<'_, &mut State> {
    pub(super) fn raise_alarms(&mut self, fx: &mut Effects) {
        let vms = self.state.ledger.iter().map(|(vm, _)| vm);
        let conflicts = BTreeSet::from_iter(vms.filter(|vm| self.owners(*vm).count() > 1));
        for &vm in conflicts.difference(&self.state.alarmed) {
            let owners = self.host_names(vm, self.owners(vm).map(|(it, _)| it.host));
            texts::alarm(vm, Fence::Conflict(owners).text(&self.name(vm)), fx);
        }
        self.state.alarmed = conflicts;
    }
}
