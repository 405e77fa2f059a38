//! The driver's side of [`crate::ownership`]. Poll for outputs after each call that takes `&mut self`.

use alloc::{collections::BTreeSet, string::String, vec::Vec};

use super::Node;
use crate::{
    compat::ownership::{self, Ownership},
    effects::Effects,
    ids::{EvacuationId, NodeId, VmId},
    ownership::{
        Cause, Duty, Facts, Fence, OlderClaim, OwnerView, Probe, Progress, Recovery, RecoveryOrder,
        Refusal,
    },
    time::Instant,
};

/// The same question to whichever rules apply.
macro_rules! ask {
    ($node:ident.$question:ident($($argument:expr),*)) => {
        match $node.has_permits() {
            true => $node.permits().$question($($argument),*),
            false => $node.ownership().$question($($argument),*),
        }
    };
}

impl Node {
    /// Keeps ownership records from now on. Call it before the first input, and whenever the facts change. Either all
    /// hosts of a cluster do, or none.
    pub fn track_owners(&mut self, now: Instant, facts: Facts) {
        let has_changed = self.permits.set_facts(facts.clone());
        if !self.has_permits() && self.ownership.set_facts(facts) || has_changed {
            self.change_owners(now, |_, _| ());
        }
    }

    /// The VMs, of any host, that must not start here after a boot until [`Self::fences`] or a [`Probe`] allows it.
    /// Store them durably, and then report them as [`Facts::gated`].
    pub fn guarded_vms(&self) -> BTreeSet<VmId> {
        if self.has_permits() { self.permits().guarded() } else { self.ownership.guarded() }
    }

    /// How a guarded VM can start after the next boot before the daemon runs, if it can.
    pub fn probe(&self, vm: VmId) -> Option<Probe> {
        self.check_converted().ok()?;
        ask!(self.probe(vm))
    }

    /// The VMs that must not start here; all others may. `None` means that the last answer stands.
    pub fn fences(&self, now: Instant) -> Option<Vec<(VmId, Fence)>> {
        self.check_converted().ok()?;
        if self.has_permits() { self.permits().fences() } else { self.ownership().fences(now) }
    }

    /// Whether the driver may boot a VM: one that it has recovered, or whose start was refused while it was held.
    pub fn may_start(&self, now: Instant, vm: VmId) -> bool {
        !self.awaits_conversion() && ask!(self.may_start(now, vm))
    }

    /// Whether the copy here is the VM's current one, so that it may be replicated and described to other hosts.
    pub fn has_current_copy(&self, vm: VmId) -> bool {
        !self.awaits_conversion() && ask!(self.is_ready()) && ask!(self.is_current(vm))
    }

    /// Whether the VM's files here may have writes that its owner lacks, so that no clean-up may touch them.
    pub fn may_have_diverged(&self, vm: VmId) -> bool {
        ask!(self.may_have_diverged(vm))
    }

    /// What the driver must do now.
    pub fn duties(&self, now: Instant) -> Vec<(VmId, Duty)> {
        if self.awaits_conversion() {
            return Vec::new();
        }
        if self.has_permits() { self.permits().duties() } else { self.ownership().duties(now) }
    }

    /// Reports that [`Duty::Retire`] is done.
    pub fn retired(&mut self, now: Instant, vm: VmId) {
        if self.has_permits() {
            return self.change_permits(now, |permits, fx| permits.retired(vm, fx));
        }
        self.change_owners(now, |owners, _| owners.retired(vm));
    }

    /// Declares whether this host could recover a VM: it has or will get a replica, or shares the VM's storage.
    pub fn stand_by(&mut self, now: Instant, vm: VmId, is_standby: bool) {
        if self.has_permits() {
            return self.change_permits(now, |permits, fx| permits.set_standby(vm, is_standby, fx));
        }
        self.change_owners(now, |owners, fx| owners.set_standby(now, vm, is_standby, fx));
    }

    /// The VMs for which it has declared that.
    pub fn standing_by(&self) -> BTreeSet<VmId> {
        match self.has_permits() {
            true => self.permits().standing_by(),
            false => self.ownership.standing_by(self.local.me),
        }
    }

    /// Whether `source` may send a replication round of a VM, and would ask this host after a boot.
    pub fn stands_by_for(&self, vm: VmId, source: NodeId) -> bool {
        !self.awaits_conversion() && ask!(self.stands_by_for(vm, source))
    }

    /// Checks a recovery onto any host against what this one knows. Changes nothing.
    ///
    /// # Errors
    /// What forbids it.
    pub fn check_recovery(&self, now: Instant, order: &RecoveryOrder) -> Result<(), Refusal> {
        self.check_converted()?;
        ask!(self.check_recovery(now, order))
    }

    /// Checks whether the order's `from`, which is reachable, may stop and undefine its instance for that recovery.
    ///
    /// # Errors
    /// What forbids it.
    pub fn check_replacement(&self, now: Instant, order: &RecoveryOrder) -> Result<(), Refusal> {
        self.check_converted()?;
        ask!(self.check_replacement(now, order, NodeId::of(&order.from)))
    }

    /// The host that a VM was recovered from, unless it has moved in another way since. Of several recoveries in a
    /// row, the first counts.
    pub fn recovered_from(&self, vm: VmId) -> Option<&str> {
        let view = self.owner_view(vm)?;
        let mut all = Vec::from_iter(self.recoveries().filter(|it| it.vm == vm));
        // `unfence` after a boot gives the same copy the next epoch.
        let mut first = all.pop().filter(|it| {
            view.owners == [(it.to.clone(), Cause::Recovered)]
                || view.owners == [(it.to.clone(), Cause::Unfenced)] && view.epoch == it.epoch + 1
        })?;
        while let Some(earlier) =
            all.pop_if(|it| it.to == first.from && it.epoch + 1 == first.epoch)
        {
            first = earlier;
        }
        Some(&first.from)
    }

    /// Begins to recover a VM onto this host. Follow it with [`Self::recovery_progress`].
    ///
    /// # Errors
    /// What forbids it. Nothing has changed then.
    pub fn recover(&mut self, now: Instant, order: RecoveryOrder) -> Result<(), Refusal> {
        self.check_converted()?;
        let evacuations = self.manifest().evacuations_awaiting(now, &order);
        let copied_at = self.migration().copied_at(order.vm);
        if self.has_permits() {
            return self.change_permits(now, |permits, _| {
                permits.recover(now, &order, evacuations, copied_at)
            });
        }
        self.change_owners(now, |owners, fx| owners.recover(now, order, evacuations, copied_at, fx))
    }

    /// How far that recovery is.
    pub fn recovery_progress(&self, vm: VmId) -> Progress {
        ask!(self.progress(vm))
    }

    /// Reports that the driver will define nothing more. The hypervisor's list decides whether the VM was recovered.
    pub fn end_recovery(&mut self, now: Instant, vm: VmId) {
        if self.has_permits() {
            return self.change_permits(now, |permits, fx| permits.end_recovery(vm, fx));
        }
        self.change_owners(now, |owners, _| owners.end_recovery(vm));
    }

    /// Takes a held or fenced VM, which an operator has confirmed to run nowhere else.
    /// If [`Self::has_permits`], that only begins here; follow it with [`Self::recovery_progress`].
    ///
    /// # Errors
    /// Why not. Nothing has changed then.
    pub fn unfence(&mut self, now: Instant, vm: VmId) -> Result<(), Refusal> {
        self.take_fenced(now, vm, false)
    }

    /// The same after [`Refusal::NotHeld`], once the operator has confirmed that nothing will start the VM elsewhere.
    ///
    /// # Errors
    /// Why not. Nothing has changed then.
    pub fn unfence_not_held(&mut self, now: Instant, vm: VmId) -> Result<(), Refusal> {
        self.take_fenced(now, vm, true)
    }

    fn take_fenced(&mut self, now: Instant, vm: VmId, is_not_held: bool) -> Result<(), Refusal> {
        self.check_converted()?;
        if self.has_permits() {
            return self.change_permits(now, |permits, _| permits.unfence(now, vm, is_not_held));
        }
        self.between_reviews(now, |node, fx| {
            node.ownership_mut().unfence(now, vm, is_not_held, fx)?;
            node.migration_mut().unfenced(vm, fx);
            Ok(())
        })
    }

    /// Ends a conflict in favour of this host. The other owners stop their instances, and keep the disks.
    ///
    /// # Errors
    /// Why not. Nothing has changed then.
    pub fn keep_instance(&mut self, now: Instant, vm: VmId) -> Result<(), Refusal> {
        self.check_converted()?;
        if self.has_permits() {
            return self.change_permits(now, |permits, fx| permits.keep(now, vm, fx));
        }
        self.change_owners(now, |owners, fx| owners.keep(now, vm, fx))
    }

    /// Whether every change of ownership so far would survive a power cut.
    pub fn owners_are_durable(&self) -> bool {
        ask!(self.is_durable())
    }

    /// Whether a host keeps ownership records; `None` until it has been heard of.
    pub fn tracks_owners(&self, host: NodeId) -> Option<bool> {
        self.cluster.wire_version(host).map(|_| !self.ownership().is_older(host))
    }

    /// Takes a host's complete list of the older releases' claims that fence this one. An error is no list.
    pub fn set_older_claims(&mut self, now: Instant, from: NodeId, claims: Vec<OlderClaim>) {
        self.change_owners(now, |owners, _| owners.set_older_claims(from, claims));
    }

    /// The ids of those that are in the records now, and must be left out of later lists.
    pub fn settled_older_claims(&self) -> BTreeSet<u64> {
        self.ownership().settled_older_claims()
    }

    /// Every VM that has a record.
    pub fn owners_view(&self) -> Vec<OwnerView> {
        ask!(self.views())
    }

    /// One of them.
    pub fn owner_view(&self, vm: VmId) -> Option<OwnerView> {
        ask!(self.view(vm))
    }

    /// The last recoveries of each VM, on all hosts.
    pub fn recoveries(&self) -> impl Iterator<Item = &Recovery> {
        self.requests.recoveries()
    }

    /// The VMs that were recovered in place of an evacuation's migrations, each with its last recovery.
    pub fn recovered_in(&self, evacuation: EvacuationId) -> Vec<Recovery> {
        self.manifest().recovered(evacuation)
    }

    /// The host to which the restore of an evacuation returns a VM.
    pub fn origin(&self, evacuation: EvacuationId, vm: VmId) -> Option<&str> {
        self.requests.origin(&self.movers(evacuation), vm)
    }

    /// The same, given the restore. `None` if that host has been removed.
    pub fn home_in(&self, restore: EvacuationId, vm: VmId) -> Option<String> {
        let home = self.requests.home(self.requests.selection(restore), vm)?;
        self.directory().node(home).map(|it| it.name.clone())
    }

    fn change_owners<T>(
        &mut self,
        now: Instant,
        change: impl FnOnce(&mut Ownership<'_, &mut ownership::State>, &mut Effects) -> T,
    ) -> T {
        self.between_reviews(now, |node, fx| change(&mut node.ownership_mut(), fx))
    }

    pub(super) fn between_reviews<T>(
        &mut self,
        now: Instant,
        change: impl FnOnce(&mut Self, &mut Effects) -> T,
    ) -> T {
        let mut fx = Effects::default();
        self.review_owners(now, &mut fx);
        let result = change(self, &mut fx);
        self.review_owners(now, &mut fx);
        self.flush(now, fx);
        result
    }

    pub(super) fn review_owners(&mut self, now: Instant, fx: &mut Effects) {
        if self.ownership.is_enabled() {
            let handovers = self.migration().handovers();
            self.ownership.set_handovers(handovers);
            let orders = self.ownership_mut().tick(now, fx);
            let decides = !self.awaits_conversion();
            for (vm, order) in orders.into_iter().filter(|_| decides) {
                self.migration_mut().obey(now, vm, order, fx);
            }
        }
        self.review_permits(now, fx);
    }
}
