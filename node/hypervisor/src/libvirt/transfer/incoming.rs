//! The incoming transfers of this host: their threads, and their durable records.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::{fs::PermissionsExt, net::UnixListener},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    thread,
};

use rustix::{net::sockopt::socket_peercred, process::geteuid};

use super::{
    arrival::{Absence, Arrival},
    interrupt::Interrupt,
    receive,
};
use crate::{
    VmId,
    files::{channel::FileChannel, if_present, store::Store},
    libvirt::{Inner, owner::Owner},
};

pub(in crate::libvirt) struct Incoming {
    pub(in crate::libvirt) records: Store<Arrival>,
    sessions: Mutex<BTreeMap<VmId, Arc<Session>>>,
    admitting: Mutex<()>,
    /// Has a file for each VM whose last transfer began in this boot.
    begun: PathBuf,
}

struct Session {
    socket: PathBuf,
    interrupt: Interrupt,
    /// Held while its thread may change anything.
    working: Mutex<()>,
}

impl Incoming {
    pub(in crate::libvirt) fn open(directory: PathBuf, run_directory: &Path) -> Self {
        Self {
            records: Store::open(directory),
            sessions: Mutex::default(),
            admitting: Mutex::default(),
            begun: run_directory.join("lifeboat-incoming"),
        }
    }

    pub(in crate::libvirt) fn has(&self, vm: VmId) -> bool {
        self.records.contains(vm)
    }

    /// Whether a VM is known to write only to copies on this host.
    pub(in crate::libvirt) fn is_independent(&self, vm: VmId) -> bool {
        self.records.get(vm).is_some_and(|arrival| arrival.is_independent)
    }

    /// What it means for a VM's files that its source keeps it.
    pub(in crate::libvirt) fn kept_by_source(&self, vm: VmId) -> Absence {
        match self.begun.join(vm.to_string()).exists() {
            true => Absence::KeptBySource,
            false => Absence::KeptAfterBoot,
        }
    }

    /// The VMs that have a thread or a record.
    pub(in crate::libvirt) fn vms(&self) -> Vec<VmId> {
        lock(&self.sessions).keys().copied().chain(self.records.vms()).collect()
    }

    pub(in crate::libvirt) fn others(&self, vm: VmId) -> Vec<Arrival> {
        self.records
            .vms()
            .into_iter()
            .filter(|other| *other != vm)
            .filter_map(|other| self.records.get(other))
            .collect()
    }

    /// Held from a decision until its reservation is recorded.
    pub(in crate::libvirt) fn admit_alone(&self) -> MutexGuard<'_, ()> {
        lock(&self.admitting)
    }

    /// Serves the first connection to `socket` on a new thread.
    pub(in crate::libvirt) fn listen(
        &self,
        inner: Weak<Inner>,
        vm: VmId,
        socket: &Path,
        qemu: Option<Owner>,
    ) -> io::Result<()> {
        fs::create_dir_all(&self.begun)?;
        fs::write(self.begun.join(vm.to_string()), "")?;
        if_present(fs::remove_file(socket))?;
        let listener = UnixListener::bind(socket)?;
        fs::set_permissions(socket, fs::Permissions::from_mode(0o600))?;
        let session = Arc::new(Session {
            socket: socket.into(),
            interrupt: Interrupt::default(),
            working: Mutex::default(),
        });
        session.interrupt.watch(&listener)?;
        lock(&self.sessions).insert(vm, Arc::clone(&session));
        let serve = move || {
            let mut streams = listener.incoming().map_while(Result::ok);
            let stream = streams
                .find(|stream| socket_peercred(stream).is_ok_and(|peer| peer.uid == geteuid()));
            let _working = lock(&session.working);
            if let Some((stream, inner)) = stream.zip(inner.upgrade())
                && session.interrupt.watch(&stream).is_ok()
            {
                let channel = FileChannel::new(stream);
                if let Err(failure) = receive::run(&inner, vm, &channel, qemu) {
                    tracing::info!(%vm, %failure, "an incoming transfer ended");
                    channel.fail(&failure.to_string());
                }
            }
            session.interrupt.close_sockets();
        };
        thread::Builder::new().name("receive-files".into()).spawn(serve).map(drop)
    }

    /// Returns once the VM's thread can change nothing more.
    pub(in crate::libvirt) fn stop(&self, vm: VmId) {
        let Some(session) = lock(&self.sessions).get(&vm).cloned() else { return };
        session.interrupt.trigger("the migration was cancelled");
        drop(lock(&session.working));
        // The next listener replaces a socket that stays.
        let _ = fs::remove_file(&session.socket);
        lock(&self.sessions).remove(&vm);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
