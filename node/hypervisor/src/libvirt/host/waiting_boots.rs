//! The restarted VMs that have proved their start here, and wait for their handover or their boot order.
//!
//! Their sources give them up, so no other arrival may take the ports, devices or huge pages that they need.

use std::{
    collections::BTreeSet,
    sync::{Mutex, MutexGuard},
};

use virt::connect::Connect;

use crate::{
    VmId,
    libvirt::{
        api::{calls, domain::definition_of, failure::Failure},
        support::lock,
    },
};

#[derive(Default)]
pub(crate) struct WaitingBoots {
    vms: Mutex<BTreeSet<VmId>>,
    turn: Mutex<()>,
}

impl WaitingBoots {
    /// Held from a VM's last check until it is defined, so that the next check sees it.
    pub(crate) fn turn(&self) -> MutexGuard<'_, ()> {
        lock(&self.turn)
    }

    pub(crate) fn add(&self, vm: VmId) {
        lock(&self.vms).insert(vm);
    }

    pub(crate) fn remove(&self, vm: VmId) {
        lock(&self.vms).remove(&vm);
    }

    /// The definitions of all but `vm`.
    pub(crate) fn others(&self, connection: &Connect, vm: VmId) -> Result<Vec<String>, Failure> {
        let others = Vec::from_iter(lock(&self.vms).iter().copied().filter(|it| *it != vm));
        let mut definitions = Vec::new();
        for other in others {
            let read = calls::about(connection, other, |domain| {
                Ok((!domain.is_active()?).then(|| definition_of(domain)).transpose()?)
            });
            definitions.extend(read?.flatten());
        }
        Ok(definitions)
    }
}
