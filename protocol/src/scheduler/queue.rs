//! This host's queue: which VMs wait, in what order, and how heartbeats report them.

use alloc::vec::Vec;
use core::ops::Deref;

use super::{Scheduler, State, shortlist::Totals};
use crate::{
    departures::Departure,
    ids::{LinkId, NodeId},
    message::{HeadVm, QueueReport, Stage},
    migration::{self, targets::Target},
    planted::Bug,
    sorted::Map,
    time::{Instant, milliseconds},
    tuning::{Constant, Name},
    units::BytesPerSec,
    vm::{Vm, converging_rate},
};

/// Waiting VMs that each heartbeat lists, besides those under way. With fewer the coordinator does not know what
/// comes next; each one more costs forty bytes per heartbeat.
pub(crate) const HEAD: Constant<usize> = Name::Head.of(4);

impl<S: Deref<Target = State>, M: Deref<Target = migration::State>> Scheduler<'_, S, M> {
    /// The shortlisted VMs that wait for their turn, in this host's order.
    pub(super) fn waiting(&self, now: Instant) -> Vec<&Vm> {
        self.waiting_among(now, self.shortlisted())
    }

    pub(super) fn waiting_among<'v>(
        &self,
        now: Instant,
        vms: impl Iterator<Item = &'v Vm>,
    ) -> Vec<&'v Vm> {
        let able = self.host.hypervisor_down().is_none() && self.host.fault().is_none();
        if !self.requests.is_source() || !able {
            return Vec::new();
        }
        let may_go = vms
            .filter(|vm| self.migration.departures().get(vm.id).is_none())
            .filter(|vm| self.migration.arrivals().get(vm.id).is_none())
            .filter(|vm| vm.obstacles.is_empty() && self.migration.may_leave(vm))
            .filter(|vm| self.requests.moves(vm))
            .filter(|vm| {
                self.migration.retries().get(&vm.id).is_none_or(|retry| retry.not_before <= now)
            });
        let mut waiting: Vec<&Vm> = may_go.collect();
        if self.local.config.planted(Bug::LeftBehind) {
            waiting.retain(|vm| self.host.vms().keys().next_back() != Some(&vm.id));
        }
        self.state.started_groups.sort(&mut waiting);
        // The longest migration is always in the queue report, because it may determine when the evacuation ends.
        let head = self.local.config.tuning().of(HEAD);
        if waiting.len() > head {
            let longest = waiting.iter().enumerate().max_by_key(|(_, vm)| vm.bytes());
            let longest = waiting.remove(longest.map_or(0, |(index, _)| index));
            waiting.insert(head - 1, longest);
        }
        waiting
    }

    /// The next waiting VMs, each with its destination and link.
    pub(super) fn choices(&self, now: Instant, targets: &[Target]) -> Vec<(&Vm, NodeId, LinkId)> {
        self.first_of(now, targets, self.waiting(now), self.local.config.tuning().of(HEAD))
    }

    pub(super) fn first_of<'v>(
        &self,
        now: Instant,
        targets: &[Target],
        waiting: Vec<&'v Vm>,
        count: usize,
    ) -> Vec<(&'v Vm, NodeId, LinkId)> {
        let mut chosen: Vec<(&Vm, NodeId, LinkId)> = Vec::new();
        for vm in waiting.into_iter().filter(|vm| !self.is_withheld(now, vm)) {
            let Some((to, link)) = self.state.placement.of(vm.id) else { continue };
            // Beyond the first few, the first VM of each other link is listed, or that link would be idle.
            let is_listed =
                chosen.len() < count || chosen.iter().all(|(_, _, other)| *other != link);
            // Its memory may still be reserved for a VM that has to yield it.
            if is_listed
                && targets.iter().any(|one| one.node == to && self.migration.takes(now, one, vm))
            {
                chosen.push((vm, to, link));
            }
        }
        chosen
    }

    /// The rate below which a VM must not start: what its dirty rate needs, but at most what its path carries.
    fn floor(
        &self,
        vm: &Vm,
        capacity: BytesPerSec,
        most: BytesPerSec,
        reach: BytesPerSec,
    ) -> BytesPerSec {
        let converging = converging_rate(self.local.config.tuning(), vm.rewrites()).min(capacity);
        converging.limited_by([reach, most])
    }

    /// The running migrations and the next VMs, as the coordinator needs them.
    pub(crate) fn heads(&self, now: Instant, targets: &[Target]) -> Vec<HeadVm> {
        let choices = self.choices(now, targets);
        if choices.is_empty() && self.migration.departures().is_empty() {
            return Vec::new();
        }
        let reach: Map<LinkId, BytesPerSec> = self
            .bandwidth
            .holders()
            .keys()
            .map(|link| (*link, self.bandwidth.window_rate(now, *link)))
            .collect();
        let reach = |link| reach.get(&link).copied().unwrap_or(BytesPerSec(0));
        let setup_ms =
            self.migration.setup().map_or(0, milliseconds).try_into().unwrap_or(u32::MAX);
        let departing = self.migration.departures().all().filter_map(|departure| {
            let capacity = self.bandwidth.capacities().get(&departure.link)?.usable();
            let most = self.bandwidth.most_to(departure.to);
            let most = match departure.limit {
                Some(limit) if most.0 == 0 || limit < most => limit,
                _ => most,
            };
            let reach = reach(departure.link);
            let told = now.since(departure.left_at);
            // Untouched memory takes no time, so the next VM must be prepared before it is reached.
            let left = departure
                .transfer(self.host.touched(departure.id.vm))
                .map_or(departure.foreseen(), |it| it.left);
            let head = HeadVm {
                vm: departure.id.vm,
                evacuation: departure.evacuation,
                link: departure.link,
                stage: departure.stage()?,
                priority: departure.vm.policy.priority,
                bytes: departure.on_the_wire(left),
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
                group: self.state.started_groups.report(&departure.vm),
            };
            Some(head.later(told))
        });
        let mut heads =
            Vec::with_capacity(self.migration.departures().all().count() + choices.len());
        heads.extend(departing);
        for (vm, to, link) in choices {
            let Some(evacuation) = self.requests.evacuation_for(now, vm, to) else { continue };
            let Some(capacity) = self.bandwidth.capacities().get(&link) else { continue };
            let reach = reach(link);
            let most = self.bandwidth.most_to(to);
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
                towards: Some(to).filter(|to| self.bandwidth.is_slower(*to, link)),
                rate: BytesPerSec(0),
                setup_ms,
                yields: false,
                group: self.state.started_groups.report(vm),
            });
        }
        heads
    }

    /// Whether a VM has to leave this host and is not migrating.
    pub(super) fn is_idle(&self, vm: &Vm) -> bool {
        self.migration.departures().get(vm.id).is_none()
            && self.migration.arrivals().get(vm.id).is_none()
            && !self.migration.is_stale_definition(vm)
            && self.requests.moves(vm)
    }

    /// Bytes that this host still has to send, without blocked VMs.
    pub(super) fn bytes_left(&self, waiting: Totals) -> u64 {
        self.migration
            .departures()
            .all()
            .map(Departure::remaining)
            .fold(waiting.bytes, u64::saturating_add)
    }

    /// What this host still has to migrate.
    pub(crate) fn queue_report(&self, now: Instant) -> QueueReport {
        let targets = self.migration.own_targets(now);
        let waiting = self.totals(now, targets.as_deref());
        let under_way = self.migration.departures().all().count().try_into().unwrap_or(u32::MAX);
        QueueReport {
            head: self.heads(now, targets.as_deref().unwrap_or_default()),
            vms: waiting.vms.saturating_add(under_way),
            bytes: self.bytes_left(waiting),
            unknown: self.migration.count_in_doubt(now).try_into().unwrap_or(u32::MAX),
            stuck: waiting.blocked,
        }
    }
}
