//! Connects [`crate::preflight`] to the node: verdicts come in, due checks go out.

use alloc::{format, vec::Vec};

use super::Node;
use crate::{
    effects::Effects,
    ids::{NodeId, VmId},
    membership::Liveness,
    output::NoticeKind,
    preflight::Verdict,
    scheduler::placement::rank,
    time::Instant,
    vm::Vm,
};

/// An attempt that sent less is cheap to repeat.
const BULK_BYTES: u64 = 1 << 20;

impl Node {
    /// Announces that the caller runs [`Self::checks_due`]. From then on, permanent failures are not retried.
    pub fn expect_checks(&mut self) {
        self.eligibility.enable();
    }

    /// Takes in what destinations said about a VM of this host. Poll for outputs afterwards.
    pub fn checked(
        &mut self,
        now: Instant,
        vm: VmId,
        verdicts: impl IntoIterator<Item = (NodeId, Verdict)>,
    ) {
        self.eligibility.enable();
        self.expire_checks(now);
        if !self.can_be_checked(vm) {
            return;
        }
        for (to, verdict) in verdicts {
            self.eligibility.record(now, vm, to, verdict);
        }
        if self.departures.get(vm).is_some_and(|one| self.eligibility.blocks(vm, one.to)) {
            let mut fx = Effects::default();
            self.give_room_back(now, vm, &mut fx);
            self.flush(now, fx);
        }
        (self.news, self.wakes_at) = (true, now);
    }

    /// Makes a new check of a VM due, because it has changed.
    pub fn check_again(&mut self, vm: VmId) {
        self.eligibility.outdate(vm);
    }

    /// The VMs to check now, most urgent first, each with the destinations to ask. Empty unless this host is
    /// being evacuated.
    pub fn checks_due(&self, now: Instant) -> Vec<(VmId, Vec<NodeId>)> {
        let Some(targets) = self.own_targets(now).filter(|_| self.hypervisor_down.is_none()) else {
            return Vec::new();
        };
        let hosts: Vec<NodeId> = targets.iter().map(|target| target.node).collect();
        let waits =
            |vm: &&Vm| vm.obstacles.is_empty() && self.may_leave(vm) && self.can_be_checked(vm.id);
        let mut vms: Vec<&Vm> = self.vms.values().filter(waits).collect();
        vms.sort_by_key(|vm| rank(vm));
        let due = vms.into_iter().map(|vm| (vm.id, self.eligibility.due(now, vm.id, &hosts)));
        due.filter(|(_, hosts)| !hosts.is_empty()).collect()
    }

    /// A VM that has begun to arrive somewhere would clash there with itself.
    fn can_be_checked(&self, vm: VmId) -> bool {
        self.arrivals.get(vm).is_none()
            && self.departures.get(vm).is_none_or(|one| !one.begun() && !one.offline())
    }

    pub(super) fn expire_checks(&mut self, now: Instant) {
        if self.eligibility.is_in_use() {
            let newest =
                self.evacuations.covering(self.me, self.site).map(|one| one.record.id).max();
            self.eligibility.expire(now, newest, |vm| self.vms.contains_key(&vm));
        }
    }

    /// Learns from a failed attempt, just before its departure is removed.
    pub(super) fn review_failure(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        let Some(one) = self.departures.get(vm) else { return };
        if !self.eligibility.is_in_use() || !one.has_begun() {
            return;
        }
        self.eligibility.outdate(vm);
        let Some(error) = one.error.as_ref().filter(|_| one.bytes_sent() >= BULK_BYTES) else {
            return;
        };
        let connected = self.membership.peer(one.to).is_some_and(|peer| {
            peer.liveness(now) == Liveness::Alive && peer.alive_since <= one.began_at
        });
        // After post-copy has failed, the next attempt uses another method.
        let disturbed = one.giving_up.is_some() || one.closed || !connected || one.is_post_copy();
        if let Some(reason) = self.eligibility.failed(now, vm, one.to, error, disturbed) {
            let text = format!("{} to {}: {reason}", one.vm.name, self.directory.name(one.to));
            fx.vm_notice(NoticeKind::Failed, vm, one.evacuation, text);
        }
    }
}
