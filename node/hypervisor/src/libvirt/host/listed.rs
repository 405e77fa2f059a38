//! The VMs as the last list found them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard},
};

use crate::{Vm, VmId, preflight::Manager, restart::Consent};

/// What earlier lists told.
#[derive(Default)]
pub(crate) struct Listed(Mutex<Tables>);

#[derive(Default)]
struct Tables {
    vms: BTreeMap<VmId, Vm>,
    consents: BTreeMap<VmId, Consent>,
    /// The VMs that each boots after.
    after: BTreeMap<VmId, BTreeSet<VmId>>,
    /// Of the domains that live under their managers.
    managers: BTreeMap<VmId, Manager>,
    /// What managers call their VMs, also those that are away from them.
    manager_names: BTreeMap<VmId, String>,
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

    pub(crate) fn manager(&self) -> Option<Manager> {
        self.tables().managers.values().next().copied()
    }

    pub(crate) fn set_manager(&self, vm: VmId, manager: Option<Manager>) {
        match manager {
            Some(manager) => self.tables().managers.insert(vm, manager),
            None => self.tables().managers.remove(&vm),
        };
    }

    pub(crate) fn names(&self) -> Vec<(VmId, String, Option<String>)> {
        let tables = self.tables();
        tables
            .vms
            .values()
            .map(|it| (it.id, it.name.clone(), tables.manager_names.get(&it.id).cloned()))
            .collect()
    }

    pub(crate) fn set_manager_name(&self, vm: VmId, name: Option<&str>) {
        match name {
            Some(name) => self.tables().manager_names.insert(vm, name.into()),
            None => self.tables().manager_names.remove(&vm),
        };
    }

    /// Forgets what was known of VMs that are not here any more.
    pub(crate) fn keep(&self, present: &BTreeSet<VmId>) {
        let mut tables = self.tables();
        tables.vms.retain(|vm, _| present.contains(vm));
        tables.consents.retain(|vm, _| present.contains(vm));
        tables.managers.retain(|vm, _| present.contains(vm));
        tables.manager_names.retain(|vm, _| present.contains(vm));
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
