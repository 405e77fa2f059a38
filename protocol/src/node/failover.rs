//! The driver's side of unattended failover. These calls serve Lifeboat's own drivers, and are no public interface.
//!
//! Give the settings and a report before the first facts. Poll for outputs after each call that takes `&mut self`.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::String,
    vec::Vec,
};
use core::time::Duration;

use super::Node;
use crate::{
    failover::{Plan, Shutdown, Stage, View},
    ids::{Incarnation, NodeId, VmId},
    leases::{
        Answer, Finding, Grant, Grantor, Inquiry, List, Release, Report, Settings, Version, Wishes,
    },
    owner_terms::{RecoveryOrder, Refusal},
    time::Instant,
    vm::RunState,
};

#[doc(hidden)]
impl Node {
    pub fn set_failover(&mut self, settings: Settings) {
        self.leases.set_settings(settings);
        self.permits.review_soon();
    }

    pub fn failover_settings(&self) -> &Settings {
        self.leases.settings()
    }

    /// The opted-in VMs on this host, with their names. `None` while the hypervisor does not list them.
    pub fn opted_in_vms(&self) -> Option<Vec<(VmId, String, RunState)>> {
        self.permits().opted_in()
    }

    /// What to ask of the lease guard now.
    pub fn take_wishes(&mut self, now: Instant) -> Wishes {
        let wishes = self.failover().wishes(now);
        self.leases.note_wishes(&wishes);
        wishes
    }

    /// `answers_wishes`: whether the guard has made the report after it got the last wishes.
    pub fn set_lease_report(&mut self, now: Instant, report: Report, answers_wishes: bool) {
        self.permits.set_lapses(&report);
        self.leases.set_report(report, answers_wishes);
        if self.permits.facts().converts {
            self.between_reviews(now, |_, _| ());
        }
    }

    pub fn lease_report(&self) -> &Report {
        self.leases.report()
    }

    /// Whether this host may be busy with the VM now.
    pub fn is_leased(&self, now: Instant, vm: VmId) -> bool {
        self.permits().is_leased(now, vm)
    }

    /// Whether this host has kept its permit through a lapse, and may not use it yet.
    pub fn is_suspended(&self, vm: VmId) -> bool {
        self.permits().is_suspended(vm)
    }

    /// Answers another host's guard. Store [`Self::grants`] until the next boot before a grant is sent.
    pub fn renew_lease(
        &mut self,
        now: Instant,
        from: NodeId,
        version: Version,
        list: Option<List>,
    ) -> Answer {
        match self.failover.grantor.renew(now, from, version, list) {
            Answer::Granted(_) => {
                let vms = self.failover().released(now);
                Answer::Granted(Grant {
                    has_lost_arbiter: self.failover().has_lost_arbiter(now),
                    session: None,
                    releases: [(self.local.me, Release { age: Duration::ZERO, vms })].into(),
                })
            }
            answer => answer,
        }
    }

    pub fn grants(&self) -> &Grantor {
        &self.failover.grantor
    }

    /// Takes the grants of an earlier daemon of this boot, before any new one.
    pub fn restore_grants(&mut self, grants: Grantor) {
        self.failover.grantor = grants;
    }

    /// The inquiry that is due, with the arbiter to send it to.
    pub fn take_inquiry(&mut self, now: Instant) -> Option<(NodeId, Inquiry)> {
        self.failover_mut().take_inquiry(now)
    }

    /// The driver has checked that each of its messages is from its sender.
    pub fn arbiter_answered(&mut self, now: Instant, from: NodeId, mut finding: Finding) {
        let messages = core::mem::take(&mut finding.messages);
        self.failover.note_finding(now, from, finding);
        // A host that polls has booted, and may run its VMs again.
        self.failover.shutdowns.retain(|host, _| !messages.contains_key(host));
        if !messages.is_empty() || self.permits.has_relayed_answers() {
            self.change_permits(now, |permits, fx| permits.take_relayed(now, &messages, fx));
        }
    }

    /// The arbiter has refused the last inquiry, with a reason for the operator.
    pub fn arbiter_refused(&mut self, why: String) {
        self.failover.refusal = Some(why);
    }

    /// When the present arbiter last answered this daemon.
    pub fn arbiter_heard_at(&self) -> Option<Instant> {
        self.failover.answered_at(self.leases.settings().arbiter?)
    }

    pub fn failover_views(&self, now: Instant) -> Vec<View> {
        self.failover().views(now)
    }

    pub fn failover_stage(&self, now: Instant, vm: VmId) -> Option<Stage> {
        self.failover().view(now, vm).stage
    }

    /// The VMs that run here, only report, and would have been stopped for lack of a lease.
    pub fn would_stop(&self, now: Instant) -> Vec<VmId> {
        self.failover().would_stop(now)
    }

    /// Replaces the plans of the VMs that this host could recover. Repeat it every few seconds.
    pub fn set_failover_plans(&mut self, now: Instant, plans: BTreeMap<VmId, Plan>) {
        self.failover.set_plans(now, plans);
    }

    /// For each host that a fence agent could confirm as off, the hosts that have such an agent.
    pub fn set_fence_agents(&mut self, agents: BTreeMap<NodeId, BTreeSet<NodeId>>) {
        self.failover.fence_agents = agents;
    }

    /// Declares that this host could recover a lost VM from data of this age. Repeat it every few seconds.
    pub fn intend_failover(&mut self, now: Instant, vm: VmId, data_age: Option<Duration>) {
        self.failover.intend(now, vm, data_age);
    }

    pub fn incarnation(&self) -> Incarnation {
        self.local.incarnation
    }

    /// This host's guests are about to be stopped for its shutdown. No migration begins any more, but rounds go on.
    /// Live migrations are aborted, unless their switchover has begun.
    pub fn close_for_shutdown(&mut self) {
        self.host.close();
    }

    /// Whether a live migration from this host could end within this time.
    pub fn has_migration_ending_within(&self, now: Instant, time: Duration) -> bool {
        let mut live = self.departures().all().filter(|it| it.holds_guest());
        live.any(|it| it.on_the_wire(it.remaining()) <= self.share(now, it.link).bytes_in(time))
    }

    /// Another host shuts down.
    pub fn note_shutdown(&mut self, host: NodeId, shutdown: Shutdown) {
        if shutdown.is_promise {
            self.note_switch_off(host, shutdown.incarnation);
        }
        self.failover.shutdowns.insert(host, shutdown);
    }

    /// Those of the hosts that have not returned.
    pub fn shutdowns(&self) -> BTreeMap<NodeId, Shutdown> {
        self.failover().shutdowns()
    }

    /// For how long the replica here lacks the writes of a VM that its owner's shutdown has stopped.
    pub fn loss_after_shutdown(&self, vm: VmId) -> Option<Duration> {
        self.failover().loss_after_shutdown(vm)
    }

    /// The hosts to power off or to confirm as off, each with the hosts that may do that.
    pub fn hosts_to_fence(&self, now: Instant) -> BTreeMap<NodeId, Vec<NodeId>> {
        self.failover().hosts_to_fence(now)
    }

    /// Whether this host may run its fence agent for another.
    pub fn may_fence(&self, now: Instant, host: NodeId) -> bool {
        self.failover().may_fence(now, host)
    }

    /// The result of a fence agent: a time at which the host was off, or `None` if that is not confirmed.
    pub fn fenced(&mut self, now: Instant, host: NodeId, off_at: Option<Instant>) {
        match off_at {
            Some(at) => self.failover.note_fenced(host, at, self.permits().heard_at(now, host)),
            None => self.failover.forget_fenced(host),
        }
    }

    /// As [`Self::recover`], for a VM at [`Stage::Ready`]. Evidence takes the place of the order's confirmations.
    pub fn recover_unattended(
        &mut self,
        now: Instant,
        mut order: RecoveryOrder,
    ) -> Result<(), Refusal> {
        let vm = order.vm;
        let is_active = self.leases.settings().active(vm).is_some();
        let Some(Stage::Ready(hosts)) = self.failover_stage(now, vm).filter(|_| is_active) else {
            return Err(Refusal::NotReady);
        };
        (order.lost, order.is_not_held) = (hosts.into_keys().collect(), false);
        order.without.clear();
        let evacuations = self.manifest().evacuations_awaiting(now, &order);
        let copied_at = self.migration().copied_at(vm);
        self.change_permits(now, |permits, _| {
            permits
                .recover(now, &order, evacuations, copied_at)
                .map(|()| permits.rest_on_evidence(vm))
        })
    }
}
