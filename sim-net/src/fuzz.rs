//! What the simulator and the live processes decode, for the fuzzer: bytes in, no panic.

use crate::r#virtual::scenario::{Vm, read_inventory};

pub use lifeboat_embedded::fuzz::{control_line, migration_seed, migration_stream};

/// Reads a CSV inventory.
///
/// # Errors
/// The line that is wrong, and what is wrong with it.
pub fn inventory(text: &str) -> Result<Vec<(usize, Vm)>, (usize, String)> {
    read_inventory(text)
}
