//! Tells a VM's owner that its lease serves no purpose, because this host could not recover the VM.
//!
//! The owner's own promise is left out of that judgement, since the owner withdraws it as a result.

use alloc::collections::{BTreeMap, BTreeSet};
use core::ops::Deref;

use super::{Failover, State};
use crate::{
    ids::{NodeId, VmId},
    leases::Promise,
    time::Instant,
};

/// A promise outlasts an obstacle for so many leases, since most obstacles pass.
const RELEASED_AFTER: u32 = 3;

impl<S: Deref<Target = State>> Failover<'_, S> {
    /// Whether this host has the promise. The arbiter may still lack it.
    fn is_promised(&self, vm: VmId, host: NodeId) -> bool {
        let promise = |arbiter| Promise { vm, taker: self.local.me, arbiter };
        let tenant = self.state.grantor.tenant(host).zip(self.settings().arbiter);
        tenant.is_some_and(|(it, arbiter)| it.has(&promise(arbiter)))
    }

    /// The VMs whose owners need not depend on a lease from this host.
    pub(crate) fn released(&self, now: Instant) -> BTreeSet<VmId> {
        let released = self.state.hindered.iter().filter(|(vm, (owner, since))| {
            now.since(*since) >= self.settings().lease * RELEASED_AFTER
                || !self.is_promised(**vm, *owner)
        });
        released.map(|(vm, _)| *vm).collect()
    }
}

impl Failover<'_, &mut State> {
    pub(super) fn review_hindered(&mut self, now: Instant) {
        // A holder that is cut off from the settings may depend on this host for a VM that needs no lease any more.
        let mut hindered = BTreeMap::from_iter(self.state.grantor.promised());
        for case in self.cases().filter(|it| self.settings().arbiter_of(it.vm).is_some()) {
            let owner = case.roles.owner;
            // The owner's promise is an obstacle too if it does not get to both grantors.
            let is_sent = self.is_promised(case.vm, owner) || !self.permits.is_up(now, owner);
            let is_hindered = self.could_recover(now, &case).is_err()
                || is_sent && self.could_excuse(now, &case, owner).is_err();
            match is_hindered {
                true => hindered.insert(case.vm, owner),
                false => hindered.remove(&case.vm),
            };
        }
        let since = |vm| self.state.hindered.get(&vm).map_or(now, |(_, since)| *since);
        let hindered = hindered.into_iter().map(|(vm, host)| (vm, (host, since(vm))));
        self.state.hindered = hindered.collect();
    }
}
