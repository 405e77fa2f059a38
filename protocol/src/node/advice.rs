//! What the estimator of a link advises its senders, and how they follow it.
//!
//! A sender does not hear the other senders, so it cannot know the common order.
//! The issuers do: all who wait tell them. The one that estimates the link's capacity, its *lead*,
//! tells each sender which of its VMs have a share, which come next, and where room is likely.
//! Advice is about what to begin; the right to send is in the tables of all issuers alone.

use alloc::vec::Vec;
use core::time::Duration;

use super::{Node, division::targets_of, schedule::to_reserve};
use crate::{
    allocation::Share,
    effects::Effects,
    ids::{LinkId, NodeId, VmId, mixed},
    membership::Liveness,
    message::{Advice, Room, Stage},
    order::{Contender, common_order},
    sorted::Map,
    time::Instant,
    tokens::{Entry, slices},
};

/// How long advice is followed. Longer than an issuer's death goes unnoticed, and than the interval
/// of those who wait.
const FOLLOWED_FOR: Duration = Duration::from_secs(6);
/// A node that is heard, but has echoed nothing for so many of the rarest intervals, counts as not hearing this one.
const DEAF_AFTER: u32 = 3;
/// Rooms told to each sender.
const ROOMS: usize = 4;

/// Advice as it was heard.
#[derive(Debug, Clone, Hash)]
pub(crate) struct Advised {
    heard_at: Instant,
    advice: Advice,
}

/// What a lead has to say to one sender, but for the rooms.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Turns {
    shares: Vec<(VmId, u16, u16)>,
    ahead: Vec<VmId>,
    first_waiting: Option<VmId>,
}

impl Node {
    /// The node that estimates a link and advises its senders, as far as this one knows. For a sender it is none that does not
    /// hear it.
    pub(super) fn lead(&self, now: Instant, link: LinkId) -> Option<NodeId> {
        let sends = self.holders.contains_key(&link);
        let leads = |node: &NodeId| match self.membership.up_peer(now, *node) {
            Some(peer) => {
                !sends || now.since(peer.echoed_at()) <= self.config.distant_heartbeat * DEAF_AFTER
            }
            None => *node == self.me,
        };
        slices::issuer_of(link, 0, self.stewards.issuers(link).iter().copied().filter(leads))
    }

    pub(super) fn take_advice(&mut self, now: Instant, advice: Advice) {
        let link = advice.link;
        self.news |= self.advised.get(&link).is_none_or(|before| before.advice != advice);
        self.advised.insert(link, Advised { heard_at: now, advice });
    }

    fn advice(&self, now: Instant, link: LinkId) -> Option<&Advice> {
        let heard = self.advised.get(&link)?;
        (now.since(heard.heard_at) <= FOLLOWED_FOR).then_some(&heard.advice)
    }

    /// Whether a VM of this host has a share of a link, or comes next.
    pub(super) fn is_advised(&self, now: Instant, link: LinkId) -> bool {
        self.advice(now, link)
            .is_some_and(|advice| !advice.shares.is_empty() || !advice.ahead.is_empty())
    }

    /// The first VM of a link's order that does not move yet, if it is known to be one of this host.
    pub(crate) fn advised_first(&self, now: Instant, link: LinkId) -> Option<VmId> {
        self.advice(now, link)?.first_waiting
    }

    /// Hosts of a link that are likely to have room, with their free memory.
    pub(super) fn advised_rooms(&self, now: Instant, link: LinkId) -> &[Room] {
        self.advice(now, link).map_or(&[], |advice| &advice.rooms)
    }

    /// Own moves: asks for room and starts as advised.
    pub(super) fn follow_advice(&mut self, now: Instant, fx: &mut Effects) {
        self.tell_stuck(now, fx);
        let links: Vec<LinkId> = self.holders.keys().copied().collect();
        for link in links {
            let Some(advice) = self.advice(now, link) else { continue };
            if self.departures.is_empty() && advice.shares.is_empty() && advice.ahead.is_empty() {
                continue;
            }
            let advice = advice.clone();
            let capacity = self.usable(link);
            let targets = self.own_targets(now);
            let bytes = self.bytes_left(now, targets.as_deref());
            let heads = self.heads(now, targets.as_deref().unwrap_or_default());
            let heads = heads.into_iter().filter(|vm| vm.link == link);
            let source = self.source(now, self.me, bytes, None);
            let own = heads.map(|vm| self.contender(&source, vm));
            let order =
                common_order(self.config.tuning(), capacity, bytes, own.collect(), usize::MAX);
            let known = |vm: &VmId| order.iter().any(|one| one.vm.vm == *vm);
            let next = advice.shares.iter().map(|(vm, ..)| *vm).chain(advice.ahead);
            let needed: Vec<VmId> = next.filter(known).collect();
            self.reserve_all(now, link, &order, &needed, advice.first_waiting, fx);
            for contender in &order {
                let share = advice.shares.iter().find(|(vm, ..)| *vm == contender.vm.vm);
                let (tokens, soon) = share.map_or((0, 0), |(_, tokens, soon)| (*tokens, *soon));
                self.start(now, contender, tokens, soon, fx);
                // What comes before it on other hosts is not known here.
                self.weigh(contender, tokens, false, fx);
            }
        }
    }

    /// Notes what each sender is to be advised, now that the link has been divided so. Senders for
    /// whom that is another hear of it at once, if it is this node that advises them.
    pub(super) fn note_division(
        &mut self,
        now: Instant,
        link: LinkId,
        order: &[Contender],
        shares: &[Share],
    ) {
        if self.lead(now, link) == Some(self.me) {
            self.tell_division(now, link, &targets_of(shares));
        } else {
            self.leads_no_more(now, link);
            if !self.has_strays(now, link) {
                return;
            }
        }
        let mut turns: Map<NodeId, Turns> = Map::new();
        let waits = |vm: VmId| order.iter().any(|one| one.vm.vm == vm && one.waits());
        for share in shares {
            // Who is under way does not start: what it will have soon is no news to its host.
            let soon = if waits(share.vm) { share.soon } else { 0 };
            let turn = turns.entry(share.source).or_default();
            turn.shares.push((share.vm, share.tokens, soon));
        }
        let has_share = |one: &&Contender| shares.iter().any(|share| share.vm == one.vm.vm);
        for next in to_reserve(self.config.tuning(), order, shares).filter(|one| !has_share(one)) {
            turns.entry(next.source).or_default().ahead.push(next.vm.vm);
        }
        if let Some(first) = order.iter().find(|one| one.waits()) {
            turns.entry(first.source).or_default().first_waiting = Some(first.vm.vm);
        }
        turns.retain(|sender, _| self.is_led(now, link, *sender));
        let before = self.turns.insert(link, turns).unwrap_or_default();
        let now_said = &self.turns[&link];
        let other = |node: &&NodeId| before.get(*node) != now_said.get(*node);
        let concerned: Vec<NodeId> =
            before.keys().chain(now_said.keys()).filter(other).copied().collect();
        for node in concerned {
            self.audience.hurry(now, node);
        }
    }

    /// Senders whose entry in a table has become another hear of it at once.
    pub(super) fn hurry_granted(&mut self, now: Instant, before: &[Entry], link: LinkId) {
        let Some(issuer) = self.issuers.get(&link) else { return };
        let after = &issuer.table().entries;
        let same = |left: &Entry, right: &Entry| {
            (left.sender, left.tokens, left.incarnation)
                == (right.sender, right.tokens, right.incarnation)
        };
        let new = after.iter().filter(|one| !before.iter().any(|other| same(one, other)));
        let gone =
            before.iter().filter(|one| !after.iter().any(|other| other.sender == one.sender));
        for sender in new.chain(gone).map(|entry| entry.sender) {
            self.audience.hurry(now, sender);
        }
    }

    /// What this node advises one sender.
    pub(super) fn advice_for(&self, now: Instant, to: NodeId) -> Vec<Advice> {
        let mut all = Vec::new();
        let Some(site) = self.directory.site_of(to) else { return all };
        for (link, turns) in &self.turns {
            let leads_away = self.directory.link(*link).is_some_and(|entry| entry.from == site);
            let leaves = self.evacuations.empties(to, site);
            let is_concerned = leaves || turns.contains_key(&to);
            if !leads_away || !is_concerned || !self.is_led(now, *link, to) {
                continue;
            }
            let turns = turns.get(&to).cloned().unwrap_or_default();
            all.push(Advice {
                link: *link,
                shares: turns.shares,
                ahead: turns.ahead,
                first_waiting: turns.first_waiting,
                rooms: self.rooms_for(now, to, *link),
                left: 0,
            });
        }
        all
    }

    /// Hosts at a link's end that have room for the first VM of a sender that waits: for each sender
    /// others, so that not all ask the same host; for one with VMs that find none the one with the most room, too.
    fn rooms_for(&self, now: Instant, to: NodeId, link: LinkId) -> Vec<Room> {
        let queue = self.membership.peer(to).map(|peer| &peer.heartbeat.queue);
        let heads = queue.into_iter().flat_map(|queue| &queue.head);
        let mut waiting = heads.filter(|vm| vm.stage == Stage::Queued).map(|vm| vm.bytes);
        let finds_none = queue.is_some_and(|queue| queue.stuck > 0);
        let needed = waiting.next().unwrap_or(0);
        // Only hosts to which its VMs may go.
        let site = self.directory.site_of(to);
        let mut sites = site.and_then(|site| self.destinations_of(to, site)).unwrap_or_default();
        let ends = self.directory.link(link).map_or(&[][..], |entry| &entry.to);
        sites.retain(|site| ends.contains(site));
        let heard = sites.iter().filter_map(|site| self.rooms.get(site)).flatten();
        let heard = heard.filter_map(|(node, free)| Some((*node, (*free)?)));
        let own = Some(self.host_report()).filter(|host| host.takes_arrivals);
        let own =
            own.filter(|_| sites.contains(&self.site)).map(|host| (self.me, host.memory_free));
        let is_alive = |node: NodeId| self.membership.liveness(now, node) == Liveness::Alive;
        // The first ones by rank, best first.
        let mut rooms: Vec<(u64, Room)> = Vec::with_capacity(ROOMS + 1);
        let mut largest: Option<Room> = None;
        for (node, memory_free) in heard.chain(own).filter(|(_, free)| *free > needed + needed / 50)
        {
            let rank = mixed(to.0, node.0);
            let place = rooms.partition_point(|(better, _)| *better > rank);
            if place < ROOMS && is_alive(node) {
                rooms.insert(place, (rank, Room { node, memory_free }));
                rooms.truncate(ROOMS);
            }
            let is_larger = largest.as_ref().is_none_or(|room| room.memory_free < memory_free);
            if finds_none && is_larger && is_alive(node) {
                largest = Some(Room { node, memory_free });
            }
        }
        let rooms: Vec<Room> = rooms.into_iter().map(|(_, room)| room).collect();
        let largest = largest.filter(|room| rooms.iter().all(|one| one.node != room.node));
        largest.into_iter().chain(rooms).take(ROOMS).collect()
    }
}
