//! Requests between daemons, outside the protocol's state machine.
//!
//! This module carries JSON and knows no service. Each service defines its requests as an enum, and the
//! [dispatcher](super::dispatcher) routes them.
//!
//! Invariant: silence, or a message that cannot be decoded, is never reported as [`RequestError::Unsupported`].

pub(crate) mod body;
mod client;
mod error;
mod frame;
mod rpc;
#[cfg(test)]
pub(super) mod tests;

pub(crate) use self::{
    client::{Client, Handler},
    error::RequestError,
    frame::is_frame,
};
