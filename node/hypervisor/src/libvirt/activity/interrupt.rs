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
    reason: Option<String>,
    sockets: Vec<OwnedFd>,
}

impl Interrupt {
    /// Fails if it has been triggered already, and then closes the socket.
    pub(crate) fn watch(&self, socket: &impl AsFd) -> io::Result<()> {
        self.state().sockets.push(socket.as_fd().try_clone_to_owned()?);
        self.check().inspect_err(|_| self.close_sockets())
    }

    pub(crate) fn trigger(&self, reason: &str) {
        self.state().reason.get_or_insert_with(|| reason.into());
        self.close_sockets();
    }

    pub(crate) fn close_sockets(&self) {
        for socket in self.state().sockets.drain(..) {
            // The peer may have closed it first.
            let _ = shutdown(socket, Shutdown::Both);
        }
    }

    pub(crate) fn check(&self) -> io::Result<()> {
        self.state().reason.clone().map_or(Ok(()), |reason| Err(io::Error::other(reason)))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("nothing panics under this lock")
    }
}

#[cfg(test)]
mod tests {
    use std::{io::Read, os::unix::net::UnixStream};

    use super::*;

    #[test]
    fn a_socket_that_comes_after_the_trigger_does_not_stay_open() {
        let (interrupt, (own, mut peer)) = (Interrupt::default(), UnixStream::pair().unwrap());
        interrupt.trigger("it was interrupted");
        assert!(interrupt.watch(&own).is_err());
        drop(own);
        peer.set_nonblocking(true).unwrap();
        assert_eq!(peer.read(&mut [0]).unwrap(), 0);
    }
}
