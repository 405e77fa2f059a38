//! The heartbeat schedule: to whom a node sends, how often, and when next.
//!
//! A node *subscribes* to some peers: its stewards, the issuers of its links, and the other ends of its migrations. It
//! also *answers* every peer that subscribes to it, at that peer's interval. So a pair of nodes exchanges heartbeats at
//! the shorter of the two intervals, and most pairs exchange none.
//!
//! Invariants:
//! - a recipient gets the next heartbeat within the promised interval, or gets a final one;
//! - heartbeats for subscriptions that are due at about the same time go out together, so their content is built once;
//! - two heartbeats to one node are never closer than the urgent spacing.

use alloc::vec::Vec;
use core::time::Duration;

use crate::{
    ids::NodeId,
    sorted::{ByNode, Set},
    time::Instant,
};

/// A heartbeat goes out early, by up to its interval divided by this, when another one is due. From then on both are
/// due together.
const EARLY: u32 = 4;
/// How much earlier any other heartbeat may go out with a due one. A steward answers hundreds of hosts, and builds the
/// content once for this whole window.
const TOGETHER: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, Default, Hash)]
struct Listener {
    /// The interval of this node's subscription to the peer.
    wish: Option<Duration>,
    /// The interval at which the peer sends, and wants answers.
    answer: Option<Duration>,
    spoken_at: Option<Instant>,
    due: Instant,
}

impl Listener {
    fn interval(&self) -> Option<Duration> {
        match (self.wish, self.answer) {
            (Some(wish), Some(answer)) => Some(wish.min(answer)),
            (wish, answer) => wish.or(answer),
        }
    }

    /// Whether the last heartbeat to the peer was at least `spacing` ago.
    fn is_spaced(&self, now: Instant, spacing: Duration) -> bool {
        self.spoken_at.is_none_or(|at| at + spacing <= now)
    }

    /// Whether its heartbeat may go out now, together with one that is due.
    fn is_nearly_due(&self, now: Instant, spacing: Duration) -> bool {
        self.interval().is_some_and(|every| self.due <= now + every / EARLY)
            && self.is_spaced(now, spacing)
    }
}

/// A heartbeat that is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Turn {
    /// To whom.
    pub(crate) to: NodeId,
    /// When the next one follows at the latest; zero if none does.
    pub(crate) every: Duration,
    /// How often it is to answer; `None` if it need not.
    pub(crate) wanted: Option<Duration>,
    /// When the previous heartbeat was sent to it.
    pub(crate) before: Option<Instant>,
}

/// All recipients of a node's heartbeats.
#[derive(Debug, Clone, Hash)]
pub(crate) struct Audience {
    spacing: Duration,
    /// This node's subscriptions and their intervals, sorted by node.
    wishes: Vec<(NodeId, Duration)>,
    listeners: ByNode<Listener>,
    due: Set<(Instant, NodeId)>,
}

impl Audience {
    /// Nobody yet. `spacing` is the shortest time between two heartbeats to one node.
    pub(crate) fn new(spacing: Duration) -> Self {
        let (wishes, listeners, due) = (Vec::new(), ByNode::default(), Set::new());
        Self { spacing, wishes, listeners, due }
    }

    /// Replaces the subscriptions. Of several for one peer, the shortest interval counts. A peer whose subscription is
    /// new, changed or ended gets a heartbeat at once.
    pub(crate) fn wish(&mut self, now: Instant, mut wishes: Vec<(NodeId, Duration)>) {
        wishes.sort_unstable();
        wishes.dedup_by_key(|(node, _)| *node);
        if wishes == self.wishes {
            return;
        }
        let before = core::mem::replace(&mut self.wishes, wishes);
        let nodes = before.iter().chain(&self.wishes).map(|(node, _)| *node);
        for node in nodes.collect::<Set<NodeId>>() {
            let wish = wish_for(&self.wishes, node);
            if wish_for(&before, node) != wish {
                self.listeners.get_or_insert_with(node, Listener::default).wish = wish;
                self.hurry(now, node);
            }
        }
    }

    /// Whether this node subscribes to `node`.
    pub(crate) fn wishes(&self, node: NodeId) -> bool {
        wish_for(&self.wishes, node).is_some()
    }

    /// The peers to which this node subscribes at this interval or a shorter one.
    pub(crate) fn wished_within(&self, interval: Duration) -> Vec<NodeId> {
        let often = self.wishes.iter().filter(|(_, wish)| *wish <= interval);
        often.map(|(node, _)| *node).collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.listeners.len()
    }

    /// All recipients.
    pub(crate) fn all(&self) -> Vec<NodeId> {
        self.listeners.keys().copied().collect()
    }

    /// Notes the interval at which `node` wants answers, if any.
    pub(crate) fn heard(&mut self, now: Instant, node: NodeId, answer: Option<Duration>) {
        let known = self.listeners.get(&node).map(|listener| listener.answer);
        if known.unwrap_or_default() == answer {
            return;
        }
        let listener = self.listeners.get_or_insert_with(node, Listener::default);
        let sooner = answer.is_some_and(|every| listener.interval().is_none_or(|now| every < now));
        listener.answer = answer;
        if sooner {
            self.hurry(now, node);
        }
    }

    /// Makes a heartbeat to `node` due as soon as spacing allows, if it is a recipient.
    pub(crate) fn hurry(&mut self, now: Instant, node: NodeId) {
        let Some(listener) = self.listeners.get_mut(&node) else { return };
        let due = listener.spoken_at.map_or(now, |at| now.max(at + self.spacing));
        self.due.remove(&(listener.due, node));
        listener.due = due;
        self.due.insert((due, node));
    }

    /// Lets the next urgent heartbeat go out at once, however recent the last one was.
    pub(crate) fn forget_spacing(&mut self) {
        self.listeners.iter_mut().for_each(|(_, listener)| listener.spoken_at = None);
    }

    /// When the next heartbeat is due.
    pub(crate) fn next(&self) -> Option<Instant> {
        self.due.first().map(|(at, _)| *at)
    }

    /// The heartbeats that are due now. Peers that are only answered and are no longer `up` are forgotten.
    pub(crate) fn take_due(&mut self, now: Instant, up: impl Fn(NodeId) -> bool) -> Vec<Turn> {
        let mut turns = Vec::new();
        if self.next().is_none_or(|at| at > now) {
            return turns;
        }
        for (node, _) in &self.wishes {
            let listener = self.listeners.get_mut(node);
            if let Some(listener) = listener.filter(|one| one.is_nearly_due(now, self.spacing)) {
                self.due.remove(&(listener.due, *node));
                listener.due = now;
                self.due.insert((now, *node));
            }
        }
        let is_spaced =
            |node| self.listeners.get(&node).is_some_and(|one| one.is_spaced(now, self.spacing));
        let together = self.due.iter().copied().take_while(|(at, _)| *at <= now + TOGETHER);
        let together = together.filter(|(at, node)| *at <= now || is_spaced(*node));
        for (at, to) in together.collect::<Vec<_>>() {
            self.due.remove(&(at, to));
            let Some(listener) = self.listeners.get_mut(&to) else { continue };
            let before = listener.spoken_at;
            if listener.wish.is_none() && !up(to) {
                self.listeners.remove(&to);
                continue;
            }
            let wanted = listener.wish;
            let Some(every) = listener.interval() else {
                self.listeners.remove(&to);
                turns.push(Turn { to, every: Duration::ZERO, wanted, before });
                continue;
            };
            listener.spoken_at = Some(now);
            listener.due = now + every;
            self.due.insert((listener.due, to));
            turns.push(Turn { to, every, wanted, before });
        }
        turns
    }
}

fn wish_for(wishes: &[(NodeId, Duration)], node: NodeId) -> Option<Duration> {
    let place = wishes.binary_search_by_key(&node, |(node, _)| *node).ok()?;
    Some(wishes[place].1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HALF: Duration = Duration::from_millis(500);
    const SPACING: Duration = Duration::from_millis(15);

    fn at(ms: u64) -> Instant {
        Instant(ms * 1_000_000)
    }

    fn due(audience: &mut Audience, ms: u64) -> Vec<(u64, bool)> {
        let turns = audience.take_due(at(ms), |_| true);
        turns.into_iter().map(|turn| (turn.to.0, turn.wanted.is_some())).collect()
    }

    #[test]
    fn speaks_at_once_then_at_the_interval_and_gives_a_last_word() {
        let mut audience = Audience::new(SPACING);
        audience.wish(at(0), [(NodeId(1), HALF)].into());
        assert_eq!(due(&mut audience, 0), [(1, true)]);
        assert_eq!(due(&mut audience, 499), []);
        assert_eq!(due(&mut audience, 500), [(1, true)]);
        audience.wish(at(600), Vec::new());
        assert_eq!(due(&mut audience, 600), [(1, false)]);
        assert_eq!(audience.next(), None);
    }

    #[test]
    fn answers_as_often_as_it_is_spoken_to_while_that_is_wanted() {
        let mut audience = Audience::new(SPACING);
        audience.heard(at(0), NodeId(2), Some(HALF));
        assert_eq!(due(&mut audience, 0), [(2, false)]);
        audience.heard(at(100), NodeId(2), Some(HALF * 4));
        assert_eq!(due(&mut audience, 500), [(2, false)]);
        assert_eq!(due(&mut audience, 2000), []);
        assert_eq!(due(&mut audience, 2500), [(2, false)]);
        audience.heard(at(2600), NodeId(2), None);
        assert_eq!(due(&mut audience, 4500), [(2, false)]);
        assert_eq!(audience.next(), None);
    }

    #[test]
    fn who_is_only_answered_is_forgotten_when_it_is_silent() {
        let mut audience = Audience::new(SPACING);
        audience.heard(at(0), NodeId(2), Some(HALF));
        assert!(audience.take_due(at(0), |_| false).is_empty());
        assert_eq!(audience.next(), None);
    }

    /// Two mutual subscribers slow down again when both ask for it. Each requests its own subscription's interval, not
    /// the one at which it happens to send.
    #[test]
    fn a_pair_slows_down_again() {
        let mut audience = Audience::new(SPACING);
        audience.wish(at(0), [(NodeId(1), HALF * 4)].into());
        audience.heard(at(0), NodeId(1), Some(HALF));
        let turn = audience.take_due(at(0), |_| true)[0];
        assert_eq!((turn.every, turn.wanted), (HALF, Some(HALF * 4)));
        audience.heard(at(1), NodeId(1), Some(HALF * 4));
        assert_eq!(audience.take_due(at(500), |_| true)[0].every, HALF * 4);
    }

    #[test]
    fn those_whose_times_are_near_are_spoken_to_together() {
        let mut audience = Audience::new(SPACING);
        audience.wish(at(0), [(NodeId(1), HALF)].into());
        assert_eq!(due(&mut audience, 0), [(1, true)]);
        audience.wish(at(100), [(NodeId(1), HALF), (NodeId(2), HALF)].into());
        assert_eq!(due(&mut audience, 100), [(2, true)]);
        assert_eq!(due(&mut audience, 500), [(1, true), (2, true)]);
        audience.hurry(at(510), NodeId(1));
        assert_eq!(due(&mut audience, 515), [(1, true)], "not so soon after the last time");
        assert_eq!(due(&mut audience, 1000), [(1, true), (2, true)]);
    }

    #[test]
    fn urgent_news_keeps_the_spacing() {
        let mut audience = Audience::new(SPACING);
        audience.wish(at(0), [(NodeId(1), HALF)].into());
        assert_eq!(due(&mut audience, 0), [(1, true)]);
        audience.hurry(at(5), NodeId(1));
        assert_eq!(audience.next(), Some(at(15)));
        audience.forget_spacing();
        audience.hurry(at(5), NodeId(1));
        assert_eq!(audience.next(), Some(at(5)));
    }
}
