//! Control requests that read and change a VM's policy.

use std::time::Duration;

use lifeboat_protocol::restart::Consent;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::problem::Problem;

/// How long the daemon waits for the VMs' hosts.
pub const WITHIN: Duration = Duration::from_secs(45);

/// Answer: [`PolicyAnswer`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "op", rename = "policy")]
pub struct PolicyRequest {
    /// Names or UUIDs. Empty selects all VMs, which is allowed only without a change.
    #[serde(default)]
    pub vms: Vec<String>,
    /// New values, by their keys in [`PolicyInfo`]. Null restores the default.
    #[serde(default)]
    pub change: Map<String, Value>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct PolicyAnswer {
    /// The policies that were read, or stored.
    pub policies: Vec<PolicyInfo>,
    /// Why others are missing.
    pub failures: Vec<Problem>,
}

/// The policy that is in effect for one VM.
#[derive(Debug, Serialize, Deserialize)]
pub struct PolicyInfo {
    pub id: String,
    pub name: String,
    pub host: String,
    /// `auto` or `never`.
    pub migrate: String,
    pub priority: u8,
    pub group: Option<String>,
    pub max_downtime_ms: u64,
    pub max_downtime_escalated_ms: u64,
    pub auto_converge: bool,
    pub post_copy: bool,
    pub stop_and_copy: bool,
    /// An earlier release sends no value, and does not deduplicate.
    #[serde(default)]
    pub deduplicate: bool,
    /// `None` stands for the default, in both.
    pub quiesce: Option<bool>,
    pub track_changes: Option<bool>,
    /// `None` leaves the choice to the evacuation.
    pub restart: Option<Consent>,
    /// `agent` or `tcp:PORT`.
    pub ready: Option<String>,
    pub ready_timeout_ms: Option<u64>,
    /// Names, or the UUIDs of unknown VMs.
    #[serde(default)]
    pub after: Vec<String>,
    #[serde(default)]
    pub addresses: Vec<String>,
    /// What is invalid in the stored policy.
    pub problem: Option<String>,
}
