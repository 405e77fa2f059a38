//! Decides which peers need a connection. Many pairs of hosts never exchange a message.
//!
//! A peer is needed from the first message to or from it until it has been idle for a while. Messages wait here
//! briefly while the connection is made.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use libp2p::PeerId;

/// Messages kept per peer. The oldest gives way, since newer ones repeat or replace it.
const MAX_WAITING: usize = 8;
/// Time allowed for making a connection before the direct path counts as cut.
pub(super) const CONNECT_TIME: Duration = Duration::from_secs(1);

pub(super) struct Demand {
    idle_after: Duration,
    wait_for: Duration,
    peers: HashMap<PeerId, Need>,
}

struct Need {
    since: Instant,
    used_at: Instant,
    waiting: VecDeque<(Instant, Vec<u8>)>,
}

impl Demand {
    /// A message is dropped if it has waited longer than `wait_for`.
    pub(super) fn new(idle_after: Duration, wait_for: Duration) -> Self {
        Self { idle_after, wait_for, peers: HashMap::new() }
    }

    /// Notes a message or a new connection. Returns whether the peer was not needed before.
    pub(super) fn used(&mut self, peer: PeerId, now: Instant) -> bool {
        let is_new = !self.needs(&peer);
        let new = || Need { since: now, used_at: now, waiting: VecDeque::new() };
        self.peers.entry(peer).or_insert_with(new).used_at = now;
        is_new
    }

    pub(super) fn needs(&self, peer: &PeerId) -> bool {
        self.peers.contains_key(peer)
    }

    /// Whether the peer has been needed so briefly that its first connection may still be on its way.
    pub(super) fn is_recent(&self, peer: &PeerId, now: Instant) -> bool {
        self.peers.get(peer).is_some_and(|need| now - need.since < CONNECT_TIME)
    }

    /// Keeps a message for a needed peer until it is connected. Returns whether another was dropped for it.
    pub(super) fn hold(&mut self, peer: &PeerId, bytes: Vec<u8>, now: Instant) -> bool {
        let Some(need) = self.peers.get_mut(peer) else { return true };
        need.waiting.push_back((now, bytes));
        need.waiting.len() > MAX_WAITING && need.waiting.pop_front().is_some()
    }

    /// The messages to send on a new connection.
    pub(super) fn release(&mut self, peer: &PeerId, now: Instant) -> Vec<Vec<u8>> {
        let waiting = self.peers.get_mut(peer).into_iter().flat_map(|need| need.waiting.drain(..));
        waiting.filter(|(at, _)| now - *at <= self.wait_for).map(|(_, bytes)| bytes).collect()
    }

    /// Forgets the peers that have become idle, and returns them.
    pub(super) fn take_idle(&mut self, now: Instant) -> Vec<PeerId> {
        let idle = self.peers.extract_if(|_, need| now - need.used_at > self.idle_after);
        idle.map(|(peer, _)| peer).collect()
    }
}
