//! Collects from the daemon its status, its VMs and the reports of its evacuations.

use std::collections::BTreeSet;
use std::time::SystemTime;

use lifeboat_present::outlook::Outlook;
use lifeboat_protocol::codes::Code;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::api::{Request, VmInfo, peer_data::FullStatus, savings::FullReport};
use crate::control::ClientError;
use crate::render::words::moment;
use crate::{connect::Daemon, failure::Failure, problem::Problem, report, status::problems};

#[derive(Debug, Serialize)]
pub(super) struct Snapshot {
    time: String,
    /// As `lifeboat status` lists them.
    pub(super) problems: Vec<Problem>,
    /// As the daemon sent it, including the keys that the public types lack.
    status: Value,
    vms: Vec<VmInfo>,
    /// What `lifeboat report` shows, if there was any evacuation.
    report: Option<FullReport>,
    /// Of the other evacuations that are active or drain a host.
    other_reports: Vec<FullReport>,
    /// One per report, most urgent first.
    outlooks: Vec<Outlook>,
    /// Whether no evacuation is active or drains a host.
    #[serde(skip)]
    pub(super) peacetime: bool,
}

impl Snapshot {
    /// The whole cluster, or with `only` just that evacuation and its VMs.
    pub(super) async fn take(daemon: &Daemon, only: Option<&str>) -> Result<Self, Failure> {
        let status: Value = daemon.ask(&Request::Status).await?;
        let full = FullStatus::deserialize(&status)
            .map_err(|error| ClientError::Garbled(error.to_string()))?;
        let evacuations = &full.status.evacuations;
        let is_partial = |id: &str| {
            let mut all = status["evacuations"].as_array().into_iter().flatten();
            all.any(|one| one["id"] == id && one["partial"] == true)
        };
        let in_force = evacuations
            .iter()
            .filter(|one| one.state == "active" || (one.state == "done" && !is_partial(&one.id)));
        let peacetime = in_force.clone().next().is_none();
        let mut reports: Vec<FullReport> = Vec::new();
        if only.is_some() || !evacuations.is_empty() {
            reports.push(report::fetch(daemon, only.map(str::to_owned)).await?);
        }
        for one in in_force.filter(|one| only.is_none() && one.merged_into.is_none()) {
            if one.id != reports[0].report.evacuation.id {
                reports.push(daemon.ask(&Request::Report { id: Some(one.id.clone()) }).await?);
            }
        }
        let mut vms: Vec<VmInfo> = daemon.ask(&Request::Vms).await?;
        if only.is_some() {
            report::side_effects::add_to(&mut reports[0], daemon).await;
            let ids = vm_ids(&reports[0]);
            vms.retain(|vm| ids.contains(&vm.id));
        }
        let mut problems = problems(&full.status, &full.peers);
        if !problems.iter().any(|it| it.code == Code::VmConflict) {
            problems.splice(..0, full.peers.conflicts.iter().map(|it| it.problem()));
        }
        let mut outlooks = Vec::new();
        for report in &reports {
            let one = &report.report.evacuation;
            let own = report::problems(report);
            let outlook = Outlook::new(report, own, &full.status, &problems, is_partial(&one.id));
            outlooks.push(((!outlook.current, one.state != "active", outlook.level), outlook));
        }
        outlooks.sort_by_key(|(urgency, _)| *urgency);
        let mut reports = reports.into_iter();
        Ok(Self {
            time: moment(SystemTime::now()),
            problems,
            vms,
            report: reports.next(),
            other_reports: reports.collect(),
            outlooks: outlooks.into_iter().map(|(_, outlook)| outlook).collect(),
            peacetime,
            status,
        })
    }
}

fn vm_ids(FullReport { report, recovered, .. }: &FullReport) -> BTreeSet<&String> {
    let listed = report.waiting.iter().chain(&report.uncertain).map(|vm| &vm.id);
    let gone = report.evacuation.gone.iter().map(|vm| &vm.id);
    let recovered = recovered.iter().map(|vm| &vm.id);
    listed.chain(gone).chain(recovered).chain(report.arrived.iter().map(|vm| &vm.id)).collect()
}
