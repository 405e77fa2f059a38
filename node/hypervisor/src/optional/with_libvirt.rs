//! The build with the feature `libvirt`.

use std::{io, os::unix::net::UnixStream, path::Path, sync::Arc};

use super::{Driver, Libvirt};
pub use crate::libvirt::{check_start, note_start, remove_bitmaps, written_disks};
use crate::{
    VmId,
    libvirt::{LibvirtConfig, LibvirtHypervisor, Storage, filter_migration},
    preflight::Settings,
    withdrawal::Withdrawal,
};

/// The libvirt at this URI.
pub fn libvirt(uri: &str) -> Option<Box<dyn Libvirt>> {
    Some(Box::new(LibvirtConfig::at(uri)))
}

impl Libvirt for LibvirtConfig {
    fn start_driver(
        &self,
        state_dir: &Path,
        copy_storage: bool,
        settings: Settings,
    ) -> Arc<dyn Driver> {
        let storage = if copy_storage { Storage::Local } else { Storage::Shared };
        let definitions = state_dir.join("definitions");
        LibvirtHypervisor::connect_with(Self { storage, definitions, ..self.clone() }, settings)
    }

    fn run_directory(&self) -> &Path {
        &self.run_directory
    }

    fn filter_migration(&self, vm: VmId, source: &UnixStream) -> io::Result<()> {
        filter_migration(self, vm, source)
    }
}

impl Driver for LibvirtHypervisor {
    fn withdraw(&self, is_held: &dyn Fn(VmId, &str) -> bool) -> Withdrawal {
        LibvirtHypervisor::withdraw(self, is_held)
    }
}
