//! The outcome of preparing a host for the removal of Lifeboat.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

/// What is left on a host after its VMs have been cleaned up.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Withdrawal {
    /// What could not be cleaned up, and why.
    pub failures: Vec<String>,
    /// For each replicated disk, a shell pattern for its replica and recovery points, and the bytes that they take.
    pub replicas: BTreeMap<PathBuf, u64>,
    /// The read-only images that those need.
    pub base_images: BTreeSet<PathBuf>,
    /// Earlier disks of VMs and unfinished copies, with their bytes.
    pub kept_disks: BTreeMap<PathBuf, u64>,
    /// The host of each protected VM's replica, by the VM's name.
    pub replicas_elsewhere: BTreeMap<String, String>,
}
