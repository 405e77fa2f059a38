//! Sockets, made the way we need them.

use std::{
    fs,
    io::{self, ErrorKind},
    os::unix::{fs::FileTypeExt, net::UnixListener as BlockingUnixListener},
    path::Path,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Duration,
};

use rustix::{
    fs::{Mode, fchmod},
    ioctl::{Getter, Opcode, ioctl},
};
use socket2::{Domain, SockAddr, SockRef, Socket, Type};
use tokio::net::{TcpStream, UnixListener};

use crate::pace::{Share, UNSENT};

/// How long to wait when the system has no sockets left.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Connections that may wait to be accepted.
const BACKLOG: i32 = 1024;
/// The bounds of what may wait in the kernel, unsent, on one stream.
const LEAST_UNSENT: u32 = 16 * 1024;
const MOST_UNSENT: u32 = 256 * 1024;
/// Linux's `SIOCOUTQNSD`: the bytes of a TCP socket that were never sent, as a C int.
const BYTES_NOT_SENT: Opcode = 0x894b;

/// Listens on a UNIX socket that only this user may connect to; replaces a stale socket, and nothing but a
/// socket.
pub(crate) fn listen_private(path: &Path) -> io::Result<UnixListener> {
    UnixListener::from_std(bind_private(path)?)
}

/// The part of [`listen_private`] that needs no runtime.
pub(crate) fn bind_private(path: &Path) -> io::Result<BlockingUnixListener> {
    remove_socket(path)?;
    let socket = Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None)?;
    // Linux creates the file with the mode of the socket. A later chmod by path could follow a link.
    fchmod(&socket, Mode::RUSR | Mode::WUSR)?;
    socket.bind(&SockAddr::unix(path)?)?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Removes a socket; no error if there is none.
pub(crate) fn remove_socket(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.file_type().is_socket() => fs::remove_file(path),
        Ok(_) => Err(io::Error::new(
            ErrorKind::AlreadyExists,
            format!("{} is there and is not a socket", path.display()),
        )),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// A second handle on a stream's socket, to tune it inside TLS.
///
/// The send buffer's size is left to the kernel: setting it ends its growth for good and is cut to
/// `net.core.wmem_max`, which stalls a long fat link. What would wait in it is kept small by the limit on
/// unsent bytes here, and by the move's window of unacknowledged ones.
#[derive(Debug)]
pub(crate) struct Tuning {
    socket: Socket,
    may_wait: AtomicU32,
}

impl Tuning {
    /// Takes a handle and sends small segments at once.
    pub(crate) fn of(stream: &TcpStream) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        Ok(Self { socket: SockRef::from(stream).try_clone()?, may_wait: AtomicU32::new(0) })
    }

    /// Fits the bytes that may wait unsent to the share of one of `streams` streams.
    pub(crate) fn fit(&self, share: Share, streams: usize) {
        let wanted = u128::from(share.rate_bytes_per_sec) * UNSENT.as_nanos() / 1_000_000_000;
        let wanted = u32::try_from(wanted / streams.max(1) as u128).unwrap_or(u32::MAX);
        let wanted = wanted.clamp(LEAST_UNSENT, MOST_UNSENT);
        let last = self.may_wait.load(Relaxed);
        if wanted > last.saturating_mul(2) || wanted < last / 2 {
            // Only a matter of delay: a kernel that refuses keeps its own limit.
            let _ = self.socket.set_tcp_notsent_lowat(wanted);
            self.may_wait.store(wanted, Relaxed);
        }
    }

    /// Bytes that the kernel has taken and never sent.
    pub(crate) fn unsent(&self) -> io::Result<u32> {
        // SAFETY: for a TCP socket this call writes one C int and nothing else; for any other it fails.
        let bytes: i32 = unsafe { ioctl(&self.socket, Getter::<BYTES_NOT_SENT, i32>::new())? };
        Ok(bytes.unsigned_abs())
    }

    /// Lets the kernel throw away what it has not sent, instead of sending it, once the stream is closed.
    pub(crate) fn forget_unsent(&self) -> io::Result<()> {
        self.socket.set_linger(Some(Duration::ZERO))
    }
}
