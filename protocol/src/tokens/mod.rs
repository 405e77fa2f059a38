//! Who may use how much of a link.
//!
//! A link is 1000 tokens, cut into [`slices`]. Each slice has one [`issuer`] at the receiving
//! site, which keeps a [`ledger`] of what is out and says in a [`Table`] on its heartbeat who may
//! use how much. Each sender is a [`holder`]: what it holds runs out by its own clock, counted from
//! its own heartbeat, before the issuer counts it as free.
//!
//! Invariant *conservation*: over all living senders, usable tokens of a link never exceed 1000
//! while the receiving site is connected.

pub mod holder;
pub mod issuer;
pub mod ledger;
pub mod room;
pub mod slices;

pub use crate::message::grants::{Acceptance, Entry, HandOn, Table};
