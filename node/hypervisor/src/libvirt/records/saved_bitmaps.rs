//! What libvirt's hook keeps of a VM's dirty bitmaps between two runs of its QEMU. Only the hook writes it.
//!
//! Invariant: losing any of it costs only a full comparison.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use crate::{
    VmId,
    files::{at, if_present, removal, status::Stamp},
};

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct SavedBitmaps {
    /// Unix time, which also identifies this record.
    pub(crate) at_ms: u64,
    /// The host's boot, if the images have their bitmaps again for a QEMU that was about to start.
    pub(crate) restored_in: Option<String>,
    /// By name.
    pub(crate) images: BTreeMap<String, Image>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Image {
    pub(crate) target: String,
    /// Saved bitmaps are complete for as long as the image has this stamp.
    pub(crate) stamp: Stamp,
    pub(crate) lineages: BTreeSet<u64>,
}

impl lifeboat_store::Format for SavedBitmaps {
    const KIND: &'static str = "saved-bitmaps";
    const VERSION: u32 = 1;
}

/// Holds one VM's record and bitmaps.
pub(crate) struct Directory(PathBuf);

impl Directory {
    pub(crate) fn of(state_dir: &Path, vm: VmId) -> Self {
        Self(state_dir.join("bitmaps").join(vm.to_string()))
    }

    pub(crate) fn read(&self) -> Option<SavedBitmaps> {
        lifeboat_store::read(&self.0.join("index.json")).ok()?
    }

    pub(crate) fn write(&self, saved: &SavedBitmaps) -> io::Result<()> {
        Ok(lifeboat_store::write(&self.0.join("index.json"), saved, lifeboat_store::PRIVATE)?)
    }

    /// An empty qcow2 image that has the bitmaps of the image of this name.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.0.join(format!("{}.qcow2", &blake3::hash(name.as_bytes()).to_hex()[..16]))
    }

    pub(crate) fn remove(&self) -> io::Result<()> {
        // A power cut must not bring it back after its guest has written.
        removal::remove_all([self.0.join("index.json")])?;
        if_present(fs::remove_dir_all(&self.0)).map(drop).map_err(at(&self.0))
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_stored_record_opens_whole() {
        lifeboat_store::testing::check_unreleased::<super::SavedBitmaps>();
    }
}
