//! Keeps programs and hosts of earlier releases working with this driver.

pub(super) mod definition;
mod disk_files;
pub(super) mod porter;
pub(super) mod sockets;

use crate::{MigrationOrder, libvirt::api};

/// A direct migration on shared storage may be ordered with nothing behind its channels. libvirt's own checks are
/// then the only ones.
pub(super) fn needs_no_transfer(order: &MigrationOrder) -> bool {
    let has_channel = api::sockets::files(&order.channels).is_some_and(|socket| socket.exists());
    order.direct.is_some() && !order.copy_storage && !has_channel
}
