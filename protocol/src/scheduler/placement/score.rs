//! The order of preference among hosts, for migrations, replicas and recoveries alike.

use alloc::vec::Vec;
use core::{cmp::Reverse, time::Duration};

use crate::{
    arrivals::with_overhead,
    ids::{NodeId, VmId, mixed},
};

/// How good a host is for a VM. Greater is better, and an earlier field outweighs all later ones.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Score {
    pub(super) link_works: bool,
    pub(super) is_home: bool,
    pub(super) replica_age: Option<Reverse<Duration>>,
    pub(super) is_packed_here: bool,
    /// Whether the VM fits beside later ones that have their replicas here.
    pub(super) spares_earmarks: bool,
    pub(super) is_checked: bool,
    pub(super) is_at_group_site: bool,
    pub(super) finish: Reverse<Duration>,
    pub(super) rate_is_known: bool,
    pub(super) is_idle: bool,
    pub(super) is_reserved: bool,
    /// Sources that choose at the same moment spread over hosts with similar free memory.
    pub(super) spread: (Option<u32>, u64),
}

impl Score {
    /// The part that depends on memory, in bytes.
    pub(super) fn by_memory(
        vm: VmId,
        node: NodeId,
        needed: u64,
        free: u64,
        earmarked: u64,
    ) -> Self {
        Self {
            spares_earmarks: free.checked_sub(needed) >= Some(earmarked),
            spread: (free.checked_ilog2(), mixed(vm.spread(), node.0)),
            ..Self::default()
        }
    }
}

/// A host that could take a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Candidate {
    /// The host.
    pub node: NodeId,
    /// The free memory that it reports.
    pub free_bytes: u64,
    /// The memory of VMs that are assigned to it, and that `free_bytes` does not deduct yet.
    pub booked_bytes: u64,
    /// The memory of later VMs whose replicas it holds.
    pub earmarked_bytes: u64,
    /// The age of its replica of the VM, if it holds one.
    pub replica_age: Option<Duration>,
    /// Whether the other VMs of the VM's group go to its site.
    pub is_at_group_site: bool,
    /// Whether it may reach the VM's own disks, which are newer than any replica.
    pub has_disks: bool,
}

impl Candidate {
    /// A host of which only the free memory is known.
    pub fn new(node: NodeId, free_bytes: u64) -> Self {
        Self {
            node,
            free_bytes,
            booked_bytes: 0,
            earmarked_bytes: 0,
            replica_age: None,
            is_at_group_site: false,
            has_disks: false,
        }
    }
}

/// One entry of a ranking.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Ranked {
    /// The host.
    pub node: NodeId,
    /// Whether it has the memory for the VM and the hypervisor's overhead.
    pub fits: bool,
}

/// Ranks all candidates, best first, as the scheduler does where transfer times are equal. Its choice would be the
/// first that [fits](Ranked::fits). `memory_bytes` is the guest's memory, or zero for a VM that stays shut off.
pub fn rank(vm: VmId, memory_bytes: u64, candidates: &[Candidate]) -> Vec<Ranked> {
    let needed = with_overhead(memory_bytes);
    let free = |host: &Candidate| host.free_bytes.saturating_sub(with_overhead(host.booked_bytes));
    let mut hosts = candidates.to_vec();
    hosts.sort_by_cached_key(|host| {
        Reverse(Score {
            is_home: host.has_disks,
            replica_age: host.replica_age.map(Reverse),
            is_at_group_site: host.is_at_group_site,
            is_idle: host.booked_bytes == 0,
            ..Score::by_memory(
                vm,
                host.node,
                needed,
                free(host),
                with_overhead(host.earmarked_bytes),
            )
        })
    });
    hosts.iter().map(|host| Ranked { node: host.node, fits: needed <= free(host) }).collect()
}
