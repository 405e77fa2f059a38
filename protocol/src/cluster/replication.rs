//! The exchange of records with partners.
//!
//! Once per round a host sends each partner the next page of its feed. The reply says how far the partner has read,
//! and within a site it brings the partner's next page. A lost page is sent again, since its position has not moved.

use alloc::{boxed::Box, string::String, string::ToString, sync::Arc, vec::Vec};
use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::{
    feed::{Feed, Page, Record, Slot},
    routes::Routes,
};
use crate::{
    battery::Supply,
    config::Config,
    directory::Directory,
    ids::{Incarnation, LinkId, NodeId, SiteId},
    membership::{Change, Membership},
    message::{
        Heartbeat,
        frame::{Extension, InventoryPart},
    },
    output::Output,
    planted::Bug,
    savings::Transfer,
    sorted::Map,
    texts::Rejection,
    time::{Instant, nanoseconds},
    wire,
};

/// First byte of a batch. It differs from every wire version, and changes with the batch's format.
const FORMAT: u8 = 0xf2;
/// A round lasts one heartbeat for every so many hosts, which bounds the statuses sent per second.
const HOSTS_PER_ROUND: usize = 64;
/// Rounds that a status may need to reach every host, including the replacement of a root on its way.
const ROUNDS_TO_SPREAD: u32 = 4;
/// Rounds for which a late status doubles that time, as in Lifeguard (Dadgar et al., 2018).
const WARY_FOR_ROUNDS: u32 = 120;
/// Pause before the next page of a backlog is requested. With the page size it limits the rate to 1.3 Mbit/s.
const NEXT_PAGE_AFTER: Duration = Duration::from_millis(100);
/// Most records kept of hosts that are not listed: a status and an inventory for each of 2,048.
const UNLISTED_RECORDS: usize = 4096;

/// The round-trip times of links.
pub(crate) type RoundTrips = Vec<(LinkId, Duration)>;

/// The content of a record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Replicated {
    /// With the version of the host's inventory then, and what the host has measured.
    Status(Box<HostStatus>, u64, RoundTrips),
    Inventory(InventoryPart),
    /// The status of a host that reads a UPS. This has no form in version 15.
    Supplied(Box<HostStatus>, u64, RoundTrips, Supply),
}

/// What a host reports to all others in every round.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HostStatus {
    /// Without the fields that concern single peers.
    pub(crate) heartbeat: Heartbeat,
    pub(crate) extension: Extension,
    /// Its running migrations.
    pub(crate) transfers: Vec<Transfer>,
}

/// A new record of another host.
#[derive(Debug)]
pub(crate) struct Update {
    pub(crate) host: NodeId,
    /// When it was written, by this host's clock.
    pub(crate) written_at: Instant,
    pub(crate) report: Replicated,
}

impl Update {
    fn new(now: Instant, record: &Record, report: Replicated) -> Self {
        let age = nanoseconds(Duration::from_millis(record.age_ms));
        // The default instant means "never".
        Self { host: record.host, written_at: Instant(now.0.saturating_sub(age).max(1)), report }
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct Batch {
    incarnation: Incarnation,
    kind: Kind,
    /// How far the sender has read the feed of this incarnation of the recipient.
    read: (Incarnation, u64),
    page: Option<Page>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Kind {
    /// Asks for a reply without a page. A probe is a push without one.
    Push,
    /// Asks for a reply with a page.
    Exchange,
    Reply,
}

/// Feed positions of this host and one peer.
#[derive(Debug, Clone, Default, Hash)]
struct Session {
    incarnation: Incarnation,
    /// How far this host has read the peer's feed.
    read: u64,
    /// How far the peer has read this host's.
    acknowledged: u64,
    /// Whether the last page for the peer left some records out.
    has_backlog: bool,
}

/// Call [`Self::publish`] and [`Self::start_round`] when a round is due, then [`Self::exchange`] at every step.
#[derive(Debug, Clone, Hash)]
pub(crate) struct Replication {
    me: NodeId,
    incarnation: Incarnation,
    round: Duration,
    feed: Feed,
    /// Records of hosts that are not listed here. Peers send a record once, and the host may be added later.
    unlisted: Feed,
    routes: Routes,
    sessions: Map<NodeId, Session>,
    /// All hosts, by their replicated statuses.
    members: Membership,
    wary_until: Instant,
    rounds: u64,
    round_at: Instant,
    exchange_at: Option<Instant>,
    /// Whether this host reads its own site's feed.
    subscribes: bool,
}

/// Decodes a batch and its records, and discards them.
pub(crate) fn validate_batch(bytes: &[u8]) -> Result<(), String> {
    let batch: Batch = wire::decode_as(FORMAT, bytes).map_err(|error| error.to_string())?;
    let mut records = batch.page.iter().flat_map(|page| &page.records);
    records.try_for_each(|record| Replicated::read(record).map(drop))
}

/// Whether a message is for [`Replication::receive`].
pub(crate) fn is_batch(bytes: &[u8]) -> bool {
    bytes.first() == Some(&FORMAT)
}

fn round(config: &Config, directory: &Directory) -> Duration {
    config.heartbeat * u32::try_from(directory.len().div_ceil(HOSTS_PER_ROUND)).unwrap_or(u32::MAX)
}

impl Replication {
    pub(crate) fn new(
        (me, site): (NodeId, SiteId),
        incarnation: Incarnation,
        config: &Config,
        directory: &Directory,
    ) -> Self {
        let round = round(config, directory);
        Self {
            me,
            incarnation,
            round,
            feed: Feed::new(config.planted(Bug::EndlessInventory)),
            unlisted: Feed::default(),
            routes: Routes::new(me, site, directory.clone(), round * 5 / 2),
            sessions: Map::new(),
            members: Membership::new(me, incarnation, config),
            wary_until: Instant::default(),
            rounds: 0,
            round_at: Instant::default(),
            exchange_at: None,
            subscribes: true,
        }
    }

    /// Takes a new directory, and returns the records of the hosts that it adds.
    pub(crate) fn reconfigure(
        &mut self,
        now: Instant,
        config: &Config,
        before: &Directory,
        directory: &Directory,
    ) -> Vec<Update> {
        self.round = round(config, directory);
        self.routes.reconfigure(directory.clone(), self.round * 5 / 2);
        // What a peer is sent depends on the sites. If a host has changed its site, everything is offered again.
        let has_moved = before
            .nodes()
            .any(|(node, was)| directory.site_of(node).is_some_and(|site| site != was.site));
        let is_listed = |host| directory.node(host).is_some();
        for (from, record) in self.feed.take(now, |host| has_moved || !is_listed(host)) {
            let feed = if is_listed(record.host) { &mut self.feed } else { &mut self.unlisted };
            feed.insert(now, from, record);
        }
        let mut updates = Vec::new();
        for (from, record) in self.unlisted.take(now, is_listed) {
            if let Ok(report) = Replicated::read(&record) {
                updates.push(Update::new(now, &record, report));
                self.feed.insert(now, from, record);
            }
        }
        updates
    }

    pub(crate) fn members(&self) -> &Membership {
        &self.members
    }

    /// The hosts whose liveness has changed since the last call.
    pub(crate) fn changed_members(&mut self, now: Instant) -> Vec<Change> {
        self.members.changed(now)
    }

    /// Notes a status from an [`Update`]. Returns whether it is the newest.
    pub(crate) fn note_status(
        &mut self,
        host: NodeId,
        written_at: Instant,
        status: Arc<Heartbeat>,
    ) -> bool {
        let before =
            self.members.peer(host).filter(|it| it.heartbeat.incarnation == status.incarnation);
        let spread = self.spread();
        let gap = before.map_or(Duration::ZERO, |peer| written_at.since(peer.heard_at));
        // A longer gap is an outage, which says nothing about congestion.
        if (spread..spread * 3).contains(&gap) {
            self.wary_until = written_at + self.round * WARY_FOR_ROUNDS;
        }
        let interval = if written_at < self.wary_until { spread * 2 } else { spread };
        self.members.heard_every(written_at, host, status, interval).is_ok()
    }

    /// How long a status may need to reach every host.
    pub(crate) fn spread(&self) -> Duration {
        self.round * ROUNDS_TO_SPREAD
    }

    /// Whether no better-ranked host of this site answers.
    pub(crate) fn is_root(&self) -> bool {
        self.routes.is_root()
    }

    /// Moves the timeouts that had not expired at `from` back by `lag`.
    pub(crate) fn postpone(&mut self, from: Instant, lag: Duration) {
        self.members.postpone(from, lag);
        self.routes.postpone(lag);
    }

    pub(crate) fn unsubscribe(&mut self) {
        self.subscribes = false;
    }

    /// The number of the round that is due, if one is.
    pub(crate) fn due_round(&self, now: Instant) -> Option<u64> {
        (now >= self.round_at).then_some(self.rounds + 1)
    }

    /// Makes the next round due at once.
    pub(crate) fn hurry(&mut self) {
        self.round_at = Instant::default();
    }

    pub(crate) fn next_deadline(&self) -> Instant {
        self.exchange_at.into_iter().fold(self.round_at, Instant::min)
    }

    /// Writes a record of this host.
    pub(crate) fn publish(&mut self, now: Instant, report: &Replicated) {
        let (slot, version) = report.key();
        let record = Record { host: self.me, slot, version, age_ms: 0, body: wire::encode(report) };
        self.feed.insert(now, (self.me, self.incarnation), record);
    }

    pub(crate) fn start_round(&mut self, now: Instant, outputs: &mut Vec<Output>) {
        (self.rounds, self.round_at, self.exchange_at) =
            (self.rounds + 1, now + self.round, Some(now));
        for to in self.routes.probes(now) {
            outputs.push(self.batch(now, to, Kind::Push, false));
        }
    }

    /// Sends the requests that are due.
    pub(crate) fn exchange(&mut self, now: Instant, outputs: &mut Vec<Output>) {
        if self.exchange_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        for to in self.routes.partners() {
            // Another site's root pushes its records by itself. Asking for them too would carry them twice.
            let reads = self.subscribes && self.routes.is_local(to);
            outputs.push(self.batch(
                now,
                to,
                if reads { Kind::Exchange } else { Kind::Push },
                true,
            ));
        }
    }

    /// Sends the newest records to the hosts that follow this one, which would otherwise ask too late for the last
    /// status of a daemon that stops.
    pub(crate) fn flush(&mut self, now: Instant, outputs: &mut Vec<Output>) {
        let readers = self.sessions.iter().filter(|(_, session)| session.acknowledged > 0);
        for to in readers.map(|(node, _)| *node).collect::<Vec<_>>() {
            outputs.push(self.batch(now, to, Kind::Reply, true));
        }
    }

    /// Takes in a batch from a listed peer, replies if it asks for that, and returns what was new.
    ///
    /// # Errors
    /// Why it is malformed. Nothing has changed then.
    pub(crate) fn receive(
        &mut self,
        now: Instant,
        from: NodeId,
        bytes: &[u8],
        outputs: &mut Vec<Output>,
    ) -> Result<Vec<Update>, String> {
        let mut batch: Batch = wire::decode_as(FORMAT, bytes).map_err(|error| error.to_string())?;
        let records = batch.page.iter_mut().flat_map(|page| core::mem::take(&mut page.records));
        // Without a subscription, what hosts sent before they found their root would never be updated.
        let keeps = self.subscribes || self.is_root();
        let records = records.filter(|_| keeps);
        // Lists of hosts differ while a new host is being added.
        let (records, unlisted): (Vec<_>, Vec<_>) =
            records.partition(|one| self.routes.is_listed(one.host));
        let is_new = |one: &Record| one.host != self.me && self.feed.accepts(one);
        let read = records.into_iter().filter(is_new).map(|one| Ok((Replicated::read(&one)?, one)));
        let read: Vec<(Replicated, Record)> = read.collect::<Result<_, String>>()?;

        let session = self.sessions.entry(from).or_default();
        if batch.incarnation < session.incarnation {
            return Ok(Vec::new());
        }
        if batch.incarnation > session.incarnation {
            *session = Session { incarnation: batch.incarnation, ..Session::default() };
        }
        if batch.read.0 == self.incarnation {
            session.acknowledged = session.acknowledged.max(batch.read.1);
        }
        // A page for an earlier incarnation of this host may begin beyond what this one has read.
        if let Some(page) = batch.page.as_ref().filter(|page| page.after <= session.read) {
            session.read = session.read.max(page.through);
        }
        let has_backlog = session.has_backlog || batch.page.is_some_and(|page| page.more);

        let mut updates = Vec::with_capacity(read.len());
        for (report, record) in read {
            updates.push(Update::new(now, &record, report));
            self.feed.insert(now, (from, batch.incarnation), record);
        }
        for record in unlisted {
            self.unlisted.insert(now, (from, batch.incarnation), record);
        }
        self.unlisted.truncate(UNLISTED_RECORDS);
        if batch.kind != Kind::Reply {
            outputs.push(self.batch(now, from, Kind::Reply, batch.kind == Kind::Exchange));
        } else if self.routes.answered(now, from) || has_backlog {
            self.exchange_at.get_or_insert(now + NEXT_PAGE_AFTER);
        }
        Ok(updates)
    }

    fn batch(&mut self, now: Instant, to: NodeId, kind: Kind, with_page: bool) -> Output {
        let session = self.sessions.entry(to).or_default();
        // Only a site's own records leave it; the other sites send theirs themselves.
        let wants = |host| self.routes.is_local(to) || self.routes.is_local(host);
        let page = with_page
            .then(|| self.feed.page(now, (to, session.incarnation), session.acknowledged, wants));
        session.has_backlog = page.as_ref().is_some_and(|page| page.more);
        let read = (session.incarnation, session.read);
        let batch = Batch { incarnation: self.incarnation, kind, read, page };
        Output::Send { to, bytes: wire::encode_as(FORMAT, &batch) }
    }
}

impl Replicated {
    fn key(&self) -> (Slot, (Incarnation, u64)) {
        match self {
            Self::Status(status, ..) | Self::Supplied(status, ..) => {
                (Slot::Status, (status.heartbeat.incarnation, status.heartbeat.number))
            }
            Self::Inventory(one) => (Slot::Inventory(one.part), (one.incarnation, one.version)),
        }
    }

    fn read(record: &Record) -> Result<Self, String> {
        let report: Self =
            wire::decode_as(wire::VERSION, &record.body).map_err(|error| error.to_string())?;
        if report.key() != (record.slot, record.version) {
            return Err(Rejection::HeaderMismatch.text());
        }
        Ok(report)
    }
}
