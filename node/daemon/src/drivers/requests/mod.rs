//! Requests between daemons, outside the protocol's state machine.
//!
//! This module carries JSON and knows no service. Each service defines its requests as an enum, and the
//! dispatcher in `daemon/` routes them.
//!
//! Invariant: silence, or a message that cannot be decoded, is never reported as [`RequestError::Unsupported`].

pub(crate) mod body;
mod client;
mod error;
mod frame;
mod rpc;
pub(crate) mod signed;
#[cfg(test)]
pub(super) mod tests;

pub(crate) use self::{
    client::{Client, Handler},
    error::RequestError,
    frame::is_frame,
};
pub(crate) use signed::{Operator, signing};

/// Decodes bytes as a frame, and as the JSON inside one.
pub(crate) fn fuzz(bytes: &[u8]) {
    let rpc = rpc::Rpc::new(|_, _| {});
    let compressed = [vec![0], zstd::bulk::compress(bytes, 1).unwrap_or_default()].concat();
    drop([bytes, &compressed].map(|it| rpc.receive("a1", it)));
}
