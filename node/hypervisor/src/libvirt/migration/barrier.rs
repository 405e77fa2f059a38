//! Keeps libvirt from connecting to the destination until a check has passed.
//!
//! libvirt takes its lock on the VM before it connects. It is given a socket whose queue is full, so its `connect` blocks.
//! Linux looks the path up again when that listener closes, and by then the path is a link to the real socket.
//!
//! Invariant: libvirt connects only after [`Closed::open`]. If the daemon dies first, the connection is refused.
//! Afterwards the daemon has no part in the connection, so the migration outlasts its restart.

use std::{
    fs, io,
    os::unix::{
        fs::PermissionsExt,
        net::{UnixListener, UnixStream},
    },
    path::{Path, PathBuf},
};

use crate::files::{at, removal};

/// The path that libvirt connects to. Dropping this removes it.
pub(super) struct Barrier(PathBuf);

/// Blocks connections to a barrier. Dropping this refuses them.
pub(super) struct Closed<'a> {
    barrier: &'a Barrier,
    _listener: UnixListener,
    _queued: UnixStream,
}

impl Barrier {
    pub(super) fn at(socket: PathBuf) -> Self {
        Self(socket)
    }

    pub(super) fn socket(&self) -> &Path {
        &self.0
    }

    pub(super) fn close(&self) -> io::Result<Closed<'_>> {
        self.remove()?;
        let listener = UnixListener::bind(&self.0).map_err(at(&self.0))?;
        fs::set_permissions(&self.0, PermissionsExt::from_mode(0o600))?;
        // With this backlog, one connection fills the queue.
        rustix::net::listen(&listener, 0)?;
        Ok(Closed { barrier: self, _listener: listener, _queued: UnixStream::connect(&self.0)? })
    }

    fn link(&self) -> PathBuf {
        self.0.with_extension("new")
    }

    fn remove(&self) -> io::Result<()> {
        removal::remove_all([&self.0, &self.link()])
    }
}

impl Closed<'_> {
    /// Sends waiting and later connections to `socket`, which is in the same directory.
    pub(super) fn open(self, socket: &Path) -> io::Result<()> {
        let link = self.barrier.link();
        fs::hard_link(socket, &link).map_err(at(socket))?;
        fs::rename(&link, self.barrier.socket()).map_err(at(&link))
    }
}

impl Drop for Barrier {
    fn drop(&mut self) {
        // The next migration of the VM removes it too.
        let _ = self.remove();
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, thread};

    use super::*;

    /// Returns once the thread is blocked in `connect`.
    fn begin_to_connect(socket: &Path) -> thread::JoinHandle<io::Result<UnixStream>> {
        let (socket, (tell, told)) = (socket.to_owned(), mpsc::channel());
        let client = thread::spawn(move || {
            tell.send(fs::canonicalize("/proc/thread-self").unwrap()).unwrap();
            UnixStream::connect(socket)
        });
        let status = told.recv().unwrap().join("status");
        while !fs::read_to_string(&status).is_ok_and(|it| it.contains("\tS (sleeping)")) {
            assert!(!client.is_finished(), "the connection was not blocked");
            thread::yield_now();
        }
        client
    }

    #[test]
    fn a_waiting_connection_reaches_the_real_socket_only_if_the_barrier_opens() {
        let directory = tempfile::tempdir().unwrap();
        let real = directory.path().join("drv");
        let carrier = UnixListener::bind(&real).unwrap();
        carrier.set_nonblocking(true).unwrap();
        let barrier = Barrier::at(directory.path().join("wait"));
        for opens in [true, false, true] {
            let closed = barrier.close().unwrap();
            let client = begin_to_connect(barrier.socket());
            assert!(carrier.accept().is_err());
            if opens {
                closed.open(&real).unwrap();
            } else {
                drop(closed);
            }
            assert_eq!(client.join().unwrap().is_ok(), opens);
            assert_eq!(carrier.accept().is_ok(), opens);
        }
        drop(barrier);
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
    }
}
