//! Gives the [placement rule](super::placement) its snapshot, and acts on the result.

use alloc::vec::Vec;
use core::{ops::Deref, time::Duration};

use super::{
    Scheduler, State,
    packing::is_plenty,
    placement::{
        Current, Destinations, Fit, Host, Job, Link, MARGIN, Placement, Restart, WORTH_SAVING,
    },
    reservations::KEPT_FOR,
};
use crate::{
    arrivals::{memory_needed, with_overhead},
    departures::{Departure, Phase},
    effects::Effects,
    ids::{GroupId, LinkId, NodeId, VmId},
    message::{HeadVm, Heartbeat, InventoryVm, Stage, VmState},
    migration::{self, results::REFUSED_FOR, targets::Target},
    sorted::Map,
    time::Instant,
    units::BytesPerSec,
    vm::{Vm, precopy_time},
};

/// Where memory is scarce, another host would have to take it from some other VM.
const PATIENCE_IF_SCARCE: u32 = 3;

/// Another host would need a full copy of the disks. With more, the link could be idle for over 10 s.
const PATIENCE_FOR_REPLICA: u32 = 2;

fn has_started(head: &HeadVm) -> bool {
    matches!(head.stage, Stage::Moving | Stage::Switching)
}

impl<S: Deref<Target = State>, M: Deref<Target = migration::State>> Scheduler<'_, S, M> {
    /// Failures after which a VM no longer waits for a host that has refused it.
    fn patience(&self, vm: VmId, to: NodeId) -> u32 {
        if self.state.placement.is_scarce() {
            PATIENCE_IF_SCARCE
        } else if self.host.replica_of(vm) == Some(to) {
            PATIENCE_FOR_REPLICA
        } else {
            0
        }
    }

    fn fit(&self, now: Instant, vm: VmId, to: NodeId) -> Fit {
        let own = self.host.vms().get(&vm);
        if own.is_some_and(|vm| !self.migration.allows(now, vm, to)) {
            return Fit::Blocked;
        }
        let is_checked = self.migration.eligibility().is_in_use() && own.is_some();
        let retry = self.migration.retries().get(&vm);
        let refused = retry.and_then(|one| Some((one.refused.get(&to)?.0, one.failures)));
        match refused.filter(|(until, _)| *until > now) {
            _ if self.migration.eligibility().blocks(vm, to) => Fit::Blocked,
            Some((until, failures))
                if until <= now + REFUSED_FOR && failures < self.patience(vm, to) =>
            {
                Fit::Unchecked
            }
            Some(_) => Fit::Refused,
            None if self.migration.eligibility().passes(vm, to) || !is_checked => Fit::Passed,
            None => Fit::Unchecked,
        }
    }

    /// The destinations, loaded with the migrations that have started.
    pub(crate) fn snapshot(&self, now: Instant, targets: &[Target]) -> Destinations {
        let others =
            self.cluster.observed().up(now).flat_map(|(_, peer)| &peer.heartbeat.queue.head);
        let others =
            others.filter(|head| has_started(head)).map(|head| (head.link, head.to, head.bytes));
        let own =
            self.migration.departures().all().filter(|one| one.begun() && one.stage().is_some());
        let own = own.map(|one| (one.link, Some(one.to), one.remaining()));
        let started: Vec<(LinkId, Option<NodeId>, u64)> = others.chain(own).collect();
        let fastest = targets
            .iter()
            .map(|target| self.bandwidth.usable(target.link))
            .max()
            .unwrap_or_default();
        let mut links: Map<LinkId, Link> = Map::new();
        let mut hosts = Vec::with_capacity(targets.len());
        for Target { node, link, free } in targets.iter().copied() {
            links.entry(link).or_insert_with(|| {
                let backlog = started.iter().filter(|one| one.0 == link).map(|one| one.2);
                let backlog = backlog.fold(0, u64::saturating_add);
                let capacity = &self.bandwidth.capacities()[&link];
                let is_hoped = backlog == 0 && capacity.is_unknown() || capacity.is_open();
                let hoped_rate = is_hoped.then_some(fastest);
                Link { rate: capacity.usable(), hoped_rate, backlog, works: self.works(now, link) }
            });
            let backlog = started.iter().filter(|one| one.1 == Some(node)).map(|one| one.2);
            let backlog = backlog.fold(0, u64::saturating_add);
            let site = self.local.directory.site_of(node).unwrap_or(self.local.site);
            hosts.push(Host {
                node,
                site,
                link,
                free,
                interface: self.bandwidth.interface_of(node),
                backlog,
            });
        }
        Destinations { links, hosts, group_sites: self.state.started_groups.sites() }
    }

    /// Whether data flows over a link and its coordinator answers, or has not had the time to.
    fn works(&self, now: Instant, link: LinkId) -> bool {
        let is_early =
            self.requests.source_for(now).is_some_and(|time| time < self.local.config.dead_after);
        !self.migration.is_stalled(now, link)
            && (is_early
                || link == self.bandwidth.site_link()
                || self.cluster.coordinator(now, link).is_some())
    }

    /// This host's VMs that have not started, and those of the other sources if they compete with them.
    fn jobs<'a>(&'a self, now: Instant, targets: &[Target]) -> Vec<Job<'a>> {
        // A reservation that was just released counts until its destination reports the memory as free.
        let arriving = targets
            .iter()
            .filter_map(|one| Some((one.node, self.cluster.newest_report(one.node)?)));
        let arriving: Map<VmId, NodeId> =
            arriving.flat_map(|(to, it)| it.arriving.iter().map(move |vm| (*vm, to))).collect();
        let job = |vm: &'a Vm, link: Option<LinkId>| {
            let reservation = arriving.get(&vm.id).copied().map(Current::Reservation);
            let current = reservation.or(link.map(Current::Link)).unwrap_or(Current::Nothing);
            let (home, replica) = (self.requests.home_of(vm), self.host.replica_of(vm.id));
            Job { vm, current, is_overdue: false, home, replica }
        };
        let waiting = self.waiting(now).into_iter();
        let waiting =
            waiting.map(|vm| job(vm, self.state.placement.of(vm.id).map(|(_, link)| link)));
        let reserved = self
            .migration
            .departures()
            .all()
            .filter(|one| !one.has_begun() && !one.is_restart())
            .map(|one| match one.phase {
                Phase::Kept { .. } => job(&one.vm, None),
                _ => Job {
                    vm: &one.vm,
                    current: Current::Reservation(one.to),
                    home: self.requests.home_of(&one.vm),
                    replica: self.host.replica_of(one.vm.id),
                    is_overdue: now.since(one.began_at) >= self.local.config.tuning().of(MARGIN),
                },
            });
        let mut jobs: Vec<Job> = waiting.chain(reserved).collect();
        if jobs.is_empty() && self.migration.departures().is_empty() {
            return jobs;
        }
        let sites = self.requests.destinations();
        let sources = self.inventory.hosts().iter().filter_map(|(node, inventory)| {
            let report = &self.cluster.observed().up_peer(now, *node)?.heartbeat;
            let goes_there =
                self.requests.destinations_of(*node, self.local.directory.site_of(*node)?) == sites;
            goes_there.then_some((*node, inventory, report))
        });
        let sources: Vec<_> = sources.collect();
        let own = jobs.iter().map(|job| memory_needed(job.vm));
        let all = sources.iter().map(|(_, inventory, _)| with_overhead(inventory.memory));
        let total = all.chain(own.clone()).fold(0, u64::saturating_add);
        let largest = sources.iter().map(|(_, inventory, _)| inventory.largest).chain(own).max();
        let is_plenty = is_plenty(total, largest.unwrap_or(0), targets.iter().map(|one| one.free));
        let has_choice = sites.is_some_and(|sites| sites.len() > 1);
        if is_plenty
            && !has_choice
            && !targets.iter().any(|one| self.bandwidth.is_slower(one.node, one.link))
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
            !is_plenty || !has_choice || self.local.directory.site_of(node) == Some(self.local.site)
        };
        for (node, inventory, report) in sources.into_iter().filter(|(node, ..)| competes(*node)) {
            let leaves = |one: &&InventoryVm| self.requests.moves_from(node, &one.vm);
            for InventoryVm { vm, .. } in inventory.vms().filter(waits).filter(leaves) {
                let head = report.queue.head.iter().find(|head| head.vm == vm.id);
                if !head.is_some_and(has_started) {
                    jobs.push(job(vm, head.map(|head| head.link)));
                }
            }
        }
        jobs
    }

    /// The best alternative to a running migration, among the links that are measured or configured.
    fn restart(&self, now: Instant, departure: &Departure, targets: &[Target]) -> Option<Restart> {
        let vm = &departure.vm;
        let known =
            |link: LinkId| self.bandwidth.capacities().get(&link).filter(|one| !one.is_unknown());
        let takes = |bytes: u64, link: LinkId, to: NodeId| {
            let rate: BytesPerSec =
                self.bandwidth.migration_rate(now, known(link)?.usable(), link, to);
            let hot = Some(vm.working_set).filter(|set| *set > 0).unwrap_or(bytes).min(bytes);
            Some(rate.time_for(bytes - hot).saturating_add(precopy_time(
                hot,
                rate.0,
                vm.rewrites(),
            )))
        };
        let others = targets.iter().filter(|one| {
            one.link != departure.link
                && self.works(now, one.link)
                && self.migration.takes(now, one, vm)
        });
        let times = others.filter_map(|one| {
            let alone = takes(vm.bytes(), one.link, one.node)?;
            let bytes = self.state.placement.backlog(one.link).saturating_add(vm.bytes());
            Some((self.bandwidth.usable(one.link).time_for(bytes).max(alone), alone))
        });
        let (switch, alone) = times.min()?;
        let runtime = self.host.sample().runtime_left_ms.map(Duration::from_millis);
        Some(Restart {
            stay: takes(departure.remaining(), departure.link, departure.to)?,
            alone,
            switch,
            time_left: self.bandwidth.source(now, self.local.me, 0, runtime).time_left,
            failures: self.migration.retries().get(&vm.id).map_or(0, |one| one.failures),
        })
    }
}

impl Scheduler<'_, &mut State, &mut migration::State> {
    /// Places the VMs anew, and gives up the reservations and migrations that have a better choice.
    pub(crate) fn place(&mut self, now: Instant, fx: &mut Effects) {
        if self.has_current_shortlist(now) {
            return;
        }
        self.state.shortlist = None;
        let Some(targets) = self.migration.own_targets(now) else {
            self.state.placement = Placement::default();
            return self.state.started_groups.clear();
        };
        let tuning = self.local.config.tuning();
        let fit = |vm: VmId, to: NodeId| self.fit(now, vm, to);
        let settings = (tuning.of(MARGIN), tuning.of(WORTH_SAVING));
        self.state.placement =
            Placement::new(self.snapshot(now, &targets), self.jobs(now, &targets), fit, settings);
        self.state.shortlist = self.new_shortlist(now, &targets);
        let is_misplaced = |one: &&Departure| {
            let placed = self.state.placement.of(one.id.vm);
            // A destination that is merely unreachable is given up by the migration's own timers.
            let is_better = placed.map_or(self.state.placement.is_scarce(), |(to, _)| to != one.to);
            !one.is_restart()
                && one.is_only_reserved()
                && is_better
                && now.since(one.began_at) >= tuning.of(KEPT_FOR)
        };
        let misplaced = self.migration.departures().all().filter(is_misplaced).map(|one| one.id.vm);
        for vm in misplaced.collect::<Vec<_>>() {
            self.migration.release(now, vm, fx);
        }
        if self.bandwidth.holders().len() > 1 && !self.state.placement.is_scarce() {
            self.leave_slow_link(now, &targets, fx);
        }
    }

    /// Aborts a migration that has been better off on another link for long enough. Groups stay together, and a VM
    /// stays with its replica.
    fn leave_slow_link(&mut self, now: Instant, targets: &[Target], fx: &mut Effects) {
        let margin = self.local.config.tuning().of(MARGIN);
        let may_switch = |one: &&Departure| {
            let flows = one.phase == Phase::Moving && one.flows_since.is_some() && !one.ahead;
            let is_bound = one.is_restart()
                || one.vm.policy.group().is_some()
                || self.host.replica_of(one.vm.id) == Some(one.to);
            flows && one.giving_up.is_none() && !is_bound
        };
        let delays = self.migration.departures().all().filter(may_switch).map(|one| {
            (one.id.vm, self.restart(now, one, targets).and_then(|it| it.delay(margin)))
        });
        for (vm, delay) in delays.collect::<Vec<_>>() {
            if self.migration.restart_after(now, vm, delay, margin, fx) {
                return;
            }
        }
    }

    /// Notes the groups of which another host reports a started member.
    pub(crate) fn note_started_groups(&mut self, heartbeat: &Heartbeat) {
        for head in &heartbeat.queue.head {
            if let Some((group, priority)) = head.begun_group() {
                self.group_started(group, priority, head.to.filter(|_| has_started(head)));
            }
        }
    }

    pub(super) fn group_started(&mut self, group: GroupId, priority: u8, to: Option<NodeId>) {
        if self.requests.is_source()
            && self.host.vms().values().any(|vm| vm.policy.group() == Some(group))
        {
            self.state.started_groups.started(
                group,
                priority,
                to.and_then(|to| self.local.directory.site_of(to)),
            );
        }
    }
}
