//! The links: their capacity, their tokens, and the order of the VMs that want them.
//!
//! A host is a [`sender`] on the links that leave its site. A steward is [`issuing`] on those that lead to it, and one
//! issuer per link is the coordinator, which runs the [`estimator`] and makes the [`assignments`].

pub(crate) mod allocations;
pub(crate) mod assignments;
pub(crate) mod cut_off;
pub(crate) mod estimator;
mod gaps;
mod interfaces;
pub(crate) mod issuing;
mod memory;
pub(crate) mod order;
pub(crate) mod paths;
mod reconfigure;
mod replication;
pub(crate) mod samples;
pub(crate) mod sender;
mod within_site;

use alloc::vec::Vec;
use core::{ops::Deref, time::Duration};

use self::{
    allocations::ReceivedAllocation,
    assignments::Turns,
    cut_off::CutOffSenders,
    gaps::{Gaps, Reported},
    replication::Demands,
    samples::Samples,
    sender::Assignment,
};
use crate::{
    capacity::Capacity,
    cluster::Cluster,
    departures::RAMP_ROUND_TRIPS,
    effects::{Effects, Event},
    host::Host,
    ids::{LinkId, NodeId, SiteId},
    input::LinkSample,
    local::Local,
    message::{CapacityGossip, Heartbeat},
    order::hosts_first::HostsFirst,
    requests::Requests,
    sorted::Map,
    time::Instant,
    tokens::{
        holder::Holder,
        issuer::{Issuer, Target},
    },
    units::BytesPerSec,
};

#[derive(Debug, Clone, Hash)]
pub(crate) struct State {
    capacities: Map<LinkId, Capacity>,
    samples: Samples,
    /// The latest that other hosts have measured.
    reported_round_trips: Map<LinkId, Duration>,
    holders: Map<LinkId, Holder>,
    /// What the carrier was last allowed, and until when.
    granted: Map<LinkId, (BytesPerSec, Instant)>,
    confirms_until: Instant,
    assignments: Map<LinkId, Assignment>,
    issuers: Map<LinkId, Issuer>,
    /// The highest table version of this host's earlier terms as a successor.
    last_table_version: u64,
    /// What this host assigns to each sender.
    turns: Map<LinkId, Map<NodeId, Turns>>,
    own_allocations: Map<LinkId, Vec<Target>>,
    received_allocations: Map<LinkId, ReceivedAllocation>,
    cut_off: CutOffSenders,
    demands: Demands,
    gaps: Gaps,
    hosts_first: HostsFirst,
}

impl State {
    pub(crate) fn new(local: &Local) -> Self {
        let (config, links) = (&local.config, || local.directory.links());
        let capacities = links().map(|(id, link)| {
            (id, Capacity::new(link.initial, link.ceiling, link.reserve_permille, config.tuning()))
        });
        let outgoing = links().filter(|(_, link)| link.from == local.site);
        Self {
            capacities: capacities.chain(within_site::capacities(local)).collect(),
            samples: Samples::new(config.tuning()),
            reported_round_trips: Map::new(),
            holders: outgoing
                .map(|(id, _)| (id, Holder::new(local.started_at, id, config)))
                .collect(),
            granted: Map::new(),
            confirms_until: Instant::default(),
            assignments: Map::new(),
            issuers: Map::new(),
            last_table_version: 0,
            turns: Map::new(),
            own_allocations: Map::new(),
            received_allocations: Map::new(),
            cut_off: CutOffSenders::new(),
            demands: Demands::default(),
            gaps: Gaps::default(),
            hosts_first: HostsFirst::default(),
        }
    }
}

/// [`State`] with the components that it reads.
pub(crate) struct Bandwidth<'a, S = &'a State> {
    pub(crate) state: S,
    pub(crate) local: &'a Local,
    pub(crate) host: &'a Host,
    pub(crate) cluster: &'a Cluster,
    pub(crate) requests: &'a Requests,
    /// Memory reserved for incoming VMs, bytes.
    pub(crate) reserved: u64,
    /// Whether this daemon has announced that it stops.
    pub(crate) has_left: bool,
}

impl<S: Deref<Target = State>> Bandwidth<'_, S> {
    pub(crate) fn capacities(&self) -> &Map<LinkId, Capacity> {
        &self.state.capacities
    }

    pub(crate) fn samples(&self) -> &Samples {
        &self.state.samples
    }

    pub(crate) fn holders(&self) -> &Map<LinkId, Holder> {
        &self.state.holders
    }

    pub(crate) fn granted(&self) -> &Map<LinkId, (BytesPerSec, Instant)> {
        &self.state.granted
    }

    pub(crate) fn issuers(&self) -> &Map<LinkId, Issuer> {
        &self.state.issuers
    }
}

impl<S: Deref<Target = State>> Bandwidth<'_, S> {
    /// The estimates of the links that touch a site.
    pub(crate) fn capacities_for(&self, site: SiteId) -> Vec<CapacityGossip> {
        let touches = |link: LinkId| {
            let entry = self.local.directory.link(link);
            entry.is_some_and(|entry| entry.from == site || entry.to.contains(&site))
        };
        let known = self.state.capacities.iter().map(|(link, capacity)| capacity.gossip(*link));
        known.filter(|gossip| gossip.epoch > 0 && touches(gossip.link)).collect()
    }

    /// When a lease or a wait next ends.
    pub(crate) fn next_expiry(&self, after: Instant) -> Option<Instant> {
        let issuers = self.state.issuers.values().filter_map(Issuer::next_change);
        let holders = self.state.holders.values().filter_map(|holder| holder.next_end(after));
        issuers.chain(holders).filter(|at| *at > after).min()
    }
}

impl Bandwidth<'_, &mut State> {
    /// Takes the estimates, confirmations and tables from a heartbeat.
    pub(crate) fn take_heartbeat(
        &mut self,
        now: Instant,
        from: NodeId,
        heartbeat: &Heartbeat,
        fx: &mut Effects,
    ) {
        for gossip in &heartbeat.capacities {
            if let Some(capacity) = self.state.capacities.get_mut(&gossip.link) {
                fx.reschedule_if(capacity.adopt(gossip));
            }
        }
        for report in &heartbeat.links {
            if self.state.issuers.contains_key(&report.link) {
                let round_trips = self.local.config.tuning().of(RAMP_ROUND_TRIPS);
                let slow_start = self.round_trip(now, report.link) * round_trips;
                let (heads, usable) = (&heartbeat.queue.head[..], self.usable(report.link));
                self.state.gaps.note(now, from, &Reported { report, heads, usable, slow_start });
            }
        }
        let me = (self.local.me, self.local.incarnation);
        for accepted in heartbeat.accepted.iter().filter(|one| one.issuer == self.local.me) {
            if let Some(issuer) = self.state.issuers.get_mut(&accepted.link) {
                let out = issuer.out(from);
                issuer.accepted(from, me, accepted);
                fx.reschedule_if(issuer.out(from) != out);
            }
        }
        for table in &heartbeat.tables {
            if !self.cluster.issues(from, table.link) {
                continue;
            }
            let Some(holder) = self.state.holders.get_mut(&table.link) else { continue };
            let issuer = (from, heartbeat.incarnation);
            if holder.is_old(issuer, table) {
                continue;
            }
            let before = holder.usable(now);
            let taken = holder.take(now, issuer, table, me, self.cluster.membership()).is_ok();
            let usable = holder.usable(now);
            fx.reschedule_if(usable != before);
            if taken && usable < before {
                // The issuer can give the difference to the next only once this is confirmed.
                fx.urgent();
                fx.emit(Event::Hurry(from));
            }
        }
    }

    /// Gives each link the ceiling that an operator has set for an evacuation, or else the configured one.
    pub(crate) fn update_ceilings(&mut self) {
        for (link, entry) in self.local.directory.links() {
            if let Some(capacity) = self.state.capacities.get_mut(&link) {
                capacity.set_ceiling(self.requests.ceiling(link).or(entry.ceiling));
            }
        }
    }

    pub(crate) fn take_sample(&mut self, now: Instant, sample: LinkSample) {
        self.state.samples.take_in(now, sample);
    }
}
