//! The durable record of one outgoing VM.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::libvirt::{snapshots::Snapshot, standby::handover::Handover};

/// Written once the destination has accepted everything that the VM has.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(in crate::libvirt) struct Departure {
    /// The VM's own files of which the destination has copies.
    pub(super) files: Vec<PathBuf>,
    /// Metadata that was taken from libvirt for the migration.
    pub(super) detached_snapshots: Vec<Snapshot>,
    /// Whether the destination uses the very same managed save file.
    pub(super) shares_save: bool,
    /// Set if the disks went to the VM's replica.
    #[serde(default)]
    pub(super) handover: Option<Handover>,
    /// Whether this host saw the migration complete. Otherwise its files may hold writes that are nowhere else.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_complete: bool,
}

impl Departure {
    pub(super) fn set_complete(&mut self, is_complete: bool) {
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

#[cfg(test)]
mod tests {
    #[test]
    fn stored_records_open_whole_and_unreadable_ones_fail_closed() {
        crate::files::store::tests::check::<super::Departure>("a1/outgoing");
        lifeboat_store::testing::check_optional::<super::Departure>();
    }
}
