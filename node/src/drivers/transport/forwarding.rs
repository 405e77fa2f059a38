//! Decides which received broadcasts are forwarded to other nodes.
//!
//! In a small cluster the author sends a broadcast to every node itself, so forwarding it only makes
//! duplicates unless a path is cut. Each node therefore announces which authors it hears directly, by
//! subscribing to one marker topic per author. Nothing is published on those topics.
//!
//! - *no duplicates*: a broadcast is held back while every connected peer hears its author directly;
//! - *a cut is bridged*: a node withdraws its marker when the author is overdue, and the others then
//!   forward that author's broadcasts, starting with those they still hold;
//! - *forward by default*: release 0.1.0 and large clusters announce no markers. An author's marker for
//!   itself states that it sends to every node.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use libp2p::PeerId;
use libp2p::gossipsub::{Behaviour, IdentTopic, MessageAcceptance, MessageId, TopicHash};
use tracing::debug;

/// Below the 2 s for which gossipsub caches a message that awaits its verdict.
const HOLD_FOR: Duration = Duration::from_millis(1800);
/// Beyond this many held broadcasts the oldest is dropped.
const MAX_HELD: usize = 4096;

/// The topic whose subscribers hear `author` directly.
pub(super) fn marker(author: &PeerId) -> IdentTopic {
    IdentTopic::new(format!("lifeboat/1/hears/{author}"))
}

/// Whether authors send their broadcasts to every node in a cluster of this size. The protocol uses
/// broadcasts up to the same size.
pub(super) fn floods(nodes: usize) -> bool {
    nodes <= lifeboat_protocol::Config::default().mesh
}

pub(super) struct Forwarding {
    /// Empty in a cluster that does not flood.
    markers: HashMap<PeerId, TopicHash>,
    /// The peers whose markers this node announces, and when each was last heard directly.
    heard: HashMap<PeerId, Instant>,
    held: VecDeque<Held>,
}

struct Held {
    id: MessageId,
    author: PeerId,
    since: Instant,
}

impl Forwarding {
    pub(super) fn new(peers: impl Iterator<Item = PeerId>) -> Self {
        let mut markers: HashMap<_, _> = peers.map(|peer| (peer, marker(&peer).hash())).collect();
        if !floods(markers.len() + 1) {
            markers.clear();
        }
        Self { markers, heard: HashMap::new(), held: VecDeque::new() }
    }

    /// Notes that something arrived on the connection to `peer`.
    pub(super) fn heard(&mut self, gossip: &mut Behaviour, peer: PeerId, now: Instant) {
        if self.markers.contains_key(&peer)
            && self.heard.insert(peer, now).is_none()
            && let Err(error) = gossip.subscribe(&marker(&peer))
        {
            debug!(%peer, %error, "cannot announce a direct path; its broadcasts stay forwarded");
        }
    }

    /// Asks the others to forward the broadcasts of peers that were silent for longer than `limit`.
    pub(super) fn withdraw_overdue(
        &mut self,
        gossip: &mut Behaviour,
        limit: Duration,
        now: Instant,
    ) {
        for (peer, _) in self.heard.extract_if(|_, heard| now - *heard > limit) {
            gossip.unsubscribe(&marker(&peer));
        }
    }

    /// Holds back a valid broadcast that came straight from `author`. `false` if a peer needs it now.
    pub(super) fn hold(
        &mut self,
        gossip: &Behaviour,
        id: &MessageId,
        author: PeerId,
        now: Instant,
    ) -> bool {
        let heard_by_all = |marker| gossip.all_peers().all(|(_, topics)| topics.contains(&marker));
        if !self.markers.get(&author).is_some_and(heard_by_all) {
            return false;
        }
        self.expire(now);
        self.held.push_back(Held { id: id.clone(), author, since: now });
        true
    }

    /// Forwards the held broadcasts of the author whose marker a peer has withdrawn.
    pub(super) fn release(&mut self, gossip: &mut Behaviour, withdrawn: &TopicHash, now: Instant) {
        self.expire(now);
        self.held.retain(|Held { id, author, .. }| {
            let needed = self.markers.get(author) == Some(withdrawn);
            if needed {
                gossip.report_message_validation_result(id, author, MessageAcceptance::Accept);
            }
            !needed
        });
    }

    /// Gossipsub drops a message without a verdict from its cache by itself.
    fn expire(&mut self, now: Instant) {
        while self.held.len() >= MAX_HELD
            || self.held.front().is_some_and(|held| now - held.since > HOLD_FOR)
        {
            self.held.pop_front();
        }
    }
}
