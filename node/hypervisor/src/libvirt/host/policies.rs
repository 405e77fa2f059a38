//! Lets a policy follow its VM to a host on which a manager has defined the VM anew.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
};

use virt::domain::Domain;

use super::{Host, metadata};
use crate::{
    HypervisorEvent, VmId,
    libvirt::{
        api::{failure::Failure, xml},
        support::lock,
    },
    replicas::Remembered,
};

#[derive(Default)]
pub(crate) struct Policies {
    writing: Mutex<()>,
    /// Each VM that was found without a policy: its QEMU process then, and whether other hosts have been asked since.
    missing: Mutex<BTreeMap<VmId, (Option<String>, bool)>>,
}

impl Policies {
    /// Held from reading a policy until its record is written.
    pub(super) fn lock(&self) -> MutexGuard<'_, ()> {
        lock(&self.writing)
    }

    pub(super) fn note_missing(&self, vm: VmId, run: Option<String>) {
        let mut missing = lock(&self.missing);
        if missing.get(&vm).is_none_or(|(then, _)| *then != run) {
            missing.insert(vm, (run, false));
        }
    }
}

/// The VMs of which another host may have a later policy.
pub(crate) fn wanted(host: &Host) -> Vec<VmId> {
    let mut missing = lock(&host.policies.missing);
    missing.retain(|vm, (_, is_asked)| !*is_asked || host.listed.vm(*vm).is_some());
    missing.iter().filter(|(_, (_, is_asked))| !is_asked).map(|(vm, _)| *vm).collect()
}

pub(crate) fn remembered(host: &Host, vm: VmId) -> Option<Remembered> {
    let home = host.records.homes.get(vm)?;
    Some(Remembered::new(home.policy?, home.policy_since_ms))
}

/// Takes the latest policy that other hosts have of a VM, unless this host has a later one.
pub(crate) fn adopt(
    host: &Host,
    vm: VmId,
    domain: Option<&Domain>,
    latest: Option<Remembered>,
) -> Result<(), Failure> {
    let _alone = host.policies.lock();
    let own = remembered(host, vm);
    let is_later = |it: &Remembered| own.as_ref().is_none_or(|own| own.since_ms < it.since_ms);
    if let Some((domain, Remembered { text, since_ms })) = domain.zip(latest.filter(is_later))
        // Anything else is newer than the record.
        && metadata::element(domain)? == own.map(|it| it.text)
        && xml::parse(&text).is_ok_and(|it| it.root_element().has_tag_name("policy"))
    {
        metadata::set_element(domain, &text)?;
        // A start in this moment may have left it out, and it is then applied again.
        let policy = metadata::element(domain)?.or(Some(text));
        host.records
            .homes
            .change(vm, |home| (home.policy, home.policy_since_ms) = (policy, since_ms))?;
        host.subscribers.publish(&HypervisorEvent::Changed(vm));
    }
    lock(&host.policies.missing).entry(vm).and_modify(|(_, is_asked)| *is_asked = true);
    Ok(())
}
