//! Connects [`crate::preflight`] to the node: verdicts come in, due checks go out.

use alloc::vec::Vec;
use core::ops::Deref;

use super::{Migrations, State};
use crate::{
    departures::GivingUp,
    effects::Effects,
    ids::{NodeId, VmId},
    membership::Liveness,
    output::NoticeKind,
    preflight::Verdict,
    sorted::Set,
    texts::Transfer,
    time::Instant,
    vm::{Vm, rank},
};

/// An attempt that sent less is cheap to repeat.
const BULK_BYTES: u64 = 1 << 20;

impl<S: Deref<Target = State>> Migrations<'_, S> {
    pub(crate) fn checks_due(&self, now: Instant) -> Vec<(VmId, Vec<NodeId>)> {
        let Some(targets) = self.own_targets(now).filter(|_| self.host.hypervisor_down().is_none())
        else {
            return Vec::new();
        };
        let hosts: Vec<NodeId> = targets.iter().map(|target| target.node).collect();
        let waits = |vm: &&Vm| {
            vm.obstacles.is_empty()
                && self.may_leave(vm)
                && self.can_be_checked(vm.id)
                && self.requests.moves(vm)
        };
        let mut vms: Vec<&Vm> = self.host.vms().values().filter(waits).collect();
        vms.sort_by_key(|vm| rank(vm));
        let ask = |vm| self.state.eligibility.due(now, vm, &hosts, self.host.replica_of(vm));
        let due = vms.into_iter().map(|vm| (vm.id, ask(vm.id)));
        due.filter(|(_, hosts)| !hosts.is_empty()).collect()
    }

    /// A VM that has begun to arrive somewhere would clash there with itself.
    fn can_be_checked(&self, vm: VmId) -> bool {
        self.state.arrivals.get(vm).is_none()
            && self
                .state
                .departures
                .get(vm)
                .is_none_or(|one| !one.begun() && !one.offline() && !one.is_restart())
    }
}

impl Migrations<'_, &mut State> {
    pub(crate) fn expect_checks(&mut self) {
        self.state.eligibility.enable();
    }

    /// Stores verdicts about a VM. Returns whether it can still be checked.
    pub(crate) fn record_checks(
        &mut self,
        now: Instant,
        vm: VmId,
        verdicts: impl IntoIterator<Item = (NodeId, Verdict)>,
        fx: &mut Effects,
    ) -> bool {
        self.state.eligibility.enable();
        self.expire_checks(now);
        if !self.can_be_checked(vm) {
            return false;
        }
        for (to, verdict) in verdicts {
            self.state.eligibility.record(now, vm, to, verdict);
        }
        if self
            .state
            .departures
            .get(vm)
            .is_some_and(|one| self.state.eligibility.blocks(vm, one.to))
        {
            self.release(now, vm, fx);
        }
        true
    }

    pub(crate) fn set_restart_only(&mut self, vms: Set<VmId>) {
        self.state.eligibility.set_restart_only(vms);
    }

    pub(crate) fn check_again(&mut self, vm: VmId) {
        self.state.eligibility.outdate(vm);
    }

    pub(crate) fn expire_checks(&mut self, now: Instant) {
        if self.state.eligibility.is_in_use() {
            let newest = self
                .requests
                .evacuations()
                .covering(self.local.me, self.local.site)
                .map(|one| one.record.id)
                .max();
            self.state.eligibility.expire(now, newest, |vm| self.host.vms().contains_key(&vm));
        }
    }

    /// Learns from a failed attempt, just before its departure is removed.
    pub(super) fn review_failure(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        let Some(one) = self.state.departures.get(vm) else { return };
        if !self.state.eligibility.is_in_use() || !one.has_begun() {
            return;
        }
        self.state.eligibility.outdate(vm);
        let Some(error) = one
            .error
            .as_ref()
            .filter(|_| one.giving_up != Some(GivingUp::Late) && one.bytes_sent() >= BULK_BYTES)
        else {
            return;
        };
        let connected = self.cluster.membership().peer(one.to).is_some_and(|peer| {
            peer.liveness(now) == Liveness::Alive && peer.alive_since <= one.began_at
        });
        // After post-copy has failed, the next attempt uses another method.
        let disturbed = one.giving_up.is_some() || one.closed || !connected || one.is_post_copy();
        if let Some(reason) = self.state.eligibility.failed(now, vm, one.to, error, disturbed) {
            let text = Transfer::FailureHeld {
                vm: &one.vm.name,
                to: &self.local.directory.name(one.to),
                reason,
            }
            .text();
            fx.vm_notice(NoticeKind::Failed, vm, one.evacuation, text);
        }
    }
}
