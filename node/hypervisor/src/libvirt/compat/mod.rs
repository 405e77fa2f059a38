//! Keeps programs and hosts of release 0.1.0 working with this driver.

pub(super) mod definition;
mod disk_files;
pub(super) mod porter;

use crate::{MigrationOrder, libvirt::api::sockets};

/// A direct migration on shared storage may be ordered with nothing behind its channels. libvirt's own checks are
/// then the only ones.
pub(super) fn needs_no_transfer(order: &MigrationOrder) -> bool {
    let has_channel = sockets::files(&order.channels).is_some_and(|socket| socket.exists());
    order.direct.is_some() && !order.copy_storage && !has_channel
}
