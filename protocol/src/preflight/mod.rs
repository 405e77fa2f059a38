//! What destinations have said about VMs before any data moved, and its effect on placement.
//!
//! Invariants:
//! - a destination that is blocked for a VM is never chosen for it;
//! - an unchecked destination is allowed, because the driver checks again when a migration starts;
//! - a node that is given no verdict places VMs as if this module did not exist.

mod bookings;
mod eligibility;
mod failure;

use alloc::{collections::BTreeMap, string::String, vec::Vec};
use core::time::Duration;

pub(crate) use self::{bookings::Bookings, eligibility::Eligibility};
use crate::{
    ids::{NodeId, VmId},
    units::BytesPerSec,
};

/// The result of checking one VM against one destination.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Verdict {
    /// Why the VM cannot go there, each with its fix. Empty if it can.
    pub blockers: Vec<String>,
    /// The files that would be copied.
    pub copies: Vec<FileCopy>,
    /// Free space by destination file system.
    pub free_bytes: BTreeMap<u64, u64>,
    /// Changes when the VM or the destination's hypervisor does.
    pub fingerprint: u64,
    /// Whether a later check can say more.
    pub provisional: bool,
    /// Whether the destination holds the VM's replica.
    pub has_replica: bool,
    /// The data that both hosts read to find what that replica lacks.
    pub compared_bytes: u64,
    /// Whether the VM could boot there after a shutdown, in spite of any blockers.
    pub allows_restart: bool,
}

/// The assumed speed of reading and hashing a disk: that of a hard disk.
const COMPARES: BytesPerSec = BytesPerSec(150 << 20);

impl Verdict {
    pub(crate) fn comparison_time(&self) -> Duration {
        COMPARES.time_for(self.compared_bytes)
    }
}

/// A file that a migration would create at the destination.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct FileCopy {
    /// Its path there.
    pub path: String,
    /// Whether the VM writes to it. VMs can have a read-only file in common.
    pub writable: bool,
    /// Allocated bytes.
    pub bytes: u64,
    /// A key of [`Verdict::free_bytes`]; `None` for a block device.
    pub filesystem: Option<u64>,
}

/// Verdicts by VM and destination.
pub type Verdicts = BTreeMap<(VmId, NodeId), Verdict>;
