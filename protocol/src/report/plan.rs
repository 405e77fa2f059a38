//! What would happen: the order of all VMs, and when each would start and end.
//!
//! The order and the destinations are those that the real schedule would choose from this node's data. They are
//! simulated one VM at a time at the estimated capacity, with the bytes that each is expected to put on the wire.
//! Every blocked VM is listed with all its reasons.

mod batteries;
mod destinations;
pub(crate) mod restarts;

use alloc::{collections::BTreeMap, string::String, vec::Vec};
use core::time::Duration;

use self::restarts::Outlook;
use super::{Report, volumes::Volume};
use crate::{
    ids::{EvacuationId, LinkId, NodeId, SiteId, VmId},
    inventory::duplicates::runs_too,
    message::{Grouped, HeadVm, InventoryVm, Stage, VmState},
    order::{Contender, common_order, hosts_first::HostsFirst},
    pause::Pause,
    preflight::{Verdict, Verdicts},
    restart::{Consent, rule::Choice},
    selection::Selection,
    sorted::{Map, Set},
    texts::{Blocker, Status, list},
    time::{Instant, milliseconds},
    units::BytesPerSec,
    vm::{RunState, precopy_time, rank},
};

/// Nine in ten forecasts err by less than the time to the predicted finish divided by this; measured, see
/// `docs/internals/benchmarks.md`. With more, VMs that were predicted to be in time are late.
const ERRS_BY: u64 = 6;

/// One VM of a plan.
#[derive(Debug, Clone)]
pub struct PlannedVm {
    /// The VM.
    pub vm: crate::vm::Vm,
    /// The host that it leaves.
    pub from: String,
    /// The host that it would go to.
    pub to: Option<String>,
    /// Predicted start, milliseconds after the start of the evacuation.
    pub start_ms: u64,
    /// Predicted finish.
    pub finish_ms: u64,
    /// By how much start and finish may be off: nine in ten forecasts err by less. `None` where nobody has measured the link.
    pub errs_ms: Option<u64>,
    /// Predicted pause of the guest.
    pub downtime_ms: u64,
    /// The longest that its policy allows, and what a handover takes.
    pub longest_downtime_ms: u64,
    /// By when it must have left: the deadline, or the end of its host's power if that is first.
    pub limit: Option<Limit>,
    /// Why it cannot go; empty if it can.
    pub reasons: Vec<String>,
}

impl PlannedVm {
    /// By how many milliseconds it would be too late, if at all.
    pub fn late_by_ms(&self) -> Option<u64> {
        let limit = self.limit.filter(|_| self.reasons.is_empty())?;
        self.finish_ms.checked_sub(limit.at_ms).filter(|late| *late > 0)
    }
}

/// By when a VM must have left.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limit {
    /// Milliseconds after the start of the evacuation.
    pub at_ms: u64,
    /// Whether it is the end of its host's power, not the evacuation's deadline.
    pub is_power: bool,
}

impl Limit {
    /// The earliest limit in the future. Limits that have passed no longer apply.
    fn earliest(terms: &Terms, power_ms: Option<u64>) -> Option<Self> {
        let deadline = terms.deadline_ms.map(|at_ms| Self { at_ms, is_power: false });
        let power = power_ms.map(|at_ms| Self { at_ms, is_power: true });
        [deadline, power].into_iter().flatten().min_by_key(|limit| (limit.at_ms == 0, limit.at_ms))
    }
}

/// A whole plan.
#[derive(Debug, Clone, Default)]
pub struct Plan {
    /// VMs that can go, in order, then those that cannot.
    pub vms: Vec<PlannedVm>,
    /// Hosts to be drained that are unexpectedly unreachable, so that their VMs are not known.
    pub silent: Vec<String>,
    /// Always empty: see `not_told_yet`. Kept for compatibility.
    pub untold: Vec<String>,
    /// Hosts to be drained whose inventory has not arrived here yet, and will within seconds.
    pub not_told_yet: Vec<String>,
    /// Hosts to be drained whose hypervisor does not answer. Their part of the plan may be out of date.
    pub hypervisor_down: Vec<String>,
    /// Links that VMs would use and whose capacity is neither measured nor configured, with the assumed value.
    pub guessed: Vec<(String, BytesPerSec)>,
    /// Milliseconds until the last one has left.
    pub total_ms: u64,
    /// Bytes that are expected to cross.
    pub bytes: u64,
}

/// What is to be planned: the terms of an evacuation.
#[derive(Debug, Clone, Default)]
pub struct Terms {
    /// Sites to be drained.
    pub from_sites: Vec<SiteId>,
    /// Hosts to be drained.
    pub from_hosts: Vec<NodeId>,
    /// Where the VMs go.
    pub to: Vec<SiteId>,
    /// Deadline, in milliseconds.
    pub deadline_ms: Option<u64>,
}

/// Until when a link and the interfaces at both ends are busy with the VMs that were planned so far.
#[derive(Debug, Default)]
struct Ends {
    link: Duration,
    interfaces: Map<NodeId, Duration>,
}

impl Ends {
    /// Adds a VM that takes so long alone, and returns when it starts and when its copying ends. A migration that
    /// leaves spare capacity on the link overlaps with the next one, unless both use the same interface.
    fn add(
        &mut self,
        one: &Contender,
        usable: BytesPerSec,
        alone: Duration,
    ) -> (Duration, Duration) {
        let through = [(Some(one.source), one.source_nic), (one.vm.to, one.destination_nic)];
        let through =
            through.map(|(node, nic)| (node, if nic.0 > 0 { nic.min(usable) } else { usable }));
        let busy = through.iter().filter_map(|(node, _)| self.interfaces.get(&(*node)?));
        let start = busy.copied().fold(self.link, Duration::max);
        self.link += one.vm.takes_at(usable);
        for (node, rate) in through {
            if let Some(node) = node {
                self.interfaces.insert(node, start + one.vm.takes_at(rate));
            }
        }
        (start, self.link.max(start + alone))
    }
}

struct Candidate {
    source: NodeId,
    one: InventoryVm,
    /// What is left of its host's power, milliseconds.
    power_ms: Option<u64>,
    to: Option<NodeId>,
    link: Option<LinkId>,
    /// The time to read the disks whose changes are not tracked.
    comparison: Duration,
    /// `None` if nobody has chosen.
    consent: Option<Consent>,
    /// Whether its reasons are complete, whatever the destinations report.
    stays: bool,
    reasons: Vec<String>,
}

impl Candidate {
    fn new(source: NodeId, power_ms: Option<u64>, one: InventoryVm) -> Self {
        let reasons = one.vm.obstacles.clone();
        Self {
            source,
            one,
            power_ms,
            to: None,
            link: None,
            comparison: Duration::ZERO,
            consent: None,
            stays: false,
            reasons,
        }
    }

    fn limit(&self, terms: &Terms) -> Option<Limit> {
        Limit::earliest(terms, self.power_ms)
    }

    /// Whether its host reports it as blocked.
    fn is_kept(&self) -> bool {
        let waits = matches!(self.one.state, VmState::Queued | VmState::Failed);
        waits && !self.one.reasons.is_empty()
    }

    /// It stays where it is for now, for these reasons and those that are known already.
    fn stays(&mut self, reasons: Vec<String>) {
        self.stays = true;
        for reason in reasons {
            if !self.reasons.contains(&reason) {
                self.reasons.push(reason);
            }
        }
        if self.reasons.is_empty() {
            self.reasons.push(Blocker::LocationInDoubt.text());
        }
    }

    fn is_under_way(&self) -> bool {
        matches!(self.one.state, VmState::Moving | VmState::Switching)
    }
}

impl Report<'_> {
    /// Plans an evacuation with these terms, without starting it.
    pub(crate) fn plan(&self, now: Instant, terms: &Terms, selection: &Selection) -> Plan {
        self.plan_with(now, terms, selection, &self.migration.eligibility().verdicts())
    }

    /// As `plan`, with verdicts about the VMs of any host in place of this node's own.
    pub(crate) fn plan_with(
        &self,
        now: Instant,
        terms: &Terms,
        selection: &Selection,
        verdicts: &Verdicts,
    ) -> Plan {
        self.outlook(now, terms, selection, verdicts, None).plan
    }

    /// The same with restarts. `consent` is for the VMs whose policy has none.
    pub(crate) fn outlook(
        &self,
        now: Instant,
        terms: &Terms,
        selection: &Selection,
        verdicts: &Verdicts,
        consent: Option<Consent>,
    ) -> Outlook {
        let (mut plan, mut candidates, volumes) =
            self.survey(now, terms, selection, verdicts, consent);
        let [chosen, possible] = [Consent::Never, Consent::IfLate]
            .map(|it| self.choose(now, terms, &candidates, &volumes, it));
        let late =
            |all: &BTreeMap<VmId, Choice>| all.values().filter(|it| **it == Choice::Late).count();
        let would_save = late(&chosen).saturating_sub(late(&possible));
        let shared = self.shared_batteries(now, (terms, selection), &candidates, &volumes);
        let decision =
            shared.as_ref().map(|it| it.decide(&candidates, &chosen)).unwrap_or_default();
        let switch_off = shared.and_then(|it| it.gain(&decision, &candidates, &chosen));
        let mut restarts = Vec::new();
        candidates.retain(|candidate| {
            let Some(Choice::Restart(timing)) = chosen.get(&candidate.one.vm.id) else {
                return true;
            };
            let planned = self.planned_restart(candidate, terms, *timing);
            (plan.bytes, plan.total_ms) =
                (plan.bytes.saturating_add(planned.vm.disk), plan.total_ms.max(planned.finish_ms));
            restarts.push(planned);
            false
        });
        let restarted = restarts.iter().map(|it| it.vm.id).collect();
        let within_sites = terms.to.iter().map(|site| self.local.directory.site_link(*site));
        for link in self.local.directory.links().map(|(link, _)| link).chain(within_sites) {
            self.walk(now, link, (terms, &decision.first), &candidates, &volumes, &mut plan);
        }
        decision.extend_limits(terms, &mut plan);
        plan.vms.extend(restarts);
        plan.vms.sort_by_key(|planned| (planned.start_ms, planned.finish_ms, planned.vm.id));
        for candidate in candidates.iter().filter(|candidate| candidate.link.is_none()) {
            plan.vms.push(PlannedVm {
                vm: candidate.one.vm.clone(),
                from: self.local.directory.name(candidate.source),
                to: None,
                start_ms: 0,
                finish_ms: 0,
                errs_ms: None,
                downtime_ms: 0,
                longest_downtime_ms: 0,
                limit: None,
                reasons: candidate.reasons.clone(),
            });
        }
        Outlook { plan, restarted, would_save, switch_off }
    }

    /// The VMs with their destinations and volumes, and a plan that says only which hosts are unknown.
    fn survey(
        &self,
        now: Instant,
        terms: &Terms,
        selection: &Selection,
        verdicts: &Verdicts,
        consent: Option<Consent>,
    ) -> (Plan, Vec<Candidate>, Map<VmId, Volume>) {
        let mut plan = Plan::default();
        let covers = |node: NodeId, site: SiteId| {
            terms.from_sites.contains(&site) || terms.from_hosts.contains(&node)
        };
        let mut listed: BTreeMap<VmId, Vec<Candidate>> = BTreeMap::new();
        let (mut sources, mut under_way) = (Vec::new(), Set::new());
        for (source, entry) in self.local.directory.nodes() {
            if !covers(source, entry.site) || self.migration.permits.is_absent(now, source) {
                continue;
            }
            if !self.cluster.is_up(now, source) {
                plan.silent.push(entry.name.clone());
                continue;
            }
            sources.push(source);
            let covering = self.requests.evacuations().covering(source, entry.site);
            under_way.extend(covering.map(|known| known.record.id));
            let host = match self.cluster.observed().peer(source) {
                Some(peer) if source != self.local.me => peer.heartbeat.host,
                _ => self.migration.host_report(),
            };
            if !host.hypervisor_up {
                plan.hypervisor_down.push(entry.name.clone());
            } else if !self.inventory.is_known(source) {
                plan.not_told_yet.push(entry.name.clone());
            }
            let asked = self.asked_the_same(terms, source, entry.site);
            for one in self.inventory_of(now, source) {
                // A committed VM is on its way to a host that is not drained.
                if matches!(one.state, VmState::Arriving | VmState::Committing)
                    || !self.requests.includes(selection, source, &one.vm)
                {
                    continue;
                }
                let mut candidate = Candidate::new(source, host.runtime_left_ms, one);
                let is_kept = asked && candidate.is_kept();
                // A drained host reports its own fault among the reasons.
                if let Some(it) = host.hindrance.filter(|_| !is_kept) {
                    let reason = Status::PartFailed {
                        part: it.what(),
                        host: &entry.name,
                        wrong: it.wrong(),
                    }
                    .text();
                    candidate.reasons.push(it.problem(&reason));
                }
                if candidate.one.state == VmState::Unknown || is_kept {
                    candidate.stays(candidate.one.reasons.clone());
                }
                listed.entry(candidate.one.vm.id).or_default().push(candidate);
            }
        }
        let mut candidates: Vec<Candidate> =
            listed.into_values().filter_map(|all| self.only_one(now, all)).collect();
        candidates.sort_by_key(|candidate| rank(&candidate.one.vm));
        // A VM may return to a host from which others return.
        let returns = selection.returns();
        let covers = |node, site| !returns && covers(node, site);
        let verdicts = &self.apply_consent(terms, consent, verdicts, &mut candidates);
        self.assign(now, (terms, selection), verdicts, &covers, &mut candidates);
        for candidate in &mut candidates {
            let verdict = candidate.to.and_then(|to| verdicts.get(&(candidate.one.vm.id, to)));
            candidate.comparison = verdict.map_or(Duration::ZERO, Verdict::comparison_time);
        }
        let going = candidates.iter().filter(|one| one.link.is_some());
        let going: Vec<_> = going.map(|it| (it.source, &it.one)).collect();
        let volumes = self.volumes(&sources, &under_way, &going);
        (plan, candidates, volumes)
    }

    /// Whether the blockers that a host reports for its VMs also apply to these terms.
    fn asked_the_same(&self, terms: &Terms, source: NodeId, site: SiteId) -> bool {
        let mut covering = self.requests.evacuations().covering(source, site);
        covering.any(|known| terms.to.iter().all(|to| known.record.to.contains(to)))
    }

    /// Picks the listed instance of a VM that is to migrate, if any. A VM that also runs elsewhere or has several
    /// copies is blocked, and a stale definition does not count as a copy.
    fn only_one(&self, now: Instant, mut all: Vec<Candidate>) -> Option<Candidate> {
        let beside =
            |one: &Candidate| self.migration.running_beside(now, one.one.vm.id, one.source);
        if all.len() > 1 || !beside(all.first()?).is_empty() {
            let lives = |one: &Candidate| one.one.vm.state != RunState::ShutOff;
            let any_lives = all.iter().any(lives);
            all.retain(|one| lives(one) || beside(one).is_empty() && !any_lives);
        }
        let mut all = all.into_iter();
        let mut first = all.next()?;
        let others = beside(&first);
        if first.one.state != VmState::Unknown && !others.is_empty() {
            first.stays(alloc::vec![runs_too(&list::all(&others))]);
            return Some(first);
        }
        for other in all {
            let host = self.local.directory.name(other.source);
            let mut reasons: Vec<String> = other
                .reasons
                .iter()
                .map(|reason| Blocker::OnHost { host: &host, reason }.text())
                .collect();
            if reasons.is_empty() {
                reasons.push(Blocker::AlsoListed { host: &host }.text());
            }
            first.stays(reasons);
        }
        Some(first)
    }

    fn walk(
        &self,
        now: Instant,
        link: LinkId,
        (terms, first): (&Terms, &HostsFirst),
        candidates: &[Candidate],
        volumes: &Map<VmId, Volume>,
        plan: &mut Plan,
    ) {
        let usable = self.bandwidth.usable(link);
        let mut bytes_of: Map<NodeId, u64> = Map::new();
        for candidate in candidates.iter().filter(|one| one.link == Some(link)) {
            let bytes = bytes_of.entry(candidate.source).or_default();
            *bytes = bytes.saturating_add(candidate.one.remaining);
        }
        let remaining = bytes_of.values().copied().fold(0, u64::saturating_add);
        let is_used = candidates.iter().any(|it| it.link == Some(link) && it.one.vm.bytes() > 0);
        let guess =
            self.bandwidth.capacities().get(&link).filter(|one| one.is_assumed() && is_used);
        if let Some((capacity, entry)) = guess.zip(self.local.directory.link(link)) {
            plan.guessed.push((entry.name.clone(), capacity.value()));
        }
        let heads = candidates.iter().filter(|one| one.link == Some(link)).map(|candidate| {
            let vm = &candidate.one.vm;
            let under_way = candidate.is_under_way();
            let there = candidate.to.map_or(BytesPerSec(0), |to| self.bandwidth.interface_of(to));
            let source_nic = self.bandwidth.interface_of(candidate.source);
            let head = HeadVm {
                vm: vm.id,
                evacuation: EvacuationId(0),
                link,
                stage: if under_way { Stage::Moving } else { Stage::Queued },
                priority: vm.policy.priority,
                bytes: if under_way { candidate.one.remaining } else { vm.bytes() },
                whole: vm.bytes(),
                dirty_rate: vm.rewrites(),
                floor: BytesPerSec(0),
                most: candidate
                    .to
                    .map_or(source_nic, |to| self.bandwidth.most_between(candidate.source, to)),
                reach: self.bandwidth.window_rate(now, link),
                to: candidate.to,
                towards: None,
                rate: BytesPerSec(0),
                setup_ms: 0,
                yields: false,
                group: vm.policy.group().map(|id| Grouped { id, begun: None }),
            };
            let source_bytes = bytes_of.get(&candidate.source).copied().unwrap_or(0);
            let limit = candidate.limit(terms).filter(|limit| limit.at_ms > 0);
            Contender {
                source: candidate.source,
                vm: head,
                source_bytes,
                source_nic,
                destination_nic: there,
                time_left: limit.map(|limit| Duration::from_millis(limit.at_ms)),
            }
        });
        let round_trip = self.bandwidth.round_trip(now, link);
        let tuning = self.local.config.tuning();
        let is_guess = self.bandwidth.capacities().get(&link).is_none_or(|one| one.is_assumed());
        let mut ends = Ends::default();
        let mut order = common_order(tuning, usable, remaining, heads.collect(), usize::MAX);
        first.apply(&mut order);
        for mut contender in order {
            let Some(candidate) = candidates.iter().find(|one| one.one.vm.id == contender.vm.vm)
            else {
                continue;
            };
            let vm = &candidate.one.vm;
            // The schedule orders VMs by their full sizes, but they take the time of their wire bytes.
            let volume = volumes[&vm.id];
            contender.vm.bytes = volume.wire;
            let head = &contender.vm;
            let rate = contender.alone_at(usable);
            let copy = precopy_time(head.bytes, rate.0, head.dirty_rate).max(volume.at_least);
            // Set-up overlaps with the one before; the switchover costs two round trips.
            let pause = Pause::of(tuning, vm, rate, round_trip);
            let (start, end) = ends.add(&contender, usable, candidate.comparison + copy);
            let (start_ms, finish_ms) = (milliseconds(start), milliseconds(end + round_trip * 2));
            plan.bytes = plan.bytes.saturating_add(head.bytes);
            plan.total_ms = plan.total_ms.max(finish_ms);
            plan.vms.push(PlannedVm {
                vm: vm.clone(),
                from: self.local.directory.name(candidate.source),
                to: candidate.to.map(|node| self.local.directory.name(node)),
                start_ms,
                finish_ms,
                errs_ms: (!is_guess).then_some(finish_ms / ERRS_BY),
                downtime_ms: pause.expected_ms(vm, copy),
                longest_downtime_ms: pause.longest_ms(vm),
                limit: candidate.limit(terms),
                reasons: Vec::new(),
            });
        }
    }
}
