//! Whether a guest could be lost if this process ended now.
//!
//! A panic hook asks, so the answer needs no lock.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

static USES: AtomicUsize = AtomicUsize::new(0);

/// True in a carrier that has a post-copy migration, and in a broker that has a migration's connection to libvirt.
pub fn is_in_use() -> bool {
    USES.load(Relaxed) > 0
}

/// Counts until it is dropped.
pub(crate) struct Use(());

impl Use {
    pub(crate) fn begin() -> Self {
        USES.fetch_add(1, Relaxed);
        Self(())
    }
}

impl Drop for Use {
    fn drop(&mut self) {
        USES.fetch_sub(1, Relaxed);
    }
}
