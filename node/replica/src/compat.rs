//! Released items that the crate itself no longer uses.

use crate::{space, storage::Space};

/// The [reserve](space::reserve) of a file system.
pub fn reserve(space: Space) -> u64 {
    space::reserve(space.total_bytes)
}
