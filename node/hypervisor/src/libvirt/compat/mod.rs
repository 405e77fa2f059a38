//! Keeps programs and hosts of earlier releases working with this driver.

pub(super) mod definition;
mod disk_files;
pub(super) mod porter;
pub(super) mod sockets;
