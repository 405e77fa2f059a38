//! Receives heartbeats, and decides when the next ones are due.
//!
//! Invariant: heartbeat numbers belong to the sender, not to a pair, and each number was sent at one moment.

use alloc::{sync::Arc, vec::Vec};
use core::{mem, time::Duration};

use super::{Cluster, audience::Turn};
use crate::{
    ids::NodeId,
    membership::{Liveness, Stale},
    message::{Echo, HeadVm, Heartbeat, HostReport, Stage, frame::Extension},
    planted::Bug,
    time::Instant,
};

/// How long the node on which an evacuation was requested sends it to all stewards.
const TELL_ALL_FOR: Duration = Duration::from_secs(5);

/// Longest time between two refreshes of the peer subscriptions.
const WISH_EVERY: Duration = Duration::from_millis(100);

/// Whether a heartbeat differs from its sender's previous one in a way that calls for a new bandwidth allocation at
/// once.
fn is_news(before: &Heartbeat, now: &Heartbeat) -> bool {
    let host = |one: &Heartbeat| {
        let known = one.host.runtime_left_ms.is_some();
        (one.incarnation, one.leaving, one.host.takes_arrivals, one.host.hypervisor_up, known)
    };
    // A waiting VM's destination and reservation matter only to its source.
    let under_way = |one: &HeadVm| !matches!(one.stage, Stage::Queued | Stage::Reserved);
    let head = |one: &HeadVm| {
        let way = under_way(one).then_some((one.stage, one.to));
        (one.vm, one.link, way)
    };
    host(before) != host(now)
        || !before.queue.head.iter().map(head).eq(now.queue.head.iter().map(head))
}

/// What a new heartbeat showed.
pub(crate) struct Received {
    /// Whether it affects the schedule.
    pub(crate) is_news: bool,
    pub(crate) round_trip: Option<Duration>,
}

impl Cluster {
    /// Stores a heartbeat from a host that sends the next one within `every`.
    pub(crate) fn receive_heartbeat(
        &mut self,
        now: Instant,
        from: NodeId,
        heartbeat: &Arc<Heartbeat>,
        extension: &Extension,
        every: Duration,
    ) -> Result<Received, Stale> {
        let known = self.membership.peer(from);
        let before = known.map(|peer| Arc::clone(&peer.heartbeat));
        let was_alive = known.is_some_and(|peer| peer.liveness(now) == Liveness::Alive);
        let round_trip = match self.membership.heard_every(now, from, Arc::clone(heartbeat), every)
        {
            Err(Stale::OldNumber) if self.local.config.planted(Bug::TableGoesBack) => None,
            // Over seconds two clocks drift apart by as much as a queue delays.
            other => other?.filter(|_| every <= self.local.config.heartbeat),
        };
        let room = |host: &HostReport| host.takes_arrivals.then_some(host.memory_free);
        if before.as_ref().map(|before| room(&before.host)) != Some(room(&heartbeat.host))
            && let Some(site) = self.local.directory.site_of(from)
        {
            self.rooms.entry(site).or_default().insert(from, room(&heartbeat.host));
        }
        self.peers_are_stale |= self.stewards.announced(from, &heartbeat.tables);
        self.versions.note(from, heartbeat.incarnation, extension.wire_version);
        self.note_configuration(now, now, from, extension.configuration.as_ref());
        let is_news = !was_alive || before.is_none_or(|before| is_news(&before, heartbeat));
        Ok(Received { is_news, round_trip })
    }

    /// A host wants heartbeats at this interval, or none. One that `is_back` is answered at once.
    pub(crate) fn subscribed(
        &mut self,
        now: Instant,
        from: NodeId,
        wanted: Option<Duration>,
        is_back: bool,
    ) {
        self.audience.heard(now, from, wanted);
        if is_back {
            self.audience.hurry(now, from);
        }
    }

    /// Sends to one host as soon as spacing allows.
    pub(crate) fn hurry(&mut self, now: Instant, node: NodeId) {
        self.audience.hurry(now, node);
    }

    /// Does so for all hosts that get frequent heartbeats.
    pub(crate) fn hurry_active(&mut self) {
        self.is_urgent = true;
    }

    /// Does so for all hosts that get any.
    pub(crate) fn hurry_all(&mut self, now: Instant) {
        for node in self.audience.all() {
            self.audience.hurry(now, node);
        }
    }

    /// This daemon may not wake again, so no spacing holds its next messages back.
    pub(crate) fn hurry_last(&mut self) {
        self.audience.forget_spacing();
        self.replication.hurry();
    }

    /// An evacuation was requested or cancelled here, and all stewards must learn of it.
    pub(crate) fn announce(&mut self, now: Instant) {
        self.tells_all_until = now + TELL_ALL_FOR;
    }

    pub(crate) fn announces(&self, now: Instant) -> bool {
        now < self.tells_all_until
    }

    /// Something has happened that may change whom this host sends to.
    pub(crate) fn review_peers(&mut self) {
        self.peers_are_stale = true;
    }

    /// Returns whether it is time to call `set_peers`. `partners` are the other ends of this host's migrations.
    pub(crate) fn begin_review(&mut self, now: Instant, partners: &[NodeId]) -> bool {
        if !mem::take(&mut self.peers_are_stale) && now < self.reviewed_at + WISH_EVERY {
            return false;
        }
        self.reviewed_at = now;
        let since = |node: &NodeId| (*node, self.partners.get(node).copied().unwrap_or(now));
        self.partners = partners.iter().map(since).collect();
        true
    }

    /// Sets whom this host sends to, and how often.
    pub(crate) fn set_peers(&mut self, now: Instant, peers: Vec<(NodeId, Duration)>) {
        self.audience.wish(now, peers);
    }

    /// Numbers the heartbeats that are due, and returns their recipients.
    pub(crate) fn due_heartbeats(&mut self, now: Instant, has_left: bool) -> Vec<Turn> {
        if mem::take(&mut self.is_urgent) {
            for node in self.audience.wished_within(self.renewal()) {
                self.audience.hurry(now, node);
            }
            if has_left {
                self.hurry_all(now);
            }
        }
        let turns = self.audience.take_due(now, |node| self.membership.is_up(now, node));
        if !turns.is_empty() {
            self.heartbeat_number += 1;
            self.membership.sent(now, self.heartbeat_number);
        }
        for turn in &turns {
            if let Some(wanted) = turn.wanted {
                self.membership.expect(now, turn.to, wanted);
            }
        }
        turns
    }

    /// The interval at which a lease is renewed. It survives one lost message and a late reply.
    pub(crate) fn renewal(&self) -> Duration {
        (self.local.config.lease / 4).max(self.local.config.busy_heartbeat)
    }

    /// This host's newest heartbeat, as a recipient echoes it.
    pub(crate) fn newest_heartbeat(&self) -> Echo {
        let (node, incarnation, number) =
            (self.local.me, self.local.incarnation, self.heartbeat_number);
        Echo { node, incarnation, number, held_us: 0 }
    }

    pub(crate) fn peer_count(&self) -> usize {
        self.audience.len()
    }
}
