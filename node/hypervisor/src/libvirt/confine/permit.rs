//! What the daemon allows one live migration to ask of libvirt. It is a file, because the filter outlives the daemon.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use virt::sys;

use super::{Inspector, Taken, rpc::Migrate};
use crate::{
    Channel, VmId,
    libvirt::api::{
        failure::Failure,
        sockets::{self, MEMORY},
        xml::{self, Query},
    },
};

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Permit {
    inspector: Inspector,
    channels: Vec<Channel>,
    /// Files that a recovery point still needs, and that the arriving guest may therefore only read.
    retained: Vec<PathBuf>,
}

impl lifeboat_store::Format for Permit {
    const KIND: &'static str = "permit";
    const VERSION: u32 = 1;
}

impl Permit {
    pub(crate) fn new(inspector: Inspector, channels: &[Channel], retained: Vec<PathBuf>) -> Self {
        Self { inspector, channels: channels.to_vec(), retained }
    }

    pub(crate) fn issue(&self, run_directory: &Path) -> io::Result<()> {
        let file = sockets::permit(run_directory, self.inspector.vm);
        fs::create_dir_all(crate::files::paths::directory(&file))?;
        Ok(lifeboat_store::write(&file, self, lifeboat_store::PRIVATE)?)
    }

    pub(super) fn read(run_directory: &Path, vm: VmId) -> Result<Self, Failure> {
        let found =
            lifeboat_store::read(&sockets::permit(run_directory, vm)).map_err(io::Error::from)?;
        found.ok_or_else(|| {
            Failure::Refused("no live migration of this VM has been accepted".into())
        })
    }

    /// Shows that the migration is in progress, for as long as the result is kept.
    pub(super) fn mark_in_use(run_directory: &Path, vm: VmId) -> io::Result<fs::File> {
        let file = fs::File::open(sockets::permit(run_directory, vm))?;
        file.lock_shared().map(|()| file)
    }

    pub(crate) fn is_in_use(run_directory: &Path, vm: VmId) -> bool {
        let file = fs::File::open(sockets::permit(run_directory, vm));
        file.is_ok_and(|it| matches!(it.try_lock(), Err(fs::TryLockError::WouldBlock)))
    }

    pub(super) fn check_prepare(&self, call: &Migrate<'_>) -> Result<(), Failure> {
        let has = |flags: u32| call.flags & flags != 0;
        // Without a URI, QEMU would listen on a TCP port.
        call.require("migrate_uri")?;
        if has(sys::VIR_MIGRATE_NON_SHARED_DISK | sys::VIR_MIGRATE_NON_SHARED_INC) {
            return Err(Failure::Refused("libvirt must not copy disks".into()));
        }
        self.check_common(call)?;
        let mut inspector = self.inspector.clone();
        let taken = Taken { by: "a recovery point".into(), may_read: true };
        inspector.taken.extend(self.retained.iter().map(|path| (path.clone(), taken.clone())));
        inspector.admit(call.require("destination_xml")?)
    }

    /// libvirt finds the VM by its name alone, and takes the persistent definition from the cookie.
    pub(super) fn check_finish(&self, call: &Migrate<'_>) -> Result<(), Failure> {
        call.require("destination_name")?;
        self.check_common(call)
    }

    fn check_common(&self, call: &Migrate<'_>) -> Result<(), Failure> {
        let has = |flags: u32| call.flags & flags != 0;
        if has(sys::VIR_MIGRATE_OFFLINE)
            || !has(sys::VIR_MIGRATE_PAUSED | sys::VIR_MIGRATE_POSTCOPY)
        {
            return Err(Failure::Refused("the guest must arrive paused".into()));
        }
        let is_socket = |channel: &str, uri: &str| {
            self.channels
                .iter()
                .any(|it| it.name == channel && uri.strip_prefix("unix://") == it.path.to_str())
        };
        for (key, value) in &call.texts {
            let is_allowed = match *key {
                "migrate_uri" => is_socket(MEMORY, value),
                "destination_name" => *value == self.inspector.name,
                // Only the source's libvirt uses the second.
                "destination_xml" | "persistent_xml" => true,
                _ => false,
            };
            if !is_allowed {
                return Err(Failure::Refused(format!(
                    "the parameter {key} is not that of this migration"
                )));
            }
        }
        if call.cookie.is_empty() {
            return Ok(());
        }
        if !call.cookie.starts_with("<qemu-migration>") {
            return Err(Failure::Refused("the migration cookie is malformed".into()));
        }
        xml::parse(call.cookie)?
            .root_element()
            .all("domain")
            .into_iter()
            .try_for_each(|it| self.inspector.admit_node(it))
    }
}
