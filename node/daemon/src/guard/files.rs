//! The lease guard's files. The daemon and the libvirt hook read them when it does not answer.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Write},
    net::SocketAddr,
    path::{Path, PathBuf},
};

use lifeboat_protocol::{
    Instant, NodeId, VmId,
    leases::{Holder, Memory, Promises},
};
use lifeboat_store::{Error, Format, PRIVATE};
use serde::{Deserialize, Serialize};

use super::watchdog::Saved;
use crate::config::members::Key;

/// How to reach a grantor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Contact {
    pub(crate) key: Key,
    pub(crate) addresses: Vec<SocketAddr>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Stored {
    pub(super) promises: Promises,
    pub(super) contacts: BTreeMap<NodeId, Contact>,
}

impl Stored {
    pub(super) fn new(series: u64) -> Self {
        Self { promises: Promises::new(series), contacts: BTreeMap::new() }
    }
}

impl Format for Stored {
    const KIND: &'static str = "promises";
    const VERSION: u32 = 1;
}

/// What lasts until the next boot.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Running {
    pub(super) memory: Memory,
    pub(super) starting: Vec<(VmId, Instant)>,
    pub(super) watchdog: Option<Saved>,
}

impl Format for Running {
    const KIND: &'static str = "leases";
    const VERSION: u32 = 1;
}

#[derive(Debug, Clone)]
pub(crate) struct Files {
    stored: PathBuf,
    run_dir: PathBuf,
}

impl Files {
    pub(crate) fn new(state_dir: &Path, run_dir: &Path) -> Self {
        Self { stored: state_dir.join("promises.json"), run_dir: run_dir.to_owned() }
    }

    pub(super) fn socket(&self) -> PathBuf {
        self.run_dir.join("guard.sock")
    }

    pub(super) fn log(&self) -> PathBuf {
        self.run_dir.join("guard.log")
    }

    /// Keeps other guards out while the file is open.
    pub(super) fn lock(&self) -> io::Result<File> {
        let path = self.run_dir.join("guard.pid");
        let mut file = File::options().create(true).append(true).open(path)?;
        file.try_lock()?;
        file.set_len(0)?;
        writeln!(file, "{}", std::process::id()).map(|()| file)
    }

    pub(super) fn stored(&self) -> Result<Option<Stored>, Error> {
        lifeboat_store::read(&self.stored)
    }

    pub(super) fn store(&self, stored: &Stored) -> Result<(), Error> {
        lifeboat_store::write(&self.stored, stored, PRIVATE)
    }

    /// An unreadable file has no leases.
    pub(super) fn running(&self) -> Running {
        lifeboat_store::read(&self.run_dir.join("leases.json")).ok().flatten().unwrap_or_default()
    }

    pub(super) fn write_running(&self, running: &Running) -> Result<(), Error> {
        lifeboat_store::write_volatile(&self.run_dir.join("leases.json"), running, PRIVATE)
    }

    /// The guard's last known state.
    pub(crate) fn holder(&self) -> Result<Holder, Error> {
        let promises = self.stored()?.map(|it| it.promises).unwrap_or_default();
        Ok(Holder::new(promises, self.running().memory))
    }
}

#[cfg(test)]
mod tests {
    use lifeboat_store::testing::check_unreleased;

    use super::*;

    #[test]
    fn stored_promises_and_leases_open_whole() {
        check_unreleased::<Stored>();
        check_unreleased::<Running>();
    }
}
