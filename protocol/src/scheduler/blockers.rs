//! Explains why a VM of a drained host does not migrate.

use alloc::{
    string::{String, ToString},
    vec::Vec,
};
use core::{ops::Deref, time::Duration};

use super::{Scheduler, State};
use crate::{
    arrivals::{memory_needed, too_little},
    departures::{Departure, Phase},
    effects::Effects,
    ids::{NodeId, SiteId, VmId},
    message::HostReport,
    migration::{self, results::Retry, targets::Target},
    output::NoticeKind,
    texts::{Blocker, list},
    time::Instant,
    vm::Vm,
};

/// How long a VM must be blocked before that is reported.
const STUCK_FOR: Duration = Duration::from_secs(2);

/// Time between two checks for blocked VMs.
const STUCK_LOOKS: Duration = Duration::from_millis(500);

/// Most hosts that are named when several have the same reason.
const NAMED: usize = 4;

/// Each host's reasons for not accepting a VM.
#[derive(Debug, Default)]
pub(crate) struct Refusals(Vec<(String, Vec<String>)>);

impl Refusals {
    pub(crate) fn add(&mut self, host: &str, why: String) {
        match self.0.iter_mut().find(|(known, _)| *known == why) {
            Some((_, hosts)) => hosts.push(host.into()),
            None => self.0.push((why, alloc::vec![host.into()])),
        }
    }

    pub(crate) fn add_all<'a>(&mut self, host: &str, all: impl IntoIterator<Item = &'a String>) {
        all.into_iter().for_each(|why| self.add(host, why.clone()));
    }

    pub(crate) fn into_reasons(self) -> Vec<String> {
        let reason = |(why, hosts): (String, Vec<String>)| match hosts.as_slice() {
            [host] => Blocker::Host { host, why: &why }.text(),
            hosts => Blocker::EachHost { hosts: &list::first(hosts, NAMED), why: &why }.text(),
        };
        self.0.into_iter().map(reason).collect()
    }
}

impl<S: Deref<Target = State>, M: Deref<Target = migration::State>> Scheduler<'_, S, M> {
    /// Whether nothing blocks a VM.
    pub(super) fn can_go(&self, now: Instant, targets: &[Target], vm: &Vm) -> bool {
        vm.obstacles.is_empty()
            && self.migration.may_leave(vm)
            && self.host.hypervisor_down().is_none()
            && (self.is_leaving(vm.id)
                || self.host.fault().is_none()
                    && self.pending_retry(now, vm.id).is_none()
                    && (targets.iter().any(|target| self.migration.takes_soon(now, target, vm))
                        || self.state.placement.of(vm.id).is_some()))
    }

    /// Everything that blocks a VM.
    fn reasons(&self, now: Instant, vm: &Vm) -> Vec<String> {
        let sites = self.requests.destinations_for(vm);
        if sites.is_empty() {
            return Vec::new();
        }
        // Once a migration has started, the VM's obstacles neither block it nor help an operator.
        let begun = self.migration.departures().get(vm.id).is_some_and(Departure::begun);
        let mut reasons = if begun { Vec::new() } else { vm.obstacles.clone() };
        reasons.extend(self.migration.duplicate_reason(now, vm.id));
        if self.host.hypervisor_down().is_some() {
            let name = self.local.directory.name(self.local.me);
            reasons.push(Blocker::SourceHypervisorDown { name: &name }.text());
        }
        if self.is_leaving(vm.id) {
            return reasons;
        }
        reasons.extend(
            self.host.fault().zip(self.host.fault_text()).map(|((it, _), what)| it.problem(&what)),
        );
        if let Some(retry) = self.pending_retry(now, vm.id) {
            reasons.push(
                Blocker::AttemptFailed { attempt: retry.failures, reason: &retry.reason }.text(),
            );
        }
        let targets = self.migration.targets(now, &sites);
        let finds_room = targets.iter().any(|target| self.migration.takes_soon(now, target, vm));
        if !finds_room && self.state.placement.of(vm.id).is_none() {
            reasons.extend(self.refusals(now, &sites, vm));
        }
        reasons
    }

    /// As `reasons`, but cheap for a VM that can go.
    pub(crate) fn reasons_if_blocked(
        &self,
        now: Instant,
        targets: Option<&[Target]>,
        vm: &Vm,
    ) -> Vec<String> {
        match targets {
            None => Vec::new(),
            Some(targets) if self.can_go(now, targets, vm) => Vec::new(),
            Some(_) => self.reasons(now, vm),
        }
    }

    fn pending_retry(&self, now: Instant, vm: VmId) -> Option<&Retry> {
        self.migration.retries().get(&vm).filter(|one| one.failures > 0 && one.not_before > now)
    }

    /// Whether a VM has an attempt that has not failed.
    fn is_leaving(&self, vm: VmId) -> bool {
        let kept = |one: &Departure| matches!(one.phase, Phase::Kept { .. });
        self.migration.departures().get(vm).is_some_and(|one| !kept(one))
    }

    /// Why no host takes a VM, grouped by reason.
    fn refusals(&self, now: Instant, sites: &[SiteId], vm: &Vm) -> Vec<String> {
        let mut reasons = Refusals::default();
        let failed = self.pending_retry(now, vm.id).map(|retry| retry.reason.as_str());
        for (node, entry) in self.local.directory.nodes() {
            let is_named = sites.contains(&entry.site) && self.migration.allows(now, vm, node);
            if !is_named || node == self.local.me {
                continue;
            }
            let report =
                self.cluster.newest_report(node).filter(|_| self.cluster.is_reachable(now, node));
            let host = report.map(|report| report.host);
            let why = match host {
                None => self.why_unreachable(node),
                Some(_) if self.cluster.denies_site(node) => Blocker::OtherSite.text(),
                Some(host) if !host.takes_arrivals => self.why_not_accepting(node, &host),
                Some(_) if self.migration.eligibility().blocks(vm.id, node) => {
                    reasons
                        .add_all(&entry.name, self.migration.eligibility().blockers(vm.id, node));
                    continue;
                }
                Some(host) => match self.migration.refusal(now, vm, node) {
                    // The reason is already shown with the failed attempt.
                    Some(why) if failed.is_some_and(|failed| failed.ends_with(why)) => {
                        Blocker::RetryPending.text()
                    }
                    Some(why) => Blocker::RetryPendingBecause { why }.text(),
                    None => {
                        let free = host.memory_free.saturating_sub(self.migration.planned_at(node));
                        let (needed, free) = too_little(memory_needed(vm), free);
                        Blocker::LacksMemory { needed, free }.text()
                    }
                },
            };
            reasons.add(&entry.name, why);
        }
        let mut reasons = reasons.into_reasons();
        if reasons.is_empty() {
            reasons.push(Blocker::NoDestination.text());
        }
        reasons
    }

    pub(crate) fn why_unreachable(&self, node: NodeId) -> String {
        match self.requests.is_switched_off(node) {
            true => Blocker::SwitchedOff.text(),
            false => Blocker::Unreachable.text(),
        }
    }

    /// Why a host accepts no VMs, and what ends that.
    pub(crate) fn why_not_accepting(&self, node: NodeId, host: &HostReport) -> String {
        match self.why_drained(node) {
            Some(why) => Blocker::DrainedBy { why: &why }.text(),
            None if self.requests.is_switched_off(node) => Blocker::SwitchedOff.text(),
            None if !host.hypervisor_up => Blocker::HypervisorDown.text(),
            None => match host.hindrance {
                Some(it) => {
                    it.problem(&Blocker::PartFailed { part: it.what(), wrong: it.wrong() }.text())
                }
                None => Blocker::NotAccepting.text(),
            },
        }
    }

    /// The evacuations that drain a host, and how to end them.
    fn why_drained(&self, node: NodeId) -> Option<String> {
        let site = self.local.directory.site_of(node)?;
        let all = self
            .requests
            .evacuations()
            .draining(node, site)
            .map(|known| known.record.id.to_string());
        let all: Vec<String> = all.collect();
        Some(match all.as_slice() {
            [] => return None,
            [id] => Blocker::OneEvacuation { id }.text(),
            all => {
                let cancels = all.iter().map(|id| Blocker::CancelCommand { id }.text());
                let cancels = list::all(&cancels.collect::<Vec<_>>());
                Blocker::SeveralEvacuations { count: all.len(), cancels: &cancels }.text()
            }
        })
    }
}

impl Scheduler<'_, &mut State, &mut migration::State> {
    /// Reports once for each VM that stays blocked.
    pub(super) fn report_blocked(&mut self, now: Instant, fx: &mut Effects) {
        if now.since(self.state.blocked_checked_at) < STUCK_LOOKS {
            return;
        }
        self.state.blocked_checked_at = now;
        let Some(evacuation) =
            self.requests.evacuations().covering(self.local.me, self.local.site).next()
        else {
            return;
        };
        let Some(sites) = self.requests.destinations() else { return };
        // No host counts as missing before its first heartbeat has had time to arrive.
        let heard_for = now.since(self.local.started_at.max(evacuation.changed_at));
        if heard_for < self.local.config.dead_after {
            return;
        }
        let id = evacuation.record.id;
        let targets = self.migration.targets(now, &sites);
        let stuck: Vec<(crate::ids::VmId, String, Vec<String>)> = self
            .host
            .vms()
            .values()
            .filter(|vm| {
                self.migration.departures().get(vm.id).is_none()
                    && !self.migration.retries().contains_key(&vm.id)
                    && !self.migration.is_stale_definition(vm)
            })
            .filter(|vm| !self.can_go(now, &targets, vm))
            .map(|vm| (vm.id, vm.name.clone(), self.reasons(now, vm)))
            .filter(|(_, _, reasons)| !reasons.is_empty())
            .collect();
        let before = core::mem::take(&mut self.state.blocked_since);
        for (vm, name, reasons) in stuck {
            // Memory that passes from one reservation to another is reported a moment later.
            let since = before.get(&vm).copied().unwrap_or(now);
            if now.since(since) < STUCK_FOR {
                self.state.blocked_since.insert(vm, since);
                continue;
            }
            let text = Blocker::Blocked { name: &name, reasons: &list::clauses(&reasons) }.text();
            self.migration.note_blocked(vm, list::clauses(&reasons));
            fx.vm_notice(NoticeKind::Failed, vm, id, text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_many_hosts_have_against_a_vm_is_said_once() {
        let mut all = Refusals::default();
        all.add("b0", "it is full".into());
        for number in 1..8 {
            all.add(&alloc::format!("b{number}"), "it is not heard".into());
        }
        let expect = ["b0: it is full", "each of b1, b2, b3, b4 and 3 more: it is not heard"];
        assert_eq!(all.into_reasons(), expect);
    }
}
