//! Chooses whom this node sends heartbeats to, how often, and what they contain.
//!
//! A node sends to
//! - the [stewards](crate::cluster) of its own site: rarely, and more often while it receives VMs;
//! - the issuers of the links that lead away, while it has VMs to move: often to the link's coordinator, less often to
//!   the others, which renew its leases, and rarely while it waits;
//! - the other ends of its migrations;
//! - as an issuer, the other issuers of its links; as a successor, all hosts that could be one.
//!
//! A recipient answers at the same rate. The node at which an evacuation is requested sends it to all stewards, and
//! every node passes it on at once.
//!
//! Invariant: heartbeat numbers belong to the sender, not to a pair, and each number was sent at one moment.

use alloc::vec::Vec;
use core::time::Duration;

use super::Node;
use crate::{
    audience::Turn,
    effects::Effects,
    ids::{LinkId, NodeId, SiteId},
    membership::Liveness,
    message::{Addressed, CapacityGossip, Heartbeat, LinkReport, Message, QueueReport},
    output::Output,
    time::{Instant, milliseconds},
    tokens::{Acceptance, Entry, Table, slices},
    wire,
};

/// How long the node at which an evacuation is asked for tells it to all stewards.
const TELL_ALL_FOR: Duration = Duration::from_secs(5);
/// Time after which a node sees anew to whom it wants to speak, if nothing made it do so earlier.
const WISH_EVERY: Duration = Duration::from_millis(100);
/// Longest interval between heartbeats that is believed.
const LONGEST_INTERVAL: Duration = Duration::from_secs(30);

/// What is put together once for all to whom this node speaks in one step.
struct News {
    queue: QueueReport,
    accepted: Vec<Acceptance>,
    links: Vec<LinkReport>,
    leads: Vec<(LinkId, NodeId)>,
}

impl Node {
    /// Whether the silence of a node says anything: whether it ought to speak to this one.
    pub(super) fn expects(&self, node: NodeId) -> bool {
        if self.audience.wishes(node) {
            return true;
        }
        let near = self.directory.site_of(node) == Some(self.site);
        near && [self.me, node].iter().any(|one| self.stewards.of(self.site).contains(one))
    }

    /// Since when a node has been silent that ought to speak to this one.
    pub(super) fn silent_since(&self, node: NodeId) -> Instant {
        let heard_at = self.membership.peer(node).map_or(self.started_at, |peer| peer.heard_at);
        let since = self.partners.get(&node).copied();
        heard_at.max(since.unwrap_or_default())
    }

    /// Whether a message to `node` is worth relaying through other hosts if there is no direct path. Every
    /// connected host carries a relayed message, so this holds only for the live other end of a migration.
    pub fn may_relay_to(&self, now: Instant, node: NodeId) -> bool {
        self.partners.contains_key(&node) && self.observed().is_up(now, node)
    }

    /// Takes in a heartbeat that was for this node alone.
    pub(super) fn heard_addressed(
        &mut self,
        now: Instant,
        from: NodeId,
        said: Addressed,
        fx: &mut Effects,
    ) {
        let every = Duration::from_millis(said.every_ms.into()).min(LONGEST_INTERVAL);
        // Most of what a steward hears changes nothing of whom it speaks to.
        self.wishes_stale = !said.advice.is_empty() || !said.heartbeat.tables.is_empty();
        let known = self.membership.up_peer(now, from).map(|peer| peer.heartbeat.incarnation);
        let is_back = known != Some(said.heartbeat.incarnation);
        if !self.heard_every(now, from, said.heartbeat, every, fx) {
            return;
        }
        let wanted = Duration::from_millis(said.wanted_ms.into()).min(LONGEST_INTERVAL);
        let wanted = Some(wanted.max(self.config.busy_heartbeat)).filter(|_| said.wanted_ms > 0);
        self.audience.heard(now, from, wanted);
        if is_back {
            self.audience.hurry(now, from);
        }
        self.note_leads(now, from, &said.leads);
        for advice in said.advice {
            if self.issues(from, advice.link) && self.holders.contains_key(&advice.link) {
                self.take_advice(now, advice);
            }
        }
        for division in said.divisions {
            self.take_division(now, from, division);
        }
    }

    /// An evacuation was asked for, or cancelled, here.
    pub(super) fn tell_all_stewards(&mut self, now: Instant) {
        self.tells_all_until = now + TELL_ALL_FOR;
    }

    /// Something is new that all whom this node speaks to have to know.
    pub(super) fn hurry_all(&mut self, now: Instant) {
        for node in self.audience.all() {
            self.audience.hurry(now, node);
        }
    }

    /// Whom this node wants to speak to now, and how often.
    fn wishes(&self, now: Instant) -> Vec<(NodeId, Duration)> {
        let mut wishes = Vec::with_capacity(4 * self.config.stewards);
        let mut wish = |node: NodeId, every: Duration| {
            if node != self.me {
                wishes.push((node, every));
            }
        };
        let (often, rarely) = (self.config.busy_heartbeat, self.config.distant_heartbeat);
        let flows = |link: LinkId| {
            let sample = self.samples.get(now, link);
            sample.is_some_and(|sample| sample.sent.0 > 0 || sample.arrived.0 > 0)
        };
        let steward = self.stewards.of(self.site).contains(&self.me);
        let moves_here = self.arrivals.all().next().is_some();
        let here =
            || self.stewards.links().filter(|link| self.directory.is_receiver(*link, self.me));
        let advisers: Vec<NodeId> = here().flat_map(|link| self.advisers(now, link)).collect();
        for node in self.stewards.of(self.site) {
            let every = match advisers.contains(node) {
                true if moves_here => self.config.waiting_heartbeat,
                true => rarely,
                false => rarely * 2,
            };
            wish(*node, every);
        }
        if steward {
            for (site, _) in self.directory.sites().filter(|(site, _)| *site != self.site) {
                self.stewards.of(site).iter().for_each(|node| wish(*node, rarely));
            }
        }
        for link in self.issuers.keys() {
            self.stewards.issuers(*link).iter().for_each(|node| wish(*node, self.pace()));
            if self.stewards.is_successor() {
                self.directory
                    .receivers(*link)
                    .iter()
                    .for_each(|node| wish(*node, self.config.heartbeat));
            }
        }
        // What arrives is reported to whoever estimates the link.
        for link in here().filter(|link| flows(*link)) {
            if let Some(lead) = self.lead(now, link) {
                wish(lead, often);
            }
            for node in self.stewards.issuers(link) {
                wish(*node, self.config.waiting_heartbeat);
            }
        }
        let leaves = self.destinations();
        for link in self.holders.keys() {
            let to = self.directory.link(*link).map_or(&[][..], |entry| &entry.to);
            let towards = |sites: &[SiteId]| to.iter().any(|site| sites.contains(site));
            let waits = leaves.as_ref().is_some_and(|sites| towards(sites)) && self.has_to_move();
            let departs = self.departures.all().any(|one| one.link == *link);
            let takes_part = departs
                || flows(*link)
                || self.usable_tokens(now, *link) > 0
                || waits && self.is_advised(now, *link);
            if !takes_part && !waits {
                continue;
            }
            // Who waits is put in order by the lead. The others need to know it if that dies.
            let (to_lead, to_all) = match takes_part {
                true => (often, self.renewal()),
                false => (self.config.waiting_heartbeat, self.config.waiting_heartbeat * 3),
            };
            for node in self.stewards.issuers(*link) {
                wish(*node, to_all);
            }
            if let Some(lead) = self.lead(now, *link) {
                wish(lead, to_lead);
            }
        }
        for node in self.partners.keys() {
            wish(*node, self.config.heartbeat);
        }
        if now < self.tells_all_until {
            for (site, _) in self.directory.sites() {
                self.stewards.of(site).iter().for_each(|node| wish(*node, self.renewal()));
            }
        }
        wishes
    }

    /// How often issuers of one link speak to each other.
    fn pace(&self) -> Duration {
        let granted = self.issuers.values().any(|issuer| !issuer.table().entries.is_empty());
        if granted { self.config.busy_heartbeat } else { self.config.heartbeat }
    }

    /// How often a lease is renewed: a message may be lost, and the answer to the next one come late. Whoever is spoken to so
    /// often is concerned by urgent news.
    fn renewal(&self) -> Duration {
        (self.config.lease / 4).max(self.config.busy_heartbeat)
    }

    /// The issuer that advises the senders of a link, and the one that will when that has died: what these do not know
    /// nobody goes by.
    fn advisers(&self, now: Instant, link: LinkId) -> impl Iterator<Item = NodeId> {
        let listens = now.since(self.started_at) < self.config.dead_after;
        let may_lead = |node: &NodeId| match self.membership.liveness(now, *node) {
            Liveness::Alive | Liveness::Suspected => true,
            Liveness::Unseen => listens,
            Liveness::Dead | Liveness::Left => false,
        };
        let nodes = || self.stewards.issuers(link).iter().copied().filter(may_lead);
        let first = slices::issuer_of(link, 0, nodes());
        let next = slices::issuer_of(link, 0, nodes().filter(|node| first != Some(*node)));
        first.into_iter().chain(next)
    }

    /// Whether there is a VM here that has to leave.
    fn has_to_move(&self) -> bool {
        !self.vms.is_empty() || self.departures.all().next().is_some()
    }

    /// Keeps note of the other ends of this node's moves, and since when they are that.
    fn note_partners(&mut self, now: Instant) {
        let to = self.departures.all().map(|departure| departure.to);
        let from = self.arrivals.all().map(|arrival| arrival.id.source);
        let before = core::mem::take(&mut self.partners);
        self.partners =
            to.chain(from).map(|node| (node, before.get(&node).copied().unwrap_or(now))).collect();
    }

    /// Speaks to whoever is due.
    pub(super) fn speak_to_each(&mut self, now: Instant, fx: &mut Effects) {
        if core::mem::take(&mut self.wishes_stale) || now >= self.wished_at + WISH_EVERY {
            self.wished_at = now;
            self.note_partners(now);
            let wishes = self.wishes(now);
            self.audience.wish(now, wishes);
        }
        if core::mem::take(&mut self.heartbeat_urgent) {
            for node in self.audience.wished_within(self.renewal()) {
                self.audience.hurry(now, node);
            }
            if self.has_left() {
                self.hurry_all(now);
            }
        }
        let turns = self.audience.take_due(now, |node| self.membership.is_up(now, node));
        if turns.is_empty() {
            return;
        }
        self.heartbeat_number += 1;
        self.membership.sent(now, self.heartbeat_number);
        let news = News {
            queue: self.queue_report(now),
            accepted: self.acceptances(now),
            links: self.own_link_reports(now),
            leads: self.other_leads(now),
        };
        for turn in turns {
            if let Some(wanted) = turn.wanted {
                self.membership.expect(now, turn.to, wanted);
            }
            let said = self.compose_for(now, &turn, &news);
            fx.out(Output::Send { to: turn.to, bytes: wire::encode(&Message::Addressed(said)) });
        }
    }

    fn compose_for(&self, now: Instant, turn: &Turn, news: &News) -> Addressed {
        let to = turn.to;
        let site = self.directory.site_of(to).unwrap_or(self.site);
        let concerned = self.holders.keys().any(|link| self.issues(to, *link));
        let rare = turn.every >= self.renewal() || turn.before.is_none();
        let heartbeat = Heartbeat {
            incarnation: self.incarnation,
            number: self.heartbeat_number,
            leaving: self.has_left(),
            echoes: self.membership.echo_for(now, to).into_iter().collect(),
            host: self.host_report(),
            arriving: self.arrivals.vms(),
            links: news
                .links
                .iter()
                .copied()
                .filter(|report| self.issues(to, report.link))
                .collect(),
            queue: if concerned { news.queue.clone() } else { QueueReport::default() },
            tables: self.tables_for(to, site),
            accepted: news.accepted.iter().filter(|one| one.issuer == to).cloned().collect(),
            capacities: self.capacities_for(site),
            evacuations: if rare {
                self.evacuations.gossip(now, self.heartbeat_number)
            } else {
                let heard = self.membership.peer(to).and_then(|peer| peer.echo_sent_at);
                self.evacuations.news(now, heard)
            },
        };
        let ms = |span: Duration| u32::try_from(milliseconds(span)).unwrap_or(u32::MAX);
        let (every_ms, wanted_ms) = (ms(turn.every), turn.wanted.map_or(0, ms));
        Addressed {
            heartbeat,
            every_ms,
            wanted_ms,
            advice: self.advice_for(now, to),
            divisions: self.divisions_for(to),
            leads: news.leads.iter().copied().filter(|(link, _)| self.issues(to, *link)).collect(),
        }
    }

    /// Whether a node may issue a link's tokens.
    pub(super) fn issues(&self, node: NodeId, link: LinkId) -> bool {
        self.stewards.issuers(link).contains(&node)
    }

    /// This node's tables as far as they concern one sender.
    fn tables_for(&self, to: NodeId, site: SiteId) -> Vec<Table> {
        let mut tables = Vec::new();
        for (link, issuer) in &self.issuers {
            let table = issuer.table();
            let sends = self.directory.link(*link).is_some_and(|one| one.from == site);
            // A successor's table is its announcement.
            if !(sends && table.version > 0 || self.stewards.is_successor()) {
                continue;
            }
            let own = |entry: &&Entry| entry.sender == to;
            let entries = table.entries.iter().filter(own).copied().collect();
            tables.push(Table {
                link: *link,
                version: table.version,
                slices: table.slices,
                entries,
            });
        }
        tables
    }

    /// What was learnt of the links that touch a site.
    fn capacities_for(&self, site: SiteId) -> Vec<CapacityGossip> {
        let touches = |link: LinkId| {
            let entry = self.directory.link(link);
            entry.is_some_and(|entry| entry.from == site || entry.to.contains(&site))
        };
        let known = self.capacities.iter().map(|(link, capacity)| capacity.gossip(*link));
        known.filter(|gossip| gossip.epoch > 0 && touches(gossip.link)).collect()
    }
}
