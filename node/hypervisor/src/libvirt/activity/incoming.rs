//! The threads of this host's incoming transfers.

use std::{
    collections::BTreeMap,
    fs, io,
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
    files::{channel::FileChannel, if_present, scratch::ScratchFile},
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
    /// One for each disk, by its name. They change only while the VM's thread works.
    pub(crate) changes: Arc<Mutex<BTreeMap<String, Layer<ScratchFile>>>>,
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

    /// Has `receive` serve the first connection to `socket`, on a new thread.
    pub(crate) fn listen(
        &self,
        vm: VmId,
        socket: &Path,
        receive: impl FnOnce(&FileChannel) -> Result<(), Failure> + Send + 'static,
    ) -> io::Result<()> {
        self.take_interim(vm);
        fs::create_dir_all(&self.begun)?;
        fs::write(self.begun.join(vm.to_string()), "")?;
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
            if let Some(stream) = listener.incoming().map_while(Result::ok).find(is_own) {
                let _working = lock(&session.working);
                if session.interrupt.watch(&stream).is_ok() {
                    session.connected.get_or_init(|| ());
                    let channel = FileChannel::new(stream);
                    if let Err(failure) = receive(&channel) {
                        tracing::info!(%vm, %failure, "an incoming transfer ended");
                        channel.fail(&failure.to_string());
                    }
                }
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
