//! What the carrier kept off the wire, and the memory that it uses for that.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Status;

/// Bytes of one outgoing migration that did not cross the link. No byte counts twice.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Savings {
    /// Memory pages and disk ranges that QEMU announced as zeros instead of sending them.
    pub zero_bytes: u64,
    /// Pages that the destination took from its cache, before compression.
    pub deduplicated_bytes: u64,
    /// What compression removed from the rest.
    pub compressed_bytes: u64,
}

/// The carrier's savings and its page cache. A carrier of an earlier release reports the default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Usage {
    /// Memory that the page cache holds, with its index.
    pub cache_bytes: u64,
    /// As last set; 0 after a start.
    pub cache_limit_bytes: u64,
    /// For each outgoing migration in [`Status::moves`], by its id.
    pub savings: BTreeMap<String, Savings>,
}

/// The reply to a status request.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    #[serde(flatten)]
    pub(crate) status: Status,
    #[serde(default)]
    pub(crate) usage: Usage,
}
