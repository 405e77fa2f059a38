//! Estimates that come from outside the estimator: from an earlier run of the daemon, or from a measurement.
//!
//! Either replaces the configured first guess and stays within the ceiling. The estimator trusts it no more than a
//! guess: the first full round cuts it, and the first round that is delivered raises it.

use super::Capacity;
use crate::units::BytesPerSec;

/// The epoch of every recalled estimate. It loses against what a running host has learned since, and a damaged file
/// cannot supply an epoch that nothing exceeds.
const RECALLED_EPOCH: u64 = 1;

/// What a host keeps of a link across restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Memory {
    /// The estimate, without a probe of a full link.
    pub estimate: BytesPerSec,
    /// The result of the last measurement, if there was one.
    pub measured: Option<BytesPerSec>,
}

impl Memory {
    /// A memory as it was stored. Any values are harmless.
    pub fn new(estimate: BytesPerSec, measured: Option<BytesPerSec>) -> Self {
        Self { estimate, measured }
    }
}

impl Capacity {
    /// `None` while the estimate is the first guess.
    pub(crate) fn memory(&self) -> Option<Memory> {
        (self.epoch > 0).then(|| Memory::new(self.tried_from.unwrap_or(self.value), self.measured))
    }

    /// Starts from a memory, unless something newer is known.
    pub(crate) fn recall(&mut self, memory: Memory) {
        if self.epoch == 0 {
            (self.value, self.epoch) = (self.bounded(memory.estimate), RECALLED_EPOCH);
            self.measured = memory.measured.map(|rate| self.bounded(rate));
        }
    }

    /// Starts again from a measured rate. What was learned before is dropped, since the link may have been replaced.
    pub(crate) fn take_measurement(&mut self, rate: BytesPerSec) {
        let (rate, initial) = (self.bounded(rate), Some(self.first).filter(|_| !self.is_untold));
        *self = Self {
            value: rate,
            measured: Some(rate),
            epoch: self.epoch.max(RECALLED_EPOCH).saturating_add(1),
            ..Self::new(initial, self.ceiling, self.reserve_permille, self.tuning)
        };
    }

    /// The rate that may be assumed without evidence: the first guess, unless the link was measured to be slower.
    pub(crate) fn assumed(&self) -> BytesPerSec {
        self.measured.map_or(self.first, |measured| measured.min(self.first))
    }

    /// The configured limit, or the one that an operator has set.
    pub(crate) fn ceiling(&self) -> Option<BytesPerSec> {
        self.ceiling
    }
}
