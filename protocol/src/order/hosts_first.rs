//! Moves the VMs of some hosts forward, so that those hosts can [switch off](crate::battery) early.

use alloc::vec::Vec;

use crate::{
    ids::{NodeId, VmId},
    order::Contender,
    sorted::{Map, Set},
};

#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct HostsFirst {
    /// In their order.
    pub(crate) hosts: Vec<NodeId>,
    /// Their VMs pass those up to this priority.
    pub(crate) passes: u8,
    /// Nothing passes these VMs, which are to restart.
    pub(crate) restarts: Set<VmId>,
}

impl HostsFirst {
    /// Changes a [common order](super::common_order). Migrations and higher priorities keep their places, and a group
    /// that has begun to leave is not passed.
    pub(crate) fn apply(&self, order: &mut [Contender]) {
        if self.hosts.is_empty() {
            return;
        }
        let moving = order.iter().rposition(|it| !it.waits() && !it.vm.yields);
        let order = &mut order[moving.map_or(0, |it| it + 1)..];
        let begun = Set::from_iter(order.iter().filter_map(|it| Some(it.vm.begun_group()?.0)));
        let is_passed = |it: &Contender| it.waits() && it.vm.priority <= self.passes;
        let places = Map::from_iter(self.hosts.iter().copied().zip(1..));
        let mut passed = Vec::from_iter(order.iter().copied().filter(is_passed));
        passed.sort_by_key(|it| {
            let has_begun = it.vm.group.is_some_and(|group| begun.contains(&group.id));
            match has_begun || self.restarts.contains(&it.vm.vm) {
                true => 0,
                false => places.get(&it.source).copied().unwrap_or(usize::MAX),
            }
        });
        order.iter_mut().filter(|it| is_passed(it)).zip(passed).for_each(|(it, new)| *it = new);
    }
}
