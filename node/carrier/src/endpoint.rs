//! The local socket of a channel, and who may be at its other end.
//!
//! QEMU's sockets are in a directory that QEMU's user can write to, while the carrier runs as root.
//! The carrier therefore never follows a link in their place. The sockets of other channels must be
//! in directories that only the carrier's user can write to, and may be symbolic links.

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    os::{
        fd::AsRawFd,
        unix::fs::{FileTypeExt, MetadataExt},
    },
    path::Path,
};

use rustix::{
    fs::{Mode, OFlags},
    process::geteuid,
};
use tokio::net::{UnixListener, UnixStream};

use crate::{
    control::Channel,
    selinux,
    socket::{bind_private, listen_private},
};

/// The channels whose sockets QEMU itself uses.
const QEMU_CHANNELS: [&str; 2] = ["memory", "disks"];

fn is_for_qemu(channel: &Channel) -> bool {
    QEMU_CHANNELS.contains(&channel.name.as_str())
}

/// Listens on a channel's socket at the source.
pub(crate) fn listen(channel: &Channel) -> io::Result<UnixListener> {
    if !is_for_qemu(channel) {
        return listen_private(&channel.path);
    }
    UnixListener::from_std(selinux::for_guests(Path::new("/"), || bind_private(&channel.path))?)
}

/// Admits root, the carrier's user, and the user to whom libvirt has given the socket at `path`.
pub(crate) fn check_client(stream: &UnixStream, path: &Path) -> io::Result<()> {
    check_user(stream.peer_cred()?.uid(), path)
}

fn check_user(user: u32, path: &Path) -> io::Result<()> {
    if user == 0 || user == geteuid().as_raw() || user == fs::symlink_metadata(path)?.uid() {
        return Ok(());
    }
    Err(refused(format!("user {user} does not own {}", path.display())))
}

/// Connects to a channel's socket at the destination.
pub(crate) async fn connect(channel: &Channel) -> io::Result<UnixStream> {
    if !is_for_qemu(channel) {
        return UnixStream::connect(&channel.path).await;
    }
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(&channel.path, flags, Mode::empty())?);
    let found = file.metadata()?;
    if !found.file_type().is_socket() || found.nlink() != 1 {
        return Err(refused("the path is a link or is not a socket; remove it".to_owned()));
    }
    // The descriptor names the checked inode even if the path has been replaced since.
    let stream = UnixStream::connect(format!("/proc/self/fd/{}", file.as_raw_fd())).await?;
    let (owner, listener) = (found.uid(), stream.peer_cred()?.uid());
    if listener != owner {
        return Err(refused(format!(
            "user {listener} listens on a socket of user {owner}; remove it"
        )));
    }
    Ok(stream)
}

fn refused(reason: String) -> io::Error {
    io::Error::new(ErrorKind::PermissionDenied, reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn credentials_must_match_the_owner_of_the_socket() {
        let directory = tempfile::tempdir().unwrap();
        let channel = Channel { name: "memory".to_owned(), path: directory.path().join("q") };
        let _listener = listen(&channel).unwrap();
        let other = geteuid().as_raw() + 1;
        assert!(connect(&channel).await.is_ok());
        assert!(check_user(0, &channel.path).is_ok());
        assert!(check_user(other, &channel.path).is_err());
        // Only root can give a file away.
        if geteuid().is_root() {
            std::os::unix::fs::chown(&channel.path, Some(other), None).unwrap();
            assert!(check_user(other, &channel.path).is_ok());
            assert_eq!(connect(&channel).await.unwrap_err().kind(), ErrorKind::PermissionDenied);
        }
    }
}
