//! Control requests that change the membership or the shared settings, and their answers.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The longest life of a token.
pub const LONGEST_TTL: Duration = Duration::from_secs(30 * 24 * 3600);
/// The most joins that one token admits.
pub const MOST_USES: u32 = 10_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "kebab-case", deny_unknown_fields)]
pub enum MembershipRequest {
    /// Answered with [`Invitation`].
    Invite { ttl_ms: u64, uses: u32 },
    /// Changes nothing. Answered with [`Removal`].
    PlanRemoval { host: String, force: bool },
    /// Revokes `peer`, which must be the key of `host`. Answered with [`Removal`] once that is durable.
    Remove { host: String, peer: String, force: bool },
    /// Answered with the names of the hosts that have yet to confirm this host's changes.
    Unconfirmed,
    /// Answered with [`Settings`](super::settings::Settings).
    Settings,
    /// The same, after signing all changes of members and settings that the host has.
    Approve,
    /// The same once the change is durable. Null removes a setting.
    ChangeSettings {
        values: std::collections::BTreeMap<String, Option<String>>,
        #[serde(default)]
        dry_run: bool,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    pub token: String,
    pub inviter: String,
    pub expires_unix_seconds: u64,
    pub uses: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removal {
    pub host: String,
    pub site: String,
    pub peer: String,
    /// The VMs that the host reported last.
    pub vms: Vec<String>,
    pub already_removed: bool,
}
