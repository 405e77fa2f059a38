//! Converts messages for a peer of wire version 15. That version's messages need no conversion.

use alloc::vec::Vec;

use crate::cluster::replication::{Replicated, convert_batch, is_batch};

/// Leaves out what hosts report of their batteries. `None` if the message is malformed.
pub fn to_version_15(message: Vec<u8>) -> Option<Vec<u8>> {
    if !is_batch(&message) {
        return Some(message);
    }
    convert_batch(&message, |record| match record {
        Replicated::Supplied(status, version, round_trips, _) => {
            Replicated::Status(status, version, round_trips)
        }
        record => record,
    })
}
