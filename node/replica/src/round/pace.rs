//! Sizes a round's batches, so that the open ones take a few seconds on any link and disk.

use std::{collections::VecDeque, time::Duration};

use crate::blocks::{BATCH_BYTES, OPEN_BATCHES};

const SMALLEST_BYTES: u64 = 1 << 20;
/// A shorter time says too little about the rate.
const SHORTEST: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct Pace {
    /// The batches that may still be on their way. The answer to a batch shows that the blocks before it have arrived.
    recent: VecDeque<u64>,
    arrived_bytes: u64,
}

impl Pace {
    /// What has arrived in half a second so far.
    pub(super) fn batch_bytes(&self, elapsed: Duration) -> u64 {
        let bytes = u128::from(self.arrived_bytes) * 500 / elapsed.max(SHORTEST).as_millis();
        (bytes.min(BATCH_BYTES.into()) as u64 / SMALLEST_BYTES).max(1) * SMALLEST_BYTES
    }

    pub(super) fn note_batch(&mut self, bytes: u64) {
        self.recent.push_back(bytes);
        if self.recent.len() == 2 * OPEN_BATCHES {
            self.arrived_bytes += self.recent.pop_front().unwrap_or(0);
        }
    }
}
