//! How long an evacuation would take right now.

use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum EstimateRequest {
    /// Answer: an [`EvacuationTime`] for each site that has VMs to evacuate. Asks no other host.
    EvacuationTimes {
        /// Only for this host's site.
        #[serde(default)]
        local: bool,
    },
}

/// The plan of one site's evacuation to all other sites, without destination checks.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct EvacuationTime {
    pub site: String,
    pub to: Vec<String>,
    /// Null if no VM could leave.
    pub duration_ms: Option<u64>,
    pub bytes: u64,
    /// The VMs that could leave.
    pub vms: usize,
    /// The others, which the duration leaves out.
    pub blocked_vms: usize,
    /// Whether it uses a link whose capacity is neither measured nor configured.
    pub capacity_assumed: bool,
    /// The site's hosts whose VMs are not known.
    pub unknown_hosts: Vec<String>,
}
