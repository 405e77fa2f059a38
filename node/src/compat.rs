//! Released paths of public items that now live elsewhere. Each inline module is re-exported by the one it names.
//! The files in `compat/` convert what earlier releases send and expect.

pub(crate) mod claims;
pub(crate) mod drills;
pub(crate) mod messages;
pub(crate) mod pings;
pub(crate) mod recovery;
pub(crate) mod requests;

pub(crate) mod root {
    pub use crate::drivers::{host::figures as host_figures, journal, transport};
}

pub(crate) mod daemon {
    /// Measures an evacuation against its lower bounds.
    pub mod measure {
        pub use crate::api::measure::{Way, measures};
    }
}
