//! Divides a host's spare memory between the page cache and incoming VMs.

use crate::config::CacheSize;

/// What the cache's limit depends on, apart from the configuration.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Budget {
    pub(super) total_bytes: u64,
    /// What would be free without the cache: not taken by VMs, other processes or `memory_reserve`.
    pub(super) spare_bytes: u64,
    /// Of that, promised to incoming VMs.
    pub(super) reserved_bytes: u64,
    /// Whether a VM is arriving, or one has arrived and more may follow.
    pub(super) is_receiving: bool,
}

impl Budget {
    /// The most that the cache may hold.
    pub(super) fn limit(self, size: CacheSize) -> u64 {
        let unpromised = self.spare_bytes.saturating_sub(self.reserved_bytes);
        if self.is_receiving { size.bytes(self.total_bytes).min(unpromised) } else { 0 }
    }

    /// The free memory to report, before reservations are deducted.
    ///
    /// The cache counts as used, except for the part that the VMs still to be placed may need. Any set of them that
    /// fits without the cache therefore fits with it, and the cache shrinks only when their reservations come.
    pub(super) fn free(self, held_bytes: u64, waiting_bytes: u64) -> u64 {
        let demand = waiting_bytes.saturating_add(self.reserved_bytes);
        self.spare_bytes.saturating_sub(held_bytes).max(demand.min(self.spare_bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::units::ByteSize;

    fn budget(spare_bytes: u64, reserved_bytes: u64) -> Budget {
        Budget { total_bytes: 160, spare_bytes, reserved_bytes, is_receiving: true }
    }

    #[test]
    fn the_cache_takes_only_memory_that_is_promised_to_nobody() {
        let fixed = CacheSize::Fixed(ByteSize(40));
        for (budget, size, expect) in [
            (budget(100, 0), CacheSize::Default, 10),
            (budget(100, 60), fixed, 40),
            (budget(100, 75), fixed, 25),
            (budget(100, 120), fixed, 0),
            (budget(0, 0), fixed, 0),
            (budget(100, 0), CacheSize::Off, 0),
            (Budget { is_receiving: false, ..budget(100, 0) }, fixed, 0),
        ] {
            assert_eq!(budget.limit(size), expect, "{budget:?} {size:?}");
        }
    }

    #[test]
    fn the_cache_counts_as_used_unless_waiting_vms_may_need_its_memory() {
        for (spare, reserved, held, waiting, expect) in [
            (100, 0, 0, 500, 100),
            (100, 0, 40, 0, 60),
            (100, 20, 40, 40, 60),
            (100, 20, 40, 55, 75),
            (100, 0, 40, u64::MAX, 100),
            (30, 0, 40, 0, 0),
        ] {
            assert_eq!(budget(spare, reserved).free(held, waiting), expect, "{held} {waiting}");
        }
    }
}
