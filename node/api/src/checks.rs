//! A plan together with the checks behind it, as sent over the control socket.

use std::collections::{BTreeMap, BTreeSet};

use lifeboat_hypervisor::preflight::{Assessment, FileDecision, Finding};
use serde::{Deserialize, Serialize};

use crate::{PlanInfo, PlannedVmInfo, Terms, peer_data::DifferenceInfo, problem::Problem};

/// By destination host: its assessment of one VM, or why there is none.
type Answers = BTreeMap<String, Result<Assessment, String>>;

/// Control requests that wait for checks. They extend [`crate::Request`], which is public and exhaustive.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum CheckRequest {
    /// As `plan`, but waits for slow hosts. Answer: [`CheckedPlan`].
    FullPlan(Terms),
    /// Empty lists select this site and all others. Answer: [`super::diagnosis::Diagnosis`].
    Doctor(Terms),
    /// Loads a link for a few seconds. Answer: [`LinkMeasurement`].
    MeasureLink(MeasureLink),
    /// The terms are as for `doctor`. Answer: [`super::survival::Escapes`].
    Escapes(Terms),
}

#[derive(Debug, Serialize, Deserialize)]
pub struct MeasureLink {
    /// The name of a link that leaves this host's site.
    pub link: String,
    /// The sites whose hosts may receive; empty for all behind the link.
    #[serde(default)]
    pub to: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct LinkMeasurement {
    /// The host that sent.
    pub from: String,
    /// The host that received.
    pub to: String,
    pub bytes_per_sec: u64,
    /// Of the idle link.
    pub round_trip_us: u64,
    /// Whether the link's ceiling was the limit.
    pub at_ceiling: bool,
    /// The reachable hosts that have not stored the result, each with the reason.
    pub not_stored: BTreeMap<String, Problem>,
}

impl CheckRequest {
    /// How long the daemon waits for the checks.
    pub const WITHIN: std::time::Duration = std::time::Duration::from_secs(45);
}

/// A [`PlanInfo`] with more keys.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct CheckedPlan {
    #[serde(flatten)]
    pub plan: PlanInfo,
    /// By VM id, then by destination host. Absent if the hypervisor has no checks; VMs under way are left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checks: Option<BTreeMap<String, BTreeMap<String, Check>>>,
    /// The names of the VMs that stay because their policy says so.
    #[serde(default)]
    pub pinned: Vec<String>,
    /// The ids of the VMs that would be restarted.
    #[serde(default)]
    pub restarted: BTreeSet<String>,
    /// How many more VMs `--restart if-late` would get out in time.
    #[serde(default)]
    pub restart_would_save: usize,
    /// Only if the sources share a battery that is too short.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub switch_off: Option<super::outage::SwitchOffGain>,
    /// By VM id. `lifeboat plan` fills it in if a VM would be left behind.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub replica_age_s: BTreeMap<String, u64>,
    /// Filled in by the command, from the daemon's status.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub differences: Vec<DifferenceInfo>,
}

/// One VM checked against one destination.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Check {
    /// Why the check is missing or incomplete.
    pub unchecked: Option<String>,
    pub findings: Vec<Finding>,
    /// Empty if the VM goes to another host.
    pub files: Vec<FileDecision>,
}

impl CheckedPlan {
    /// `answers`: by VM id.
    pub fn new(plan: PlanInfo, mut answers: BTreeMap<String, Answers>) -> Self {
        let of_vm = |vm: &PlannedVmInfo| Some((vm.id.clone(), checks(vm, answers.remove(&vm.id)?)));
        Self { checks: Some(plan.vms.iter().filter_map(of_vm).collect()), plan, ..Self::default() }
    }

    /// The VM's checks, by destination.
    pub fn of(&self, vm: &PlannedVmInfo) -> impl Iterator<Item = (&String, &Check)> {
        self.checks.as_ref().and_then(|checks| checks.get(&vm.id)).into_iter().flatten()
    }

    /// The destination that the VM would go to, and its check.
    pub fn chosen(&self, vm: &PlannedVmInfo) -> Option<(&String, &Check)> {
        self.checks.as_ref()?.get(&vm.id)?.get_key_value(vm.to.as_ref()?)
    }
}

fn checks(vm: &PlannedVmInfo, mut answers: Answers) -> BTreeMap<String, Check> {
    if let Some(to) = &vm.to {
        answers.entry(to.clone()).or_insert_with(|| Err(format!("{to} was not asked")));
    }
    let checks = answers.into_iter().map(|(host, answer)| {
        let elsewhere = vm.to.as_ref().is_some_and(|to| *to != host);
        let check = match answer {
            Ok(found) => Check {
                unchecked: found.is_provisional().then(|| {
                    "checksums of files that both hosts have are still being computed".into()
                }),
                findings: found.findings,
                files: if elsewhere { Vec::new() } else { found.files },
            },
            Err(why) => Check { unchecked: Some(why), ..Check::default() },
        };
        (host, check)
    });
    checks.collect()
}
