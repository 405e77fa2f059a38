//! What `report` says beyond [`Report`], whose public type cannot gain fields.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Arrived, Report, recovered::Recovered};

/// The daemon's answer to a report request.
#[derive(Debug, Serialize, Deserialize)]
pub struct FullReport {
    #[serde(flatten)]
    pub report: Report,
    /// An older daemon sends none.
    #[serde(default)]
    pub savings: SavingsInfo,
    /// None of these counts as arrived.
    #[serde(default)]
    pub recovered: Vec<Recovered>,
    /// By VM id, for the arrived VMs that were restarted.
    #[serde(default)]
    pub restarted: BTreeMap<String, Restarted>,
    /// By VM id. The command fills it in if a VM was left behind.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub replica_age_s: BTreeMap<String, u64>,
    /// The command fills it in, for the restarted and recovered VMs that have a readiness check.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<super::points::ServiceInfo>,
    /// The command fills it in.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failed_restarts: Vec<super::steering::FailedRestart>,
    /// The command fills it in.
    #[serde(flatten)]
    pub at_risk: Option<super::at_risk::AtRisk>,
    /// As far as the answering daemon has seen its sources on battery.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub battery: Vec<super::outage::BatteryPoint>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_restore: bool,
    /// Whether a restore has cancelled it and returned its VMs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_undone: bool,
    /// Only for a restore that is done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<super::steering::Restored>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Restarted {
    /// Whether the guest had to be powered off; null if its source has not said.
    pub forced: Option<bool>,
}

impl FullReport {
    /// The id, name and host of each VM that is still on an unreachable source.
    pub fn left_behind(&self) -> BTreeMap<&String, (&String, &String)> {
        let listed = self.report.waiting.iter().filter(|vm| !vm.heard);
        let gone = self
            .report
            .evacuation
            .gone
            .iter()
            .filter(|vm| ["unheard", "with_host"].contains(&&*vm.how));
        listed
            .map(|vm| (&vm.id, (&vm.name, &vm.host)))
            .chain(gone.map(|vm| (&vm.id, (&vm.name, &vm.host))))
            .collect()
    }

    /// How many recovered VMs are out. One that was recovered on another source host still has to leave that.
    pub fn recovered_out(&self) -> usize {
        let waits = |id: &String| self.report.waiting.iter().any(|vm| vm.id == *id);
        self.recovered.iter().filter(|one| !waits(&one.id)).count()
    }
}

/// The savings of the VMs that have arrived.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SavingsInfo {
    /// The sum of `vms`; `None` if that is empty.
    pub total: Option<Saved>,
    /// By VM id. A VM is absent if no carrier counted its savings.
    pub vms: BTreeMap<String, Saved>,
}

/// Bytes that did not cross the link. No byte counts twice.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Saved {
    pub zero_bytes: u64,
    pub deduplicated_bytes: u64,
    pub compressed_bytes: u64,
}

impl SavingsInfo {
    pub fn new(vms: BTreeMap<String, Saved>) -> Self {
        let total = vms.values().copied().reduce(|sum, one| Saved {
            zero_bytes: sum.zero_bytes.saturating_add(one.zero_bytes),
            deduplicated_bytes: sum.deduplicated_bytes.saturating_add(one.deduplicated_bytes),
            compressed_bytes: sum.compressed_bytes.saturating_add(one.compressed_bytes),
        });
        Self { total, vms }
    }

    /// How many VMs had data to send, and are missing from the total.
    pub fn not_counted(&self, arrived: &[Arrived]) -> usize {
        arrived.iter().filter(|one| one.bytes_needed > 0 && !self.vms.contains_key(&one.id)).count()
    }
}
