//! Stands in the connection from this host's libvirt to the destination's, and holds back the call that finishes a
//! migration. At that moment the guest has stopped for good, but its QEMU still exists.
//!
//! If the call never passes, libvirt resumes the guest here and discards the copy, as after a lost link.

use std::{
    io::{self, Write},
    net::Shutdown,
    os::unix::{
        fs::PermissionsExt,
        net::{UnixListener, UnixStream},
    },
    path::{Path, PathBuf},
    sync::mpsc,
    thread,
    time::Duration,
};

use crate::{
    VmId,
    files::{at, removal},
    libvirt::{activity::interrupt::Interrupt, api::sockets, confine::rpc},
};

pub(super) struct Gate {
    socket: PathBuf,
    listening: Interrupt,
    held: mpsc::Receiver<Held>,
}

/// The call waits. Dropping this closes the connection instead.
pub(super) struct Held(mpsc::Sender<()>);

impl Held {
    pub(super) fn pass(self) {
        // The connection may have ended meanwhile.
        let _ = self.0.send(());
    }
}

impl Gate {
    /// `destination` is the carrier's socket for libvirt.
    pub(super) fn open(destination: &Path, vm: VmId) -> io::Result<Self> {
        let socket = sockets::beside(destination, vm, "gate");
        removal::remove_all([&socket])?;
        let listener = UnixListener::bind(&socket).map_err(at(&socket))?;
        std::fs::set_permissions(&socket, PermissionsExt::from_mode(0o600))?;
        let ((hold, held), listening) = (mpsc::channel(), Interrupt::default());
        listening.watch(&listener)?;
        let destination = destination.to_owned();
        thread::Builder::new().name("migration-gate".into()).spawn(move || {
            while let Ok((source, _)) = listener.accept() {
                // libvirt reports a connection that ends too soon.
                let _ = UnixStream::connect(&destination).and_then(|to| relay(&source, &to, &hold));
            }
        })?;
        Ok(Self { socket, listening, held })
    }

    /// For libvirt to connect to.
    pub(super) fn socket(&self) -> &Path {
        &self.socket
    }

    pub(super) fn wait(&self, at_most: Duration) -> Option<Held> {
        self.held.recv_timeout(at_most).ok()
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        self.listening.close_sockets();
        // The next migration of the VM removes it too.
        let _ = removal::remove_all([&self.socket]);
    }
}

fn relay(
    source: &UnixStream,
    destination: &UnixStream,
    hold: &mpsc::Sender<Held>,
) -> io::Result<()> {
    thread::scope(|scope| {
        thread::Builder::new().spawn_scoped(scope, || {
            io::copy(&mut &*destination, &mut &*source).ok();
            source.shutdown(Shutdown::Both)
        })?;
        let may_pass = |message: &Vec<u8>| {
            let (pass, passed) = mpsc::channel();
            !rpc::may_complete_migration(message)
                || hold.send(Held(pass)).is_ok() && passed.recv().is_ok()
        };
        let mut messages = std::iter::from_fn(|| rpc::read(source).ok().filter(may_pass));
        let relayed = messages.try_for_each(|it| (&*destination).write_all(&it));
        destination.shutdown(Shutdown::Both).and(relayed)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finish(is_cancelled: bool) -> Vec<u8> {
        let header = rpc::words(&[rpc::REMOTE, 1, rpc::FINISH, 0, 7, 0]);
        rpc::framed(&[&header, &rpc::words(&[0, 0, 0, is_cancelled.into()])])
    }

    #[test]
    fn a_successful_finish_reaches_the_destination_only_once_it_is_let_pass() {
        let directory = tempfile::tempdir().unwrap();
        let carrier = UnixListener::bind(directory.path().join("drv")).unwrap();
        let gate = Gate::open(&directory.path().join("drv"), VmId([1; 16])).unwrap();
        for passes in [true, false] {
            let mut libvirt = UnixStream::connect(gate.socket()).unwrap();
            let (destination, _) = carrier.accept().unwrap();
            libvirt.write_all(&[finish(true), finish(false)].concat()).unwrap();
            assert_eq!(rpc::read(&destination).unwrap(), finish(true));
            let held = gate.wait(Duration::from_secs(60)).unwrap();
            if passes {
                held.pass()
            } else {
                drop(held)
            }
            assert_eq!(rpc::read(&destination).ok(), passes.then(|| finish(false)));
        }
    }
}
