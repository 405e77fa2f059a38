//! What a host accepts from other hosts. It comes only from the host's own configuration.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

use serde::{Deserialize, Serialize};

/// Changes to the built-in allow-list for incoming VMs, and limits for their replicas.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Confinement {
    /// Whether a VM outside the allow-list is refused. Otherwise it is only reported.
    pub enforce: bool,
    /// Further files and directories that a definition may name, for any purpose.
    pub paths: Vec<PathBuf>,
    /// Emulators besides those in libvirt's capabilities.
    pub emulators: Vec<PathBuf>,
    /// Further elements and device types, as a refusal names them.
    pub features: BTreeSet<String>,
    /// The only bridges and libvirt networks. `None` allows all.
    pub networks: Option<BTreeSet<String>>,
    /// The only storage pools. `None` allows all.
    pub pools: Option<BTreeSet<String>>,
    /// How far back recovery points are kept, whatever their source asks for.
    pub min_retention: Option<Duration>,
    /// The most bytes for the replicas and recovery points of a site.
    pub quotas: BTreeMap<String, u64>,
}
