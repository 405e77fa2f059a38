//! Remembers the socket of each migration that sends recovery points, so that a restarted daemon can go on with that.

use std::{
    fs, io,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use crate::{VmId, files::if_present};

/// A directory of symbolic links, which a reboot empties.
pub(crate) struct Resumable(pub(super) PathBuf);

impl Resumable {
    /// `None` at the start of each migration.
    pub(crate) fn set(&self, vm: VmId, socket: Option<&Path>) -> io::Result<()> {
        let link = self.0.join(vm.to_string());
        if_present(fs::remove_file(&link))?;
        socket.map_or(Ok(()), |it| fs::create_dir_all(&self.0).and_then(|()| symlink(it, link)))
    }

    pub(crate) fn socket(&self, vm: VmId) -> Option<PathBuf> {
        self.0.join(vm.to_string()).read_link().ok()
    }
}
