//! Released paths of public items that now live elsewhere. Each module here is re-exported by the one it names.

pub(crate) mod root {
    pub use crate::drivers::{host::figures as host_figures, journal, transport};
}

pub(crate) mod daemon {
    /// Measures an evacuation against its lower bounds.
    pub mod measure {
        pub use crate::api::measure::{Way, measures};
    }
}
