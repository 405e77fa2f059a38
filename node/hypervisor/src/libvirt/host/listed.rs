//! The VMs as the last list found them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard},
    time::{Duration, Instant, SystemTime},
};

use crate::{Vm, VmId, preflight::Manager, restart::Consent};

/// What earlier lists told.
#[derive(Default)]
pub(crate) struct Listed(Mutex<Tables>);

#[derive(Default)]
struct Tables {
    /// All that libvirt has, also those that are no VMs of this host.
    domains: BTreeMap<VmId, Domain>,
    /// Whether `domains` has been complete since libvirt was last connected to.
    is_complete: bool,
    /// Counts libvirt's events.
    revision: u64,
    last_event: u64,
    /// The last full description of each.
    vms: BTreeMap<VmId, Vm>,
    /// The memory of each guest that is being received.
    incoming: BTreeMap<VmId, u64>,
    consents: BTreeMap<VmId, Consent>,
    /// The VMs that each boots after.
    after: BTreeMap<VmId, BTreeSet<VmId>>,
    /// Of the domains that live under their managers.
    managers: BTreeMap<VmId, Manager>,
    /// What managers call their VMs, also those that are away from them.
    interrupted: BTreeSet<VmId>,
    manager_names: BTreeMap<VmId, String>,
    /// Complaints about policies that were made already.
    complaints: BTreeSet<(VmId, String)>,
}

/// What shows cheaply that a domain has changed. libvirt has no event for some edits, such as that of its memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Version {
    /// libvirt's number for it while it is active. Every start gives a new one.
    pub(crate) run: Option<u32>,
    /// When libvirt last stored its persistent and its live definition.
    pub(crate) stored: [Option<SystemTime>; 2],
}

#[derive(Default)]
struct Domain {
    version: Version,
    /// The revision of its last event.
    revision: u64,
    /// When it was described in full, and the hash of its definition.
    described: Option<(Instant, blake3::Hash)>,
    /// What the last list had.
    listed: Option<Vm>,
    /// Whether libvirt has reported nothing since that was read.
    is_unchanged: bool,
    locked_since: Option<Instant>,
}

impl Listed {
    pub(crate) fn vm(&self, vm: VmId) -> Option<Vm> {
        self.tables().vms.get(&vm).cloned()
    }

    pub(crate) fn know(&self, vm: Vm) {
        self.tables().vms.insert(vm.id, vm);
    }

    /// Notes what a list has of a domain, with the [revision](Self::revision) from before it was asked for. Without
    /// the hash of its `definition`, the next list asks again.
    pub(crate) fn note_listed(
        &self,
        vm: VmId,
        revision: u64,
        listed: Option<Vm>,
        definition: Option<blake3::Hash>,
    ) {
        let mut tables = self.tables();
        let domain = tables.domains.entry(vm).or_default();
        (domain.listed, domain.locked_since) = (listed, None);
        domain.described = definition.map(|it| (Instant::now(), it));
        domain.is_unchanged = revision == domain.revision;
    }

    /// Whether libvirt has reported nothing of the domain since it was last listed.
    pub(crate) fn is_unchanged(&self, vm: VmId) -> bool {
        self.tables().domains.get(&vm).is_some_and(|it| it.is_unchanged)
    }

    /// What the last list had of a domain that does not answer, and since when it does not.
    pub(crate) fn while_locked(&self, vm: VmId) -> Option<(Vm, Duration)> {
        let mut tables = self.tables();
        let domain = tables.domains.get_mut(&vm)?;
        let since = domain.locked_since.get_or_insert_with(Instant::now);
        Some((domain.listed.clone()?, since.elapsed()))
    }

    /// The VM and its definition's hash, if libvirt has reported nothing since they were read.
    pub(crate) fn current(&self, vm: VmId, max_age: Duration) -> Option<(Vm, blake3::Hash)> {
        let tables = self.tables();
        let domain = tables.domains.get(&vm).filter(|it| it.is_unchanged)?;
        let (_, definition) = domain.described.filter(|(at, _)| at.elapsed() < max_age)?;
        Some((domain.listed.clone()?, definition))
    }

    /// Changes with each event of the domain.
    pub(crate) fn revision(&self, vm: VmId) -> u64 {
        self.tables().domains.get(&vm).map_or(0, |it| it.revision)
    }

    /// Changes with each event of any domain. `None` if events may have been missed.
    pub(crate) fn last_event(&self) -> Option<u64> {
        let tables = self.tables();
        tables.is_complete.then_some(tables.last_event)
    }

    /// The domain may have changed, or be new.
    pub(crate) fn outdate(&self, vm: VmId) {
        let mut tables = self.tables();
        tables.revision += 1;
        let revision = tables.revision;
        tables.last_event = revision;
        let domain = tables.domains.entry(vm).or_default();
        (domain.revision, domain.is_unchanged) = (revision, false);
    }

    /// Events may have been missed.
    pub(crate) fn outdate_all(&self) {
        self.tables().is_complete = false;
    }

    /// All domains, as of the last list and the events since. `None` if events may have been missed.
    pub(crate) fn present(&self) -> Option<BTreeSet<VmId>> {
        let tables = self.tables();
        tables.is_complete.then(|| tables.domains.keys().copied().collect())
    }

    pub(crate) fn incoming(&self) -> Vec<(VmId, u64)> {
        self.tables().incoming.iter().map(|(vm, memory)| (*vm, *memory)).collect()
    }

    pub(crate) fn set_incoming(&self, vm: VmId, memory: Option<u64>) {
        match memory {
            Some(memory) => self.tables().incoming.insert(vm, memory),
            None => self.tables().incoming.remove(&vm),
        };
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

    /// Whether only the host's shutdown has stopped the VM, if it is off.
    pub(crate) fn is_interrupted(&self, vm: VmId) -> bool {
        self.tables().interrupted.contains(&vm)
    }

    pub(crate) fn set_interrupted(&self, vm: VmId, is_interrupted: bool) {
        let interrupted = &mut self.tables().interrupted;
        _ = if is_interrupted { interrupted.insert(vm) } else { interrupted.remove(&vm) };
    }

    pub(crate) fn set_manager_name(&self, vm: VmId, name: Option<&str>) {
        match name {
            Some(name) => self.tables().manager_names.insert(vm, name.into()),
            None => self.tables().manager_names.remove(&vm),
        };
    }

    /// Takes libvirt's list of domains with their versions, and forgets what was known of the others.
    pub(crate) fn keep(&self, versions: &BTreeMap<VmId, Version>) {
        let mut tables = self.tables();
        let was_complete = std::mem::replace(&mut tables.is_complete, true);
        tables.revision += 1;
        let revision = tables.revision;
        tables.domains.retain(|vm, _| versions.contains_key(vm));
        for (vm, version) in versions {
            let domain = tables.domains.entry(*vm).or_default();
            if std::mem::replace(&mut domain.version, *version) != *version || !was_complete {
                (domain.revision, domain.is_unchanged) = (revision, false);
            }
        }
        let present: BTreeSet<&VmId> = versions.keys().collect();
        tables.complaints.retain(|(vm, _)| present.contains(vm));
        tables.vms.retain(|vm, _| present.contains(vm));
        tables.incoming.retain(|vm, _| present.contains(vm));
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Policy, RunState};

    #[test]
    fn a_description_lasts_until_anything_may_have_changed_it() {
        let (listed, id, hour) = (Listed::default(), VmId([1; 16]), Duration::from_secs(3600));
        let vm = Vm {
            id,
            name: "db".into(),
            state: RunState::Running,
            memory: 1,
            processors: 1,
            local_disk: 0,
            dirty_rate: None,
            working_set: None,
            policy: Policy::default(),
            obstacles: Vec::new(),
        };
        let list =
            |run| listed.keep(&[(id, Version { run: Some(run), ..Version::default() })].into());
        let lasts = |during: &dyn Fn(), after: &dyn Fn()| {
            list(1);
            let revision = listed.revision(id);
            during();
            listed.note_listed(id, revision, Some(vm.clone()), Some(blake3::hash(b"")));
            after();
            listed.current(id, hour).is_some()
        };
        let (nothing, event) = (|| (), || listed.outdate(id));
        assert!(lasts(&nothing, &|| list(1)));
        assert!(listed.current(id, Duration::ZERO).is_none());
        assert!(!lasts(&event, &nothing) && !lasts(&nothing, &event));
        assert!(!lasts(&nothing, &|| list(2)), "a new start");
        assert!(!lasts(&nothing, &|| {
            listed.outdate_all();
            list(1);
        }));
    }
}
