//! What the simulated operator does with `lifeboat cancel --declare-dead`.

use lifeboat_units::Span;
use serde::{Deserialize, Serialize};

/// The operator's habits. By default the operator declares nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct Operator {
    /// Time after a host has lost power until the operator declares it dead, on every host that has an open migration
    /// with it. Default: never.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub declares_dead_after: Option<Span>,
    /// Time between attempts to declare a live, reachable host dead. Each must be refused. Default: never.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub errs_every: Option<Span>,
}

impl Operator {
    pub(super) fn is_absent(&self) -> bool {
        *self == Self::default()
    }
}
