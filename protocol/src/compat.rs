//! Released paths of items that are defined elsewhere, and conversions from and to released formats.

pub mod journal_12;
mod outcomes;
pub(crate) mod ownership;
mod packed;
#[cfg(test)]
mod tests;
pub(crate) mod wire_13;

/// Part of [`crate::node`].
pub(crate) mod node {
    pub use crate::inventory::known::KnownInventory;

    /// VMs that are not expected to leave in time.
    pub mod foresight {
        pub use crate::report::deadlines::{Late, not_in_time};
    }
}

/// VMs that belong together, and so leave one after the other.
pub mod groups {
    pub use crate::message::Grouped;
}

pub use crate::arrivals::settled;
