//! The local host's memory, processors, network interfaces and battery.

pub mod figures;
pub(super) mod memory_of_others;
pub(crate) mod nut;
pub(crate) mod page_cache;
pub(crate) mod power;
pub(crate) mod touched_memory;
pub(crate) mod ups;
