//! The local socket of a channel, and who may be at its other end.
//!
//! QEMU's sockets are in a directory that QEMU's user can write to, while root connects to them.
//! A link in their place is therefore never followed. The sockets of other channels must be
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
use socket2::{Domain, SockAddr, Socket, Type};
use tokio::net::{UnixListener, UnixStream};

use crate::{
    broker::{self, Request},
    control::Channel,
    selinux,
    socket::bind_private,
};

/// Whether QEMU itself uses the channel's socket.
fn is_for_qemu(channel: &Channel) -> bool {
    channel.name == "memory"
}

/// Listens on a channel's socket at the source.
pub(crate) fn listen(channel: &Channel) -> io::Result<UnixListener> {
    UnixListener::from_std(broker::open(&Request::Listen(channel.clone()))?)
}

/// Removes a socket that [`listen`] has made.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    broker::call(&Request::Remove(path.into())).map(drop)
}

pub(crate) fn bind(channel: &Channel) -> io::Result<std::os::unix::net::UnixListener> {
    if !is_for_qemu(channel) {
        return bind_private(&channel.path);
    }
    selinux::for_guests(Path::new("/"), || bind_private(&channel.path))
}

/// Admits root, the carrier's user, and the user to whom libvirt has given the socket at `path`.
pub(crate) fn check_client(stream: &UnixStream, path: &Path) -> io::Result<()> {
    broker::call(&Request::CheckUser(path.into(), stream.peer_cred()?.uid())).map(drop)
}

pub(crate) fn check_user(user: u32, path: &Path) -> io::Result<()> {
    if user == 0 || user == geteuid().as_raw() || user == fs::symlink_metadata(path)?.uid() {
        return Ok(());
    }
    Err(refused(format!("user {user} does not own {}", path.display())))
}

/// Connects to a local socket.
pub(crate) async fn connect(request: Request) -> io::Result<UnixStream> {
    let stream: std::os::unix::net::UnixStream =
        tokio::task::spawn_blocking(move || broker::open(&request)).await??;
    stream.set_nonblocking(true)?;
    UnixStream::from_std(stream)
}

pub(crate) fn dial(channel: &Channel) -> io::Result<Socket> {
    if is_for_qemu(channel) {
        connect_exactly(&channel.path)
    } else {
        connect_at_once(&channel.path)
    }
}

/// Fails instead of waiting for a listener whose backlog is full.
pub(crate) fn connect_at_once(path: impl AsRef<Path>) -> io::Result<Socket> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None)?;
    socket.connect(&SockAddr::unix(path)?).map(|()| socket)
}

/// Follows no link.
pub(crate) fn connect_exactly(path: &Path) -> io::Result<Socket> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    let found = file.metadata()?;
    if !found.file_type().is_socket() || found.nlink() != 1 {
        return Err(refused("the path is a link or is not a socket; remove it".to_owned()));
    }
    // The descriptor names the checked inode even if the path has been replaced since.
    let stream = connect_at_once(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
    let (owner, listener) =
        (found.uid(), rustix::net::sockopt::socket_peercred(&stream)?.uid.as_raw());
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
        assert!(dial(&channel).is_ok());
        assert!(check_user(0, &channel.path).is_ok());
        assert!(check_user(other, &channel.path).is_err());
        // Only root can give a file away.
        if geteuid().is_root() {
            std::os::unix::fs::chown(&channel.path, Some(other), None).unwrap();
            assert!(check_user(other, &channel.path).is_ok());
            assert_eq!(dial(&channel).unwrap_err().kind(), ErrorKind::PermissionDenied);
        }
    }
}
