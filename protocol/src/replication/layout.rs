//! Which host has each VM's replica, so that all of them can boot together.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use core::cmp::Reverse;

use crate::{
    arrivals::with_overhead,
    ids::{NodeId, VmId},
    scheduler::placement::score::{Candidate, Ranked, rank},
};

/// The replicas of a cluster, and the VMs that need each other to boot.
#[derive(Debug, Clone, Default)]
pub struct Layout {
    /// The host of each, and its VM's memory in bytes.
    replicas: BTreeMap<VmId, (NodeId, u64)>,
    links: Vec<(VmId, VmId)>,
}

impl Layout {
    /// Notes the host of a VM's replica, in place of an earlier one.
    pub fn place(&mut self, vm: VmId, host: NodeId, memory_bytes: u64) {
        self.replicas.insert(vm, (host, memory_bytes));
    }

    /// Notes that one VM needs another. Their test copies reach each other only on one host.
    pub fn link(&mut self, vm: VmId, needed: VmId) {
        self.links.push((vm, needed));
    }

    /// The hosts with replicas of the VMs that are linked to this one, directly or through others.
    fn hosts_of_linked(&self, vm: VmId) -> BTreeSet<NodeId> {
        let (mut linked, mut open) = (BTreeSet::from([vm]), Vec::from([vm]));
        while let Some(one) = open.pop() {
            let links = self.links.iter().filter(|(a, b)| *a == one || *b == one);
            open.extend(links.flat_map(|(a, b)| [*a, *b]).filter(|it| linked.insert(*it)));
        }
        linked.remove(&vm);
        linked.iter().filter_map(|it| Some(self.replicas.get(it)?.0)).collect()
    }

    fn on(&self, host: NodeId) -> impl Iterator<Item = (VmId, u64)> {
        self.replicas.iter().filter(move |(_, it)| it.0 == host).map(|(vm, it)| (*vm, it.1))
    }

    /// Ranks hosts for a VM's replica, best first. One [fits](Ranked::fits) if it could boot that with its other replicas.
    /// A host that has a part of the replica comes first, and next one that fits and has the replicas of linked VMs.
    pub fn rank(&self, vm: VmId, memory_bytes: u64, hosts: &[Candidate]) -> Vec<Ranked> {
        let booked = |host: &Candidate| {
            let others = self.on(host.node).filter(|(other, _)| *other != vm);
            Candidate { booked_bytes: others.map(|(_, bytes)| bytes).sum(), ..*host }
        };
        let mut ranking = rank(vm, memory_bytes, &Vec::from_iter(hosts.iter().map(booked)));
        if hosts.iter().all(|it| it.replica_age.is_none()) {
            let wanted = self.hosts_of_linked(vm);
            ranking.sort_by_key(|it| !it.fits || !wanted.contains(&it.node));
        }
        ranking
    }

    /// Whether a host lacks the memory to boot all of its replicas.
    pub fn is_overbooked(&self, host: &Candidate) -> bool {
        self.on(host.node).map(|(_, bytes)| with_overhead(bytes)).sum::<u64>() > host.free_bytes
    }

    /// The one replica that should move next among the `hosts` of a site, and its new host. That has room for it, so
    /// no move calls for another. Replicas of linked VMs are parted last.
    pub fn next_move(
        &self,
        hosts: &[Candidate],
        may_move: impl Fn(VmId) -> bool,
    ) -> Option<(VmId, NodeId)> {
        let full = hosts.iter().filter(|it| self.is_overbooked(it));
        let all = full.flat_map(|host| self.on(host.node).map(|(vm, it)| (vm, it, host.node)));
        let mut all = Vec::from_iter(all.filter(|(vm, ..)| may_move(*vm)));
        all.sort_by_cached_key(|(vm, bytes, host)| {
            (self.hosts_of_linked(*vm).contains(host), Reverse(*bytes), *vm)
        });
        all.into_iter().find_map(|(vm, bytes, host)| {
            let mut ranking = self.rank(vm, bytes, hosts).into_iter();
            Some((vm, ranking.find(|it| it.fits && it.node != host)?.node))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn vm(number: u8) -> VmId {
        VmId([number; 16])
    }

    fn hosts(free_gib: &[u64]) -> Vec<Candidate> {
        (1..).zip(free_gib).map(|(id, free)| Candidate::new(NodeId(id), free * GIB)).collect()
    }

    #[test]
    fn a_replica_joins_those_of_linked_vms_while_they_fit() {
        let mut layout = Layout::default();
        layout.link(vm(1), vm(2));
        layout.link(vm(3), vm(2));
        layout.place(vm(1), NodeId(1), 4 * GIB);
        let best = |memory| layout.rank(vm(3), memory * GIB, &hosts(&[10, 64]))[0].node;
        assert_eq!([best(4), best(8)], [NodeId(1), NodeId(2)]);
    }

    #[test]
    fn moves_end_when_all_replicas_can_boot_or_none_has_room() {
        let moves = |free_gib: &[u64], fixed: u8| {
            let (mut layout, sizes, mut moves) = (Layout::default(), [8, 8, 4, 2], Vec::new());
            (1..).zip(sizes).for_each(|(id, size)| layout.place(vm(id), NodeId(1), size * GIB));
            layout.link(vm(1), vm(2));
            while let Some((one, to)) = layout.next_move(&hosts(free_gib), |it| it != vm(fixed)) {
                layout.place(one, to, sizes[usize::from(one.0[0]) - 1] * GIB);
                moves.push(one.0[0]);
            }
            moves
        };
        assert_eq!(moves(&[30, 30], 0), [0; 0]);
        assert_eq!(moves(&[20, 30], 0), [3]);
        assert_eq!(moves(&[20, 30], 3), [4, 1]);
        assert_eq!(moves(&[10, 3], 0), [4]);
    }
}
