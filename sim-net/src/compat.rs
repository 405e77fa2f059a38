//! Released paths of public items that now live elsewhere.

/// The embedded hypervisor and the WAN emulator.
pub mod live {
    pub use lifeboat_embedded::{client, control, hypervisor, wan};
}
