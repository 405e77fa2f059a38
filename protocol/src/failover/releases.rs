//! Tells a VM's owner that its lease serves no purpose, because this host could not recover the VM.
//!
//! The owner's own promise is left out of that judgement, since the owner withdraws it as a result.

use alloc::collections::BTreeSet;
use core::ops::Deref;

use super::{Failover, State, decision::Case};
use crate::{
    ids::{NodeId, VmId},
    leases::Promise,
    time::Instant,
};

/// A promise outlasts an obstacle for so many leases, since most obstacles pass.
const RELEASED_AFTER: u32 = 3;

impl<S: Deref<Target = State>> Failover<'_, S> {
    /// The VMs whose owners need not depend on a lease from this host.
    pub(crate) fn released(&self, now: Instant) -> BTreeSet<VmId> {
        let is_promised = |vm: VmId, owner: NodeId| {
            let promise = |arbiter| Promise { vm, taker: self.local.me, arbiter };
            let tenant = self.state.grantor.tenant(owner).zip(self.settings().arbiter);
            tenant.is_some_and(|(it, arbiter)| it.has(&promise(arbiter)))
        };
        let released = self.state.hindered.iter().filter(|(vm, (owner, since))| {
            now.since(*since) >= self.settings().lease * RELEASED_AFTER
                || !is_promised(**vm, *owner)
        });
        released.map(|(vm, _)| *vm).collect()
    }
}

impl Failover<'_, &mut State> {
    pub(super) fn review_hindered(&mut self, now: Instant) {
        let cases = self.cases().filter(|it| it.choice.uses_leases);
        let is_hindered = |case: &Case| {
            let owner = case.roles.owner;
            // An unreachable owner cannot deliver a promise that is missing.
            self.could_recover(now, case).is_err()
                || !self.permits.is_up(now, owner) && self.could_excuse(now, case, owner).is_err()
        };
        let hindered = cases.filter(is_hindered).map(|case| {
            let since = self.state.hindered.get(&case.vm).map_or(now, |(_, since)| *since);
            (case.vm, (case.roles.owner, since))
        });
        self.state.hindered = hindered.collect();
    }
}
