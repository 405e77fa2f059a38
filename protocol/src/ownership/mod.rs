//! What a driver and a node tell each other about where each VM may run.
//!
//! The rules are in `permits`. Those of `compat::ownership` apply only without [`Facts::converts`].
//! Both are idle until the driver calls [`crate::Node::track_owners`].

mod probe;

pub use crate::owner_terms::{
    Cause, Duty, Exposed, Facts, Fence, OlderClaim, OwnerView, Probe, Progress, Recovery,
    RecoveryOrder, Refusal, StartKind,
};
#[doc(hidden)]
pub use crate::permits::trace;
use crate::{compat::ownership as released, permits, wire::DecodeError};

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
