//! The short pause in which a guest leaves an overlay.
//!
//! It is recorded first, so a restarted daemon ends it. To the rest of Lifeboat the guest is running throughout.
//! Otherwise a migration would take the pause for the operator's, and leave the guest paused.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Condvar, Mutex, PoisonError},
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};
use virt::{domain::Domain, sys};

use super::{overlay::Overlay, protection};
use crate::{
    VmId,
    libvirt::{Inner, calls::Failure, raw},
};

/// An event that comes later than this costs a migration attempt at most.
const EVENT_WITHIN: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Pause {
    overlay: Overlay,
    /// The QEMU process.
    run: Option<String>,
    /// False if the guest was paused already, and stays so.
    was_running: bool,
}

#[derive(Default)]
pub(super) struct Pauses {
    ended: Mutex<BTreeMap<VmId, Instant>>,
    /// Guests that were resumed, and whose event has not come yet.
    awaited: Mutex<BTreeSet<VmId>>,
    event: Condvar,
}

/// Whatever the outcome, call [`end`] afterwards.
pub(super) fn begin(
    inner: &Inner,
    vm: VmId,
    domain: &Domain,
    overlay: &Overlay,
) -> Result<(), Failure> {
    let name = domain.name()?;
    let run = protection::run_of(&inner.config.run_directory, &name);
    let was_running = raw::state(domain)?.0 == sys::VIR_DOMAIN_RUNNING;
    let pause = Pause { overlay: overlay.clone(), run, was_running };
    inner.standby.protections.change(vm, |it| (it.name, it.pause) = (name, Some(pause)))?;
    if was_running {
        domain.suspend()?;
    }
    Ok(())
}

/// The overlay that the VM's present QEMU process is paused for.
pub(super) fn overlay(inner: &Inner, vm: VmId) -> Option<Overlay> {
    current(inner, vm).map(|pause| pause.overlay)
}

fn current(inner: &Inner, vm: VmId) -> Option<Pause> {
    let record = inner.standby.protections.get(vm)?;
    let run = || protection::run_of(&inner.config.run_directory, &record.name);
    record.pause.clone().filter(|pause| pause.run == run())
}

/// Resumes the guest if [`begin`] paused it. Can be repeated.
pub(super) fn end(inner: &Inner, vm: VmId, domain: Option<&Domain>) -> Result<(), Failure> {
    if inner.standby.protections.get(vm).is_none_or(|record| record.pause.is_none()) {
        return Ok(());
    }
    if let Some(domain) = domain.filter(|_| is_on(inner, vm)) {
        // A libvirtd that crashed may not have stored the reason.
        let reasons = [sys::VIR_DOMAIN_PAUSED_USER, sys::VIR_DOMAIN_PAUSED_UNKNOWN];
        let (state, reason) = raw::state(domain)?;
        if state == sys::VIR_DOMAIN_PAUSED && reasons.contains(&reason) {
            inner.standby.pauses.resume(vm, domain)?;
        }
        super::lock(&inner.standby.pauses.ended).insert(vm, Instant::now());
    }
    Ok(inner.standby.protections.change(vm, |record| record.pause = None)?)
}

fn is_on(inner: &Inner, vm: VmId) -> bool {
    current(inner, vm).is_some_and(|pause| pause.was_running)
}

/// Whether a guest that libvirt has called paused, at some time after `asked`, counts as running.
pub(in crate::libvirt) fn explains_state(inner: &Inner, vm: VmId, asked: Instant) -> bool {
    is_on(inner, vm)
        || super::lock(&inner.standby.pauses.ended).get(&vm).is_some_and(|ended| *ended >= asked)
}

/// Takes a lifecycle event. True if it is only the beginning or the end of such a pause.
pub(in crate::libvirt) fn explains_event(inner: &Inner, vm: VmId, event: u32, detail: u32) -> bool {
    let pauses = &inner.standby.pauses;
    match (event, detail) {
        (sys::VIR_DOMAIN_EVENT_SUSPENDED, sys::VIR_DOMAIN_EVENT_SUSPENDED_PAUSED) => {
            is_on(inner, vm)
        }
        (sys::VIR_DOMAIN_EVENT_RESUMED, sys::VIR_DOMAIN_EVENT_RESUMED_UNPAUSED) => {
            let was_awaited = super::lock(&pauses.awaited).remove(&vm);
            pauses.event.notify_all();
            was_awaited
        }
        _ => false,
    }
}

impl Pauses {
    /// Returns after libvirt's event, so that a migration that starts next does not see it.
    fn resume(&self, vm: VmId, domain: &Domain) -> Result<(), Failure> {
        super::lock(&self.awaited).insert(vm);
        let resumed = domain.resume();
        let waits = |awaited: &mut BTreeSet<VmId>| resumed.is_ok() && awaited.contains(&vm);
        let waited = self.event.wait_timeout_while(super::lock(&self.awaited), EVENT_WITHIN, waits);
        waited.unwrap_or_else(PoisonError::into_inner).0.remove(&vm);
        Ok(resumed.map(drop)?)
    }
}
