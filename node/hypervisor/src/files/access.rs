//! Ownership and permissions, which travel by name because user ids differ between hosts.

use std::{
    fs::{self, File, Metadata, Permissions},
    io,
    os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown},
    path::Path,
};

use nix::unistd::{Group, User, setfsuid};
use serde::{Deserialize, Serialize};

/// Who may use a file or directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Access {
    user: Option<String>,
    group: Option<String>,
    mode: u32,
}

impl Access {
    pub(crate) fn of(metadata: &Metadata) -> Self {
        Self {
            user: User::from_uid(metadata.uid().into()).ok().flatten().map(|user| user.name),
            group: Group::from_gid(metadata.gid().into()).ok().flatten().map(|group| group.name),
            mode: metadata.mode(),
        }
    }

    /// For a new image, which gets the owner that is given as the fallback.
    pub(crate) fn of_qemu() -> Self {
        Self { user: None, group: None, mode: 0o600 }
    }

    /// `fallback` is the user and group for names that this host does not know. Never sets set-id bits.
    pub(crate) fn apply(&self, file: &File, fallback: Option<(u32, u32)>) -> io::Result<()> {
        let user = self.user.as_deref().and_then(|name| User::from_name(name).ok()?);
        let group = self.group.as_deref().and_then(|name| Group::from_name(name).ok()?);
        let user = user.map(|user| user.uid.as_raw()).or(fallback.map(|ids| ids.0));
        let group = group.map(|group| group.gid.as_raw()).or(fallback.map(|ids| ids.1));
        file.set_permissions(Permissions::from_mode(self.mode & 0o1777))?;
        fchown(file, user, group)
    }
}

/// Runs `action`, and again as the owner of `path` if it is denied: NFS servers often refuse root.
pub(crate) fn or_as_owner<T>(path: &Path, action: impl Fn() -> io::Result<T>) -> io::Result<T> {
    match action() {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            // This affects the calling thread only.
            let before = setfsuid(fs::metadata(path)?.uid().into());
            let result = action();
            setfsuid(before);
            result
        }
        result => result,
    }
}

/// Opens a file or device for reading, without waiting for the other end of a pipe.
pub(crate) fn open(path: &Path) -> io::Result<File> {
    or_as_owner(path, || File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path))
}
