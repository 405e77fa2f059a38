//! The types and texts that both sets of ownership rules use. [`crate::ownership`] exports the public ones.

pub(crate) mod api;
pub(crate) mod texts;

use alloc::{collections::BTreeSet, string::String, vec::Vec};

use serde::{Deserialize, Serialize};

pub use self::api::{
    Cause, Duty, Exposed, Facts, Fence, OlderClaim, OwnerView, Progress, Recovery, RecoveryOrder,
    Refusal, StartKind,
};

/// What must become of a migration whose other end is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    /// Forget the departure, and touch no file.
    AbandonDeparture,
    /// Withdraw the commit for good. The definition here is the VM again.
    RevokeDeparture,
    /// Define the VM here again, and roll back.
    TakeBack,
    /// Roll an undecided departure back. Its destination has given the migration up.
    KeepDeparture,
    /// Remove the copy, even a complete one.
    RollBackArrival,
    /// Forget the arrival, and touch no file.
    AbandonArrival,
    /// Remove the incomplete copy.
    DiscardArrival,
    /// Resume the complete copy.
    CommitArrival,
    /// Keep the copy from starting, until an operator removes it.
    WithholdArrival,
}

/// Whom to ask about one VM, and what they must answer. A driver stores it for the next boot.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Probe {
    pub(crate) digest: u64,
    pub(crate) awaited: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub(crate) has_permits: bool,
}

impl Probe {
    pub(crate) fn released(digest: u64, awaited: Vec<String>) -> Self {
        Self { digest, awaited: awaited.into_iter().collect(), has_permits: false }
    }

    pub(crate) fn with_permits(digest: u64, awaited: Vec<String>) -> Self {
        Self { has_permits: true, ..Self::released(digest, awaited) }
    }
}
