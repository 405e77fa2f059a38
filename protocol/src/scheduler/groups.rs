//! Remembers which groups have started to leave, and sorts a host's waiting VMs with them.
//!
//! Invariant: the priority of a started group never falls.

use alloc::vec::Vec;
use core::{cmp::Reverse, time::Duration};

use crate::{
    ids::{GroupId, SiteId},
    message::Grouped,
    order::groups::Unit,
    sorted::Map,
    vm::Vm,
};

#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct StartedGroups(Map<GroupId, Started>);

#[derive(Debug, Clone, Copy, Default, Hash)]
struct Started {
    /// The highest priority among the members that have started.
    priority: u8,
    /// Where the latest of them went.
    site: Option<SiteId>,
}

impl StartedGroups {
    pub(crate) fn started(&mut self, group: GroupId, priority: u8, site: Option<SiteId>) {
        let known = self.0.entry(group).or_default();
        known.priority = known.priority.max(priority);
        known.site = site.or(known.site);
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    /// A VM's group, as heartbeats report it.
    pub(crate) fn report(&self, vm: &Vm) -> Option<Grouped> {
        let id = vm.policy.group()?;
        Some(Grouped { id, begun: self.0.get(&id).map(|started| started.priority) })
    }

    pub(crate) fn sites(&self) -> Map<GroupId, SiteId> {
        self.0.iter().filter_map(|(group, started)| Some((*group, started.site?))).collect()
    }

    /// Sorts by priority, then by size. A group sorts as one VM of its mean size, and first if it has started.
    pub(crate) fn sort(&self, waiting: &mut Vec<&Vm>) {
        let mut units: Map<GroupId, Unit> = Map::new();
        for vm in waiting.iter() {
            if let Some(group) = vm.policy.group() {
                let unit = units.entry(group).or_default();
                unit.add(vm.policy.priority, None, Duration::from_nanos(vm.bytes()));
            }
        }
        for (group, unit) in units.iter_mut() {
            if let Some(started) = self.0.get(group) {
                unit.begins(started.priority);
            }
        }
        waiting.sort_by_cached_key(|vm| {
            let group = vm.policy.group();
            let unit = group.and_then(|group| units.get(&group));
            let begun = unit.is_some_and(|unit| unit.begun);
            let priority = unit.map_or(vm.policy.priority, |unit| unit.priority);
            let mean = unit.map_or(Duration::from_nanos(vm.bytes()), Unit::mean);
            (Reverse(priority), !begun, mean, group, Reverse(vm.policy.priority), vm.bytes(), vm.id)
        });
    }
}
