//! This host's own queue: which of its VMs must leave, in what order, and where to.

use alloc::{format, string::String, vec::Vec};
use core::time::Duration;

use super::{Node, barred::Refusals, placing::Target};
use crate::{
    arrivals::{memory_needed, too_little},
    departures::{Departure, Phase},
    ids::{EvacuationId, LinkId, NodeId, SiteId, VmId},
    message::{HeadVm, QueueReport, Stage},
    output::NoticeKind,
    planted::Bug,
    problem,
    sorted::Map,
    time::{Instant, milliseconds},
    tuning::{Constant, Name},
    units::BytesPerSec,
    vm::{Vm, converging_rate},
};

/// Waiting VMs that each heartbeat lists, besides those under way. With fewer the coordinator does not know what
/// comes next; each one more costs forty bytes per heartbeat.
pub(crate) const HEAD: Constant<usize> = Name::Head.of(4);
/// Round-trip time of a link over which nobody has been heard: between two towns. It counts until the first
/// echo. With less a first start is expected too soon, with more too late.
pub(crate) const FIRST_ROUND_TRIP: Constant<Duration> =
    Name::FirstRoundTrip.of(Duration::from_millis(50));

/// How long a VM must have found no way before people are told.
const STUCK_FOR: Duration = Duration::from_secs(2);
/// Time between two looks whether one finds none.
const STUCK_LOOKS: Duration = Duration::from_millis(500);

impl Node {
    /// The VMs of this host that wait for their turn, in this host's order.
    pub(super) fn waiting(&self, now: Instant) -> Vec<&Vm> {
        let able = self.hypervisor_down.is_none() && self.hindrance().is_none();
        if !self.is_emptied() || !able {
            return Vec::new();
        }
        let may_go = self
            .vms
            .values()
            .filter(|vm| self.departures.get(vm.id).is_none())
            .filter(|vm| self.arrivals.get(vm.id).is_none())
            .filter(|vm| vm.obstacles.is_empty() && self.may_leave(vm))
            .filter(|vm| self.setbacks.get(&vm.id).is_none_or(|setback| setback.not_before <= now));
        let mut waiting: Vec<&Vm> = Vec::with_capacity(self.vms.len());
        waiting.extend(may_go);
        if self.config.planted(Bug::LeftBehind) {
            waiting.retain(|vm| self.vms.keys().next_back() != Some(&vm.id));
        }
        self.started_groups.sort(&mut waiting);
        // The longest one is always among those that the others are told of: it may be what the end
        // would wait for.
        let head = self.config.tuning().of(HEAD);
        if waiting.len() > head {
            let longest = waiting.iter().enumerate().max_by_key(|(_, vm)| vm.bytes());
            let longest = waiting.remove(longest.map_or(0, |(index, _)| index));
            waiting.insert(head - 1, longest);
        }
        waiting
    }

    /// Why a VM of this host does not move although it should: all reasons. Empty if it can.
    pub(super) fn reasons(&self, now: Instant, vm: &Vm) -> Vec<String> {
        let Some(sites) = self.destinations() else { return Vec::new() };
        // What keeps a VM from leaving is no reason once it does, and no advice.
        let begun = self.departures.get(vm.id).is_some_and(Departure::begun);
        let mut reasons = if begun { Vec::new() } else { vm.obstacles.clone() };
        reasons.extend(self.why_not_alone(vm.id));
        if self.hypervisor_down.is_some() {
            let name = self.directory.name(self.me);
            reasons.push(problem!(
                HypervisorDown,
                "the hypervisor of {name} does not answer; run `lifeboat doctor` there"
            ));
        }
        if self.is_leaving(vm.id) {
            return reasons;
        }
        reasons
            .extend(self.hindrance().zip(self.hindered()).map(|((it, _), what)| it.problem(&what)));
        if let Some(setback) = self.failed_lately(now, vm.id) {
            reasons.push(problem!(
                MigrationFailed,
                "attempt {} failed: {}; see `lifeboat events` on the source",
                setback.failures,
                setback.reason
            ));
        }
        let targets = self.targets(now, &sites);
        let finds_room = targets.iter().any(|target| self.takes(now, target, vm));
        if !finds_room && self.placement.of(vm.id).is_none() {
            reasons.extend(self.refusals(now, &sites, vm));
        }
        reasons
    }

    /// Whether there is no reason why a VM of this host, which is being evacuated to `targets`, does
    /// not move.
    fn can_go(&self, now: Instant, targets: &[Target], vm: &Vm) -> bool {
        vm.obstacles.is_empty()
            && self.may_leave(vm)
            && self.hypervisor_down.is_none()
            && (self.is_leaving(vm.id)
                || self.hindrance().is_none()
                    && self.failed_lately(now, vm.id).is_none()
                    && (targets.iter().any(|target| self.takes(now, target, vm))
                        || self.placement.of(vm.id).is_some()))
    }

    /// What made the last attempt to move a VM fail, while it waits for the next one.
    fn failed_lately(&self, now: Instant, vm: VmId) -> Option<&super::Setback> {
        self.setbacks.get(&vm).filter(|one| one.failures > 0 && one.not_before > now)
    }

    /// Whether an attempt to move a VM of this host is under way that has not failed.
    fn is_leaving(&self, vm: VmId) -> bool {
        let kept = |one: &Departure| matches!(one.phase, Phase::Kept { .. });
        self.departures.get(vm).is_some_and(|one| !kept(one))
    }

    /// The hosts that take this host's VMs now, if it is being evacuated.
    pub(super) fn own_targets(&self, now: Instant) -> Option<Vec<Target>> {
        Some(self.targets(now, &self.destinations()?))
    }

    /// As [`Self::reasons`], for many VMs at one moment.
    pub(super) fn reasons_given(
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

    /// The next waiting VMs with the destination and the link of `targets` that each would take, as many as are
    /// told.
    pub(super) fn choices(&self, now: Instant, targets: &[Target]) -> Vec<(&Vm, NodeId, LinkId)> {
        let mut chosen: Vec<(&Vm, NodeId, LinkId)> = Vec::new();
        for vm in self.waiting(now) {
            let Some((to, link)) = self.placement.of(vm.id) else { continue };
            // Beyond the first few, the first VM of each other link is listed, or that link would be idle.
            let is_listed = chosen.len() < self.config.tuning().of(HEAD)
                || chosen.iter().all(|(_, _, other)| *other != link);
            // Its memory may still be reserved for a VM that has to yield it.
            if is_listed && targets.iter().any(|one| one.node == to && self.takes(now, one, vm)) {
                chosen.push((vm, to, link));
            }
        }
        chosen
    }

    /// Whether this host is being emptied.
    pub(super) fn is_emptied(&self) -> bool {
        self.evacuations.empties(self.me, self.site)
    }

    /// For how long this host has been emptied, if it is.
    pub fn emptied_for(&self, now: Instant) -> Option<Duration> {
        self.evacuations.covering(self.me, self.site).map(|known| known.age(now)).max()
    }

    /// The sites to which this host's VMs may go; `None` if it is not being emptied.
    pub(super) fn destinations(&self) -> Option<Vec<SiteId>> {
        self.destinations_of(self.me, self.site)
    }

    /// The same of a host at `site`.
    pub(super) fn destinations_of(&self, node: NodeId, site: SiteId) -> Option<Vec<SiteId>> {
        let covering = self.evacuations.covering(node, site);
        let mut sites: Vec<SiteId> =
            covering.flat_map(|known| known.record.to.iter().copied()).collect();
        sites.sort_unstable();
        sites.dedup();
        (!sites.is_empty()).then_some(sites)
    }

    /// The evacuation that moves this host's VMs to a node.
    pub(super) fn mover_to(&self, node: NodeId) -> Option<EvacuationId> {
        self.evacuations.mover(self.me, self.site, self.directory.site_of(node)?)
    }

    /// Why a VM did not get to `node` a moment ago, if it did not.
    fn refusal(&self, now: Instant, vm: &Vm, node: NodeId) -> Option<&str> {
        let refused = self.setbacks.get(&vm.id).and_then(|one| one.refused.get(&node));
        refused.filter(|(until, _)| *until > now).map(|(_, why)| why.as_str())
    }

    pub(super) fn has_refused(&self, now: Instant, vm: &Vm, node: NodeId) -> bool {
        self.refusal(now, vm, node).is_some() || self.eligibility.blocks(vm.id, node)
    }

    pub(super) fn takes(&self, now: Instant, target: &Target, vm: &Vm) -> bool {
        memory_needed(vm) <= target.free && !self.has_refused(now, vm, target.node)
    }

    /// Why no host takes a VM: a reason for each host, or for those that have the same.
    fn refusals(&self, now: Instant, sites: &[SiteId], vm: &Vm) -> Vec<String> {
        let mut reasons = Refusals::default();
        let failed = self.failed_lately(now, vm.id).map(|setback| setback.reason.as_str());
        for (node, entry) in self.directory.nodes() {
            if !sites.contains(&entry.site) || node == self.me {
                continue;
            }
            let report = self.newest_report(node).filter(|_| self.is_reachable(now, node));
            let host = report.map(|report| report.host);
            let why = match host {
                _ if self.directory.link_between(self.site, entry.site).is_none() => {
                    problem!(SameSite, "in the same site as the VM; name another site with --to")
                }
                None => problem!(HostUnreachable, "unreachable; run `lifeboat doctor` there"),
                Some(host) if !host.takes_arrivals => self.why_no_arrivals(node, &host),
                Some(_) if self.eligibility.blocks(vm.id, node) => {
                    reasons.add_all(&entry.name, self.eligibility.blockers(vm.id, node));
                    continue;
                }
                Some(host) => match self.refusal(now, vm, node) {
                    // The reason stands beside the attempt that failed.
                    Some(why) if failed.is_some_and(|failed| failed.ends_with(why)) => {
                        problem!(
                            RetryPending,
                            "the last attempt failed; wait, or see `lifeboat events` on the \
                         source"
                        )
                    }
                    Some(why) => problem!(
                        RetryPending,
                        "the last attempt failed: {why}; wait, or see `lifeboat events` on \
                         the source"
                    ),
                    None => {
                        let free = host.memory_free.saturating_sub(self.planned_at(node));
                        let (needed, free) = too_little(memory_needed(vm), free);
                        problem!(
                            NoMemory,
                            "{needed} MiB of memory are needed and {free} MiB are free; \
                             free memory there, or add a site to --to"
                        )
                    }
                },
            };
            reasons.add(&entry.name, why);
        }
        let mut reasons = reasons.into_reasons();
        if reasons.is_empty() {
            reasons.push(problem!(
                NoDestination,
                "the destination sites have no hosts; name another site with --to"
            ));
        }
        reasons
    }

    /// The rate below which a VM must not start: what its dirtying asks for. Never more than the link,
    /// its streams and the interfaces carry: a guest that outruns those must be slowed down or
    /// paused.
    fn floor(
        &self,
        vm: &Vm,
        capacity: BytesPerSec,
        most: BytesPerSec,
        reach: BytesPerSec,
    ) -> BytesPerSec {
        let converging = converging_rate(self.config.tuning(), vm.rewrites()).min(capacity);
        converging.limited_by([reach, most])
    }

    /// The most that the interfaces here and at a destination carry; zero if neither is known.
    pub(super) fn most_to(&self, to: NodeId) -> BytesPerSec {
        self.most_between(self.me, to)
    }

    /// The same of two hosts.
    pub(crate) fn most_between(&self, from: NodeId, to: NodeId) -> BytesPerSec {
        let known = [from, to].map(|node| self.nic_of(node)).into_iter().filter(|nic| nic.0 > 0);
        known.min().unwrap_or(BytesPerSec(0))
    }

    /// Whether the interface of a host that takes VMs is known to carry less than a link that leads there.
    pub(super) fn is_slower(&self, node: NodeId, link: LinkId) -> bool {
        let usable = self.usable(link);
        let nic = self.nic_of(node);
        nic.0 > 0 && nic < usable
    }

    /// The VMs under way and the next ones, as the others need to know them. `targets`: the hosts that take
    /// this host's VMs now.
    pub(crate) fn heads(&self, now: Instant, targets: &[Target]) -> Vec<HeadVm> {
        let choices = self.choices(now, targets);
        if choices.is_empty() && self.departures.is_empty() {
            return Vec::new();
        }
        let reach: Map<LinkId, BytesPerSec> =
            self.holders.keys().map(|link| (*link, self.reach(now, *link))).collect();
        let reach = |link| reach.get(&link).copied().unwrap_or(BytesPerSec(0));
        let setup_ms = self.setup.map_or(0, milliseconds).try_into().unwrap_or(u32::MAX);
        let departing = self.departures.all().filter_map(|departure| {
            let capacity = self.capacities.get(&departure.link)?.usable();
            let most = self.most_to(departure.to);
            let most = match departure.limit {
                Some(limit) if most.0 == 0 || limit < most => limit,
                _ => most,
            };
            let reach = reach(departure.link);
            let told = now.since(departure.left_at);
            let head = HeadVm {
                vm: departure.id.vm,
                evacuation: departure.evacuation,
                link: departure.link,
                stage: departure.stage()?,
                priority: departure.vm.policy.priority,
                bytes: departure.on_the_wire(departure.foreseen()),
                whole: departure.on_the_wire(departure.vm.bytes()),
                dirty_rate: departure.progress.dirty_rate.max(departure.vm.rewrites()),
                floor: self.floor(&departure.vm, capacity, most, reach),
                most,
                reach,
                to: Some(departure.to),
                towards: None,
                rate: BytesPerSec(departure.on_the_wire(departure.rate.0)),
                setup_ms,
                yields: departure.yields,
                group: self.started_groups.report(&departure.vm),
            };
            Some(head.later(told))
        });
        let mut heads = Vec::with_capacity(self.departures.all().count() + choices.len());
        heads.extend(departing);
        for (vm, to, link) in choices {
            let Some(evacuation) = self.mover_to(to) else { continue };
            let Some(capacity) = self.capacities.get(&link) else { continue };
            let reach = reach(link);
            let most = self.most_to(to);
            heads.push(HeadVm {
                vm: vm.id,
                evacuation,
                link,
                stage: Stage::Queued,
                priority: vm.policy.priority,
                bytes: vm.bytes(),
                whole: vm.bytes(),
                dirty_rate: vm.rewrites(),
                floor: self.floor(vm, capacity.usable(), most, reach),
                most,
                reach,
                to: None,
                towards: Some(to).filter(|to| self.is_slower(*to, link)),
                rate: BytesPerSec(0),
                setup_ms,
                yields: false,
                group: self.started_groups.report(vm),
            });
        }
        heads
    }

    /// VMs of this host that are on their way neither in nor out, and not left over of one that is elsewhere.
    fn resting(&self) -> impl Iterator<Item = &Vm> {
        self.vms.values().filter(|vm| {
            self.departures.get(vm.id).is_none()
                && self.arrivals.get(vm.id).is_none()
                && !self.is_left_over(vm)
        })
    }

    /// Bytes that this host has still to send of what can go: what it tells the others, since all must
    /// order by the same figures. `targets`: the hosts that take them, if it is being emptied.
    pub(super) fn bytes_left(&self, now: Instant, targets: Option<&[Target]>) -> u64 {
        let under_way = self.departures.all().map(Departure::remaining);
        let going = targets
            .into_iter()
            .flat_map(|targets| self.resting().filter(move |vm| self.can_go(now, targets, vm)));
        let waiting = going.map(Vm::bytes);
        under_way.chain(waiting).fold(0, u64::saturating_add)
    }

    /// What this host still has to move.
    pub(crate) fn queue_report(&self, now: Instant) -> QueueReport {
        let targets = self.own_targets(now);
        let targets = targets.as_deref();
        let mut report = QueueReport {
            head: self.heads(now, targets.unwrap_or_default()),
            vms: self.departures.all().count().try_into().unwrap_or(u32::MAX),
            bytes: self.bytes_left(now, targets),
            unknown: self.uncertain_here(now).try_into().unwrap_or(u32::MAX),
            stuck: 0,
        };
        if let Some(targets) = targets {
            for vm in self.resting() {
                match self.can_go(now, targets, vm) {
                    true => report.vms += 1,
                    false => report.stuck += 1,
                }
            }
        }
        report
    }

    /// Says once for each VM why it cannot go, if that lasts.
    pub(super) fn tell_stuck(&mut self, now: Instant, fx: &mut crate::effects::Effects) {
        if now.since(self.stuck_looked_at) < STUCK_LOOKS {
            return;
        }
        self.stuck_looked_at = now;
        let Some(evacuation) = self.evacuations.covering(self.me, self.site).next() else { return };
        let Some(sites) = self.destinations() else { return };
        // Nobody can be known to be missing before they had the time to be heard.
        let heard_for = now.since(self.started_at.max(evacuation.changed_at));
        if heard_for < self.config.dead_after {
            return;
        }
        let id = evacuation.record.id;
        let targets = self.targets(now, &sites);
        let stuck: Vec<(crate::ids::VmId, String, Vec<String>)> = self
            .vms
            .values()
            .filter(|vm| {
                self.departures.get(vm.id).is_none()
                    && !self.setbacks.contains_key(&vm.id)
                    && !self.is_left_over(vm)
            })
            .filter(|vm| !self.can_go(now, &targets, vm))
            .map(|vm| (vm.id, vm.name.clone(), self.reasons(now, vm)))
            .filter(|(_, _, reasons)| !reasons.is_empty())
            .collect();
        let before = core::mem::take(&mut self.stuck_since);
        for (vm, name, reasons) in stuck {
            // Room that changes hands is told of a moment later.
            let since = before.get(&vm).copied().unwrap_or(now);
            if now.since(since) < STUCK_FOR {
                self.stuck_since.insert(vm, since);
                continue;
            }
            let text = format!("{name} is blocked: {}", reasons.join("; "));
            self.setbacks.entry(vm).or_default().reason = reasons.join("; ");
            fx.vm_notice(NoticeKind::Failed, vm, id, text);
        }
    }

    /// Round-trip time over a link, as the carrier or heartbeats measured it.
    pub(crate) fn link_round_trip(&self, now: Instant, link: LinkId) -> Duration {
        if let Some(measured) = self.samples.get(now, link).and_then(|sample| sample.round_trip) {
            return measured;
        }
        let far =
            self.directory.link(link).map_or(&[][..], |entry| match self.site == entry.from {
                true => &entry.to,
                false => core::slice::from_ref(&entry.from),
            });
        let heard = far.iter().filter_map(|site| self.rooms.get(site)).flat_map(Map::keys);
        let round_trips = heard.filter_map(|node| self.membership.up_peer(now, *node)?.round_trip);
        round_trips.min().unwrap_or(self.config.tuning().of(FIRST_ROUND_TRIP))
    }
}
