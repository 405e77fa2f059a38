//! The build without the feature `libvirt`. It has protected no disk, so it has none to check or clean up.

use std::{io, path::Path};

use super::Libvirt;
use crate::{VmId, replicas::LocalDisk};

/// `None`, because this build cannot use libvirt.
pub fn libvirt(_uri: &str) -> Option<Box<dyn Libvirt>> {
    None
}

/// No objection to the start.
pub fn check_start(_state_dir: &Path, _definition: &str) -> Option<String> {
    None
}

/// There are no bitmaps to remove.
pub fn remove_bitmaps(_state_dir: &Path, _definition: &str, _is_starting: bool) -> io::Result<()> {
    Ok(())
}

/// Nothing relies on a VM having stayed off.
pub fn note_start(_state_dir: &Path, _vm: VmId) -> io::Result<()> {
    Ok(())
}

/// No disks are known.
pub fn written_disks(_definition: &str) -> Vec<LocalDisk> {
    Vec::new()
}
