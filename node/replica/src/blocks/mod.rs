//! Makes parts of one disk equal to another's, and sends only the blocks that differ.
//!
//! ```text
//! sender                                     receiver
//!   Compare(ranges), a hash of each    ->
//!                                      <-    the ranges that differ, and the hashes of their blocks
//!   for each: what to do with each     ->    checks the result against the range's hash, then writes
//!   block, and the new data
//!   Reached(position)                  ->    flushes and stores that now and then
//! ```
//!
//! A batch costs one round trip, so several are open at a time.

mod guess;
mod receive;
mod send;

use std::{io, ops::Range};

use serde::{Deserialize, Serialize, de::DeserializeOwned};

pub use self::{
    guess::Guessing,
    receive::{Ledger, receive},
    send::{Step, send},
};
use crate::{disks::Disk, position::Position};

/// Each end holds these in memory. Four fill 10 Gbit/s at 80 ms.
pub const OPEN_BATCHES: usize = 4;
pub(crate) const BATCH_BYTES: u64 = 32 << 20;
pub(crate) const BATCH_RANGES: usize = 4096;
/// The most that one hash covers.
pub(crate) const CHUNK_BYTES: u64 = 1 << 20;
const BLOCK_BYTES: usize = 4096;
/// A false match of these is caught by the range's full hash.
const BLOCK_HASH_BYTES: usize = 16;

const KEEP: u8 = 0;
const WRITE: u8 = 1;
const ZERO: u8 = 2;

/// An ordered connection to the other host.
pub trait Channel {
    /// Sends one message.
    fn send(&self, message: &impl Serialize) -> io::Result<()>;

    /// Waits for one message. It fails with the other host's error, if that has sent one.
    fn receive<T: DeserializeOwned>(&self) -> io::Result<T>;

    /// Sends bytes whose length the other host knows.
    fn send_bytes(&self, bytes: &[u8]) -> io::Result<()>;

    /// Fills `bytes` with those.
    fn receive_bytes(&self, bytes: &mut [u8]) -> io::Result<()>;

    /// Whether the other host takes further requests before its answers have been read.
    fn pipelines(&self) -> bool;

    /// Fails if the other host has closed the channel or spoken out of turn.
    fn check_open(&self) -> io::Result<()>;
}

#[derive(Serialize, Deserialize)]
enum Order {
    /// Offsets and lengths. The answer is a list of [`Differs`].
    Compare(Vec<(u64, u64)>),
    /// The same, but the blocks follow only after a [`Self::Patch`]. For a peer that [pipelines](Channel::pipelines).
    CompareAhead(Vec<(u64, u64)>),
    Patch,
    /// This offset and length read as zeros.
    Zeros(u64, u64),
    /// The answer is the number of bytes changed, once they are durable.
    End,
    /// The copy is at this position, given all blocks so far. Only for a peer that has offered positions.
    Reached(Position),
}

/// The index of a range, and whether the hashes of its blocks follow. They do not if it is all zeros.
type Differs = (usize, bool);

fn read(disk: &mut impl Disk, offset: u64, length: u64) -> io::Result<Vec<u8>> {
    let mut content = vec![0; length as usize];
    disk.read(offset, &mut content).map(|()| content)
}

fn block_hash(block: &[u8]) -> [u8; BLOCK_HASH_BYTES] {
    *blake3::hash(block).as_bytes().first_chunk().expect("a hash is longer")
}

pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];
    bytes.chunks(BLOCK_BYTES).all(|block| block == &ZEROS[..block.len()])
}

/// A range as offsets and lengths of at most one chunk.
pub(crate) fn pieces(range: &Range<u64>) -> impl Iterator<Item = (u64, u64)> + use<> {
    let end = range.end;
    range.clone().step_by(CHUNK_BYTES as usize).map(move |at| (at, CHUNK_BYTES.min(end - at)))
}

pub(crate) fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the other host sent {what}"))
}
