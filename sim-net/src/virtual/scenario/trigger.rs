//! Faults that wait for a moment of a migration. A fault at a fixed time seldom hits a short one.

use lifeboat_units::Span;
use serde::{Deserialize, Serialize};

/// A fault at one end of the first migration that reaches a moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Trigger {
    /// The moment.
    pub on: Moment,
    /// Delay after it. Default 0s.
    #[serde(default)]
    pub after: Span,
    /// The host that fails.
    pub end: End,
    /// How it fails.
    pub kind: Mishap,
    /// Time until a cut heals, or a daemon or hypervisor restarts. Default 0s.
    #[serde(default)]
    pub lasting: Span,
}

/// A moment of a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Moment {
    /// The guest starts to run at the destination without all its memory.
    PostCopy,
    /// A pre-copy is complete at the destination, and the source does not know yet.
    Handover,
}

/// One of the two hosts of a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum End {
    /// The host that the VM leaves.
    Source,
    /// The host that it goes to.
    Destination,
}

/// The kinds of [`FaultKind`](super::FaultKind) that a trigger can cause.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Mishap {
    /// The host loses power for good.
    PowerOff,
    /// Its carrier is killed.
    KillCarrier,
    /// Its daemon is killed.
    Crash,
    /// Its daemon is killed, and its journal erased.
    LoseJournal,
    /// Its hypervisor's daemon is killed.
    HypervisorDown,
    /// It is cut off from the other end's site.
    Cut,
}
