//! Operations on a VM's images that migrations and replicas share.

pub(super) mod activation;
pub(super) mod bitmaps;
pub(super) mod memory_bitmaps;
pub(super) mod overlay;
pub(super) mod retired;
mod secret;
pub(super) mod staging;
pub(super) mod teardown;
pub(super) mod throttle;
pub(super) mod undo;
pub(super) mod volume;
