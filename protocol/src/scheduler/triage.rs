//! Acts on the [restart rule](crate::restart::rule) for this host's VMs.

use alloc::vec::Vec;
use core::{ops::Deref, time::Duration};

use super::{Scheduler, State};
use crate::{
    effects::Effects,
    ids::{NodeId, VmId},
    migration,
    restart::{
        Consent,
        rule::{Choice, SHORTEST_SHUTDOWN},
        stop_order,
    },
    sorted::{Map, Set},
    time::Instant,
    vm::Vm,
};

const EVERY: Duration = Duration::from_secs(1);
/// What each VM of the evacuation adds to that, since the rule needs a plan.
const EVERY_PER_VM: Duration = Duration::from_millis(5);
/// How long a VM has to be forecast as late before its live migration is given up.
const CONFIRMED_AFTER: Duration = Duration::from_secs(4);

/// The rule's result for a VM of this host.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Decision {
    pub(crate) vm: VmId,
    pub(crate) choice: Choice,
    /// Whether another VM needs its link for a live migration that is in time.
    pub(crate) is_in_the_way: bool,
    /// Whether a guest that boots after it is to restart too, and still runs.
    pub(crate) is_needed: bool,
}

#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Triage {
    next_at: Instant,
    late_since: Map<VmId, Instant>,
    /// Since when each restart has been due, apart from the stop order.
    due_since: Map<VmId, Instant>,
    /// The VMs that may not begin a live migration.
    withheld: Set<VmId>,
    /// Those of them that restart now.
    due: Set<VmId>,
}

impl<S: Deref<Target = State>, M: Deref<Target = migration::State>> Scheduler<'_, S, M> {
    /// The consent that a VM of any host has from its policy, or else from `given`, or else from its host.
    pub(crate) fn consent(&self, host: NodeId, vm: &Vm, given: Option<Consent>) -> Option<Consent> {
        let own = match self.inventory.hosts().get(&host) {
            _ if host == self.local.me && self.migration.cannot_restart(vm)
                || !vm.state.resumes() =>
            {
                Some(Consent::Never)
            }
            _ if host == self.local.me => self.host.consent(vm.id),
            known => known.and_then(|it| it.consents.get(&vm.id).copied()),
        };
        let of_host = Some(self.inventory.power(host))
            .filter(|it| it.on_battery && it.consent != Consent::Never);
        own.or(given).or_else(|| self.requests.consent(host, vm)).or(of_host.map(|it| it.consent))
    }

    /// The same for a VM that has to leave this host, as far as it applies now.
    fn own_consent(&self, now: Instant, vm: &Vm) -> Consent {
        let has_deadline = || {
            self.host.sample().runtime_left_ms.is_some()
                || self
                    .requests
                    .evacuations()
                    .time_left(now, self.local.me, self.local.site)
                    .is_some()
        };
        let consent = self.consent(self.local.me, vm, None);
        consent
            .filter(|it| self.requests.moves(vm) && (*it == Consent::Always || has_deadline()))
            .unwrap_or_default()
    }

    pub(crate) fn is_withheld(&self, now: Instant, vm: &Vm) -> bool {
        self.state.triage.withheld.contains(&vm.id)
            || self.migration.eligibility().is_restart_only(vm.id)
            || self.migration.may_be_down(now, vm)
    }
}

impl Scheduler<'_, &mut State, &mut migration::State> {
    /// Whether to apply the rule now, and to pass its result to [`Self::take_decisions`].
    pub(crate) fn begin_triage(&mut self, now: Instant) -> bool {
        if self.requests.is_source() && now < self.state.triage.next_at {
            return false;
        }
        let (mut restart_only, mut needs_rule) = (Set::new(), false);
        if self.requests.is_source() && !self.cluster.has_older_host() {
            for vm in self.host.vms().values() {
                let consent = self.own_consent(now, vm);
                let is_blocked = || self.migration.eligibility().needs_restart(vm.id);
                if consent == Consent::Always || consent == Consent::IfLate && is_blocked() {
                    restart_only.insert(vm.id);
                } else if consent == Consent::Never {
                    self.migration.limit_shutdown(now, vm.id, None);
                }
                needs_rule |= consent != Consent::Never;
            }
        }
        self.migration.set_restart_only(restart_only);
        if !needs_rule {
            self.state.triage = Triage::default();
        }
        self.state.triage.next_at = if self.requests.is_source() { now + EVERY } else { now };
        needs_rule
    }

    /// `planned` is the number of VMs of all hosts.
    pub(crate) fn take_decisions(
        &mut self,
        now: Instant,
        decisions: &[Decision],
        planned: u32,
        fx: &mut Effects,
    ) {
        let next = Triage { next_at: now + EVERY + EVERY_PER_VM * planned, ..Triage::default() };
        let before = core::mem::replace(&mut self.state.triage, next);
        for &Decision { vm, choice, is_in_the_way, is_needed } in
            decisions.iter().filter(|it| it.choice != Choice::Live)
        {
            let since = before.late_since.get(&vm).copied().unwrap_or(now);
            let is_certain = now.since(since) >= CONFIRMED_AFTER
                || self.migration.eligibility().is_restart_only(vm);
            let consents = self
                .host
                .vms()
                .get(&vm)
                .is_some_and(|vm| self.own_consent(now, vm) != Consent::Never);
            let due_since = before.due_since.get(&vm).copied().unwrap_or(now);
            let (mut is_due, mut waits) = (false, false);
            if let (Choice::Restart(timing), true) = (choice, consents) {
                let left = timing.power_off_in.unwrap_or(Duration::MAX);
                self.migration.limit_shutdown(now, vm, Some(left));
                is_due = timing.shut_down_in.is_zero() && (is_certain || left <= SHORTEST_SHUTDOWN);
                waits = is_needed && stop_order::may_wait(timing, now.since(due_since));
            }
            let triage = &mut self.state.triage;
            triage.late_since.insert(vm, since);
            triage.withheld.extend((is_due || is_in_the_way).then_some(vm));
            triage.due.extend((is_due && !waits).then_some(vm));
            if is_due {
                triage.due_since.insert(vm, due_since);
            }
            let has_begun = self.migration.departures().get(vm).is_some_and(|it| it.begun());
            if is_due || is_in_the_way && (is_certain || !has_begun) {
                self.migration.abandon(now, vm, fx);
            }
        }
    }

    /// Restarts reserve without an assignment, because they need the link only after their shutdown.
    pub(crate) fn open_restarts(&mut self, now: Instant, fx: &mut Effects) {
        if self.state.triage.due.is_empty() || self.host.is_closed() {
            return;
        }
        let due = self.state.triage.due.iter().filter_map(|vm| self.host.vms().get(vm));
        let due = self.waiting_among(now, due).into_iter().filter(|vm| {
            !self.migration.awaits_boot(vm.id) && self.own_consent(now, vm) != Consent::Never
        });
        for vm in Vec::from_iter(due.cloned()) {
            let Some((to, link)) = self.state.placement.of(vm.id) else { continue };
            let targets = self.migration.own_targets(now).unwrap_or_default();
            if targets.iter().any(|it| it.node == to && self.migration.takes(now, it, &vm))
                && self.migration.eligibility().allows_restart(vm.id, to)
                && let Some(evacuation) = self.requests.evacuation_for(now, &vm, to)
            {
                if self.migration.eligibility().is_recent(now, vm.id, to) {
                    self.migration.open_restart(now, vm, (to, link), evacuation, fx);
                } else {
                    self.migration.check_again(vm.id);
                }
            }
        }
    }
}
