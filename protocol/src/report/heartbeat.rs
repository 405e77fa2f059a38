//! Chooses whom this host sends heartbeats to, how often, and what they contain.
//!
//! A host sends to
//! - the stewards of its own site: rarely, and more often while it receives VMs;
//! - the issuers of the links that lead away, while it has VMs to send or to replicate: often to the link's coordinator,
//!   less often to the others, which renew its leases, and rarely while it waits;
//! - the other ends of its migrations;
//! - as an issuer, the other issuers of its links; as a successor, all hosts that could be one.
//!
//! A recipient answers at the same rate.

use alloc::vec::Vec;
use core::time::Duration;

use super::Report;
use crate::{
    cluster::{audience::Turn, replication::HostStatus},
    effects::Effects,
    ids::{LinkId, NodeId, SiteId},
    message::{
        Addressed, Heartbeat, LinkReport, QueueReport,
        frame::{Extension, Frame},
    },
    output::Output,
    time::{Instant, milliseconds},
    tokens::Acceptance,
    wire,
};

/// The content that is built once for all recipients of one step.
struct News {
    queue: QueueReport,
    accepted: Vec<Acceptance>,
    links: Vec<LinkReport>,
    leads: Vec<(LinkId, NodeId)>,
    extension: Extension,
}

impl Report<'_> {
    /// The hosts to send to, and the intervals.
    pub(crate) fn recipients(&self, now: Instant) -> Vec<(NodeId, Duration)> {
        let mut wishes = Vec::with_capacity(4 * self.local.config.stewards);
        let mut wish = |node: NodeId, every: Duration| {
            if node != self.local.me {
                wishes.push((node, every));
            }
        };
        let (often, rarely) =
            (self.local.config.busy_heartbeat, self.local.config.distant_heartbeat);
        let flows = |link: LinkId| {
            let sample = self.bandwidth.samples().get(now, link);
            sample.is_some_and(|sample| sample.sent.0 > 0 || sample.arrived.0 > 0)
        };
        let steward = self.cluster.stewards().of(self.local.site).contains(&self.local.me);
        let moves_here = self.migration.arrivals().all().next().is_some();
        let here = || {
            self.cluster
                .stewards()
                .links()
                .filter(|link| self.local.directory.is_receiver(*link, self.local.me))
        };
        let advisers: Vec<NodeId> =
            here().flat_map(|link| self.cluster.coordinators(now, link)).collect();
        for node in self.cluster.stewards().of(self.local.site) {
            let every = match advisers.contains(node) {
                true if moves_here => self.local.config.waiting_heartbeat,
                true => rarely,
                false => rarely * 2,
            };
            wish(*node, every);
        }
        if steward {
            for (site, _) in
                self.local.directory.sites().filter(|(site, _)| *site != self.local.site)
            {
                self.cluster.stewards().of(site).iter().for_each(|node| wish(*node, rarely));
            }
        }
        for link in self.bandwidth.issuers().keys() {
            self.cluster
                .stewards()
                .issuers(*link)
                .iter()
                .for_each(|node| wish(*node, self.issuer_interval()));
            if self.cluster.stewards().is_successor() {
                self.local
                    .directory
                    .receivers(*link)
                    .iter()
                    .for_each(|node| wish(*node, self.local.config.heartbeat));
            }
        }
        // What arrives is reported to whoever estimates the link.
        for link in here().filter(|link| flows(*link)) {
            if let Some(lead) = self.cluster.coordinator(now, link) {
                wish(lead, often);
            }
            for node in self.cluster.stewards().issuers(link) {
                wish(*node, self.local.config.waiting_heartbeat);
            }
        }
        let leaves = self.requests.destinations();
        for link in self.bandwidth.holders().keys() {
            let to = self.local.directory.link(*link).map_or(&[][..], |entry| &entry.to);
            let towards = |sites: &[SiteId]| to.iter().any(|site| sites.contains(site));
            let waits = leaves.as_ref().is_some_and(|sites| towards(sites)) && self.has_vms();
            let departs = self.migration.departures().all().any(|one| one.link == *link);
            let takes_part = departs
                || self.bandwidth.replicates(*link)
                || flows(*link)
                || self.bandwidth.usable_tokens(now, *link) > 0
                || waits && self.bandwidth.is_assigned(now, *link);
            if !takes_part && !waits {
                continue;
            }
            // The coordinator orders the waiting VMs. The other issuers need them in case it dies.
            let (to_lead, to_all) = match takes_part {
                true => (often, self.cluster.renewal()),
                false if !self.bandwidth.has_assignment(now, *link) => {
                    (self.local.config.heartbeat, self.local.config.waiting_heartbeat * 3)
                }
                false => {
                    (self.local.config.waiting_heartbeat, self.local.config.waiting_heartbeat * 3)
                }
            };
            for node in self.cluster.stewards().issuers(*link) {
                wish(*node, to_all);
            }
            if let Some(lead) = self.cluster.coordinator(now, *link) {
                wish(lead, to_lead);
            }
        }
        for node in self.cluster.partners().keys() {
            wish(*node, self.local.config.heartbeat);
        }
        if self.cluster.announces(now) {
            for (site, _) in self.local.directory.sites() {
                self.cluster
                    .stewards()
                    .of(site)
                    .iter()
                    .for_each(|node| wish(*node, self.cluster.renewal()));
            }
        }
        wishes
    }

    fn issuer_interval(&self) -> Duration {
        let granted =
            self.bandwidth.issuers().values().any(|issuer| !issuer.table().entries.is_empty());
        if granted { self.local.config.busy_heartbeat } else { self.local.config.heartbeat }
    }

    fn has_vms(&self) -> bool {
        !self.host.vms().is_empty() || self.migration.departures().all().next().is_some()
    }

    /// Sends the heartbeats that are due.
    pub(crate) fn heartbeats(
        &self,
        now: Instant,
        turns: &[Turn],
        accepted: Vec<Acceptance>,
        fx: &mut Effects,
    ) {
        let queue = self.scheduler.queue_report(now);
        // Replication does not fill a link, so the coordinator must not estimate from it.
        let mut links = self.migration.link_reports(now);
        links.retain(|LinkReport { link, .. }| {
            !self.bandwidth.has_replicated(now, *link)
                || queue.head.iter().any(|vm| vm.link == *link)
                || self.requests.is_source() && self.bandwidth.links_in_use(now).contains(link)
        });
        let news = News {
            queue,
            accepted,
            links,
            leads: self.bandwidth.substitutes(now),
            extension: self.extension(now, true),
        };
        for turn in turns {
            let heartbeat = self.compose_for(now, turn, &news);
            fx.out(Output::Send { to: turn.to, bytes: wire::encode(&heartbeat) });
        }
    }

    fn extension(&self, now: Instant, passes_on: bool) -> Extension {
        Extension {
            wire_version: wire::NEWEST,
            configuration: self.cluster.configuration(now, self.bandwidth.is_issuer(), passes_on),
            demand: self.bandwidth.demand(),
        }
    }

    fn compose_for(&self, now: Instant, turn: &Turn, news: &News) -> Frame {
        let (to, number) = (turn.to, self.cluster.newest_heartbeat().number);
        let site = self.local.directory.site_of(to).unwrap_or(self.local.site);
        let concerned = self.bandwidth.holders().keys().any(|link| self.cluster.issues(to, *link));
        let rare = turn.every >= self.cluster.renewal() || turn.before.is_none();
        let echo = self.cluster.membership().echo_for(now, to);
        let mut extension = news.extension.clone();
        extension.demand = extension.demand.filter(|_| concerned);
        let heartbeat = Heartbeat {
            incarnation: self.local.incarnation,
            number,
            leaving: self.bandwidth.has_left,
            echoes: echo.into_iter().collect(),
            host: self.migration.host_report(),
            arriving: self.migration.arrivals().vms(),
            links: news
                .links
                .iter()
                .copied()
                .filter(|report| self.cluster.issues(to, report.link))
                .collect(),
            queue: if concerned { news.queue.clone() } else { QueueReport::default() },
            tables: self.bandwidth.tables_for(to, site),
            accepted: news.accepted.iter().filter(|one| one.issuer == to).cloned().collect(),
            capacities: self.bandwidth.capacities_for(site),
            evacuations: if rare {
                self.requests.evacuations().gossip(now, number)
            } else {
                let heard = self.cluster.membership().peer(to).and_then(|peer| peer.echo_sent_at);
                self.requests.evacuations().news(now, heard)
            },
        };
        let ms = |span: Duration| u32::try_from(milliseconds(span)).unwrap_or(u32::MAX);
        let (every_ms, wanted_ms) = (ms(turn.every), turn.wanted.map_or(0, ms));
        let addressed = Addressed {
            heartbeat,
            every_ms,
            wanted_ms,
            advice: self.bandwidth.assignments_for(now, to),
            divisions: self.bandwidth.allocations_for(to),
            leads: news
                .leads
                .iter()
                .copied()
                .filter(|(link, _)| self.cluster.issues(to, *link))
                .collect(),
        };
        Frame::Extended(addressed, extension)
    }

    /// This host's replicated status: a heartbeat without what concerns single peers.
    pub(crate) fn status(&self, now: Instant, round: u64) -> HostStatus {
        let mut tables = self.bandwidth.tables();
        tables.iter_mut().for_each(|table| table.entries.clear());
        let heartbeat = Heartbeat {
            incarnation: self.local.incarnation,
            number: round,
            leaving: self.bandwidth.has_left,
            echoes: Vec::new(),
            host: self.migration.host_report(),
            arriving: self.migration.arrivals().vms(),
            links: self.migration.link_reports(now),
            queue: self.scheduler.queue_report(now),
            tables,
            accepted: Vec::new(),
            capacities: Vec::new(),
            evacuations: self.requests.evacuations().gossip(now, round),
        };
        let transfers = self.transfers_of(self.local.me);
        HostStatus { heartbeat, extension: self.extension(now, false), transfers }
    }
}
