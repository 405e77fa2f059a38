//! The gate's versioned files. `samples/` has one of each version.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::Path,
};

use lifeboat_hypervisor::VmId as Uuid;
use lifeboat_protocol::{
    ids::VmId,
    ownership::{Fence, Probe},
};
use lifeboat_store::{Cause, Format, PUBLIC};
use serde::{Deserialize, Serialize};

use super::stops::StoppedDisk;

/// A VM that is held after a boot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guarded {
    pub name: String,
    /// `None` if only the daemon can decide.
    pub(crate) probe: Option<Probe>,
    /// Whether an incoming migration needs the daemon's consent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) needs_permit: bool,
}

impl From<lifeboat_recovery::Guarded> for Guarded {
    fn from(
        lifeboat_recovery::Guarded { name, probe, needs_permit }: lifeboat_recovery::Guarded,
    ) -> Self {
        Self { name, probe, needs_permit }
    }
}

#[derive(PartialEq, Serialize, Deserialize)]
pub(super) struct ByVm<T> {
    vms: BTreeMap<Uuid, T>,
}

impl<T: Clone> ByVm<T> {
    pub(super) fn new(vms: &BTreeMap<VmId, T>) -> Self {
        Self { vms: vms.iter().map(|(vm, it)| (Uuid(vm.0), it.clone())).collect() }
    }

    pub(super) fn into_map(self) -> BTreeMap<VmId, T> {
        self.vms.into_iter().map(|(vm, it)| (VmId(vm.0), it)).collect()
    }
}

impl Format for ByVm<Guarded> {
    const KIND: &'static str = "guarded";
    const VERSION: u32 = 1;
}

impl Format for ByVm<(String, Fence)> {
    const KIND: &'static str = "fences";
    const VERSION: u32 = 1;
}

#[derive(PartialEq, Serialize, Deserialize)]
pub(super) struct Boot {
    pub(super) id: u64,
}

impl Format for Boot {
    const KIND: &'static str = "boot";
    const VERSION: u32 = 1;
}

#[derive(PartialEq, Serialize, Deserialize)]
pub(super) struct Stopped {
    pub(super) disks: Vec<StoppedDisk>,
}

impl Format for Stopped {
    const KIND: &'static str = "stopped";
    const VERSION: u32 = 1;
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Exposed {
    pub(super) vms: BTreeSet<String>,
}

impl Format for Exposed {
    const KIND: &'static str = "recoverable";
    const VERSION: u32 = 1;

    fn upgrade(_: u32, file: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(file).map(|vms| Self { vms })
    }
}

pub(super) fn parse_id(text: &str) -> Option<VmId> {
    text.trim().parse().ok().map(|Uuid(bytes)| VmId(bytes))
}

/// Also replaces a damaged file, since the daemon derives these from its journal.
pub(super) fn update<T: Format + PartialEq>(path: &Path, record: &T) -> io::Result<()> {
    match lifeboat_store::read::<T>(path) {
        Ok(Some(known)) if known == *record => Ok(()),
        // The file is never missing in between, because a missing one holds nothing.
        Err(error) if matches!(error.cause, Cause::Damaged(_)) => {
            tracing::warn!("replacing {error}");
            let repaired = path.with_extension("repaired");
            lifeboat_store::write(&repaired, record, PUBLIC)?;
            fs::rename(repaired, path)
        }
        _ => Ok(lifeboat_store::write(path, record, PUBLIC)?),
    }
}
