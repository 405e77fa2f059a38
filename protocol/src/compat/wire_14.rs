//! Converts between wire version 14 and the current one, which only adds messages, and a fact that is published only
//! while all hosts are known to read it.
//!
//! Bytes that cannot be decoded pass unchanged, so that their recipient reports them.

use alloc::vec::Vec;

use crate::{
    cluster::replication::convert_batch,
    message::frame::Frame,
    wire::{self, VERSION},
};

const OLD: u8 = 14;

/// Converts a message from version 14 to the current one.
pub fn up(bytes: Vec<u8>) -> Vec<u8> {
    relabel(bytes, OLD, VERSION)
}

/// Converts a message from the current version to 14. `None` if it has no equivalent.
pub fn down(bytes: Vec<u8>) -> Option<Vec<u8>> {
    let is_new = bytes.first() == Some(&wire::PERMITS)
        || matches!(wire::decode_as(VERSION, &bytes), Ok(Frame::Declined(_)));
    (!is_new).then(|| relabel(bytes, VERSION, OLD))
}

fn relabel(bytes: Vec<u8>, from: u8, to: u8) -> Vec<u8> {
    let convert = |body: &[u8]| Some([&[to], body.strip_prefix(&[from])?].concat());
    convert(&bytes).or_else(|| convert_batch(&bytes, convert)).unwrap_or(bytes)
}
