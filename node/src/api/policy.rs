//! Control requests that read and change a VM's policy.

use std::time::Duration;

use lifeboat_protocol::restart::Consent;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

pub(crate) const OPS: [&str; 1] = ["policy"];
/// How long the daemon waits for the VMs' hosts.
pub(crate) const WITHIN: Duration = Duration::from_secs(45);

/// Answer: [`PolicyAnswer`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "op", rename = "policy")]
pub(crate) struct PolicyRequest {
    /// Names or UUIDs. Empty selects all VMs, which is allowed only without a change.
    #[serde(default)]
    pub(crate) vms: Vec<String>,
    /// New values, by their keys in [`PolicyInfo`]. Null restores the default.
    #[serde(default)]
    pub(crate) change: Map<String, Value>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct PolicyAnswer {
    /// The policies that were read, or stored.
    pub(crate) policies: Vec<PolicyInfo>,
    /// Why others are missing.
    pub(crate) failures: Vec<String>,
}

/// The policy that is in effect for one VM.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PolicyInfo {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) host: String,
    /// `auto` or `never`.
    pub(crate) migrate: String,
    pub(crate) priority: u8,
    pub(crate) group: Option<String>,
    pub(crate) max_downtime_ms: u64,
    pub(crate) max_downtime_escalated_ms: u64,
    pub(crate) auto_converge: bool,
    pub(crate) post_copy: bool,
    pub(crate) stop_and_copy: bool,
    /// An earlier release sends no value, and does not deduplicate.
    #[serde(default)]
    pub(crate) deduplicate: bool,
    /// `None` stands for the default, in both.
    pub(crate) quiesce: Option<bool>,
    pub(crate) track_changes: Option<bool>,
    /// `None` leaves the choice to the evacuation.
    pub(crate) restart: Option<Consent>,
    /// `agent` or `tcp:PORT`.
    pub(crate) ready: Option<String>,
    pub(crate) ready_timeout_ms: Option<u64>,
    /// Names, or the UUIDs of unknown VMs.
    #[serde(default)]
    pub(crate) after: Vec<String>,
    #[serde(default)]
    pub(crate) addresses: Vec<String>,
    /// What is invalid in the stored policy.
    pub(crate) problem: Option<String>,
}
