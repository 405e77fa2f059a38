//! Deduplication: a page that the destination host has received before does not cross the link again. No I/O.
//!
//! ```text
//! source                                          destination
//! finder -> backlog -- offer: page fingerprints --> assembler <-> cache
//!                  <-- reply: cached pages, digest --
//!                   -- patch: all other bytes ----->           -> the original block
//! ```
//!
//! Invariants:
//! - *byte-identical*: the finder only chooses which ranges are offered. Whatever it gets wrong costs bytes, never
//!   correctness;
//! - *verified on use*: the destination hashes its own copy of each cached page. The source leaves pages out only
//!   if the BLAKE3 digest of those hashes matches its own. Fingerprints are only keys;
//! - *no miss after a reply*: a page is copied out of the cache when it is offered, so eviction cannot affect it;
//! - *the source never has to wait*: it may send a patch without the reply. That patch holds the whole block.

mod assembler;
mod backlog;
mod cache;
mod expected;
mod finder;
mod formats;
mod messages;
#[cfg(test)]
mod tests;

pub(crate) use assembler::{Assembler, Supplied};
pub(crate) use backlog::{Backlog, Block};
pub(crate) use cache::Cache;
pub(crate) use expected::Expected;
pub(crate) use finder::Finder;
pub(crate) use messages::{
    ENTRY_BYTES, Entry, Fingerprint, Invalid, MAX_REPLY_BYTES, PAGE_SET_BYTES, PageSet,
};

/// The unit of deduplication: a guest's memory page, and a file system's block.
pub(crate) const PAGE: usize = 4096;
