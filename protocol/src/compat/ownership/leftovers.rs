//! Whether the definition that a migration leaves at its source may be removed.

use core::ops::Deref;

use super::{Ownership, State};
use crate::{
    ids::{MoveId, VmId},
    time::Instant,
};

/// What the source's definition of a migrated VM is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Leftover {
    Outdated,
    /// No other host has the VM. `virsh migrate` may have brought it back.
    Last,
    Unknown,
}

impl<S: Deref<Target = State>> Ownership<'_, S> {
    /// Whether the VM here was taken back or displaced, so that no migration may remove it.
    pub(crate) fn has_own_instance(&self, vm: VmId) -> bool {
        self.record(vm).is_owner(self.local.me) || self.record(vm).is_displaced(self.local.me)
    }

    /// A daemon that has watched the VM since its migration began would have seen it return.
    pub(crate) fn leftover(&self, now: Instant, id: MoveId) -> Leftover {
        if !self.state.is_enabled() || id.incarnation == self.local.incarnation {
            return Leftover::Outdated;
        }
        if !self.is_ready() {
            return Leftover::Unknown;
        }
        let (me, record) = (self.local.me, self.record(id.vm));
        let has_told = |host| self.is_up(now, host) && self.inventory.is_complete(host);
        let is_elsewhere = self.inventory.hosts().iter().any(|(host, known)| {
            has_told(*host)
                && !record.is_left_over(*host)
                && known.vms().any(|it| it.vm.id == id.vm)
        });
        let successors = || record.current().filter(|(host, _)| *host != me);
        if self.listed(id.vm).is_none() || self.is_active(id.vm) || is_elsewhere {
            Leftover::Outdated
        } else if successors().next().is_some()
            && successors().all(|(host, it)| it.is_removed() && has_told(host))
        {
            Leftover::Last
        } else {
            Leftover::Unknown
        }
    }
}
