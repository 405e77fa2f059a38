//! The disks that are not copied to another site, and may fail with their own.

pub use lifeboat_hypervisor::preflight::DiskAtRisk;
use serde::{Deserialize, Serialize};

use crate::problem::Problem;

/// One such disk, with its VM.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct AtRiskInfo {
    /// The VM's id.
    pub id: String,
    /// The VM's name.
    pub name: String,
    #[serde(flatten)]
    pub disk: DiskAtRisk,
}

/// What the hosts of an evacuation's migrations have recorded.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct AtRisk {
    pub disks_at_risk: Vec<AtRiskInfo>,
    /// The names of the arrived VMs neither of whose hosts has answered.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disks_unknown_for: Vec<String>,
}

impl AtRiskInfo {
    pub fn warning(&self) -> Problem {
        Problem::from(&self.disk.warning()).about(&self.name)
    }
}
