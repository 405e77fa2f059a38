//! The proof that a VM has not run since some moment.
//!
//! A file's time is no such proof: a power cut can lose the new time, and keep the write. So the daemon gives each period
//! in which a VM is shut off a random number, and libvirt's hook removes that durably before QEMU starts.

use std::{
    hash::{BuildHasher, RandomState},
    io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use crate::{VmId, files::signs::boot_id};

#[derive(Serialize, Deserialize)]
struct Period {
    number: u64,
    /// Set if libvirt may start the VM without the hook. The number then holds only in this boot, which loses no time.
    boot: Option<String>,
}

impl lifeboat_store::Format for Period {
    const KIND: &'static str = "stopped";
    const VERSION: u32 = 1;
}

pub(crate) struct Stopped(PathBuf);

impl Stopped {
    pub(crate) fn of(state_dir: &Path) -> Self {
        Self(state_dir.join("stopped"))
    }

    /// The number of the VM's present period. A record that cannot be read proves nothing.
    pub(crate) fn get(&self, vm: VmId) -> Option<u64> {
        let Period { number, boot } = lifeboat_store::read(&self.file(vm)).ok()??;
        (boot.is_none() || boot == boot_id().ok()).then_some(number)
    }

    /// Gives the VM a number, unless it has one. Call it before the VM is found to be shut off.
    pub(crate) fn begin(&self, vm: VmId, has_hook: bool) -> io::Result<()> {
        if self.get(vm).is_some() {
            return Ok(());
        }
        let boot = (!has_hook).then(boot_id).transpose()?;
        let period = Period { number: RandomState::new().hash_one(vm), boot };
        lifeboat_store::create_directory(&self.0, 0o700)?;
        Ok(lifeboat_store::write(&self.file(vm), &period, lifeboat_store::PRIVATE)?)
    }

    /// The VM is about to run, or has left. This needs no free space.
    pub(crate) fn end(&self, vm: VmId) -> io::Result<()> {
        crate::files::removal::remove_all([self.file(vm)])
    }

    fn file(&self, vm: VmId) -> PathBuf {
        self.0.join(format!("{vm}.json"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_holds_until_a_start_and_without_the_hook_only_in_its_boot() {
        let (state_dir, vm) = (tempfile::tempdir().unwrap(), VmId([1; 16]));
        let stopped = Stopped::of(state_dir.path());
        let begin = || stopped.begin(vm, false).map(|()| stopped.get(vm).unwrap()).unwrap();
        let first = begin();
        assert_eq!(begin(), first);
        stopped.end(vm).unwrap();
        assert_eq!(stopped.get(vm), None);
        assert_ne!(begin(), first);

        let stored = include_str!("../../../../../tests/compat/stores-v1/optional/stopped.json");
        std::fs::write(stopped.file(vm), stored).unwrap();
        assert_eq!(stopped.get(vm), Some(7));
        std::fs::write(stopped.file(vm), stored.replace("null", "\"earlier\"")).unwrap();
        assert_eq!(stopped.get(vm), None);
    }
}
