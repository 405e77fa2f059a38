//! The part of `status` about replicas, fences and conflicts.

use std::time::Duration;

use serde::Serialize;

use crate::{
    api::{
        HostInfo,
        failover::{FailoverRequest, Failovers},
        operations::OperationInfo,
        owners::Fence,
        peer_data::Reachability,
        present::Present,
        survival::Survival,
    },
    connect::Daemon,
    gate::Gate,
    legible,
    problem::Problem,
    render::{
        replicas::{evacuation_time, replica_table},
        words::vms,
    },
    replicas::{
        gate::fence_trouble,
        overview::{Overview, present_and_verdict},
    },
};

/// Enough for a round trip to another site.
const PATIENCE: Duration = Duration::from_millis(700);
/// Only a cluster with opted-in VMs takes any time. It waits 3 s for a host that has just failed.
const FAILOVER_WITHIN: Duration = Duration::from_secs(4);
const REPLICAS_SHOWN: usize = 10;

#[derive(Debug, Default, Serialize)]
pub(super) struct Standby {
    #[serde(flatten)]
    overview: Overview,
    /// The VMs of this host that wait for another site's answer.
    held_vms: Vec<String>,
    pub(super) operations: Vec<OperationInfo>,
    /// Null if the daemon has not answered in time, or is of an earlier release.
    present: Option<Present>,
    /// Null if the daemon has not answered in time.
    pub(super) survival: Option<Survival>,
    /// Null if the daemon has not answered in time.
    pub(super) failover: Option<Failovers>,
    #[serde(skip)]
    pub(super) problems: Vec<Problem>,
}

impl Standby {
    pub(super) async fn take(daemon: &Daemon, gate: Option<Gate>) -> Self {
        let request = FailoverRequest::Failover { tests_agents: false, always: false };
        let (mut overview, operations, (present, survival), failover) = tokio::join!(
            Overview::take(daemon, PATIENCE),
            super::operations::take(daemon),
            present_and_verdict(daemon, PATIENCE, false),
            daemon.call(&request, FAILOVER_WITHIN)
        );
        overview
            .unanswered
            .extend(crate::connect::is_unanswered(&operations).then_some("operations"));
        let operations = operations.unwrap_or_default();
        let mut fences = overview.fences(gate.as_ref());
        let lasting = fences.iter().filter(|(_, it)| !matches!(it, Fence::Migrating(_)));
        let of_fences = lasting.map(|(vm, fence)| fence_trouble(vm, fence).into());
        let problems = super::operations::problems(&operations)
            .chain(of_fences)
            .chain(overview.problems())
            .collect();
        fences.retain(|_, fence| matches!(fence, Fence::Held(_) | Fence::Removed));
        Self {
            overview,
            held_vms: fences.into_keys().collect(),
            operations,
            present,
            survival: survival.ok(),
            failover: failover.ok(),
            problems,
        }
    }

    /// What to do about a host that does not answer.
    pub(super) fn remedy(&self, host: &HostInfo) -> String {
        let count = self.overview.recoverable_from(&host.name).len();
        match count == 0 || host.is_heard() {
            true => "run `lifeboat doctor` there".to_owned(),
            false => format!(
                "if it is lost, power it off and recover {} with `lifeboat recover --from {}`",
                vms(count),
                host.name
            ),
        }
    }

    pub(super) fn section(&self) -> String {
        match self.overview.unanswered.join(", ") {
            lists if lists.is_empty() => self.replicas(),
            lists => format!(
                "{}\nNot shown, because the daemon has not answered: {lists}.\n",
                self.replicas()
            ),
        }
    }

    /// Empty without replicas.
    fn replicas(&self) -> String {
        let Overview { replicas, replicas_unknown_on, evacuation_times, .. } = &self.overview;
        if replicas.is_empty() {
            return String::new();
        }
        let mut lines = vec![replica_table(replicas.iter().take(REPLICAS_SHOWN))];
        if replicas.len() > REPLICAS_SHOWN {
            let (all, overdue) = (replicas.len(), replicas.iter().filter(|it| it.overdue).count());
            lines.push(format!("{overdue} of {all} are overdue; `lifeboat replicas` lists all."));
        }
        if !replicas_unknown_on.is_empty() {
            let hosts = legible::name(&replicas_unknown_on.join(", "));
            lines.push(format!("The list may be incomplete: no answer from {hosts}."));
        }
        lines.extend(evacuation_times.iter().map(evacuation_time));
        format!("\nREPLICAS\n{}\n", lines.join("\n"))
    }
}
