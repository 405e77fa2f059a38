//! The driver's side of [`crate::restart`].

use alloc::string::String;

use super::Node;
use crate::{
    amendment::Content,
    effects::Effects,
    ids::{EvacuationId, MoveId, NodeId, VmId},
    plan::{Outlook, Terms},
    preflight::Verdicts,
    restart::{Consent, Power, PowerOrder, Stopped},
    selection::Selection,
    time::Instant,
};

impl Node {
    /// Sets the consent of this host's VMs whose policy has one. Call it before each [`Input::Vms`](crate::Input::Vms).
    pub fn set_consents(&mut self, consents: impl IntoIterator<Item = (VmId, Consent)>) {
        self.host.set_consents(consents.into_iter().collect());
    }

    /// Sets the boot order of this host's VMs: each with one that it boots after. Restarts stop them in its reverse. Call
    /// it before each [`Input::Vms`](crate::Input::Vms).
    pub fn set_boot_order(&mut self, needs: impl IntoIterator<Item = (VmId, VmId)>) {
        self.host.set_needs(needs.into_iter().collect());
    }

    /// All that a VM of any host boots after, directly or not, as far as the hosts have told.
    pub fn needed_by(&self, vm: VmId) -> alloc::collections::BTreeSet<VmId> {
        crate::boot_order::needs(&self.report().boot_order(), vm)
    }

    /// Sets the consent of an evacuation's other VMs, on all hosts. It may precede the evacuation. Does nothing unless
    /// [`Self::can_restart`]. Poll for outputs afterwards.
    pub fn give_consent(&mut self, now: Instant, id: EvacuationId, consent: Consent) {
        if self.can_restart() {
            let mut fx = Effects::default();
            self.requests.amend(now, id, Content::Restart(consent), &mut fx);
            self.flush(now, fx);
        }
    }

    /// False while a host runs a release without restart migration.
    pub fn can_restart(&self) -> bool {
        !self.cluster.has_older_host()
    }

    /// Sets what this host's UPS says. Other hosts get it with the next status.
    pub fn set_power(&mut self, power: Power) {
        self.host.set_power(power);
    }

    /// What a host has last reported of its UPS. An unreachable host keeps its last value.
    pub fn power_of(&self, host: NodeId) -> Power {
        self.inventory().power(host)
    }

    /// The next order for a guest. Poll after [`Self::poll_output`], and keep the order of both for each VM.
    pub fn poll_power_order(&mut self) -> Option<(VmId, PowerOrder)> {
        self.migration.poll_power_order()
    }

    /// Whether an [`Output::Resume`](crate::Output::Resume) that boots a VM still holds. A driver that calls
    /// [`Self::boot_refused`] must ask this just before each boot.
    pub fn may_boot(&self, id: MoveId) -> bool {
        self.arrivals().get(id.vm).is_some_and(|it| it.id == id && it.may_boot())
            && self.permits().may_boot(id.vm)
    }

    /// Reports a boot that has certainly failed before the guest ran, in place of a failed
    /// [`ArrivalEvent::Resumed`](crate::input::ArrivalEvent::Resumed). The VM may then go back to its source, whose
    /// driver must obey [`PowerOrder::Define`]. Poll for outputs afterwards.
    pub fn boot_refused(&mut self, now: Instant, id: MoveId, reason: String) {
        let mut fx = Effects::default();
        self.migration_mut().boot_refused(now, id, reason, &mut fx);
        self.flush(now, fx);
    }

    /// The VMs of this host that are to run, although a restart may have shut them down.
    pub fn interrupted_vms(&self) -> impl Iterator<Item = VmId> {
        self.migration.interrupted()
    }

    /// The VMs that this daemon has shut down for a restart which then failed, each with the reason.
    pub fn failed_restarts(
        &self,
        of: crate::ids::EvacuationId,
    ) -> impl Iterator<Item = (VmId, &str)> {
        self.migration.failed_restarts(of)
    }

    /// Whether a VM of this host is kept from migrating live, because it is to restart or would be late.
    pub fn is_withheld(&self, now: Instant, vm: VmId) -> bool {
        self.host.vms().get(&vm).is_some_and(|vm| self.report().scheduler.is_withheld(now, vm))
    }

    /// Whether a VM was in a restart when its host last reported.
    pub fn is_restarting(&self, host: NodeId, vm: VmId) -> bool {
        self.report().is_restarting(host, vm)
    }

    /// How a VM had stopped, if its outcome in an evacuation is that of a restart.
    pub fn restarted(&self, evacuation: EvacuationId, vm: VmId) -> Option<Stopped> {
        self.movers(evacuation)
            .into_iter()
            .chain([evacuation])
            .find_map(|id| self.requests.restarted(id, vm))
    }

    /// As [`Self::plan_selected`]. `consent` is for the VMs whose policy has none.
    pub fn outlook(
        &self,
        now: Instant,
        terms: &Terms,
        selection: &Selection,
        verdicts: &Verdicts,
        consent: Option<Consent>,
    ) -> Outlook {
        self.report().outlook(now, terms, selection, verdicts, consent)
    }

    pub(super) fn triage(&mut self, now: Instant, fx: &mut Effects) {
        if self.scheduler_mut().begin_triage(now) {
            let (decisions, planned) = self.report().decisions(now);
            self.scheduler_mut().take_decisions(now, &decisions, planned, fx);
        }
    }
}
