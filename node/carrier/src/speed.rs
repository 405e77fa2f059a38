//! How fast one thread does some work on blocks. It is measured in wall time, so a busy host counts as a slow one.

use std::time::Duration;

/// The average follows about this many bytes. A small block counts for little: its time is mostly overhead.
const AVERAGED_BYTES: u64 = 512 * 1024;
/// After about this many bytes without a measurement, a low estimate is back at the first guess.
const FORGOTTEN_BYTES: u64 = 32 << 20;

/// A moving average, in bytes per second.
#[derive(Debug)]
pub(crate) struct Speed {
    first_guess: u64,
    estimate: u64,
}

impl Speed {
    pub(crate) fn assume(bytes_per_sec: u64) -> Self {
        Self { first_guess: bytes_per_sec, estimate: bytes_per_sec }
    }

    pub(crate) fn learn(&mut self, bytes: usize, took: Duration) {
        let speed = bytes as u128 * 1_000_000_000 / took.as_nanos().max(1);
        self.approach(u64::try_from(speed).unwrap_or(u64::MAX), bytes, AVERAGED_BYTES);
    }

    /// Notes a block on which the work was not done. Otherwise one busy moment would turn the work off for good.
    pub(crate) fn skip(&mut self, bytes: usize) {
        self.approach(self.first_guess.max(self.estimate), bytes, FORGOTTEN_BYTES);
    }

    /// Whether it is more than `headroom` times this rate.
    pub(crate) fn exceeds(&self, bytes_per_sec: u64, headroom: u64) -> bool {
        bytes_per_sec < self.estimate / headroom
    }

    fn approach(&mut self, target: u64, bytes: usize, whole: u64) {
        let weight = whole.min(bytes as u64);
        let sum = u128::from(self.estimate) * u128::from(whole - weight)
            + u128::from(target) * u128::from(weight);
        self.estimate = (sum / u128::from(whole)) as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_tiny_blocks_nor_a_busy_moment_turn_the_work_off_for_good() {
        let mut speed = Speed::assume(200_000_000);
        (0..1000).for_each(|_| speed.learn(130, Duration::from_micros(20)));
        assert!(speed.exceeds(12_000_000, 6));
        (0..50).for_each(|_| speed.learn(65_536, Duration::from_millis(10)));
        assert!(!speed.exceeds(12_000_000, 2));
        (0..100).for_each(|_| speed.skip(65_536));
        assert!(speed.exceeds(12_000_000, 2));
        (0..10_000).for_each(|_| speed.skip(65_536));
        assert!(!speed.exceeds(100_000_000, 2), "never beyond the first guess");
    }
}
