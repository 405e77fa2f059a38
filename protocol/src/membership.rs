//! Who is alive, and who has heard whom.
//!
//! Invariants:
//! - a peer's state only moves forward: by life, then by heartbeat number;
//! - *fresh echo*: [`Membership::fresh_echo`] holds only while the peer cannot yet have declared this
//!   node dead. The right to issue tokens rests on it (see [`crate::tokens::issuer`]).

use alloc::{collections::VecDeque, sync::Arc, vec::Vec};
use core::{
    hash::{Hash, Hasher},
    mem,
    time::Duration,
};

use crate::{
    config::Config,
    ids::{Incarnation, NodeId},
    message::{Echo, Heartbeat},
    sorted::ByNode,
    time::{Instant, nanoseconds},
    tuning::{Constant, Name, Tuning},
};

/// Of one that speaks every so often: intervals of silence after which it is suspected.
const SUSPECTED_AFTER: u32 = 2;
/// Of one that speaks every so often: intervals of silence after which it counts as dead.
const DEAD_AFTER: u32 = 3;
/// How late a message may be besides.
const LATE: Duration = Duration::from_millis(500);
/// A round-trip time is a mean in which the newest sample counts for one of so many, as TCP's is (RFC 6298).
/// With fewer it follows each delay of a daemon, with more it follows a path that has changed for too long.
pub(crate) const ROUND_TRIPS_IN_MEAN: Constant<u32> = Name::RoundTripsInMean.of(8);

/// How a peer stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Liveness {
    /// Heard lately.
    Alive,
    /// Silent for a while, still counted on.
    Suspected,
    /// Silent for too long.
    Dead,
    /// It said that it leaves.
    Left,
    /// Never heard in this life of ours.
    Unseen,
}

/// A peer as last heard.
#[derive(Debug, Clone, Hash)]
pub struct Peer {
    /// Its newest heartbeat.
    pub heartbeat: Arc<Heartbeat>,
    /// When that was heard.
    pub heard_at: Instant,
    /// Since when it has been alive without a break.
    pub alive_since: Instant,
    /// When its present life was first heard.
    pub life_heard_at: Instant,
    /// Whether this very life of it counted as dead before that: it may have taken over meanwhile.
    pub revived: bool,
    /// When it first echoed a heartbeat that this life of ours sent after `alive_since`: an older
    /// one, in a message that waited somewhere, does not show that it hears us now.
    pub echoed_since: Option<Instant>,
    /// The newest of our heartbeats that it echoed, by when we sent it.
    pub echo_sent_at: Option<Instant>,
    /// Smoothed round-trip time.
    pub round_trip: Option<Duration>,
    /// How it stood when its standing was last noted, see [`Membership::changed`].
    noted: Option<Liveness>,
    /// What its heartbeat says of that. Here it is read without the heartbeat: of thousands of peers each
    /// is asked often how it stands.
    leaving: bool,
    /// After this it is suspected, if it stays silent: later for one that has said to speak more rarely.
    suspected_at: Instant,
    /// After this it counts as dead.
    dead_at: Instant,
}

impl Peer {
    /// After which moments it is suspected, and counts as dead, if it stays silent.
    fn thresholds(&self) -> [Instant; 2] {
        [self.suspected_at, self.dead_at]
    }

    /// When the newest of our heartbeats was sent that it is known to have heard since it came up, or when it did.
    pub(crate) fn echoed_at(&self) -> Instant {
        self.alive_since.max(self.echo_sent_at.unwrap_or_default())
    }

    /// How it stands now.
    pub fn liveness(&self, now: Instant) -> Liveness {
        if self.leaving {
            Liveness::Left
        } else if now > self.dead_at {
            Liveness::Dead
        } else if now > self.suspected_at {
            Liveness::Suspected
        } else {
            Liveness::Alive
        }
    }

    fn lingers(&self, now: Instant) -> bool {
        self.leaving && now <= self.dead_at
    }
}

/// Another standing of a peer than it had.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Change {
    /// The peer.
    pub node: NodeId,
    /// How it stood when that was last noted; `None` if it never was.
    pub before: Option<Liveness>,
    /// How it stands.
    pub now: Liveness,
}

/// Shortest time between two looks at all peers for the one that changes next: in a cluster of thousands one is always about to.
const LOOKS_EVERY: Duration = Duration::from_millis(100);

/// When a peer changes next, as far as that was looked at: it only saves looking at all of them. Two states that differ in it
/// alone are the same.
#[derive(Debug, Clone, Copy)]
struct NextChange {
    /// Before this no peer becomes suspected or dead, whoever stays silent.
    not_before: Instant,
    looked_at: Instant,
}

impl Hash for NextChange {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// Why a heartbeat changed nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stale {
    /// It is of a former life.
    FormerLife,
    /// It is older than, or the same as, one heard before.
    OldNumber,
}

/// All peers as this node knows them.
#[derive(Debug, Clone, Hash)]
pub struct Membership {
    me: NodeId,
    incarnation: Incarnation,
    dead_after: Duration,
    vouched_for: Duration,
    suspect_after: Duration,
    keep_sent: Duration,
    peers: ByNode<Peer>,
    next: NextChange,
    /// Who was heard and stands otherwise for that.
    heard_again: Vec<NodeId>,
    sent: VecDeque<(u64, Instant)>,
    tuning: Tuning,
}

impl Membership {
    /// Of a node that has heard nobody yet.
    pub fn new(me: NodeId, incarnation: Incarnation, config: &Config) -> Self {
        Self {
            me,
            incarnation,
            dead_after: config.dead_after,
            vouched_for: config.dead_after * 1000 / (1000 + config.drift_permille),
            suspect_after: config.suspect_after,
            keep_sent: config.dead_after + config.lease,
            peers: ByNode::default(),
            next: NextChange { not_before: Instant(u64::MAX), looked_at: Instant::default() },
            heard_again: Vec::new(),
            sent: VecDeque::new(),
            tuning: config.tuning(),
        }
    }

    /// How long a peer must be silent to count as dead.
    pub fn dead_after(&self) -> Duration {
        self.dead_after
    }

    /// Notes that our heartbeat `number` is sent now.
    pub fn sent(&mut self, now: Instant, number: u64) {
        while self.sent.front().is_some_and(|(_, at)| now.since(*at) > self.keep_sent) {
            self.sent.pop_front();
        }
        self.sent.push_back((number, now));
    }

    /// When our heartbeat `number` was sent, unless that is too long ago to matter.
    pub fn sent_at(&self, number: u64) -> Option<Instant> {
        // Nearly always it is one of the last.
        self.sent.iter().rev().find(|(sent, _)| *sent == number).map(|(_, at)| *at)
    }

    /// Takes in a peer's heartbeat that came as everyone gets it.
    ///
    /// # Errors
    /// [`Stale`], with nothing changed.
    pub fn heard(
        &mut self,
        now: Instant,
        from: NodeId,
        heartbeat: impl Into<Arc<Heartbeat>>,
    ) -> Result<(), Stale> {
        self.heard_every(now, from, heartbeat, Duration::ZERO).map(drop)
    }

    /// Takes in a heartbeat of a peer that will speak again within `every`. Its silence is borne for
    /// longer than that of others, never for less. Returns the round trip that its echo shows.
    ///
    /// # Errors
    /// [`Stale`], with nothing changed.
    pub fn heard_every(
        &mut self,
        now: Instant,
        from: NodeId,
        heartbeat: impl Into<Arc<Heartbeat>>,
        every: Duration,
    ) -> Result<Option<Duration>, Stale> {
        let heartbeat = heartbeat.into();
        let echo = heartbeat
            .echoes
            .iter()
            .find(|echo| echo.node == self.me && echo.incarnation == self.incarnation)
            .copied();
        let echoed = echo.and_then(|echo| {
            let sent_at = self.sent_at(echo.number)?;
            Some((sent_at, now.since(sent_at).saturating_sub(Duration::from_micros(echo.held_us))))
        });
        let known = self.peers.get(&from);
        if let Some(peer) = known {
            if heartbeat.incarnation < peer.heartbeat.incarnation {
                return Err(Stale::FormerLife);
            }
            if heartbeat.incarnation == peer.heartbeat.incarnation
                && heartbeat.number <= peer.heartbeat.number
            {
                return Err(Stale::OldNumber);
            }
        }
        let revived = known.is_some_and(|peer| peer.heartbeat.incarnation == heartbeat.incarnation);
        let continues = known.is_some_and(|peer| revived && now <= peer.dead_at);
        let [suspected_at, dead_at] = self.timeouts(every).map(|timeout| now + timeout);
        let leaving = heartbeat.leaving;
        let life_heard_at = known.filter(|_| revived).map_or(now, |peer| peer.life_heard_at);
        let noted = known.and_then(|peer| peer.noted);
        let begun_anew = |heartbeat| Peer {
            heartbeat,
            heard_at: now,
            alive_since: now,
            life_heard_at,
            revived,
            echoed_since: None,
            echo_sent_at: None,
            round_trip: None,
            noted,
            leaving,
            suspected_at,
            dead_at,
        };
        let peer = self.peers.get_or_insert_with(from, || begun_anew(Arc::clone(&heartbeat)));
        if continues {
            peer.heartbeat = heartbeat;
            peer.heard_at = now;
            peer.leaving = leaving;
            (peer.suspected_at, peer.dead_at) = (suspected_at, dead_at);
        } else {
            *peer = begun_anew(heartbeat);
        }
        if let Some((sent_at, sample)) = echoed {
            if sent_at >= peer.alive_since {
                peer.echoed_since.get_or_insert(now);
            }
            peer.echo_sent_at = peer.echo_sent_at.max(Some(sent_at));
            let many = self.tuning.of(ROUND_TRIPS_IN_MEAN);
            // What delays a message only adds: half as much shows that the way is shorter, not a lucky moment.
            let mean = |before: Duration| match sample < before / 2 {
                true => sample,
                false => (before * (many - 1) + sample) / many,
            };
            peer.round_trip = Some(peer.round_trip.map_or(sample, mean));
        }
        if peer.noted != Some(peer.liveness(now)) {
            self.heard_again.push(from);
        }
        self.next.not_before = self.next.not_before.min(suspected_at);
        Ok(echoed.map(|(_, sample)| sample))
    }

    /// The silence after which a peer that sends at this interval is suspected, and counts as dead.
    fn timeouts(&self, every: Duration) -> [Duration; 2] {
        let missed = |intervals: u32| match every {
            Duration::ZERO => Duration::ZERO,
            every => every * intervals + LATE,
        };
        [self.suspect_after.max(missed(SUSPECTED_AFTER)), self.dead_after.max(missed(DEAD_AFTER))]
    }

    /// Notes that a peer is asked now to send at this interval. Its longer interval no longer excuses its silence.
    pub(crate) fn expect(&mut self, now: Instant, node: NodeId, every: Duration) {
        let [suspected_at, dead_at] = self.timeouts(every).map(|timeout| now + timeout);
        let Some(peer) = self.peers.get_mut(&node) else { return };
        if suspected_at < peer.suspected_at {
            peer.suspected_at = suspected_at;
            self.next.not_before = self.next.not_before.min(suspected_at);
        }
        peer.dead_at = peer.dead_at.min(dead_at);
    }

    /// Moves the timeouts that had not expired at `from` back by `lag`.
    pub(crate) fn postpone(&mut self, from: Instant, lag: Duration) {
        for (_, peer) in self.peers.iter_mut() {
            for at in [&mut peer.suspected_at, &mut peer.dead_at] {
                if *at >= from {
                    *at = *at + lag;
                }
            }
        }
    }

    /// How a peer stands now. This node itself is always alive.
    pub fn liveness(&self, now: Instant, node: NodeId) -> Liveness {
        if node == self.me {
            return Liveness::Alive;
        }
        self.peers.get(&node).map_or(Liveness::Unseen, |peer| peer.liveness(now))
    }

    /// Notes how all stand. Returns those that stand otherwise than when this was last asked.
    pub fn changed(&mut self, now: Instant) -> Vec<Change> {
        let note = |node: NodeId, peer: &mut Peer| {
            let liveness = peer.liveness(now);
            let is_other = peer.noted != Some(liveness);
            is_other.then(|| Change { node, before: peer.noted.replace(liveness), now: liveness })
        };
        let mut heard_again = mem::take(&mut self.heard_again);
        if now > self.next.not_before {
            return self.peers.iter_mut().filter_map(|(node, peer)| note(*node, peer)).collect();
        }
        heard_again.sort_unstable();
        let one = |node: NodeId| note(node, self.peers.get_mut(&node)?);
        heard_again.into_iter().filter_map(one).collect()
    }

    /// Whether a peer is counted on: alive or merely suspected.
    pub fn is_up(&self, now: Instant, node: NodeId) -> bool {
        is_up(self.liveness(now, node))
    }

    /// A peer, if it was ever heard.
    pub fn peer(&self, node: NodeId) -> Option<&Peer> {
        self.peers.get(&node)
    }

    /// A peer, if it is up.
    pub fn up_peer(&self, now: Instant, node: NodeId) -> Option<&Peer> {
        self.peers.get(&node).filter(|peer| is_up(peer.liveness(now)))
    }

    /// Whether a peer that said goodbye may still be there: it stays to see switchovers through.
    pub fn lingers(&self, now: Instant, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.lingers(now))
    }

    /// All peers that are up.
    pub fn up(&self, now: Instant) -> impl Iterator<Item = (NodeId, &Peer)> {
        self.peers
            .iter()
            .filter(move |(_, peer)| is_up(peer.liveness(now)))
            .map(|(node, peer)| (*node, peer))
    }

    /// All peers ever heard.
    pub fn peers(&self) -> impl Iterator<Item = (NodeId, &Peer)> {
        self.peers.iter().map(|(node, peer)| (*node, peer))
    }

    /// Whether a peer has lately echoed this life of ours: however fast its clock runs, it cannot
    /// have declared us dead before our clock says `dead_after`, less the drift allowance, past the
    /// sending of what it echoed.
    pub fn fresh_echo(&self, now: Instant, node: NodeId) -> bool {
        self.peers
            .get(&node)
            .and_then(|peer| peer.echo_sent_at)
            .is_some_and(|sent_at| now.since(sent_at) < self.vouched_for)
    }

    /// Whether a peer that had heard our heartbeat `number` cannot yet have declared us dead, however fast
    /// its clock runs.
    pub fn is_vouched(&self, now: Instant, number: u64) -> bool {
        self.sent_at(number).is_some_and(|sent_at| now.since(sent_at) < self.vouched_for)
    }

    /// Until when a peer that is up cannot have declared us dead: counted from the sending of what it
    /// echoed, or from when it came up. `None` if it is not up.
    pub fn vouched_until(&self, now: Instant, node: NodeId) -> Option<Instant> {
        Some(self.vouched_by(self.up_peer(now, node)?))
    }

    /// Until when a peer that is up cannot have declared us dead.
    pub fn vouched_by(&self, peer: &Peer) -> Instant {
        peer.echoed_at() + self.vouched_for
    }

    /// Echoes for our next heartbeat to all: of all peers that are up.
    pub fn echoes(&self, now: Instant) -> Vec<Echo> {
        let mut echoes = Vec::with_capacity(self.peers.len());
        echoes.extend(self.up(now).map(|(node, peer)| echo(now, node, peer)));
        echoes
    }

    /// The echo for a message to one peer, if that may still be there: nobody else has a use for it.
    pub fn echo_for(&self, now: Instant, node: NodeId) -> Option<Echo> {
        let there = |peer: &&Peer| is_up(peer.liveness(now)) || peer.lingers(now);
        Some(echo(now, node, self.peers.get(&node).filter(there)?))
    }

    /// A moment before which no peer becomes suspected or dead. Whoever is heard moves its own on: all are looked
    /// at once that moment has passed, and now and then if it would be sooner than `other`.
    pub fn next_change(&mut self, now: Instant, other: Instant) -> Instant {
        let is_sooner = self.next.not_before < other && now >= self.next.looked_at + LOOKS_EVERY;
        if self.next.not_before < now || is_sooner {
            // What is past has been dealt with.
            let ahead = self.peers.values().flat_map(Peer::thresholds).filter(|at| *at >= now);
            let not_before = ahead.min().unwrap_or(Instant(u64::MAX));
            self.next = NextChange { not_before, looked_at: now };
        }
        self.next.not_before + Duration::from_nanos(1)
    }
}

fn echo(now: Instant, node: NodeId, peer: &Peer) -> Echo {
    Echo {
        node,
        incarnation: peer.heartbeat.incarnation,
        number: peer.heartbeat.number,
        held_us: nanoseconds(now.since(peer.heard_at)) / 1000,
    }
}

fn is_up(liveness: Liveness) -> bool {
    matches!(liveness, Liveness::Alive | Liveness::Suspected)
}
