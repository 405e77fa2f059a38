//! Gives every host the state of every other host, without all hosts contacting each other.
//!
//! Each host writes its own records: a status and an inventory. [`Replication`] copies them along a tree, so that
//! they cross the WAN once per pair of sites. [`routes`] chooses the tree, and [`feed`] stores the records in the
//! order in which they changed. [`Stewards`] knows which hosts issue a link's tokens.
//!
//! Invariant: replicated state feeds views and the duplicate-VM guards. It never extends a lease or validates a
//! commit; those rest on first-hand heartbeats alone.

mod feed;
mod replication;
mod routes;
mod stewards;
#[cfg(test)]
mod tests;

pub(crate) use replication::{Replication, Report, Update, is_batch};
pub(crate) use stewards::Stewards;
