//! The running checksum of one direction of a substream, from the sender's socket to the receiver's.
//!
//! TLS guards the link. This guards against faults in striping, deduplication, compression and the hosts' memory.

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Covers all blocks so far, and their order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Checksum(u64);

impl Checksum {
    pub(crate) const BYTES: usize = 8;

    #[must_use]
    pub(crate) fn after(self, block: &[u8]) -> Self {
        Self(xxh3_64_with_seed(block, self.0))
    }

    pub(crate) fn encode(self) -> [u8; Self::BYTES] {
        self.0.to_be_bytes()
    }
}
