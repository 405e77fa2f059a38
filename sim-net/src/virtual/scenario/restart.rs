//! A VM that may be restarted.

use std::time::Duration;

use lifeboat_protocol::restart::Consent;
use lifeboat_units::Span;
use serde::{Deserialize, Serialize};

/// The restart policy of one VM, and how its guest shuts down.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Restart {
    /// The VM's name.
    pub vm: String,
    /// Default `if-late`.
    #[serde(default = "if_late")]
    pub when: Consent,
    /// How long the guest takes to shut down. Default 10s.
    #[serde(default = "ten_seconds")]
    pub shutdown: Span,
    /// How many of its boots at a destination fail. Default 0.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub failed_boots: u8,
    /// The names of the VMs that it boots after, and so stops before. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<String>,
}

fn if_late() -> Consent {
    Consent::IfLate
}

fn ten_seconds() -> Span {
    Span(Duration::from_secs(10))
}

fn is_zero(count: &u8) -> bool {
    *count == 0
}
