//! Stops a thread that is blocked on sockets.

use std::{
    io,
    os::fd::{AsFd, OwnedFd},
    sync::{Mutex, MutexGuard},
};

use rustix::net::{Shutdown, shutdown};

#[derive(Default)]
pub(crate) struct Interrupt(Mutex<State>);

#[derive(Default)]
struct State {
    reason: Option<&'static str>,
    sockets: Vec<OwnedFd>,
}

impl Interrupt {
    /// Fails if it has been triggered already.
    pub(crate) fn watch(&self, socket: &impl AsFd) -> io::Result<()> {
        self.state().sockets.push(socket.as_fd().try_clone_to_owned()?);
        self.check()
    }

    pub(crate) fn trigger(&self, reason: &'static str) {
        self.state().reason.get_or_insert(reason);
        self.close_sockets();
    }

    pub(crate) fn close_sockets(&self) {
        for socket in self.state().sockets.drain(..) {
            // The peer may have closed it first.
            let _ = shutdown(socket, Shutdown::Both);
        }
    }

    pub(crate) fn check(&self) -> io::Result<()> {
        self.state().reason.map_or(Ok(()), |reason| Err(io::Error::other(reason)))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("nothing panics under this lock")
    }
}
