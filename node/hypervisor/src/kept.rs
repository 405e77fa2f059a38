//! The earlier disks of VMs that a host has kept as `NAME.lifeboat-kept-TIME`.

use std::{collections::BTreeSet, path::PathBuf};

use serde::{Deserialize, Serialize};

use crate::VmId;

/// What one host knows.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeptDisks {
    /// Sorted by path.
    pub files: Vec<KeptDisk>,
    /// The VMs that are defined on this host, and have every file that they write to.
    pub complete_vms: BTreeSet<VmId>,
}

/// One kept file.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeptDisk {
    /// Where it is.
    pub path: PathBuf,
    /// The space that it takes.
    pub bytes: u64,
    /// The Unix time in its name.
    pub time_s: u64,
    /// The VM that it belongs to.
    pub vm: Option<VmId>,
    /// Whether a record says so. Otherwise, that VM only has a disk at the path that the file had.
    pub is_certain: bool,
    /// Why this host would not remove it.
    pub obstacle: Option<String>,
    /// The kept files that have it as their backing file. They must be removed first.
    pub overlays: Vec<PathBuf>,
}
