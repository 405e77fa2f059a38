//! Compression of a substream's blocks, as strong as keeps the link busy.
//!
//! Invariants:
//! - frames leave a [`Pipeline`] in the order in which their blocks entered it;
//! - only the length of the link's queue lowers the effort. No speed is assumed.

mod codec;
mod effort;
mod free_cores;
mod pipeline;
mod workers;

pub(crate) use codec::{Decompressor, StreamCompressor};
pub(crate) use effort::Queue;
pub(crate) use pipeline::{Peer, Pipeline};
pub(crate) use workers::Workers;
