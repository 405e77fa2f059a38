//! As a link's coordinator: sends each sender its assignment, the VMs that have a share and those that come next.

use alloc::vec::Vec;
use core::ops::Deref;

use super::{Bandwidth, State, allocations::targets_of, order::to_reserve};
use crate::{
    allocation::Share,
    effects::{Effects, Event},
    ids::{LinkId, NodeId, VmId, mixed},
    membership::Liveness,
    message::{Advice, Room, Stage},
    order::Contender,
    sorted::Map,
    time::Instant,
};

/// Hosts with free memory that are suggested to each sender.
const ROOMS: usize = 4;

/// A sender's assignment, without the suggested hosts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Turns {
    shares: Vec<(VmId, u16, u16)>,
    ahead: Vec<VmId>,
    first_waiting: Option<VmId>,
}

impl<S: Deref<Target = State>> Bandwidth<'_, S> {
    pub(crate) fn assignments_for(&self, now: Instant, to: NodeId) -> Vec<Advice> {
        let mut all = Vec::new();
        let Some(site) = self.local.directory.site_of(to) else { return all };
        for (link, turns) in &self.state.turns {
            let leads_away =
                self.local.directory.link(*link).is_some_and(|entry| entry.from == site);
            let leaves = self.requests.evacuations().covering(to, site).next().is_some();
            let is_concerned = leaves || turns.contains_key(&to);
            if !leads_away || !is_concerned || !self.serves(now, *link, to) {
                continue;
            }
            let turns = turns.get(&to).cloned().unwrap_or_default();
            all.push(Advice {
                link: *link,
                shares: turns.shares,
                ahead: turns.ahead,
                first_waiting: turns.first_waiting,
                rooms: self.hosts_for(now, to, *link),
                left: 0,
            });
        }
        all
    }

    /// Hosts with memory for a sender's next VM, different ones for each sender. A sender with blocked VMs also gets
    /// the emptiest.
    fn hosts_for(&self, now: Instant, to: NodeId, link: LinkId) -> Vec<Room> {
        let queue = self.cluster.membership().peer(to).map(|peer| &peer.heartbeat.queue);
        let heads = queue.into_iter().flat_map(|queue| &queue.head);
        let mut waiting = heads.filter(|vm| vm.stage == Stage::Queued).map(|vm| vm.bytes);
        let finds_none = queue.is_some_and(|queue| queue.stuck > 0);
        let needed = waiting.next().unwrap_or(0);
        // Only hosts to which its VMs may go.
        let site = self.local.directory.site_of(to);
        let mut sites =
            site.and_then(|site| self.requests.destinations_of(to, site)).unwrap_or_default();
        let ends = self.local.directory.link(link).map_or(&[][..], |entry| &entry.to);
        sites.retain(|site| ends.contains(site));
        let heard = sites.iter().filter_map(|site| self.cluster.rooms().get(site)).flatten();
        let heard = heard.filter_map(|(node, free)| Some((*node, (*free)?)));
        let own = Some(self.host.report(self.requests.is_drained(), self.reserved))
            .filter(|host| host.takes_arrivals);
        let own = own
            .filter(|_| sites.contains(&self.local.site))
            .map(|host| (self.local.me, host.memory_free));
        let is_alive =
            |node: NodeId| self.cluster.membership().liveness(now, node) == Liveness::Alive;
        // The first ones by rank, best first.
        let mut rooms: Vec<(u64, Room)> = Vec::with_capacity(ROOMS + 1);
        let mut largest: Option<Room> = None;
        for (node, memory_free) in
            heard.chain(own).filter(|(_, free)| *free > needed.saturating_add(needed / 50))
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

impl Bandwidth<'_, &mut State> {
    /// Derives each sender's assignment from an allocation. Senders whose assignment has changed get it at once.
    pub(super) fn assign(
        &mut self,
        now: Instant,
        link: LinkId,
        order: &[Contender],
        shares: &[Share],
        fx: &mut Effects,
    ) {
        if self.cluster.coordinator(now, link) == Some(self.local.me) {
            self.share_allocation(link, &targets_of(shares), fx);
        } else {
            self.stop_coordinating(now, link);
            if !self.has_cut_off_senders(now, link) {
                return;
            }
        }
        let mut turns: Map<NodeId, Turns> = Map::new();
        let waits = |vm: VmId| order.iter().any(|one| one.vm.vm == vm && one.waits());
        for share in shares {
            // The upcoming share only decides a start, so it does not matter for a running migration.
            let soon = if waits(share.vm) { share.soon } else { 0 };
            let turn = turns.entry(share.source).or_default();
            turn.shares.push((share.vm, share.tokens, soon));
        }
        let has_share = |one: &&Contender| shares.iter().any(|share| share.vm == one.vm.vm);
        for next in
            to_reserve(self.local.config.tuning(), order, shares).filter(|one| !has_share(one))
        {
            turns.entry(next.source).or_default().ahead.push(next.vm.vm);
        }
        if let Some(first) = order.iter().find(|one| one.waits()) {
            turns.entry(first.source).or_default().first_waiting = Some(first.vm.vm);
        }
        turns.retain(|sender, _| self.serves(now, link, *sender));
        let before = self.state.turns.insert(link, turns).unwrap_or_default();
        let now_said = &self.state.turns[&link];
        let other = |node: &&NodeId| before.get(*node) != now_said.get(*node);
        let concerned: Vec<NodeId> =
            before.keys().chain(now_said.keys()).filter(other).copied().collect();
        for node in concerned {
            fx.emit(Event::Hurry(node));
        }
    }
}
