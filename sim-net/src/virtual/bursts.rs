//! A **model** of a guest whose memory has runs of zero or cached pages, which take time and put nothing on the wire.

use super::MILLISECOND;

const GAP: u64 = 300 * MILLISECOND;
/// The time for which a burst fills the link. Alone, the migration uses 60 % of it.
const BURST_SECONDS: f64 = 0.45;

/// The gaps of a migration's first pass.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Bursts {
    bytes: f64,
    /// The bytes that will have been sent when the next gap begins.
    next_gap_at: f64,
    gap_ends: u64,
}

impl Bursts {
    pub(crate) fn new(link_bytes_per_sec: f64) -> Self {
        let bytes = link_bytes_per_sec * BURST_SECONDS;
        Self { bytes, next_gap_at: bytes, gap_ends: 0 }
    }

    pub(crate) fn note_sent(&mut self, now: u64, sent: f64) {
        if sent >= self.next_gap_at {
            (self.next_gap_at, self.gap_ends) = (sent + self.bytes, now + GAP);
        }
    }

    pub(crate) fn is_in_gap(&self, now: u64) -> bool {
        now < self.gap_ends
    }
}
