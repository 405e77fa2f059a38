//! Guests that arrived paused and have not run on this host yet.
//!
//! Each has an empty file in libvirt's run directory, which outlives the daemon but not the host.

use std::{fs, path::PathBuf, time::Duration};

use crate::VmId;

pub(crate) struct Unresumed {
    directory: PathBuf,
}

impl Unresumed {
    pub(crate) fn new(directory: PathBuf) -> Self {
        Self { directory }
    }

    pub(crate) fn mark(&self, vm: VmId) {
        let marked = fs::create_dir_all(&self.directory)
            .and_then(|()| fs::write(self.directory.join(vm.to_string()), ""));
        if let Err(error) = marked {
            tracing::warn!(%vm, %error, "cannot note that a VM arrived paused; before QEMU 10, resume it before it migrates again");
        }
    }

    pub(crate) fn clear(&self, vm: VmId) {
        // Most guests have no mark.
        let _ = fs::remove_file(self.directory.join(vm.to_string()));
    }

    /// How long ago the guest arrived, if it has not run since.
    pub(crate) fn waited(&self, vm: VmId) -> Option<Duration> {
        let marked = fs::metadata(self.directory.join(vm.to_string())).ok()?.modified().ok()?;
        Some(marked.elapsed().unwrap_or_default())
    }
}
