//! Makes swtpm's writes synchronous while Lifeboat moves, stops or boots a VM.
//!
//! swtpm replaces its state by renaming a file that it has not synced, so a power cut can leave an empty one. It does
//! that at moments which no sync of ours can precede: at the end of a migration, at a shutdown and during a boot. In a
//! directory with the attribute `S` of `chattr`, the data is on the disk before the rename.
//!
//! The attribute is removed after a while, because a slow disk could otherwise make TPM commands time out. If the
//! daemon stops first, it stays until the VM's next move.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};
use tokio::{runtime::Handle, time::Instant};

use super::{files::written, sync_files};
use crate::{
    files::access,
    libvirt::{api::failure::Failure, needs::Role, support::lock},
};

/// How long a guest may take to boot.
const BOOT: Duration = Duration::from_secs(300);

/// The directories that have the attribute, and since when each is needed.
#[derive(Default, Clone)]
pub(crate) struct TpmWrites(Arc<Mutex<BTreeMap<PathBuf, Instant>>>);

impl TpmWrites {
    /// Syncs the state of a definition's TPM, if it has any here, and makes later writes to it synchronous.
    pub(crate) fn make_synchronous(&self, definition: &str) -> Result<(), Failure> {
        Ok(directories(definition)?.iter().try_for_each(|it| self.begin(it))?)
    }

    fn begin(&self, directory: &Path) -> io::Result<()> {
        lock(&self.0).insert(directory.to_owned(), Instant::now());
        set_synchronous(directory, true);
        sync_files([directory])
    }

    /// The guest runs. Ends the synchronous writes later, unless they are asked for again.
    pub(crate) fn relax_later(&self, runtime: &Handle, definition: &str) -> Result<(), Failure> {
        for directory in directories(definition)? {
            let (all, since) = (self.clone(), lock(&self.0).get(&directory).copied());
            runtime.spawn(async move {
                tokio::time::sleep(BOOT).await;
                tokio::task::spawn_blocking(move || all.relax(&directory, since));
            });
        }
        Ok(())
    }

    fn relax(&self, directory: &Path, since: Option<Instant>) {
        let mut all = lock(&self.0);
        if all.get(directory).copied() == since {
            all.remove(directory);
            drop(all);
            set_synchronous(directory, false);
        }
    }
}

/// Of all device state, only a TPM's is a directory.
fn directories(definition: &str) -> Result<Vec<PathBuf>, Failure> {
    let state = written(definition, &[], &[Role::DeviceState])?;
    Ok(state.into_iter().filter(|it| it.is_dir()).collect())
}

/// Does nothing on a file system without the attribute. NFS has none, but writes a file back when it is closed.
fn set_synchronous(directory: &Path, is_on: bool) {
    let set = access::open(directory).and_then(|open| {
        let mut flags = ioctl_getflags(&open)?;
        flags.set(IFlags::SYNC, is_on);
        Ok(ioctl_setflags(&open, flags)?)
    });
    if let Err(error) = set {
        tracing::debug!(%error, "cannot change the attributes of {}", directory.display());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_boot_does_not_end_the_synchronous_writes_of_a_later_move() {
        let (top, writes) = (tempfile::tempdir().unwrap(), TpmWrites::default());
        let since = || lock(&writes.0).get(top.path()).copied();
        let first = since();
        writes.begin(top.path()).unwrap();
        writes.relax(top.path(), first);
        assert!(since().is_some());
        writes.relax(top.path(), since());
        assert!(since().is_none());
    }
}
