//! One node's right to issue tokens of one link, and what it does with it.
//!
//! Invariants:
//! - *own slices only*: a table never grants more than the tokens of the slices that this node may
//!   issue, and raises nobody beyond what all that may still be out leaves of them;
//! - *no slice has two issuers* while the receiving nodes hear each other: a slice is issued only
//!   after every lease that a former issuer can have given must have run out, and only while every
//!   receiving node that is up has lately echoed this life of ours, so that none of them can have
//!   declared us dead and taken over. Every slice waits anew when one may have: when a node that we
//!   hear has not echoed us for too long (it is deaf to us), when a node that we counted as dead is
//!   heard again in the same life (it may have counted us as dead), and when this daemon stood still
//!   for so long. Whoever took over gives a slice back only when it hears us, and its leases run on
//!   after that. A node that is silent and stays so is no reason to wait, but for one time: until all others have
//!   echoed a node that was started, one that it does not hear may go on for `dead_after` on what its former life
//!   echoed.
//!
//! Why the echo settles it: a peer that echoed our heartbeat sent at time t declares us dead no
//! earlier than t + `dead_after`, and waits one lease more before it issues. What we issue before
//! t + `dead_after` has run out by then.

use alloc::vec::Vec;
use core::time::Duration;

use super::{Acceptance, Entry, Table, ledger::Ledger, slices};
use crate::{
    ids::{Incarnation, LinkId, NodeId, mixed},
    membership::{Liveness, Membership},
    planted::{Bug, Planted},
    sorted::Set,
    time::Instant,
};

/// A pause between two looks after which this daemon counts as one that stood still: it looks twice a second at
/// least.
const STOOD_STILL: Duration = Duration::from_secs(1);

/// How far this node is with a slice that falls to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Claim {
    /// It fell to us then; former leases may still run.
    Waiting(Instant),
    /// It is ours to issue.
    Issued,
}

/// How far this node is with each slice; `None` where it falls to another.
type Claims = [Option<Claim>; slices::SLICES as usize];

/// What a sender is to have of the whole link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Target {
    /// The sender.
    pub sender: NodeId,
    /// Tokens of the whole link.
    pub tokens: u16,
}

/// What all grants together must not exceed, including those that are being revoked.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Bound {
    Link,
    /// The sum of the targets.
    Targets,
}

/// The issuer's state for one link.
#[derive(Debug, Clone, Hash)]
pub struct Issuer {
    link: LinkId,
    wait: Duration,
    claims: Claims,
    /// The slices whose claim is that they are issued, one bit each.
    issued: u64,
    /// The receiving nodes that were up when we last looked, and the slices that fall to us among them.
    fallen: (Vec<NodeId>, u64),
    /// When we last looked, and until when no receiving node that was up then can have taken over.
    looked: (Instant, Option<Instant>),
    /// Until when a receiving node that knows nothing of this life may issue on what our former one echoed.
    others_until: Option<Instant>,
    /// Whether hosts outside the list of receivers may have issued.
    among_successors: bool,
    /// Hosts that issue by their own member lists, whether or not this one lists or hears them.
    announced: Vec<NodeId>,
    ledger: Ledger,
    table: Table,
    planted: Planted,
}

impl Issuer {
    /// Of a node that has just started: it issues nothing until it has waited. `wait` is the lease
    /// with its drift allowance.
    pub fn new(link: LinkId, wait: Duration) -> Self {
        let table = Table { link, version: 0, slices: 0, entries: Vec::new() };
        let (claims, ledger) = ([None; slices::SLICES as usize], Ledger::default());
        let (fallen, planted) = ((Vec::new(), 0), Planted::default());
        let looked = (Instant::default(), None);
        Self {
            link,
            wait,
            claims,
            issued: 0,
            fallen,
            looked,
            others_until: None,
            among_successors: false,
            announced: Vec::new(),
            ledger,
            table,
            planted,
        }
    }

    /// For a link on which a host that this one does not list yet may have taken over. The issuer then listens for
    /// `dead_after` when it starts, and waits anew after it was frozen for that long, whoever has echoed it.
    #[must_use]
    pub fn among_successors(self) -> Self {
        Self { among_successors: true, ..self }
    }

    /// Numbers its tables above `version`, the last of this daemon's earlier term as a successor.
    #[must_use]
    pub fn after_version(mut self, version: u64) -> Self {
        self.table.version = version;
        self
    }

    /// The same with what is planted in its node.
    pub(crate) fn with(self, planted: Planted) -> Self {
        Self { planted, ..self }
    }

    /// From the next [`Self::update_claims`] on, leaves these hosts their slices as if they were up.
    pub(crate) fn share_with(&mut self, announced: Vec<NodeId>) {
        self.announced = announced;
    }

    /// The table as last made; version 0 means that there is none yet.
    pub fn table(&self) -> &Table {
        &self.table
    }

    /// Tokens that this node may issue now.
    pub fn tokens(&self) -> u16 {
        slices::tokens_in(self.mask())
    }

    /// The slices that this node may issue now, one bit each.
    pub fn mask(&self) -> u64 {
        self.issued
    }

    /// Takes note of what a sender goes by.
    pub fn accepted(&mut self, sender: NodeId, me: (NodeId, Incarnation), accepted: &Acceptance) {
        let of_this_life = accepted.incarnation == me.1 || self.planted.is(Bug::FormerLifeAnswered);
        if accepted.issuer == me.0 && of_this_life && accepted.link == self.link {
            self.ledger.confirm(sender, accepted.version, &accepted.handed);
        }
    }

    /// Sees which slices fall to this node, given the receiving nodes, and which may be issued.
    pub fn update_claims(
        &mut self,
        now: Instant,
        me: NodeId,
        receivers: &[NodeId],
        membership: &Membership,
    ) {
        let (looked_at, before) = self.looked;
        let mut up: Vec<NodeId> = Vec::with_capacity(receivers.len());
        // When the last of those that are up first echoed us; `None` while one has not.
        let mut heard_by_all = Some(Instant::default());
        let mut vouched: Option<Instant> = None;
        let mut may_have_taken_over = false;
        for node in receivers.iter().copied() {
            if node == me {
                up.push(node);
                continue;
            }
            let Some(peer) = membership.peer(node) else { continue };
            let liveness = peer.liveness(now);
            if !matches!(liveness, Liveness::Alive | Liveness::Suspected) {
                continue;
            }
            up.push(node);
            heard_by_all = heard_by_all.zip(peer.echoed_since).map(|(all, one)| all.max(one));
            let until = membership.vouched_by(peer);
            vouched = Some(vouched.map_or(until, |earliest| earliest.min(until)));
            let deaf = liveness == Liveness::Alive && now >= until;
            let back = peer.revived && peer.alive_since > looked_at;
            may_have_taken_over |= deaf || back;
        }
        // An issuer that this one did not know of may not know of it either, and be granting the same slices.
        let mut has_met_another = false;
        for node in &self.announced {
            if !up.contains(node) {
                up.push(*node);
                has_met_another |= !self.fallen.0.contains(node) && self.table.entries.is_empty();
            }
        }
        self.looked = (now, vouched);
        let stood_still =
            now.since(looked_at) > STOOD_STILL && before.is_some_and(|until| now >= until);
        let was_absent = self.among_successors && now.since(looked_at) > membership.dead_after();
        let lapsed = stood_still || may_have_taken_over || was_absent || has_met_another;
        if lapsed && !self.planted.is(Bug::TakenOverAtOnce) {
            self.claims.iter_mut().flatten().for_each(|claim| *claim = Claim::Waiting(now));
        }
        let starts = self.fallen.0.is_empty();
        if starts || was_absent || has_met_another {
            self.others_until = Some(now + membership.dead_after());
        }
        let knows_us = |node: &NodeId| {
            *node == me || membership.peer(*node).is_some_and(|peer| peer.echoed_since.is_some())
        };
        let all_know_us =
            !self.among_successors && receivers.iter().chain(&self.announced).all(knows_us);
        self.others_until =
            self.others_until.filter(|until| !all_know_us && now < *until + self.wait);
        let at_once = self.planted.is(Bug::TakenOverAtOnce) && !starts
            || self.planted.is(Bug::RestartedGrantsAtOnce) && starts;
        let begin = if at_once { Claim::Issued } else { Claim::Waiting(now) };
        let others_are_up = self.fallen.0 != up;
        if others_are_up {
            let ours = |slice| slices::issuer_of(self.link, slice, up.iter().copied()) == Some(me);
            let mask = (0..slices::SLICES).filter(|slice| ours(*slice));
            self.fallen = (up.clone(), mask.fold(0, |mask, slice| mask | 1 << slice));
        }
        if !others_are_up && !lapsed && self.issued == self.fallen.1 {
            // Whatever falls to this node is issued already.
            return;
        }
        self.issued = 0;
        for (slice, claim) in self.claims.iter_mut().enumerate() {
            if self.fallen.1 & (1 << slice) == 0 {
                *claim = None;
                continue;
            }
            let claim = claim.get_or_insert(begin);
            if let (Claim::Waiting(since), Some(heard)) = (*claim, heard_by_all)
                && now >= since.max(heard).max(self.others_until.unwrap_or_default()) + self.wait
            {
                *claim = Claim::Issued;
            }
            self.issued |= u64::from(*claim == Claim::Issued) << slice;
        }
    }

    /// Makes the table anew for the wanted division of the link, if this node may issue now.
    /// Returns whether anything in it changed that a sender waits for.
    ///
    /// `answers` gives, for a sender that is up, its life, the newest heartbeat heard of it, and
    /// when that was heard.
    pub fn issue(
        &mut self,
        now: Instant,
        me: NodeId,
        receivers: &[NodeId],
        membership: &Membership,
        targets: &[Target],
    ) -> bool {
        self.issue_within(now, me, receivers, membership, targets, Bound::Link)
    }

    /// As [`Self::issue`], with a `bound` on what is out while tokens change hands.
    pub(crate) fn issue_within(
        &mut self,
        now: Instant,
        me: NodeId,
        receivers: &[NodeId],
        membership: &Membership,
        targets: &[Target],
        bound: Bound,
    ) -> bool {
        self.ledger.expire(now);
        let heard = receivers
            .iter()
            .filter(|node| **node != me)
            .filter(|node| membership.is_up(now, **node) || self.planted.is(Bug::DeadIssuerAwaited))
            .all(|node| membership.fresh_echo(now, *node));
        if !heard {
            return false;
        }
        let own = self.tokens();
        if own == 0 && self.claims.iter().any(Option::is_some) {
            // All slices wait. What was granted before runs out by itself before anyone else may
            // issue them, and until then it is good: taking it back would only idle the link.
            return false;
        }
        let wanted = portions(self.mask(), targets);
        for target in targets {
            if let Some(peer) = membership.peer(target.sender) {
                self.ledger.lives(target.sender, peer.heartbeat.incarnation);
            }
        }
        if self.planted.is(Bug::FormerLifeForgotten) {
            let lives = membership.peers().map(|(node, peer)| (node, peer.heartbeat.incarnation));
            lives.for_each(|(sender, life)| self.ledger.lives(sender, life));
            self.ledger.forget_former();
        }
        let mut room = self.ledger.room(match bound {
            Bound::Link => own,
            Bound::Targets => wanted.iter().sum(),
        });
        let version = self.table.version + 1;
        let mut entries = Vec::with_capacity(targets.len());
        for (target, want) in targets.iter().zip(wanted) {
            let sender = target.sender;
            let Some(peer) = membership.peer(sender).filter(|_| membership.is_up(now, sender))
            else {
                continue;
            };
            let granted = self.ledger.granted(sender);
            // Overcommitted (slices were lost): nobody is renewed beyond what is ours, nor beyond what the last table said,
            // since others still use what they had before that.
            let life = peer.heartbeat.incarnation;
            let same = |entry: &&Entry| (entry.sender, entry.incarnation) == (sender, life);
            let last = self.table.entries.iter().find(same).map_or(0, |entry| entry.tokens);
            let left = own.saturating_sub(entries.iter().map(|entry: &Entry| entry.tokens).sum());
            let tokens = want.min(room.most(sender, granted).max(granted.min(last))).min(left);
            if tokens == 0 {
                continue;
            }
            room.grant(sender, granted, tokens.max(granted));
            entries.push(Entry {
                sender,
                incarnation: life,
                answering: peer.heartbeat.number,
                tokens,
            });
        }
        let mask = self.mask();
        if self.table.slices == mask && self.table.entries == entries {
            return false;
        }
        let moved = self.table.slices != mask || !same_rights(&self.table.entries, &entries);
        for entry in &entries {
            if let Some(peer) = membership.peer(entry.sender) {
                let expires = peer.heard_at + self.wait;
                self.ledger.grant(entry.sender, version, entry.tokens, expires);
            }
        }
        if self.planted.is(Bug::LoweredGivenOn) {
            targets.iter().for_each(|one| self.ledger.confirm(one.sender, version, &[]));
        }
        self.table = Table { link: self.link, version, slices: mask, entries };
        moved
    }

    /// What this issuer's book says that a sender may be using.
    pub fn out(&self, sender: NodeId) -> u16 {
        self.ledger.out(sender)
    }

    /// When a wait or a grant ends, if one does.
    pub fn next_change(&self) -> Option<Instant> {
        let waits = self.claims.iter().flatten().filter_map(|claim| match claim {
            Claim::Waiting(since) => Some(*since + self.wait),
            Claim::Issued => None,
        });
        waits.chain(self.ledger.next_expiry()).min()
    }
}

/// Whether two tables give everyone the same. Their order says nothing to a sender.
fn same_rights(left: &[Entry], right: &[Entry]) -> bool {
    let rights = |entries: &[Entry]| {
        let each = entries.iter().map(|one| (one.sender, one.incarnation, one.tokens));
        each.collect::<Set<_>>()
    };
    left.len() == right.len() && rights(left) == rights(right)
}

/// The tokens of the `slices` whose bits are set, divided as `targets` divide the link, whole tokens only: what each of
/// them gets.
///
/// Each slice rounds what a sender has of the link up to its end, and takes off what it had up to its beginning: so those
/// of all slices add up to what was asked, whoever issues them. To round down everywhere would lose a tenth of a link that
/// many share. For each sender it is other slices that give the whole token, and what that leaves goes to the first.
fn portions(slices: u64, targets: &[Target]) -> Vec<u16> {
    const WHOLE: u32 = crate::units::LINK_TOKENS as u32;
    let asked: u32 = targets.iter().map(|target| u32::from(target.tokens)).sum();
    let portion = |tokens: u32, ahead: u32| {
        let up_to = |slice: u16| {
            let part = tokens * u32::from(slice * slices::SLICE_TOKENS) + ahead;
            // To divide by what is always the same is much quicker.
            if asked <= WHOLE { part / WHOLE } else { part / asked }
        };
        let own = (0..slices::SLICES).filter(|slice| slices & (1 << slice) != 0);
        own.map(|slice| up_to(slice + 1) - up_to(slice)).sum::<u32>()
    };
    let mut left = portion(asked, 0);
    let whole = |tokens: u32| u16::try_from(tokens).unwrap_or(u16::MAX);
    let mut portions = alloc::vec![0; targets.len()];
    for (portion_of, Target { sender, tokens }) in portions.iter_mut().zip(targets).skip(1) {
        let ahead = mixed(0, sender.0) % u64::from(WHOLE);
        let tokens = portion((*tokens).into(), ahead as u32).min(left);
        left -= tokens;
        *portion_of = whole(tokens);
    }
    if let Some(first) = portions.first_mut() {
        *first = whole(left);
    }
    portions
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(sender: u64, tokens: u16) -> Target {
        Target { sender: NodeId(sender), tokens }
    }

    #[test]
    fn portions_never_exceed_what_is_owned_and_lose_nothing_to_rounding() {
        let targets = [target(1, 333), target(2, 333), target(3, 334)];
        let portions = portions(0b111_1111, &targets);
        assert_eq!(portions.iter().sum::<u16>(), 175);
    }

    /// Slices fall to eight issuers by a hash, so to some more than to others.
    #[test]
    fn what_issuers_round_adds_up_to_what_was_asked() {
        let issuer = |slice| slices::issuer_of(LinkId(7), slice, (101..=108).map(NodeId));
        let targets: Vec<Target> = (1..=18).map(|sender| target(sender, 53)).collect();
        let mut all = [0; 18];
        for one in (101..=108).map(NodeId) {
            let own = (0..slices::SLICES).filter(|slice| issuer(*slice) == Some(one));
            let own = own.fold(0, |mask, slice| mask | 1 << slice);
            for (sum, tokens) in all.iter_mut().zip(portions(own, &targets)) {
                *sum += tokens;
            }
        }
        assert_eq!(all.iter().sum::<u16>(), 18 * 53);
        assert!(all.iter().all(|tokens| tokens.abs_diff(53) <= 2), "{all:?}");
    }

    #[test]
    fn portions_of_a_partly_asked_link_leave_the_rest() {
        assert_eq!(portions(0xf_ffff, &[target(1, 500)]), [250]);
    }
}
