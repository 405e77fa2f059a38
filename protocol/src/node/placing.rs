//! Gives the [placement rule](crate::scheduler::placement) its snapshot, and acts on the result.

use alloc::vec::Vec;
use core::time::Duration;

use super::{Node, departed::REFUSED_FOR, schedule::KEPT_FOR};
use crate::{
    arrivals::{memory_needed, with_overhead},
    departures::{Departure, GivingUp, Phase},
    effects::Effects,
    ids::{GroupId, LinkId, NodeId, SiteId, VmId},
    membership::Liveness,
    message::{HeadVm, Heartbeat, InventoryVm, Stage, VmState},
    scheduler::{
        packing::is_plenty,
        placement::{
            Current, Destinations, Fit, Host, Job, Link, MARGIN, Placement, Restart, WORTH_SAVING,
        },
    },
    sorted::Map,
    time::Instant,
    units::BytesPerSec,
    vm::{Vm, precopy_time},
};

/// Failures after which a VM no longer waits for a host that has refused it.
const PATIENT_FOR: u32 = 3;

/// A host that accepts this host's VMs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Target {
    pub(super) node: NodeId,
    pub(super) link: LinkId,
    /// Its free memory less this host's pending requests, bytes.
    pub(super) free: u64,
}

fn has_started(head: &HeadVm) -> bool {
    matches!(head.stage, Stage::Moving | Stage::Switching)
}

impl Node {
    /// A host's heartbeat or its replicated status, whichever is newer.
    pub(super) fn newest_report(&self, node: NodeId) -> Option<&Heartbeat> {
        let both = self.membership.peer(node).into_iter().chain(self.observed().peer(node));
        both.max_by_key(|peer| peer.heard_at).map(|peer| &*peer.heartbeat)
    }

    /// Whether a host is alive. For the other end of a migration only its own heartbeats count.
    pub(super) fn is_reachable(&self, now: Instant, node: NodeId) -> bool {
        let is_silent = self.partners.contains_key(&node) && self.has_fallen_silent(now, node);
        let is_alive = [&self.membership, self.observed()]
            .iter()
            .any(|members| members.liveness(now, node) == Liveness::Alive);
        is_alive && !is_silent
    }

    /// The hosts of these sites that accept VMs. The coordinator names some before their statuses have arrived.
    pub(super) fn targets(&self, now: Instant, sites: &[SiteId]) -> Vec<Target> {
        let mut targets = Vec::new();
        for site in sites {
            let Some(link) = self.directory.link_between(self.site, *site) else { continue };
            let known = self.observed().peers().map(|(node, _)| (node, None));
            let advised = self.advised_rooms(now, link).iter();
            let advised = advised.filter(|room| self.observed().peer(room.node).is_none());
            for (node, advised) in
                known.chain(advised.map(|room| (room.node, Some(room.memory_free))))
            {
                if self.directory.site_of(node) != Some(*site) {
                    continue;
                }
                let free = match self.newest_report(node).filter(|_| self.is_reachable(now, node)) {
                    Some(report) => report.host.takes_arrivals.then_some(report.host.memory_free),
                    None if self.partners.contains_key(&node)
                        && self.has_fallen_silent(now, node) =>
                    {
                        None
                    }
                    None => advised,
                };
                let free = free.map(|free| free.saturating_sub(self.planned_at(node)));
                targets.extend(free.map(|free| Target { node, link, free }));
            }
        }
        targets
    }

    /// Memory that this host has requested at `node`, and that its newest report does not deduct yet.
    pub(super) fn planned_at(&self, node: NodeId) -> u64 {
        let is_deducted =
            |vm: VmId| self.newest_report(node).is_some_and(|it| it.arriving.contains(&vm));
        let planned = self.departures.all().filter(|one| one.to == node && !one.begun());
        planned.filter(|one| !is_deducted(one.id.vm)).map(|one| memory_needed(&one.vm)).sum()
    }

    /// Places the VMs anew, and gives up the reservations and migrations that have a better choice.
    pub(super) fn place(&mut self, now: Instant, fx: &mut Effects) {
        let Some(targets) = self.own_targets(now) else {
            self.placement = Placement::default();
            return self.started_groups.clear();
        };
        let tuning = self.config.tuning();
        let fit = |vm: VmId, to: NodeId| self.fit(now, vm, to);
        let settings = (tuning.of(MARGIN), tuning.of(WORTH_SAVING));
        self.placement =
            Placement::new(self.snapshot(now, &targets), self.jobs(now, &targets), fit, settings);
        let is_misplaced = |one: &&Departure| {
            let placed = self.placement.of(one.id.vm);
            // A destination that is merely unreachable is given up by the migration's own timers.
            let is_better = placed.map_or(self.placement.is_scarce(), |(to, _)| to != one.to);
            one.is_only_reserved() && is_better && now.since(one.began_at) >= tuning.of(KEPT_FOR)
        };
        let misplaced = self.departures.all().filter(is_misplaced).map(|one| one.id.vm);
        for vm in misplaced.collect::<Vec<_>>() {
            self.give_room_back(now, vm, fx);
        }
        if self.holders.len() > 1 && !self.placement.is_scarce() {
            self.leave_slow_link(now, &targets, fx);
        }
    }

    fn fit(&self, now: Instant, vm: VmId, to: NodeId) -> Fit {
        let is_checked = self.eligibility.is_in_use() && self.vms.contains_key(&vm);
        let setback = self.setbacks.get(&vm);
        let refused = setback.and_then(|one| Some((one.refused.get(&to)?.0, one.failures)));
        match refused.filter(|(until, _)| *until > now) {
            _ if self.eligibility.blocks(vm, to) => Fit::Blocked,
            // Where memory is scarce, another host would have to take it from some other VM.
            Some((until, failures))
                if self.placement.is_scarce()
                    && until <= now + REFUSED_FOR
                    && failures < PATIENT_FOR =>
            {
                Fit::Unchecked
            }
            Some(_) => Fit::Refused,
            None if self.eligibility.passes(vm, to) || !is_checked => Fit::Passed,
            None => Fit::Unchecked,
        }
    }

    /// The destinations, loaded with the migrations that have started.
    fn snapshot(&self, now: Instant, targets: &[Target]) -> Destinations {
        let others = self.observed().up(now).flat_map(|(_, peer)| &peer.heartbeat.queue.head);
        let others =
            others.filter(|head| has_started(head)).map(|head| (head.link, head.to, head.bytes));
        let own = self.departures.all().filter(|one| one.begun() && one.stage().is_some());
        let own = own.map(|one| (one.link, Some(one.to), one.remaining()));
        let started: Vec<(LinkId, Option<NodeId>, u64)> = others.chain(own).collect();
        let fastest =
            targets.iter().map(|target| self.usable(target.link)).max().unwrap_or_default();
        let mut links: Map<LinkId, Link> = Map::new();
        let mut hosts = Vec::with_capacity(targets.len());
        for Target { node, link, free } in targets.iter().copied() {
            links.entry(link).or_insert_with(|| {
                let backlog = started.iter().filter(|one| one.0 == link).map(|one| one.2);
                let backlog = backlog.fold(0, u64::saturating_add);
                let capacity = &self.capacities[&link];
                let is_hoped = backlog == 0 && capacity.is_unknown() || capacity.is_open();
                let hoped_rate = is_hoped.then_some(fastest);
                Link { rate: capacity.usable(), hoped_rate, backlog, works: self.works(now, link) }
            });
            let backlog = started.iter().filter(|one| one.1 == Some(node)).map(|one| one.2);
            let backlog = backlog.fold(0, u64::saturating_add);
            let site = self.directory.site_of(node).unwrap_or(self.site);
            hosts.push(Host { node, site, link, free, interface: self.nic_of(node), backlog });
        }
        Destinations { links, hosts, group_sites: self.started_groups.sites() }
    }

    /// Whether data flows over a link and its coordinator answers, or has not had the time to.
    fn works(&self, now: Instant, link: LinkId) -> bool {
        let is_early = self.emptied_for(now).is_some_and(|time| time < self.config.dead_after);
        !self.stands_still(now, link) && (is_early || self.lead(now, link).is_some())
    }

    /// This host's VMs that have not started, and those of the other sources if they compete with them.
    fn jobs<'a>(&'a self, now: Instant, targets: &[Target]) -> Vec<Job<'a>> {
        // A reservation that was just released counts until its destination reports the memory as free.
        let arriving =
            targets.iter().filter_map(|one| Some((one.node, self.newest_report(one.node)?)));
        let arriving: Map<VmId, NodeId> =
            arriving.flat_map(|(to, it)| it.arriving.iter().map(move |vm| (*vm, to))).collect();
        let job = |vm: &'a Vm, link: Option<LinkId>| {
            let reservation = arriving.get(&vm.id).copied().map(Current::Reservation);
            Job { vm, current: reservation.or(link.map(Current::Link)).unwrap_or(Current::Nothing) }
        };
        let waiting = self.waiting(now).into_iter();
        let waiting = waiting.map(|vm| job(vm, self.placement.of(vm.id).map(|(_, link)| link)));
        let reserved =
            self.departures.all().filter(|one| !one.has_begun()).map(|one| match one.phase {
                Phase::Kept { .. } => job(&one.vm, None),
                _ => Job { vm: &one.vm, current: Current::Reservation(one.to) },
            });
        let mut jobs: Vec<Job> = waiting.chain(reserved).collect();
        if jobs.is_empty() && self.departures.is_empty() {
            return jobs;
        }
        let sites = self.destinations();
        let sources = self.inventories.iter().filter_map(|(node, inventory)| {
            let report = &self.observed().up_peer(now, *node)?.heartbeat;
            let goes_there = self.destinations_of(*node, self.directory.site_of(*node)?) == sites;
            goes_there.then_some((*node, inventory, report))
        });
        let sources: Vec<_> = sources.collect();
        let own = jobs.iter().map(|job| memory_needed(job.vm));
        let all = sources.iter().map(|(_, inventory, _)| with_overhead(inventory.memory));
        let total = all.chain(own.clone()).fold(0, u64::saturating_add);
        let largest = sources.iter().map(|(_, inventory, _)| inventory.largest).chain(own).max();
        let is_plenty = is_plenty(total, largest.unwrap_or(0), targets.iter().map(|one| one.free));
        let has_choice = sites.is_some_and(|sites| sites.len() > 1);
        if is_plenty && !has_choice && !targets.iter().any(|one| self.is_slower(one.node, one.link))
        {
            return jobs;
        }
        // A host that has not learnt of the evacuation reports its VMs as resting.
        let waits = |one: &&InventoryVm| {
            matches!(
                one.state,
                VmState::Resting | VmState::Queued | VmState::Reserved | VmState::Failed
            ) && one.reasons.is_empty()
                && one.vm.obstacles.is_empty()
        };
        // Another site's VMs use other links. They must not decide between this site's.
        let competes = |node: NodeId| {
            !is_plenty || !has_choice || self.directory.site_of(node) == Some(self.site)
        };
        for (_, inventory, report) in sources.into_iter().filter(|(node, ..)| competes(*node)) {
            for InventoryVm { vm, .. } in inventory.vms().filter(waits) {
                let head = report.queue.head.iter().find(|head| head.vm == vm.id);
                if !head.is_some_and(has_started) {
                    jobs.push(job(vm, head.map(|head| head.link)));
                }
            }
        }
        jobs
    }

    /// Aborts a migration that has been better off on another link for long enough. Groups stay together.
    fn leave_slow_link(&mut self, now: Instant, targets: &[Target], fx: &mut Effects) {
        let margin = self.config.tuning().of(MARGIN);
        let may_switch = |one: &&Departure| {
            let flows = one.phase == Phase::Moving && one.flows_since.is_some() && !one.ahead;
            flows && one.giving_up.is_none() && one.vm.policy.group().is_none()
        };
        let delays = self.departures.all().filter(may_switch).map(|one| {
            (one.id.vm, self.restart(now, one, targets).and_then(|it| it.delay(margin)))
        });
        for (vm, delay) in delays.collect::<Vec<_>>() {
            let Some(departure) = self.departures.get_mut(vm) else { continue };
            // A probe makes a slow link look fast for a moment.
            departure.slow = departure.slow.filter(|(_, last)| now.since(*last) <= margin);
            let Some(delay) = delay else { continue };
            let since = departure.slow.map_or(now, |(since, _)| since);
            departure.slow = Some((since, now));
            if now.since(since) >= delay {
                return departure.abort(GivingUp::SlowLink, fx);
            }
        }
    }

    /// The best alternative to a running migration, among the links that are measured or configured.
    fn restart(&self, now: Instant, departure: &Departure, targets: &[Target]) -> Option<Restart> {
        let vm = &departure.vm;
        let known = |link: LinkId| self.capacities.get(&link).filter(|one| !one.is_unknown());
        let takes = |bytes: u64, link: LinkId, to: NodeId| {
            let rate: BytesPerSec = self.one_move_at(now, known(link)?.usable(), link, to);
            let hot = Some(vm.working_set).filter(|set| *set > 0).unwrap_or(bytes).min(bytes);
            Some(rate.time_for(bytes - hot).saturating_add(precopy_time(
                hot,
                rate.0,
                vm.rewrites(),
            )))
        };
        let others = targets.iter().filter(|one| {
            one.link != departure.link && self.works(now, one.link) && self.takes(now, one, vm)
        });
        let times = others.filter_map(|one| {
            let alone = takes(vm.bytes(), one.link, one.node)?;
            let bytes = self.placement.backlog(one.link).saturating_add(vm.bytes());
            Some((self.usable(one.link).time_for(bytes).max(alone), alone))
        });
        let (switch, alone) = times.min()?;
        let runtime = self.host.runtime_left_ms.map(Duration::from_millis);
        Some(Restart {
            stay: takes(departure.remaining(), departure.link, departure.to)?,
            alone,
            switch,
            time_left: self.source(now, self.me, 0, runtime).time_left,
            failures: self.setbacks.get(&vm.id).map_or(0, |one| one.failures),
        })
    }

    /// Notes the groups of which another host reports a started member.
    pub(super) fn heard_of_groups(&mut self, heartbeat: &Heartbeat) {
        for head in &heartbeat.queue.head {
            if let Some((group, priority)) = head.begun_group() {
                self.group_begins(group, priority, head.to.filter(|_| has_started(head)));
            }
        }
    }

    pub(super) fn group_begins(&mut self, group: GroupId, priority: u8, to: Option<NodeId>) {
        if self.is_emptied() && self.vms.values().any(|vm| vm.policy.group() == Some(group)) {
            self.started_groups.started(
                group,
                priority,
                to.and_then(|to| self.directory.site_of(to)),
            );
        }
    }
}
