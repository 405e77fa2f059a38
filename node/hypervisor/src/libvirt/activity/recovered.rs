//! Keeps the clean-up of an earlier migration away from a VM that a recovery has defined since.
//!
//! The protocol repeats a clean-up until it sees the result, and libvirt knows a domain only by its UUID. A repetition
//! that is still queued, or that has outlasted its deadline, would remove the recovered VM, whose replica is gone by then.
//! No such call survives the daemon, so nothing here is stored.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, PoisonError, RwLock,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

use crate::{
    VmId,
    libvirt::{api::failure::Failure, support::lock},
};

#[derive(Default)]
pub(crate) struct Recovered(Mutex<BTreeMap<VmId, Arc<Entry>>>);

#[derive(Default)]
struct Entry {
    /// Steps of migrations share it. A recovery has it alone while it defines the VM.
    access: RwLock<()>,
    is_recovered: AtomicBool,
}

impl Recovered {
    /// Waits for the steps that are under way. A `define` that fails may have taken effect all the same.
    pub(crate) fn define<T>(&self, vm: VmId, define: impl FnOnce() -> T) -> T {
        let entry = self.entry(vm);
        let _alone = entry.access.write().unwrap_or_else(PoisonError::into_inner);
        entry.is_recovered.store(true, SeqCst);
        define()
    }

    /// Runs a `step` of a migration, unless the VM was recovered and `is_here` still.
    pub(crate) fn unless_here<T>(
        &self,
        vm: VmId,
        is_here: impl FnOnce() -> Result<bool, Failure>,
        step: impl FnOnce() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let entry = self.entry(vm);
        let _shared = entry.access.read().unwrap_or_else(PoisonError::into_inner);
        if entry.is_recovered.load(SeqCst) && is_here()? {
            return Err(Failure::Refused(
                "the VM has been recovered on this host, so it stays as it is".into(),
            ));
        }
        entry.is_recovered.store(false, SeqCst);
        step()
    }

    /// The VM begins to leave, so the next clean-up is meant for it.
    pub(crate) fn leaves(&self, vm: VmId) {
        self.entry(vm).is_recovered.store(false, SeqCst);
    }

    fn entry(&self, vm: VmId) -> Arc<Entry> {
        Arc::clone(lock(&self.0).entry(vm).or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VM: VmId = VmId([1; 16]);

    #[test]
    fn a_recovered_vm_is_kept_until_it_leaves_or_is_gone() {
        let recovered = Recovered::default();
        let removes = |vm, is_here| recovered.unless_here(vm, || Ok(is_here), || Ok(())).is_ok();
        assert!(removes(VM, true));
        recovered.define(VM, || ());
        assert!(!removes(VM, true) && !removes(VM, true) && removes(VmId([2; 16]), true));
        assert!(recovered.unless_here(VM, || Err(Failure::Gone), || Ok(())).is_err());
        assert!(!removes(VM, true), "a question without an answer changes nothing");
        assert!(removes(VM, false) && removes(VM, true), "a later arrival is not protected");
        recovered.define(VM, || ());
        recovered.leaves(VM);
        assert!(removes(VM, true));
    }

    #[test]
    fn a_step_and_a_definition_exclude_each_other() {
        let recovered = Recovered::default();
        let access = &recovered.entry(VM).access;
        let step = || Ok((access.try_write().is_ok(), access.try_read().is_ok()));
        assert_eq!(recovered.unless_here(VM, || Ok(true), step).ok(), Some((false, true)));
        assert!(recovered.define(VM, || access.try_read().is_err()));
    }
}
