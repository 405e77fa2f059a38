//! The durable record of one outgoing VM.

use std::{collections::BTreeSet, path::PathBuf};

use serde::{Deserialize, Serialize};

use super::replica::Commit;
use crate::{
    libvirt::{api::snapshots::Snapshot, support::now_ms},
    replicas::Terms,
};

/// Written once the destination has accepted everything that the VM has.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Departure {
    /// The VM's own files of which the destination has copies.
    pub(crate) files: Vec<PathBuf>,
    /// Metadata that was taken from libvirt for the migration.
    pub(crate) detached_snapshots: Vec<Snapshot>,
    /// Those of a VM that is to boot at its destination. They go with its definition, and come back if it does.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) undefined_snapshots: Vec<Snapshot>,
    /// Whether the destination uses the very same managed save file.
    pub(crate) shares_save: bool,
    /// Set if the disks went to the VM's replica.
    #[serde(default)]
    pub(crate) handover: Option<Handover>,
    /// Whether this host saw the migration complete. Otherwise its files may hold writes that are nowhere else.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_complete: bool,
    /// Whether the destination has files in place of its volumes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_on_files: bool,
}

impl Departure {
    pub(crate) fn set_complete(&mut self, is_complete: bool) {
        self.is_complete = is_complete;
        if let Some(handover) = self.handover.as_mut().filter(|_| is_complete) {
            handover.note_complete();
        }
    }
}

impl lifeboat_store::Format for Departure {
    const KIND: &'static str = "outgoing";
    const VERSION: u32 = 1;
}

/// The source's record of a migration that has updated the replica.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Handover {
    pub(crate) commit: Commit,
    /// The terms that lead to the destination.
    pub(crate) terms: Terms,
    /// The items that went to the replica, and those on shared storage.
    pub(crate) disks: BTreeSet<String>,
    pub(crate) shared: BTreeSet<String>,
    /// When the migration was known to be complete, in Unix milliseconds. Without that, the guest may have written
    /// here what the destination never got.
    pub(crate) completed_at_ms: Option<u64>,
}

impl Handover {
    pub(crate) fn note_complete(&mut self) {
        self.completed_at_ms.get_or_insert_with(now_ms);
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn stored_records_open_whole_and_unreadable_ones_fail_closed() {
        crate::files::store::tests::check::<super::Departure>("a1/outgoing");
        lifeboat_store::testing::check_optional::<super::Departure>();
    }
}
