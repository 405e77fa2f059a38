//! Decides when this host sends the changed disk blocks of its protected VMs to their replicas.
//!
//! The daemon lists the protected VMs as [`Job`]s and runs the [`Round`]s that it is given. Their tokens come from the
//! links' ordinary issuers. This is unrelated to the replication of the hosts' state in `cluster`.
//!
//! Invariants:
//! - a host that is being evacuated keeps the rounds of its waiting VMs. Any other lists none while a migration crosses
//!   the round's link in either direction;
//! - a round starts only with tokens, and outlasts a failover of their issuers, because each start freezes the
//!   guest's file systems;
//! - a node without jobs behaves as if this module did not exist.

pub(crate) mod layout;
mod queue;

use alloc::vec::Vec;
use core::{ops::Deref, time::Duration};

use self::queue::Queue;
use crate::{
    bandwidth::Bandwidth,
    cluster::Cluster,
    departures::Departure,
    host::Host,
    ids::{LinkId, NodeId, VmId},
    local::Local,
    migration::Migrations,
    requests::Requests,
    sorted::{Map, Set},
    time::Instant,
};

/// How long replication stays off a link after an evacuation has used it. It exceeds the longest pause before a failed
/// migration is retried, and the lease on the evacuation's tokens.
const QUIET_FOR: Duration = Duration::from_secs(10);

/// How long a round stays listed without tokens. It exceeds the time in which a successor replaces all stewards.
const WITHOUT_TOKENS_FOR: Duration = Duration::from_secs(30);

/// A protected VM of this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Job {
    /// The VM.
    pub vm: VmId,
    /// The host of its replica, at another site.
    pub to: NodeId,
    /// Time until its next round; zero while one is due or running.
    pub due_in: Duration,
    /// How long that round has been due.
    pub overdue: Duration,
    /// Whether its round must run beside those of its group, and so waits for no other.
    pub is_grouped: bool,
    /// Whether it has much to read of a VM that is off. One such round runs at a time, and delays no other.
    pub is_background: bool,
}

impl Job {
    /// A job that is not overdue.
    pub fn new(vm: VmId, to: NodeId, due_in: Duration) -> Self {
        Self { vm, to, due_in, overdue: Duration::ZERO, is_grouped: false, is_background: false }
    }

    /// Sets how long the round has been due. The longest overdue goes first.
    #[must_use]
    pub fn overdue_by(self, overdue: Duration) -> Self {
        Self { overdue, ..self }
    }
}

/// One transfer of a VM's changes to its replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Round {
    /// The VM.
    pub vm: VmId,
    /// The host of its replica.
    pub to: NodeId,
    /// The link whose grant paces it.
    pub link: LinkId,
}

impl Round {
    /// A round over a link.
    pub fn new(vm: VmId, to: NodeId, link: LinkId) -> Self {
        Self { vm, to, link }
    }
}

#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct State {
    queue: Queue,
    /// When an evacuation last kept replication off each link.
    busy_at: Map<LinkId, Instant>,
    /// When this host last had tokens of each link.
    tokens_at: Map<LinkId, Instant>,
}

/// [`State`] with the components that it reads.
pub(crate) struct Replication<'a, S = &'a State> {
    pub(crate) state: S,
    pub(crate) local: &'a Local,
    pub(crate) host: &'a Host,
    pub(crate) cluster: &'a Cluster,
    pub(crate) bandwidth: Bandwidth<'a>,
    pub(crate) migration: Migrations<'a>,
    pub(crate) requests: &'a Requests,
}

impl State {
    /// Returns whether the change affects the schedule.
    pub(crate) fn set_jobs(&mut self, now: Instant, jobs: impl IntoIterator<Item = Job>) -> bool {
        self.queue.set_jobs(now, jobs)
    }

    /// The host of each protected VM's replica.
    pub(crate) fn replicas(&self) -> Map<VmId, NodeId> {
        self.queue.jobs().map(|job| (job.vm, job.to)).collect()
    }

    pub(crate) fn round_ended(&mut self, now: Instant, vm: VmId, succeeded: bool) {
        self.queue.ended(now, vm, succeeded);
    }

    pub(crate) fn retry(&mut self, vm: VmId) {
        self.queue.retry(vm);
    }
}

impl<S: Deref<Target = State>> Replication<'_, S> {
    pub(crate) fn rounds(&self, now: Instant) -> Vec<Round> {
        self.state.queue.running().filter(|round| self.may_continue(now, round)).collect()
    }

    fn may_continue(&self, now: Instant, round: &Round) -> bool {
        let had_tokens = self.state.tokens_at.get(&round.link);
        self.is_allowed(now, round)
            && (self.cluster.is_up(now, round.to) || self.cluster.is_reachable(now, round.to))
            && had_tokens.is_some_and(|at| now.since(*at) < WITHOUT_TOKENS_FOR)
    }

    /// A job's round, if it needs only tokens and its turn to start.
    fn startable(&self, now: Instant, job: &Job) -> Option<Round> {
        let directory = &self.local.directory;
        let link = directory.link_between(self.local.site, directory.site_of(job.to)?)?;
        let round = Round::new(job.vm, job.to, link);
        let is_able = self.host.hypervisor_down().is_none() && self.host.fault().is_none();
        (is_able && self.is_allowed(now, &round) && self.cluster.is_reachable(now, job.to))
            .then_some(round)
    }

    fn is_allowed(&self, now: Instant, round: &Round) -> bool {
        // A guest that shuts down would end the round's backup job.
        let waits = |one: &Departure| !one.begun() && !one.is_restart();
        !self.host.is_stopping()
            && self.migration.departures().get(round.vm).is_none_or(waits)
            && self.migration.arrivals().get(round.vm).is_none()
            && (self.requests.is_source()
                || self.host.is_closed()
                || self.state.busy_at.get(&round.link).is_none_or(|at| now.since(*at) >= QUIET_FOR))
    }

    /// The outgoing links that an evacuation needs. Another host's waiting VM only takes the tokens: if it is refused
    /// again and again, the rounds here continue in between.
    fn busy_links(&self, now: Instant) -> Vec<LinkId> {
        let outgoing = self.bandwidth.holders().keys().copied();
        let mut used = self.bandwidth.links_in_use(now);
        // A migration can outlast its cancelled evacuation.
        let own = self
            .migration
            .departures()
            .all()
            .filter(|it| it.is_moving() && !self.requests.is_source());
        used.extend(own.map(|it| it.link));
        let directory = &self.local.directory;
        let opposite = |link: LinkId| {
            let sites = directory.link(link).into_iter().flat_map(|entry| &entry.to);
            sites.filter_map(|site| directory.link_between(*site, self.local.site))
        };
        outgoing
            .filter(|link| opposite(*link).chain([*link]).any(|it| used.contains(&it)))
            .collect()
    }
}

impl Replication<'_, &mut State> {
    /// Ends and starts rounds. Returns the links on which they need tokens.
    pub(crate) fn schedule(&mut self, now: Instant) -> Set<LinkId> {
        if self.state.queue.jobs().next().is_none() {
            return Set::new();
        }
        for link in self.busy_links(now) {
            self.state.busy_at.insert(link, now);
        }
        let has_tokens = |link: LinkId| self.bandwidth.usable_tokens(now, link) > 0;
        for link in self.bandwidth.holders().keys().filter(|link| has_tokens(**link)) {
            self.state.tokens_at.insert(*link, now);
        }
        let continuing = self.rounds(now);
        self.state.queue.keep_only(now, &continuing);
        let waiting = self.state.queue.waiting(now).filter_map(|job| self.startable(now, job));
        let waiting = waiting.collect();
        self.state.queue.start(now, waiting, has_tokens)
    }
}
