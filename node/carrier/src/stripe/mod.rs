//! One order of bytes over many streams, without any I/O.
//!
//! Invariants:
//! - *in order, once*: [`Inbound`] hands out every sequence number exactly once, in order, whatever arrives;
//! - *nothing is lost*: [`Outbound`] keeps each frame until it is acknowledged, and offers it again when the
//!   stream that had it breaks;
//! - *bounded*: the receiver holds at most [`MAX_WINDOW`] and some of frames ahead of a gap, and its
//!   substreams at most the credit of [`credit::Pool`];
//! - *no head-of-line deadlock*: a frame is acknowledged when it is in order, not when the local socket took
//!   it; what a local socket does not drain is bounded by its own substream's credit.

mod credit;
mod inbound;
mod outbound;

pub(crate) use credit::{Credit, INITIAL_CREDIT, Pool};
pub(crate) use inbound::{Inbound, Overflow};
pub(crate) use outbound::{Outbound, ReadyFrame};

use crate::Channel;

impl Channel {
    /// The uncompressed bytes that one connection of a channel may always have in flight: 200 ms at 480 Mbit/s.
    ///
    /// With a peer of an earlier release this is also the most.
    pub const WINDOW_BYTES: u64 = 12 * 1024 * 1024;

    /// What that window grows to if the bandwidth-delay product needs it: 200 ms at 10 Gbit/s.
    ///
    /// A guest's memory uses one connection, so a migration sends at most this much per round trip.
    pub const MAX_WINDOW_BYTES: u64 = 256 * 1024 * 1024;
}

/// The most bytes that a sender keeps unacknowledged: one connection's window, and room for the others.
pub(crate) const fn sequence_window(connection_bytes: u64) -> usize {
    connection_bytes as usize / 3 * 4
}

/// The most bytes that a receiver keeps ahead of a gap.
const MAX_WINDOW: usize = sequence_window(Channel::MAX_WINDOW_BYTES);
/// The most frames that a sender keeps unacknowledged.
pub(crate) const MAX_FRAMES: usize = 16 * 1024;
