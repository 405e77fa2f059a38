//! The one reserve of free space that all of Lifeboat's copies, deltas and scratch files leave to the guests.

const LARGEST_RESERVE: u64 = 10 << 30;

/// A twentieth of a file system of this size, up to 10 GiB.
pub fn reserve(total_bytes: u64) -> u64 {
    (total_bytes / 20).min(LARGEST_RESERVE)
}

/// What Lifeboat may write to a file system.
pub fn spare(free_bytes: u64, total_bytes: u64) -> u64 {
    free_bytes.saturating_sub(reserve(total_bytes))
}
