//! The short pause in which a merge begins, or a guest leaves an overlay or gets a recovery point together with its group.
//!
//! It is recorded first, so a restarted daemon ends it. To the rest of Lifeboat the guest is running throughout.
//! Otherwise a migration would take the pause for the operator's, and leave the guest paused.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Condvar, Mutex, PoisonError},
    time::{Duration, Instant},
};

use virt::{domain::Domain, sys};

use super::Replication;
use crate::{
    VmId,
    libvirt::{
        api::{failure::Failure, raw},
        disks::overlay::Overlay,
        host::Host,
        records::protection::{self, Pause},
        support::lock,
    },
};

/// An event that comes later than this costs a migration attempt at most.
const EVENT_WITHIN: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Pauses {
    ended: Mutex<BTreeMap<VmId, Instant>>,
    /// Guests that were resumed, and whose event has not come yet.
    awaited: Mutex<BTreeSet<VmId>>,
    event: Condvar,
}

/// Whatever the outcome, call [`end`] afterwards.
pub(super) fn begin(
    host: &Host,
    vm: VmId,
    domain: &Domain,
    overlay: Option<&Overlay>,
) -> Result<(), Failure> {
    let name = domain.name()?;
    let run = protection::run_of(&host.config.run_directory, &name);
    let was_running = raw::state(domain)?.0 == sys::VIR_DOMAIN_RUNNING;
    let pause = Pause { overlay: overlay.cloned(), run, was_running };
    host.records.protections.change(vm, |it| (it.name, it.pause) = (name, Some(pause)))?;
    if was_running {
        domain.suspend()?;
    }
    Ok(())
}

/// The overlay that the VM's present QEMU process is paused for.
pub(super) fn overlay(host: &Host, vm: VmId) -> Option<Overlay> {
    current(host, vm).and_then(|pause| pause.overlay)
}

fn current(host: &Host, vm: VmId) -> Option<Pause> {
    let record = host.records.protections.get(vm)?;
    let run = || protection::run_of(&host.config.run_directory, &record.name);
    record.pause.clone().filter(|pause| pause.run == run())
}

/// Resumes the guest if [`begin`] paused it. Can be repeated.
pub(super) fn end(
    replication: &Replication,
    vm: VmId,
    domain: Option<&Domain>,
) -> Result<(), Failure> {
    if replication.host.records.protections.get(vm).is_none_or(|record| record.pause.is_none()) {
        return Ok(());
    }
    if let Some(domain) = domain.filter(|_| is_on(&replication.host, vm)) {
        // A libvirtd that crashed may not have stored the reason.
        let reasons = [sys::VIR_DOMAIN_PAUSED_USER, sys::VIR_DOMAIN_PAUSED_UNKNOWN];
        let (state, reason) = raw::state(domain)?;
        if state == sys::VIR_DOMAIN_PAUSED && reasons.contains(&reason) {
            replication.pauses.resume(vm, domain)?;
        }
        lock(&replication.pauses.ended).insert(vm, Instant::now());
    }
    Ok(replication.host.records.protections.change(vm, |record| record.pause = None)?)
}

fn is_on(host: &Host, vm: VmId) -> bool {
    current(host, vm).is_some_and(|pause| pause.was_running)
}

/// Whether a guest that libvirt has called paused, at some time after `asked`, counts as running.
pub(crate) fn explains_state(replication: &Replication, vm: VmId, asked: Instant) -> bool {
    is_on(&replication.host, vm)
        || lock(&replication.pauses.ended).get(&vm).is_some_and(|ended| *ended >= asked)
}

/// Takes a lifecycle event. True if it is only the beginning or the end of such a pause.
pub(crate) fn explains_event(replication: &Replication, vm: VmId, event: u32, detail: u32) -> bool {
    let pauses = &replication.pauses;
    match (event, detail) {
        (sys::VIR_DOMAIN_EVENT_SUSPENDED, sys::VIR_DOMAIN_EVENT_SUSPENDED_PAUSED) => {
            is_on(&replication.host, vm)
        }
        (sys::VIR_DOMAIN_EVENT_RESUMED, sys::VIR_DOMAIN_EVENT_RESUMED_UNPAUSED) => {
            let was_awaited = lock(&pauses.awaited).remove(&vm);
            pauses.event.notify_all();
            was_awaited
        }
        _ => false,
    }
}

impl Pauses {
    /// Returns after libvirt's event, so that a migration that starts next does not see it.
    fn resume(&self, vm: VmId, domain: &Domain) -> Result<(), Failure> {
        lock(&self.awaited).insert(vm);
        let resumed = domain.resume();
        let waits = |awaited: &mut BTreeSet<VmId>| resumed.is_ok() && awaited.contains(&vm);
        let waited = self.event.wait_timeout_while(lock(&self.awaited), EVENT_WITHIN, waits);
        waited.unwrap_or_else(PoisonError::into_inner).0.remove(&vm);
        Ok(resumed.map(drop)?)
    }
}
