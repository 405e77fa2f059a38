//! The daemon's I/O. Each driver owns its state and tasks, and reports to the daemon's loop through channels or
//! return values. A driver may read the protocol's `Node`, but only the event loop changes it.

pub(crate) mod background;
pub(crate) mod boots;
pub mod carrier;
pub(crate) mod clock;
pub(crate) mod decider;
pub(crate) mod failover;
pub mod host;
pub mod hypervisor;
pub mod journal;
pub(crate) mod measure;
pub mod membership;
pub(crate) mod policies;
pub mod preflight;
pub(crate) mod requests;
pub(crate) mod segments;
pub(crate) mod standby;
pub mod systemd;
pub mod transport;
pub(crate) mod writable;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
