//! The libvirt driver as the daemon uses it, with the same items in a build without the feature `libvirt`.
//!
//! Invariant: no other crate tests for that feature, so all of them are the same code in both builds.

#[cfg_attr(feature = "libvirt", path = "with_libvirt.rs")]
#[cfg_attr(not(feature = "libvirt"), path = "without_libvirt.rs")]
mod build;

use std::{io, os::unix::net::UnixStream, path::Path, sync::Arc};

pub use self::build::{check_start, libvirt, note_start, remove_bitmaps, written_disks};
use crate::{Hypervisor, VmId, preflight::Settings, withdrawal::Withdrawal};

/// Whether this build has the libvirt driver.
pub const HAS_LIBVIRT: bool = cfg!(feature = "libvirt");

/// The local libvirt. Only a build with the driver implements it.
pub trait Libvirt: Send + Sync {
    /// Starts the driver, which connects in the background.
    fn start_driver(
        &self,
        state_dir: &Path,
        copy_storage: bool,
        settings: Settings,
    ) -> Arc<dyn Driver>;

    /// The directory in which libvirt's QEMU driver keeps its sockets.
    fn run_directory(&self) -> &Path;

    /// Relays the calls of one incoming migration to libvirt, and refuses all others.
    fn filter_migration(&self, vm: VmId, source: &UnixStream) -> io::Result<()>;
}

/// A running libvirt driver.
pub trait Driver: Hypervisor {
    /// Leaves this host's VMs as they would be without Lifeboat. It blocks.
    fn withdraw(&self, is_held: &dyn Fn(VmId, &str) -> bool) -> Withdrawal;
}
