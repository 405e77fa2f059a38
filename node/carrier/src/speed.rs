//! How fast one thread does some work on blocks. It is measured in wall time, so a busy host counts as a slow one.

use std::time::Duration;

/// A moving average.
#[derive(Debug)]
pub(crate) struct Speed {
    bytes_per_sec: u64,
}

impl Speed {
    pub(crate) fn assume(bytes_per_sec: u64) -> Self {
        Self { bytes_per_sec }
    }

    pub(crate) fn learn(&mut self, bytes: usize, took: Duration) {
        let speed = bytes as u128 * 1_000_000_000 / took.as_nanos().max(1);
        let speed = u64::try_from(speed).unwrap_or(u64::MAX).min(u64::MAX / 8);
        self.bytes_per_sec = (7 * self.bytes_per_sec + speed) / 8;
    }

    /// Whether it is more than `headroom` times this rate.
    pub(crate) fn exceeds(&self, bytes_per_sec: u64, headroom: u64) -> bool {
        bytes_per_sec < self.bytes_per_sec / headroom
    }
}
