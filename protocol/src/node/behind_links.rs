//! Who gets the room behind the fastest of several links, where that is too little for all.
//!
//! Each VM would go by the link on which it is over first, and the first ones are small. Where these fill the room behind
//! the fast link, what is left goes by the slow one: with one large VM among it the end waits for that alone. So where that
//! saves much, room there is given to the largest first.
//!
//! Invariant: the same figures lead to the same rooms, whoever counts.

use alloc::vec::Vec;
use core::{cmp::Reverse, time::Duration};

use super::{
    Node,
    places::{Places, rank},
    queue::Target,
};
use crate::{
    arrivals::memory_needed,
    ids::{LinkId, NodeId, VmId},
    packing::is_plenty,
    sorted::{Map, Set},
    time::Instant,
    tuning::{Constant, Name},
    units::BytesPerSec,
    vm::Vm,
};

/// Part of the time that all take together which must be saved for the largest to have their choice, one of so many: small VMs
/// complete later for it.
pub(crate) const WORTH_SAVING: Constant<u32> = Name::WorthSaving.of(10);

/// A VM that wants room.
#[derive(Debug, Clone, Copy)]
struct Wanting {
    vm: VmId,
    /// Bytes on the wire.
    bytes: u64,
    /// Memory that it needs, bytes.
    needed: u64,
}

/// A host with room.
#[derive(Debug, Clone, Copy)]
struct Room {
    node: NodeId,
    link: LinkId,
    /// Bytes.
    free: u64,
    /// Its interface; zero if unknown.
    interface: BytesPerSec,
    /// Bytes that are on their way to it.
    inbound: u64,
}

/// A link, and the bytes that go by it.
#[derive(Debug, Clone, Copy)]
struct Way {
    rate: BytesPerSec,
    bytes: u64,
}

/// Gives each VM in turn the room where it would be over first, and of those behind one link the tightest. Returns also how
/// long all take.
fn choose(
    wanting: &[Wanting],
    mut rooms: Vec<Room>,
    mut ways: Map<LinkId, Way>,
) -> (Places, Duration) {
    let mut places = Places::new();
    let mut last = Duration::ZERO;
    for one in wanting {
        let over = |room: &Room| {
            let way = ways.get(&room.link)?;
            let by_link = way.rate.time_for(way.bytes.saturating_add(one.bytes));
            let rate = way.rate.limited_by([room.interface]);
            Some(by_link.max(rate.time_for(room.inbound.saturating_add(one.bytes))))
        };
        let open = rooms.iter_mut().filter(|room| room.free >= one.needed);
        let open = open.filter_map(|room| Some(((over(room)?, room.free, room.node), room)));
        let Some(((over, ..), room)) = open.min_by_key(|(merit, _)| *merit) else { continue };
        last = last.max(over);
        room.free -= one.needed;
        room.inbound = room.inbound.saturating_add(one.bytes);
        places.insert(one.vm, room.node);
        if let Some(way) = ways.get_mut(&room.link) {
            way.bytes = way.bytes.saturating_add(one.bytes);
        }
    }
    (places, last)
}

impl Node {
    /// Chooses anew, once for each division of the links: all VMs are looked at.
    pub(super) fn choose_behind_links(&mut self, now: Instant) {
        if self.holders.len() > 1 {
            self.behind_links = self.places_behind_links(now).unwrap_or_default();
        }
    }

    /// Where this host's VMs that wait, and those that wait elsewhere, had best go if the room behind the fastest link is too
    /// little for all of them.
    fn places_behind_links(&self, now: Instant) -> Option<Places> {
        let targets = self.own_targets(now)?;
        let links: Set<LinkId> = targets.iter().map(|target| target.link).collect();
        let waiting = self.waiting(now);
        if links.len() < 2 || waiting.is_empty() {
            return None;
        }
        let rate = |link| self.usable(link);
        let fastest = links.iter().copied().max_by_key(|link| rate(*link))?;
        let mut all: Vec<&Vm> = waiting.into_iter().chain(self.waiting_elsewhere(now)).collect();
        all.sort_unstable_by_key(|vm| rank(vm));
        all.dedup_by_key(|vm| vm.id);
        let needed = || all.iter().map(|vm| memory_needed(vm));
        let behind_it = targets.iter().filter(|target| target.link == fastest);
        let total = needed().fold(0, u64::saturating_add);
        if is_plenty(total, needed().max().unwrap_or(0), behind_it.map(|target| target.free)) {
            return None;
        }
        let wanting = |vms: &[&Vm]| -> Vec<Wanting> {
            let each =
                |vm: &&Vm| Wanting { vm: vm.id, bytes: vm.bytes(), needed: memory_needed(vm) };
            vms.iter().map(each).collect()
        };
        let inbound = self.inbound(now);
        let room = |one: &Target| Room {
            node: one.node,
            link: one.link,
            free: one.free,
            interface: self.nic_of(one.node),
            inbound: inbound.get(&one.node).copied().unwrap_or(0),
        };
        let rooms: Vec<Room> = targets.iter().map(room).collect();
        let way = |link: LinkId| {
            let bytes = self.bytes_chosen(now, link);
            Way { rate: rate(if self.is_hoped(now, link, bytes) { fastest } else { link }), bytes }
        };
        let ways: Map<LinkId, Way> = links.iter().map(|link| (*link, way(*link))).collect();
        let (as_they_come, without) = choose(&wanting(&all), rooms.clone(), ways.clone());
        all.sort_by_key(|vm| (Reverse(vm.policy.priority), Reverse(vm.bytes()), vm.id));
        let (largest_first, with) = choose(&wanting(&all), rooms, ways);
        Some(if with + without / self.config.tuning().of(WORTH_SAVING) <= without {
            largest_first
        } else {
            as_they_come
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAST: LinkId = LinkId(1);
    const SLOW: LinkId = LinkId(2);

    /// Where VMs of so many bytes go, and how long all take: behind the fast link, ten times the other, there is room for nine.
    fn chosen(bytes: &[u64]) -> (Vec<u64>, u64) {
        let each =
            |(id, bytes): (u8, &u64)| Wanting { vm: VmId([id; 16]), bytes: *bytes, needed: *bytes };
        let wanting: Vec<Wanting> = (0..).zip(bytes).map(each).collect();
        let room = |node, link, free| {
            let (node, interface) = (NodeId(node), BytesPerSec(0));
            Room { node, link, free, interface, inbound: 0 }
        };
        let rooms = [room(1, FAST, 6), room(2, FAST, 3), room(3, SLOW, 100)].to_vec();
        let way = |rate| Way { rate: BytesPerSec(rate), bytes: 0 };
        let (places, last) =
            choose(&wanting, rooms, Map::from_iter([(FAST, way(10)), (SLOW, way(1))]));
        (wanting.iter().map(|one| places[&one.vm].0).collect(), last.as_millis() as u64)
    }

    #[test]
    fn whoever_comes_first_has_the_room_where_it_is_over_first() {
        assert_eq!(chosen(&[1, 6]), ([2, 1].into(), 700));
        assert_eq!(chosen(&[1, 2, 1, 6]), ([2, 2, 1, 3].into(), 6000));
        assert_eq!(chosen(&[6, 2, 1, 1]), ([1, 2, 2, 3].into(), 1000));
    }

    #[test]
    fn who_waits_for_the_fast_link_longer_than_the_slow_one_takes_goes_by_that() {
        assert_eq!(chosen(&[6, 3, 1]).0, [1, 2, 3]);
    }
}
