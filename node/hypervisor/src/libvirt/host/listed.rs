//! The VMs as the last list found them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard},
};

use crate::{Vm, VmId, restart::Consent};

/// What earlier lists told.
#[derive(Default)]
pub(crate) struct Listed(Mutex<Tables>);

#[derive(Default)]
struct Tables {
    vms: BTreeMap<VmId, Vm>,
    consents: BTreeMap<VmId, Consent>,
    /// The VMs that each boots after.
    after: BTreeMap<VmId, BTreeSet<VmId>>,
    /// Complaints about policies that were made already.
    complaints: BTreeSet<(VmId, String)>,
}

impl Listed {
    pub(crate) fn vm(&self, vm: VmId) -> Option<Vm> {
        self.tables().vms.get(&vm).cloned()
    }

    pub(crate) fn know(&self, vm: Vm) {
        self.tables().vms.insert(vm.id, vm);
    }

    pub(crate) fn consents(&self) -> BTreeMap<VmId, Consent> {
        self.tables().consents.clone()
    }

    pub(crate) fn set_consent(&self, vm: VmId, consent: Option<Consent>) {
        match consent {
            Some(consent) => self.tables().consents.insert(vm, consent),
            None => self.tables().consents.remove(&vm),
        };
    }

    pub(crate) fn boot_order(&self) -> Vec<(VmId, VmId)> {
        let pairs =
            |(&vm, all): (&VmId, &BTreeSet<VmId>)| Vec::from_iter(all.iter().map(|it| (vm, *it)));
        self.tables().after.iter().flat_map(pairs).collect()
    }

    pub(crate) fn set_after(&self, vm: VmId, after: BTreeSet<VmId>) {
        self.tables().after.insert(vm, after);
    }

    /// Forgets what was known of VMs that are not here any more.
    pub(crate) fn keep(&self, present: &BTreeSet<VmId>) {
        let mut tables = self.tables();
        tables.vms.retain(|vm, _| present.contains(vm));
        tables.consents.retain(|vm, _| present.contains(vm));
        tables.after.retain(|vm, _| present.contains(vm));
    }

    /// Logs what is wrong with a policy, once.
    pub(crate) fn complain(&self, vm: VmId, name: &str, problem: String) {
        if self.tables().complaints.insert((vm, problem.clone())) {
            tracing::warn!(
                "the policy in the metadata of VM {name} ({vm}) is not valid: {problem}; \
                 the default applies until you correct it with `lifeboat policy` or `virsh metadata` \
                 [policy-invalid]"
            );
        }
    }

    fn tables(&self) -> MutexGuard<'_, Tables> {
        self.0.lock().expect("nothing panics while it holds this")
    }
}
