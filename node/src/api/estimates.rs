//! How long an evacuation would take right now.

use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub(crate) enum EstimateRequest {
    /// Answer: an [`EvacuationTime`] for each site that has VMs to evacuate. Asks no other host.
    EvacuationTimes {
        /// Only for this host's site.
        #[serde(default)]
        local: bool,
    },
}

impl EstimateRequest {
    pub(crate) const OP: &str = "evacuation_times";
}

/// The plan of one site's evacuation to all other sites, without destination checks.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct EvacuationTime {
    pub(crate) site: String,
    pub(crate) to: Vec<String>,
    /// Null if no VM could leave.
    pub(crate) duration_ms: Option<u64>,
    pub(crate) bytes: u64,
    /// The VMs that could leave.
    pub(crate) vms: usize,
    /// The others, which the duration leaves out.
    pub(crate) blocked_vms: usize,
    /// Whether it uses a link whose capacity is neither measured nor configured.
    pub(crate) capacity_assumed: bool,
    /// The site's hosts whose VMs are not known.
    pub(crate) unknown_hosts: Vec<String>,
}
