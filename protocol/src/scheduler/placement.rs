//! The placement rule: filter hosts by constraints, then take the earliest predicted finish.
//!
//! VMs are placed one by one in the order in which they leave, and each adds to the load that the next one sees
//! (list scheduling). Every source places the VMs of all sources, and acts on its own.
//!
//! There is one hysteresis: a VM keeps its current choice unless another saves [`MARGIN`].

pub(crate) mod score;

use alloc::vec::Vec;
use core::{cmp::Reverse, time::Duration};

use self::score::Score;
use super::packing;
use crate::{
    arrivals::memory_needed,
    ids::{GroupId, LinkId, NodeId, SiteId, VmId},
    sorted::Map,
    tuning::{Constant, Name},
    units::BytesPerSec,
    vm::{Vm, rank},
};

/// Time that a change of destination must save. A new reservation takes some of it, and estimates vary.
pub(crate) const MARGIN: Constant<Duration> = Name::SlowFor.of(Duration::from_secs(5));
/// The largest VMs choose first if that shortens the whole by one part in so many. Small VMs finish later for it.
pub(crate) const WORTH_SAVING: Constant<u32> = Name::WorthSaving.of(10);

#[derive(Debug, Clone, Copy)]
pub(crate) struct Link {
    pub(crate) rate: BytesPerSec,
    /// What an unmeasured link is assumed to carry for its next VM. Otherwise it would never be tried.
    pub(crate) hoped_rate: Option<BytesPerSec>,
    /// Bytes that go first.
    pub(crate) backlog: u64,
    /// Whether data can flow at present.
    pub(crate) works: bool,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Host {
    pub(crate) node: NodeId,
    pub(crate) site: SiteId,
    pub(crate) link: LinkId,
    /// Free memory, bytes.
    pub(crate) free: u64,
    /// Zero if unknown.
    pub(crate) interface: BytesPerSec,
    /// Bytes that go first.
    pub(crate) backlog: u64,
}

/// What a VM has chosen so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Current {
    Nothing,
    Link(LinkId),
    /// Its memory is not part of that host's [`Host::free`].
    Reservation(NodeId),
}

/// A VM that has not started to migrate.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Job<'a> {
    pub(crate) vm: &'a Vm,
    pub(crate) current: Current,
    /// Whether its reservation has waited so long that the prediction behind it was wrong. It then has no margin.
    pub(crate) is_overdue: bool,
    /// The host that it returns to, which it prefers to all others.
    pub(crate) home: Option<NodeId>,
    /// The host of its replica, which it prefers next.
    pub(crate) replica: Option<NodeId>,
}

/// What is known about one VM at one host, worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fit {
    /// It fails the host's check.
    Blocked,
    /// The host has refused it recently.
    Refused,
    Unchecked,
    Passed,
}

/// Which hosts take which VMs, apart from memory.
pub(crate) trait Constraints: Clone {
    fn fit(&self, vm: VmId, to: NodeId) -> Fit;

    /// Notes a choice, which may block the host for later VMs.
    fn place(&mut self, _vm: VmId, _to: NodeId) {}
}

impl<F: Fn(VmId, NodeId) -> Fit + Clone> Constraints for F {
    fn fit(&self, vm: VmId, to: NodeId) -> Fit {
        self(vm, to)
    }
}

/// The destinations and their load.
#[derive(Debug, Clone)]
pub(crate) struct Destinations {
    pub(crate) links: Map<LinkId, Link>,
    pub(crate) hosts: Vec<Host>,
    pub(crate) group_sites: Map<GroupId, SiteId>,
}

/// Where each VM should go.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct Placement {
    hosts: Map<VmId, (NodeId, LinkId)>,
    /// Bytes per link when all are placed.
    backlogs: Map<LinkId, u64>,
    is_scarce: bool,
    end: Duration,
}

impl Placement {
    pub(crate) fn new(
        mut destinations: Destinations,
        mut jobs: Vec<Job>,
        constraints: impl Constraints,
        (margin, worth_saving): (Duration, u32),
    ) -> Self {
        jobs.sort_unstable_by_key(|job| rank(job.vm));
        jobs.dedup_by_key(|job| job.vm.id);
        let packed = destinations.pack(&jobs, &constraints);
        let rule = Rule { constraints, margin, packed };
        let in_order = rule.place_all(destinations.clone(), &jobs);
        if rule.packed.is_some() || destinations.fastest_link_holds(&jobs) {
            return in_order;
        }
        // Small VMs may fill the hosts behind the fastest link, and leave a slow link to a large one.
        jobs.sort_by_key(|job| (Reverse(job.vm.policy.priority), Reverse(job.vm.bytes())));
        let largest_first = rule.place_all(destinations, &jobs);
        let saves = largest_first.end + in_order.end / worth_saving <= in_order.end;
        if saves { largest_first } else { in_order }
    }

    /// `None` if no host takes the VM, or if those that go before it need the memory.
    pub(crate) fn of(&self, vm: VmId) -> Option<(NodeId, LinkId)> {
        self.hosts.get(&vm).copied()
    }

    pub(crate) fn backlog(&self, link: LinkId) -> u64 {
        self.backlogs.get(&link).copied().unwrap_or(0)
    }

    /// Whether the VMs fit only if each goes to the host chosen for it.
    pub(crate) fn is_scarce(&self) -> bool {
        self.is_scarce
    }
}

impl Destinations {
    /// Queues a VM's bytes at a link and a host, and draws its group to that site.
    pub(crate) fn load(&mut self, vm: &Vm, to: NodeId, link: LinkId) {
        if let Some(link) = self.links.get_mut(&link) {
            (link.backlog, link.hoped_rate) = (link.backlog.saturating_add(vm.bytes()), None);
        }
        let Some(host) = self.hosts.iter_mut().find(|host| host.node == to) else { return };
        host.backlog = host.backlog.saturating_add(vm.bytes());
        if let Some(group) = vm.policy.group() {
            self.group_sites.entry(group).or_insert(host.site);
        }
    }

    /// Assigns hosts by memory alone if that is scarce. Reservations then count as free, so that a VM never loses
    /// its place to one that goes later.
    fn pack(&mut self, jobs: &[Job], constraints: &impl Constraints) -> Option<Map<VmId, NodeId>> {
        let mut hosts = self.hosts.clone();
        for job in jobs {
            for host in
                hosts.iter_mut().filter(|host| job.current == Current::Reservation(host.node))
            {
                host.free = host.free.saturating_add(memory_needed(job.vm));
            }
        }
        let has_a_host = |job: &&Job| {
            let fits = |host: &Host| host.free >= memory_needed(job.vm);
            hosts
                .iter()
                .any(|host| fits(host) && constraints.fit(job.vm.id, host.node) != Fit::Blocked)
        };
        let needs = jobs.iter().filter(has_a_host).map(|job| (job.vm.id, memory_needed(job.vm)));
        let rooms: Vec<(NodeId, u64)> = hosts.iter().map(|host| (host.node, host.free)).collect();
        let packed = packing::places(&needs.collect::<Vec<_>>(), &rooms)?;
        self.hosts = hosts;
        Some(packed)
    }

    fn fastest_link_holds(&self, jobs: &[Job]) -> bool {
        let fastest = self.links.iter().max_by_key(|(_, link)| link.rate).map(|(id, _)| *id);
        let hosts = self.hosts.iter().filter(|host| Some(host.link) == fastest);
        let needs = || jobs.iter().map(|job| memory_needed(job.vm));
        let (total, largest) = (needs().fold(0, u64::saturating_add), needs().max().unwrap_or(0));
        self.links.len() < 2 || packing::is_plenty(total, largest, hosts.map(|host| host.free))
    }

    /// When the link, and when the host's interface, would have carried their backlog and this VM.
    fn finish(&self, vm: &Vm, host: &Host) -> [Duration; 2] {
        let link = &self.links[&host.link];
        let rate = link.hoped_rate.unwrap_or(link.rate);
        let interface = if host.interface.0 == 0 { rate } else { host.interface };
        [(rate, link.backlog), (interface, host.backlog)]
            .map(|(rate, backlog)| rate.time_for(backlog.saturating_add(vm.bytes())))
    }
}

struct Rule<C> {
    constraints: C,
    margin: Duration,
    packed: Option<Map<VmId, NodeId>>,
}

impl<C: Constraints> Rule<C> {
    fn place_all(&self, mut all: Destinations, jobs: &[Job]) -> Placement {
        let mut placement = Placement { is_scarce: self.packed.is_some(), ..Placement::default() };
        let earmarks: Vec<_> = jobs.iter().map(|job| self.earmark(&all, job)).collect();
        let mut earmarked = alloc::vec![0; all.hosts.len()];
        earmarks.iter().flatten().for_each(|(host, memory)| earmarked[*host] += memory);
        let mut constraints = self.constraints.clone();
        for (job, earmark) in jobs.iter().zip(earmarks) {
            if let Some((host, memory)) = earmark {
                earmarked[host] -= memory;
            }
            let Some((index, finish)) = self.best(&all, &constraints, &earmarked, job) else {
                continue;
            };
            let host = all.hosts[index];
            all.hosts[index].free -= self.needs(job, &host);
            all.load(job.vm, host.node, host.link);
            constraints.place(job.vm.id, host.node);
            placement.hosts.insert(job.vm.id, (host.node, host.link));
            placement.end = placement.end.max(finish);
        }
        placement.backlogs = all.links.iter().map(|(id, link)| (*id, link.backlog)).collect();
        placement
    }

    /// What a VM takes from a host's free memory.
    fn needs(&self, job: &Job, host: &Host) -> u64 {
        let has_it = self.packed.is_none() && job.current == Current::Reservation(host.node);
        if has_it { 0 } else { memory_needed(job.vm) }
    }

    /// The index of the host of a VM's replica and the memory that the VM needs there, if it can go there.
    fn earmark(&self, all: &Destinations, job: &Job) -> Option<(usize, u64)> {
        let replica = job.replica?;
        let (index, host) = all.hosts.iter().enumerate().find(|(_, host)| host.node == replica)?;
        let needs = self.needs(job, host);
        (self.constraints.fit(job.vm.id, replica) >= Fit::Unchecked && needs <= host.free)
            .then_some((index, needs))
    }

    /// The index of the best host for a VM, and its predicted finish there. `earmarked` is the memory of each host that
    /// later VMs need to reach their replicas.
    fn best(
        &self,
        all: &Destinations,
        constraints: &C,
        earmarked: &[u64],
        job: &Job,
    ) -> Option<(usize, Duration)> {
        let vm = job.vm;
        let packed = match &self.packed {
            Some(packed) => Some(*packed.get(&vm.id)?),
            None => None,
        };
        let group_site = vm.policy.group().and_then(|group| all.group_sites.get(&group));
        let scored = all.hosts.iter().enumerate().filter_map(|(index, host)| {
            let fit = constraints.fit(vm.id, host.node);
            if fit < Fit::Unchecked || self.needs(job, host) > host.free {
                return None;
            }
            let link = &all.links[&host.link];
            let is_reserved = job.current == Current::Reservation(host.node);
            let [by_link, by_host] = all.finish(vm, host);
            let finish = by_link.max(by_host);
            let is_current = is_reserved || job.current == Current::Link(host.link);
            let margin = if is_current || job.is_overdue { Duration::ZERO } else { self.margin };
            let needed = self.needs(job, host);
            let score = Score {
                link_works: link.works,
                is_home: job.home == Some(host.node),
                // A migration brings the replica up to date.
                replica_age: (job.replica == Some(host.node)).then_some(Reverse(Duration::ZERO)),
                is_packed_here: packed == Some(host.node),
                is_checked: fit == Fit::Passed || is_reserved,
                is_at_group_site: group_site == Some(&host.site),
                finish: Reverse(finish.saturating_add(margin)),
                rate_is_known: link.hoped_rate.is_none(),
                is_idle: host.backlog == 0,
                is_reserved,
                ..Score::by_memory(vm.id, host.node, needed, host.free, earmarked[index])
            };
            Some((score, index, finish))
        });
        scored.max().map(|(_, index, finish)| (index, finish))
    }
}

/// A running migration, compared with starting again on another link.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Restart {
    /// Predicted finish if it goes on.
    pub(crate) stay: Duration,
    /// Time that the VM alone needs on the other link.
    pub(crate) alone: Duration,
    /// Predicted finish there, behind all other VMs.
    pub(crate) switch: Duration,
    pub(crate) time_left: Option<Duration>,
    pub(crate) failures: u32,
}

impl Restart {
    /// How long the other link must stay better before the migration is aborted; `None` if it is not better.
    ///
    /// What was sent is lost, so the switch must halve the time or save a deadline. The slow link gets half the time
    /// of a restart to recover, and twice as long after each failure.
    pub(crate) fn delay(&self, margin: Duration) -> Option<Duration> {
        let delay = (self.alone / 2).max(margin).saturating_mul(1 << self.failures.min(20));
        let latest = self.switch.saturating_mul(5) / 4;
        let missed = self.time_left.filter(|left| self.stay > *left);
        match missed.map(|left| left.saturating_sub(latest)).filter(|slack| *slack > margin) {
            Some(slack) => Some(delay.min(slack)),
            None => {
                let halves = self.switch.saturating_mul(2).saturating_add(margin) < self.stay;
                (halves && self.time_left.is_none_or(|left| latest < left)).then_some(delay)
            }
        }
    }
}

#[cfg(test)]
mod tests;
