//! Keeps the work for one event independent of the length of the queue.
//!
//! A long queue is sorted and placed at intervals that grow with it, so that takes a fixed share of the time. In between,
//! the scheduler looks only at its first VMs, and reports the totals that the others had.

use alloc::vec::Vec;
use core::{ops::Deref, time::Duration};

use super::{Scheduler, State};
use crate::{
    ids::VmId,
    migration::{self, targets::Target},
    sorted::Set,
    time::Instant,
    vm::Vm,
};

/// A queue of up to twice as many is looked at whole.
const LENGTH: usize = 32;
const INTERVAL_PER_VM: Duration = Duration::from_micros(500);

#[derive(Debug, Clone, Hash)]
pub(super) struct Shortlist {
    vms: Set<VmId>,
    others: Totals,
    until: Instant,
}

/// Of VMs that have to leave and are not migrating.
#[derive(Debug, Clone, Copy, Default, Hash)]
pub(super) struct Totals {
    pub(super) vms: u32,
    pub(super) bytes: u64,
    /// Not part of the other two.
    pub(super) blocked: u32,
}

impl<S: Deref<Target = State>, M: Deref<Target = migration::State>> Scheduler<'_, S, M> {
    pub(super) fn has_current_shortlist(&self, now: Instant) -> bool {
        self.state.shortlist.as_ref().is_some_and(|it| now < it.until)
    }

    /// The VMs that may be next.
    pub(super) fn shortlisted(&self) -> impl Iterator<Item = &Vm> {
        let all = self.state.shortlist.is_none().then(|| self.host.vms().values());
        let some = self.state.shortlist.iter().flat_map(|it| it.vms.iter());
        all.into_iter().flatten().chain(some.filter_map(|vm| self.host.vms().get(vm)))
    }

    pub(super) fn totals(&self, now: Instant, targets: Option<&[Target]>) -> Totals {
        let others = self.state.shortlist.as_ref().map(|it| it.others).unwrap_or_default();
        targets
            .map(|targets| self.add_up(now, targets, others, self.shortlisted()))
            .unwrap_or_default()
    }

    fn add_up<'v>(
        &self,
        now: Instant,
        targets: &[Target],
        mut sum: Totals,
        vms: impl Iterator<Item = &'v Vm>,
    ) -> Totals {
        for vm in vms.filter(|vm| self.is_idle(vm)) {
            match self.can_go(now, targets, vm) {
                true => (sum.vms, sum.bytes) = (sum.vms + 1, sum.bytes.saturating_add(vm.bytes())),
                false => sum.blocked += 1,
            }
        }
        sum
    }

    /// Call it after a placement, while there is no shortlist.
    pub(super) fn new_shortlist(&self, now: Instant, targets: &[Target]) -> Option<Shortlist> {
        let waiting: Vec<&Vm> = (self.host.vms().len() > 2 * LENGTH)
            .then(|| self.waiting(now))
            .filter(|it| it.len() > 2 * LENGTH)?;
        let until = now + INTERVAL_PER_VM * u32::try_from(waiting.len()).unwrap_or(u32::MAX);
        let first = self.first_of(now, targets, waiting, LENGTH).into_iter().map(|(vm, ..)| vm.id);
        let vms: Set<VmId> =
            first.chain(self.migration.departures().all().map(|it| it.id.vm)).collect();
        let others = self.host.vms().values().filter(|vm| !vms.contains(&vm.id));
        Some(Shortlist { others: self.add_up(now, targets, Totals::default(), others), vms, until })
    }
}
