//! Keeps the resident memory of a long-running process close to what it uses.
//!
//! By default glibc makes up to eight heaps for each processor, and each keeps much of the memory that was freed in it.

use std::time::Duration;

/// With one, all threads would share its lock.
const HEAPS: libc::c_int = 2;
const TRIM_INTERVAL: Duration = Duration::from_secs(30);

/// Call it before the first thread starts.
pub(crate) fn limit() {
    // SAFETY: no other thread allocates yet. glibc accepts every positive value.
    unsafe { libc::mallopt(libc::M_ARENA_MAX, HEAPS) };
    std::thread::spawn(|| {
        loop {
            std::thread::sleep(TRIM_INTERVAL);
            // SAFETY: it takes the allocator's locks, and only returns free pages to the kernel.
            unsafe { libc::malloc_trim(0) };
        }
    });
}
