//! Names that earlier releases exported.

pub use crate::replicas as standby;
