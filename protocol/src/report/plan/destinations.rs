//! Gives the scheduler's [placement rule](crate::scheduler::placement) the VMs of a plan, and says why it leaves some
//! without a host.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::String,
    vec::Vec,
};

use super::{Candidate, Report, Terms};
use crate::{
    arrivals::{memory_needed, too_little},
    ids::{LinkId, NodeId, SiteId, VmId},
    message::{HostReport, InventoryVm, Stage, VmState},
    migration::targets::Target,
    preflight::{Bookings, Verdict, Verdicts},
    scheduler::{
        blockers::Refusals,
        placement::{
            Constraints, Current, Destinations, Fit, Job, MARGIN, Placement, WORTH_SAVING,
        },
    },
    selection::Selection,
    sorted::Map,
    texts::Blocker,
    time::Instant,
};

/// The destination hosts, and what the VMs that were assigned so far have taken.
#[derive(Clone)]
struct Hosts<'a> {
    report: &'a Report<'a>,
    now: Instant,
    selection: &'a Selection,
    verdicts: &'a Verdicts,
    /// The memory that is left at each host in bytes, or why it takes no VM at all.
    free: Map<NodeId, Result<u64, String>>,
    bookings: Map<NodeId, Bookings>,
}

/// [`Hosts`] during one pass of the rule.
#[derive(Clone)]
struct Trial<'a> {
    hosts: Hosts<'a>,
    vms: BTreeMap<VmId, &'a Candidate>,
}

impl Constraints for Trial<'_> {
    fn fit(&self, vm: VmId, to: NodeId) -> Fit {
        let candidate = self.vms[&vm];
        match self.hosts.verdict(candidate, to) {
            _ if !self.hosts.takes(candidate, to) => Fit::Blocked,
            Some(_) => Fit::Passed,
            None => Fit::Unchecked,
        }
    }

    fn place(&mut self, vm: VmId, to: NodeId) {
        self.hosts.book(self.vms[&vm], to);
    }
}

impl Candidate {
    fn needs_host(&self) -> bool {
        self.to.is_none() && self.reasons.is_empty()
    }
}

impl<'a> Hosts<'a> {
    fn site_of(&self, node: NodeId) -> SiteId {
        self.report.local.directory.site_of(node).unwrap_or(self.report.local.site)
    }

    fn route(&self, from: SiteId, to: NodeId) -> Option<LinkId> {
        self.report.local.directory.route(from, self.site_of(to))
    }

    fn verdict(&self, candidate: &Candidate, to: NodeId) -> Option<&'a Verdict> {
        self.verdicts.get(&(candidate.one.vm.id, to)).filter(|_| !candidate.is_under_way())
    }

    /// Whether the terms let a VM go to a host.
    fn is_allowed(&self, Candidate { source, one, .. }: &Candidate, to: NodeId) -> bool {
        to != *source
            && self.report.requests.permits(self.selection, *source, one.vm.id, to)
            && self.route(self.site_of(*source), to).is_some()
    }

    /// Why a host cannot take a VM, alone or beside the others, apart from memory.
    fn blockers(&self, candidate: &Candidate, to: NodeId) -> Vec<String> {
        if let Err(why) = &self.free[&to] {
            return alloc::vec![why.clone()];
        }
        if self.report.has_already(self.now, to, candidate) {
            return alloc::vec![Blocker::UuidTaken.text()];
        }
        let Some(verdict) = self.verdict(candidate, to) else { return Vec::new() };
        match self.bookings.get(&to).filter(|_| verdict.blockers.is_empty()) {
            Some(bookings) => bookings.conflicts(&candidate.one.vm.name, verdict),
            None => verdict.blockers.clone(),
        }
    }

    fn takes(&self, candidate: &Candidate, to: NodeId) -> bool {
        self.free.contains_key(&to)
            && self.is_allowed(candidate, to)
            && self.blockers(candidate, to).is_empty()
    }

    /// Books a VM's name and files. Returns the bytes that it has to bring, if the host has checked it.
    fn book(&mut self, candidate: &Candidate, to: NodeId) -> Option<u64> {
        let verdict = self.verdict(candidate, to)?;
        Some(self.bookings.entry(to).or_default().book(&candidate.one.vm.name, verdict))
    }

    fn assign(&mut self, candidate: &mut Candidate, to: NodeId, memory: u64) {
        (candidate.to, candidate.link) = (Some(to), self.route(self.site_of(candidate.source), to));
        if let Some(disk) = self.book(candidate, to) {
            candidate.one.vm.disk = disk;
            candidate.one.remaining = candidate.one.vm.bytes();
        }
        if let Some(Ok(free)) = self.free.get_mut(&to) {
            *free = free.saturating_sub(memory);
        }
    }

    /// The destinations as a source at `site` would see them.
    fn snapshot(&self, site: SiteId, candidates: &[Candidate]) -> Destinations {
        let targets = self.free.iter().filter_map(|(node, free)| {
            Some(Target { node: *node, link: self.route(site, *node)?, free: *free.as_ref().ok()? })
        });
        let mut all = self.report.scheduler.snapshot(self.now, &Vec::from_iter(targets));
        // Only a source can tell that a link does not work.
        if site != self.report.local.site || !self.report.requests.is_source() {
            all.links.values_mut().for_each(|link| link.works = true);
        }
        for candidate in candidates {
            let Some((to, link)) = candidate.to.zip(candidate.link) else { continue };
            if !candidate.is_under_way() {
                all.load(&candidate.one.vm, to, link);
            } else if let Some(group) = candidate.one.vm.policy.group() {
                all.group_sites.insert(group, self.site_of(to));
            }
        }
        all
    }

    fn job<'c>(&self, candidate: &'c Candidate) -> Job<'c> {
        let vm = &candidate.one.vm;
        let holds = |to: &NodeId| self.verdict(candidate, *to).is_some_and(|it| it.has_replica);
        let replica =
            self.report.host.replica_of(vm.id).or_else(|| self.free.keys().copied().find(holds));
        let home = self.report.requests.home(self.selection, vm.id);
        Job { vm, current: Current::Nothing, is_overdue: false, home, replica }
    }

    /// Places the VMs that leave `site`. Those of other sites use other links, and count only if memory is scarce.
    fn placement(&self, site: SiteId, candidates: &[Candidate]) -> Placement {
        let tuning = self.report.local.config.tuning();
        let place = |vms: &[&Candidate]| {
            let jobs = vms.iter().map(|one| self.job(one)).collect();
            let vms = vms.iter().map(|it| (it.one.vm.id, *it)).collect();
            let settings = (tuning.of(MARGIN), tuning.of(WORTH_SAVING));
            Placement::new(
                self.snapshot(site, candidates),
                jobs,
                Trial { hosts: self.clone(), vms },
                settings,
            )
        };
        let all = Vec::from_iter(candidates.iter().filter(|one| one.needs_host()));
        let own = Vec::from_iter(all.iter().copied().filter(|it| self.site_of(it.source) == site));
        let placement = place(&all);
        if placement.is_scarce() || own.len() == all.len() { placement } else { place(&own) }
    }

    /// Applies the rule once for each source site. Returns whether any VM got a host.
    fn place(&mut self, candidates: &mut [Candidate]) -> bool {
        let waiting = candidates.iter().filter(|one| one.needs_host());
        let sites: BTreeSet<SiteId> = waiting.map(|one| self.site_of(one.source)).collect();
        let mut has_placed = false;
        for site in sites {
            let placement = self.placement(site, candidates);
            for candidate in candidates.iter_mut() {
                if let Some((to, _)) = placement.of(candidate.one.vm.id)
                    && self.site_of(candidate.source) == site
                {
                    self.assign(candidate, to, memory_needed(&candidate.one.vm));
                    has_placed = true;
                }
            }
        }
        has_placed
    }

    /// Why no host takes a VM beside the others. Empty if only the VM's own obstacles keep it.
    fn refusals(&self, candidate: &Candidate) -> Vec<String> {
        let (needed, mut all) = (memory_needed(&candidate.one.vm), Refusals::default());
        for (to, free) in self.free.iter().filter(|(to, _)| self.is_allowed(candidate, **to)) {
            let mut reasons = self.blockers(candidate, *to);
            if let Ok(free) = free
                && needed > *free
            {
                let (needed, free) = too_little(needed, *free);
                reasons.push(Blocker::WouldLackMemory { needed, free }.text());
            }
            if reasons.is_empty() && !candidate.reasons.is_empty() {
                return reasons;
            }
            let host = self.report.local.directory.name(*to);
            reasons.into_iter().for_each(|why| all.add(&host, why));
        }
        let all = all.into_reasons();
        if all.is_empty() { alloc::vec![Blocker::NoDestination.text()] } else { all }
    }
}

impl Report<'_> {
    /// Gives each candidate a host, or the reasons why it has none.
    pub(super) fn assign(
        &self,
        now: Instant,
        (terms, selection): (&Terms, &Selection),
        verdicts: &Verdicts,
        covers: &impl Fn(NodeId, SiteId) -> bool,
        candidates: &mut [Candidate],
    ) {
        let named = self.local.directory.nodes().filter(|(_, it)| terms.to.contains(&it.site));
        let free = named.map(|(node, entry)| {
            (node, self.open_host(now, node, entry.site, covers).map(|host| host.memory_free))
        });
        let (free, bookings) = (free.collect(), Map::new());
        let mut hosts = Hosts { report: self, now, selection, verdicts, free, bookings };
        for candidate in candidates.iter_mut().filter(|one| one.needs_host()) {
            if let Some(to) =
                self.destination_of(candidate).filter(|to| hosts.takes(candidate, *to))
            {
                // The host has already deducted the reservation.
                hosts.assign(candidate, to, 0);
            }
        }
        // Like the scheduler, try again: memory may have been kept for a VM that could not use it.
        while hosts.place(candidates) {}
        for candidate in candidates.iter_mut().filter(|one| one.to.is_none() && !one.stays) {
            candidate.reasons.extend(hosts.refusals(candidate));
        }
    }

    /// Whether a destination already has a VM, other than as an incoming migration.
    fn has_already(&self, now: Instant, node: NodeId, candidate: &Candidate) -> bool {
        let vm = candidate.one.vm.id;
        if candidate.is_under_way() {
            return false;
        }
        if node == self.local.me {
            return self.host.vms().contains_key(&vm)
                && self.migration.arrivals().get(vm).is_none();
        }
        let known =
            self.inventory.hosts().get(&node).filter(|_| self.cluster.observed().is_up(now, node));
        let is_it = |one: &InventoryVm| one.vm.id == vm && one.state == VmState::Resting;
        known.is_some_and(|known| known.vms().any(is_it))
    }

    /// A destination's own figures, or why it takes no VM at all.
    fn open_host(
        &self,
        now: Instant,
        node: NodeId,
        site: SiteId,
        covers: &impl Fn(NodeId, SiteId) -> bool,
    ) -> Result<HostReport, String> {
        let host = if node == self.local.me {
            Some(self.migration.host_report())
        } else {
            self.cluster.observed().up_peer(now, node).map(|peer| peer.heartbeat.host)
        };
        match host {
            None => Err(self.scheduler.why_unreachable(node)),
            Some(_) if self.cluster.denies_site(node) => Err(Blocker::OtherSite.text()),
            Some(HostReport { hindrance: Some(it), .. }) => {
                Err(it.problem(&Blocker::PartFailed { part: it.what(), wrong: it.wrong() }.text()))
            }
            Some(_) if covers(node, site) => Err(Blocker::WouldBeDrained.text()),
            Some(host) if !host.takes_arrivals => {
                Err(self.scheduler.why_not_accepting(node, &host))
            }
            Some(host) => Ok(host),
        }
    }

    /// The host to which a VM is migrating, or at which it has a reservation.
    fn destination_of(&self, candidate: &Candidate) -> Option<NodeId> {
        let (vm, source) = (candidate.one.vm.id, candidate.source);
        if self.is_restarting(source, vm) {
            let mut hosts = self.cluster.observed().peers();
            let reported =
                hosts.find(|(_, it)| it.heartbeat.arriving.contains(&vm)).map(|(host, _)| host);
            let here = self.migration.arrivals().get(vm).map(|_| self.local.me);
            return self.migration.departures().get(vm).map(|one| one.to).or(here).or(reported);
        }
        if source == self.local.me {
            let has_room = |stage| !matches!(stage, None | Some(Stage::Queued));
            let departure = self.migration.departures().get(vm).filter(|one| has_room(one.stage()));
            return departure.map(|one| one.to);
        }
        let heads = &self.cluster.observed().peer(source)?.heartbeat.queue.head;
        heads.iter().find(|one| one.vm == vm && one.stage != Stage::Queued)?.to
    }
}
