//! The threads of this host's incoming transfers.

use std::{
    collections::BTreeMap,
    fs, io,
    net::Shutdown,
    os::unix::{
        fs::PermissionsExt,
        net::{UnixListener, UnixStream},
    },
    path::{Path, PathBuf},
    sync::{Arc, Mutex, OnceLock},
    thread,
};

use lifeboat_replica::live::Layer;
use rustix::{net::sockopt::socket_peercred, process::geteuid};

use super::interrupt::Interrupt;
use crate::{
    VmId,
    files::{channel::FileChannel, if_present, instant::Copy, scratch::ScratchFile},
    libvirt::{
        api::failure::Failure,
        records::arrival::Absence,
        support::{lock, now_ms},
    },
};

pub(crate) struct Incoming {
    sessions: Mutex<BTreeMap<VmId, Arc<Session>>>,
    interims: Mutex<BTreeMap<VmId, Interim>>,
    /// Has a file for each VM whose last transfer began in this boot.
    begun: PathBuf,
    run_directory: PathBuf,
}

/// What a migrating guest has written since its replica's recovery point.
pub(crate) struct Interim {
    /// Unix time.
    pub(crate) at_ms: u64,
    /// It changes only while the VM's thread works.
    pub(crate) received: Arc<Mutex<Received>>,
}

/// One for each disk, in the order of their names.
pub(crate) enum Received {
    Changes(Vec<Layer<ScratchFile>>),
    Files(Vec<Copy>),
}

impl Received {
    pub(crate) fn disks(&self) -> usize {
        match self {
            Self::Changes(layers) => layers.len(),
            Self::Files(copies) => copies.len(),
        }
    }
}

struct Session {
    socket: PathBuf,
    interrupt: Interrupt,
    connected: OnceLock<()>,
    /// Held while its thread may change anything.
    working: Mutex<()>,
}

impl Incoming {
    pub(crate) fn new(run_directory: &Path) -> Self {
        Self {
            sessions: Mutex::default(),
            interims: Mutex::default(),
            begun: run_directory.join("lifeboat-incoming"),
            run_directory: run_directory.into(),
        }
    }

    /// What it means for a VM's files that its source keeps it.
    pub(crate) fn kept_by_source(&self, vm: VmId) -> Absence {
        match self.begun.join(vm.to_string()).exists() {
            true => Absence::KeptBySource,
            false => Absence::KeptAfterBoot,
        }
    }

    /// The VMs that have a thread.
    pub(crate) fn vms(&self) -> Vec<VmId> {
        lock(&self.sessions).keys().copied().collect()
    }

    /// False for a mere reservation.
    pub(crate) fn has_begun(&self, vm: VmId) -> bool {
        lock(&self.sessions).get(&vm).is_some_and(|it| it.connected.get().is_some())
    }

    /// The age of the recovery point that a failure of the VM's migration is expected to leave.
    pub(crate) fn interim_age_ms(&self, vm: VmId) -> Option<u64> {
        lock(&self.interims).get(&vm).map(|it| now_ms().saturating_sub(it.at_ms))
    }

    pub(crate) fn set_interim(&self, vm: VmId, interim: Interim) {
        lock(&self.interims).insert(vm, interim);
    }

    pub(crate) fn take_interim(&self, vm: VmId) -> Option<Interim> {
        lock(&self.interims).remove(&vm)
    }

    /// Serves the connections to `socket` on a new thread. `receive` learns whether each is the transfer's first.
    pub(crate) fn listen(
        &self,
        vm: VmId,
        socket: &Path,
        receive: impl Fn(&FileChannel, bool) -> Result<(), Failure> + Send + 'static,
    ) -> io::Result<()> {
        self.take_interim(vm);
        fs::create_dir_all(&self.begun)?;
        fs::write(self.begun.join(vm.to_string()), "")?;
        self.serve(vm, socket, receive)
    }

    /// The same for the later connections of a transfer that an earlier daemon has begun. Does nothing if it has a thread.
    pub(crate) fn resume(
        &self,
        vm: VmId,
        socket: &Path,
        receive: impl Fn(&FileChannel) -> Result<(), Failure> + Send + 'static,
    ) -> io::Result<()> {
        if lock(&self.sessions).contains_key(&vm) {
            return Ok(());
        }
        self.serve(vm, socket, move |channel, _| receive(channel))
    }

    fn serve(
        &self,
        vm: VmId,
        socket: &Path,
        receive: impl Fn(&FileChannel, bool) -> Result<(), Failure> + Send + 'static,
    ) -> io::Result<()> {
        if_present(fs::remove_file(socket))?;
        let listener = UnixListener::bind(socket)?;
        fs::set_permissions(socket, fs::Permissions::from_mode(0o600))?;
        let session = Arc::new(Session {
            socket: socket.into(),
            interrupt: Interrupt::default(),
            connected: OnceLock::new(),
            working: Mutex::default(),
        });
        session.interrupt.watch(&listener)?;
        lock(&self.sessions).insert(vm, Arc::clone(&session));
        let serve = move || {
            let is_own =
                |stream: &UnixStream| socket_peercred(stream).is_ok_and(|it| it.uid == geteuid());
            for stream in listener.incoming().map_while(Result::ok).filter(is_own) {
                let _working = lock(&session.working);
                let Ok(handle) = session.interrupt.watch(&stream).and_then(|()| stream.try_clone())
                else {
                    break;
                };
                let (is_first, channel) =
                    (session.connected.set(()).is_ok(), FileChannel::new(stream));
                if let Err(failure) = receive(&channel, is_first) {
                    tracing::info!(%vm, %failure, "an incoming transfer ended");
                    channel.fail(&failure.to_string());
                }
                // The peer may have closed it first.
                let _ = handle.shutdown(Shutdown::Both);
            }
            session.interrupt.close_sockets();
        };
        thread::Builder::new().name("receive-files".into()).spawn(serve).map(drop)
    }

    /// Returns once the VM's thread can change nothing more.
    pub(crate) fn stop(&self, vm: VmId) {
        self.end_session(vm);
        if let Err(error) = if_present(fs::remove_file(crate::libvirt::api::sockets::permit(
            &self.run_directory,
            vm,
        ))) {
            tracing::warn!(%vm, %error, "cannot remove a migration's permit");
        }
    }

    fn end_session(&self, vm: VmId) {
        let Some(session) = lock(&self.sessions).get(&vm).cloned() else { return };
        session.interrupt.trigger("the migration was cancelled");
        drop(lock(&session.working));
        // The next listener replaces a socket that stays.
        let _ = fs::remove_file(&session.socket);
        lock(&self.sessions).remove(&vm);
    }
}
