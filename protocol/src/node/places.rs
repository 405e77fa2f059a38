//! Where this host's VMs find room beside those of the others, where that is scarce.
//!
//! What has room set aside and has not begun to move counts among those that wait, and its room among what is free:
//! so the places stay the same whoever has asked already, and who comes first never finds its room taken by one that
//! only waits.

use alloc::vec::Vec;
use core::time::Duration;

use super::{
    Node,
    queue::{Rank, Target},
};
use crate::{
    arrivals::{memory_needed, with_overhead},
    departures::Departure,
    effects::Effects,
    ids::{NodeId, SiteId, VmId},
    membership::Peer,
    message::{InventoryVm, Stage, VmState},
    packing::{is_plenty, places},
    sorted::{Map, Set},
    time::Instant,
    vm::Vm,
};

/// Time in which all hosts to be emptied have heard of it, and say what they have to move.
const ALL_KNOW_AFTER: Duration = Duration::from_secs(5);

/// Where VMs stand when places are given away: by class, the smallest first.
pub(super) fn rank(vm: &Vm) -> Rank {
    (core::cmp::Reverse(vm.policy.priority), vm.bytes(), vm.id)
}

/// The place of each VM that has one.
pub(super) type Places = Map<VmId, NodeId>;

impl Node {
    /// Where this host's `waiting` VMs, and those that wait elsewhere, go so that as many as possible find room, and
    /// who comes first before the others. `None` where there is so much room that any host will do.
    pub(super) fn places(
        &self,
        now: Instant,
        targets: &[Target],
        waiting: &[&Vm],
    ) -> Option<Places> {
        let needed = waiting.iter().map(|vm| memory_needed(vm));
        let mut total = needed.clone().fold(0, u64::saturating_add);
        let mut largest = needed.max().unwrap_or(0);
        if self.all_know(now) {
            // What the others still have to send is at least what they ask for.
            let leaving = |(_, peer): &(NodeId, &Peer)| peer.heartbeat.queue.bytes > 0;
            for (node, peer) in self.membership.up(now).filter(leaving) {
                total = total.saturating_add(with_overhead(peer.heartbeat.queue.bytes));
                // Whoever waits for its place is not among the first that a host tells of.
                largest = largest.max(self.inventories.get(&node).map_or(0, |known| known.largest));
            }
            if is_plenty(total, largest, targets.iter().map(|target| target.free)) {
                return None;
            }
        }
        // In a large cluster nobody knows for whom else a host has set room aside: it does not count as free there.
        let reserved = if self.is_large() { Vec::new() } else { self.only_reserved(now) };
        let mut rooms: Vec<(NodeId, u64)> =
            targets.iter().map(|target| (target.node, target.free)).collect();
        for (to, vm) in &reserved {
            for (_, room) in rooms.iter_mut().filter(|(node, _)| node == to) {
                *room = room.saturating_add(memory_needed(vm));
            }
        }
        // A VM that is blocked wherever it fits must not keep a place from others.
        let has_a_host = |vm: &&Vm| {
            let usable = |(to, room): &(NodeId, u64)| {
                *room >= memory_needed(vm) && !self.eligibility.blocks(vm.id, *to)
            };
            rooms.iter().any(usable)
        };
        let mut vms: Vec<(Rank, u64)> = waiting
            .iter()
            .copied()
            .filter(has_a_host)
            .chain(self.waiting_elsewhere(now))
            .chain(reserved.into_iter().map(|(_, vm)| vm))
            .map(|vm| (rank(vm), memory_needed(vm)))
            .collect();
        vms.sort_unstable();
        vms.dedup();
        let vms: Vec<(VmId, u64)> =
            vms.into_iter().map(|((_, _, vm), needed)| (vm, needed)).collect();
        places(&vms, &rooms)
    }

    /// Gives up reservations of VMs that have no place beside those which come before them, before these find no room. One that
    /// has its place elsewhere keeps what it has, unless somebody who has a place there finds none.
    pub(super) fn yield_room(&mut self, now: Instant, fx: &mut Effects) {
        if self.is_large() || !self.departures.all().any(Departure::is_only_reserved) {
            return;
        }
        let targets = self.own_targets(now).unwrap_or_default();
        let waiting = self.waiting(now);
        let Some(places) = self.places(now, &targets, &waiting) else { return };
        let others = self.waiting_elsewhere(now);
        let in_need: Set<NodeId> = waiting
            .into_iter()
            .chain(others)
            .filter_map(|vm| Some((vm, *places.get(&vm.id)?)))
            .filter(|(vm, at)| {
                let target = targets.iter().find(|target| target.node == *at);
                target.is_some_and(|target| target.free < memory_needed(vm))
            })
            .filter(|(vm, at)| !self.eligibility.blocks(vm.id, *at))
            .map(|(_, at)| at)
            .collect();
        let kept_for = self.config.tuning().of(super::schedule::KEPT_FOR);
        let yields = |one: &&Departure| {
            let place = places.get(&one.id.vm);
            one.is_only_reserved()
                && memory_needed(&one.vm) > 0
                && place.is_none_or(|place| {
                    *place != one.to
                        && in_need.contains(&one.to)
                        && !self.eligibility.blocks(one.id.vm, *place)
                })
                && now.since(one.began_at) >= kept_for
        };
        let yielding: Vec<VmId> =
            self.departures.all().filter(yields).map(|one| one.id.vm).collect();
        for vm in yielding {
            self.give_room_back(now, vm, fx);
        }
    }

    /// Notes for each target what is set aside there and has not begun to move.
    pub(super) fn note_reserved(&self, now: Instant, targets: &mut [Target]) {
        for (to, vm) in self.only_reserved(now) {
            let needed = memory_needed(vm);
            let target = targets.iter_mut().find(|target| target.node == to);
            if let Some(target) = target {
                target.reserved = target.reserved.saturating_add(needed);
            }
        }
    }

    /// Whether a VM that finds no room now may find it once others that only have room set aside have yielded, or
    /// taken a place elsewhere.
    pub(super) fn gets_room(&self, now: Instant, targets: &[Target], vm: &Vm) -> bool {
        let yields = |target: &Target| {
            target.reserved > 0 && target.free.saturating_add(target.reserved) >= memory_needed(vm)
        };
        targets.iter().any(|target| yields(target) && !self.has_refused(now, vm, target.node))
    }

    /// VMs whose memory the free memory of a host lacks already, and that have not begun to move there: they have room
    /// set aside, or have just given it up. With the hosts.
    fn only_reserved(&self, now: Instant) -> Vec<(NodeId, &Vm)> {
        let arriving = self
            .membership
            .up(now)
            .flat_map(|(to, peer)| peer.heartbeat.arriving.iter().map(move |vm| (to, *vm)));
        // One whose attempt is over rests here, although its former destination may not have said so yet.
        let here = |vm: VmId| match self.departures.get(vm) {
            Some(one) => (!one.has_begun()).then_some(&one.vm),
            None => self.vms.get(&vm),
        };
        let found = |(to, vm)| Some((to, here(vm).or_else(|| self.reserved_elsewhere(now, vm))?));
        arriving.filter_map(found).collect()
    }

    /// The same of one VM of another host that goes to the same sites as those of this one.
    fn reserved_elsewhere(&self, now: Instant, vm: VmId) -> Option<&Vm> {
        let rests = |state| matches!(state, VmState::Queued | VmState::Reserved | VmState::Failed);
        self.inventories.iter().find_map(|(node, known)| {
            let one = known.vms().find(|one| one.vm.id == vm && rests(one.state))?;
            // What a host says of all its VMs may be older than that.
            let heads = &self.membership.up_peer(now, *node)?.heartbeat.queue.head;
            let moves = |stage| matches!(stage, Stage::Moving | Stage::Switching);
            let has_begun = heads.iter().any(|head| head.vm == vm && moves(head.stage));
            (!has_begun && self.leaves_to(*node, self.destinations().as_ref())).then_some(&one.vm)
        })
    }

    /// Whether every host that is emptied together with this one should know it by now.
    fn all_know(&self, now: Instant) -> bool {
        let covering = self.evacuations.covering(self.me, self.site);
        covering.map(|known| known.age(now)).min().is_some_and(|age| age >= ALL_KNOW_AFTER)
    }

    /// Whether the VMs of a host go to just these sites.
    fn leaves_to(&self, node: NodeId, sites: Option<&Vec<SiteId>>) -> bool {
        let site = self.directory.site_of(node);
        site.is_some_and(|site| self.destinations_of(node, site).as_ref() == sites)
    }

    /// VMs of other hosts that wait for room at the same sites as those of this host.
    pub(super) fn waiting_elsewhere(&self, now: Instant) -> impl Iterator<Item = &Vm> {
        let own = self.destinations();
        let heard = self.inventories.iter().filter(move |(node, _)| {
            self.membership.is_up(now, **node) && self.leaves_to(**node, own.as_ref())
        });
        let arriving: Set<VmId> = self
            .membership
            .up(now)
            .flat_map(|(_, peer)| peer.heartbeat.arriving.iter().copied())
            .collect();
        let waits = move |one: &&InventoryVm| {
            let goes = one.reasons.is_empty() && one.vm.obstacles.is_empty();
            // A host that has not heard of the evacuation says that its VMs rest.
            matches!(one.state, VmState::Queued | VmState::Resting)
                && goes
                && !arriving.contains(&one.vm.id)
        };
        heard.flat_map(|(_, known)| known.vms()).filter(waits).map(|one| &one.vm)
    }
}
