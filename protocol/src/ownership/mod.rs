//! What a driver and a node tell each other about where each VM may run.
//!
//! The rules are in `permits`. Until all hosts have them, those of `compat::ownership` apply.
//! Both are idle until the driver calls [`crate::Node::track_owners`].

pub(crate) mod api;
mod probe;
pub(crate) mod texts;

pub use self::{
    api::{
        Cause, Duty, Exposed, Facts, Fence, OlderClaim, OwnerView, Progress, Recovery,
        RecoveryOrder, Refusal, StartKind,
    },
    probe::Probe,
};
#[doc(hidden)]
pub use crate::permits::trace;
use crate::{compat::ownership as released, permits, wire::DecodeError};

/// What must become of a migration whose other end is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    /// Forget the departure, and touch no file.
    AbandonDeparture,
    /// Withdraw the commit for good. The definition here is the VM again.
    RevokeDeparture,
    /// Define the VM here again, and roll back.
    TakeBack,
    /// Remove the copy, even a complete one.
    RollBackArrival,
    /// Forget the arrival, and touch no file.
    AbandonArrival,
    /// Remove the incomplete copy.
    DiscardArrival,
    /// Resume the complete copy.
    CommitArrival,
}

/// Checks that a node can read a pair of its journal, if that is an ownership record.
///
/// # Errors
/// [`DecodeError`] if it is damaged, or of a newer release.
pub fn check_record(key: &[u8], value: &[u8]) -> Result<(), DecodeError> {
    match permits::frame::is_permits(key) {
        true => permits::ledger::check(key, value),
        false => released::frame::check_record(key, value),
    }
}
