//! The replicas as `status`, `doctor` and the dashboard show them.
//!
//! Invariant: collecting them never fails. A daemon that is too old or too slow has none to show.

use std::time::Duration;

use serde::Serialize;

use crate::{
    api::{
        estimates::{EstimateRequest, EvacuationTime},
        replicas::{ReplicaInfo, ReplicaRequest, Replicas},
    },
    cli::connect::Daemon,
    render::replicas,
};

/// Longer than the daemon waits for other hosts.
pub(in crate::cli) const PATIENT: Duration = Duration::from_secs(6);
/// Most problems that are listed one by one.
const PROBLEMS_SHOWN: usize = 8;

#[derive(Debug, Default, Serialize)]
pub(in crate::cli) struct Overview {
    /// Those with problems first, then the oldest.
    pub(in crate::cli) replicas: Vec<ReplicaInfo>,
    /// Hosts that were not asked or did not answer in time.
    pub(in crate::cli) replicas_unknown_on: Vec<String>,
    /// Only if there are replicas, since the daemon has to plan for them.
    pub(in crate::cli) evacuation_times: Vec<EvacuationTime>,
}

impl Overview {
    /// Settles for this host's own list if the others take longer than `patience`.
    pub(in crate::cli) async fn take(daemon: &Daemon, patience: Duration) -> Self {
        let list = async |local| {
            daemon.call::<Replicas>(&ReplicaRequest::Replicas { local }, patience).await.ok()
        };
        let (all, own) = tokio::join!(list(false), list(true));
        let Replicas { mut replicas, unreachable } = all.or(own).unwrap_or_default();
        replicas.sort_by_key(|one| {
            (!one.overdue, one.problem.is_none(), one.age_s.map(std::cmp::Reverse))
        });
        let evacuation_times = match replicas.is_empty() {
            true => Vec::new(),
            false => evacuation_times(daemon, patience).await,
        };
        Self { replicas, replicas_unknown_on: unreachable, evacuation_times }
    }

    pub(in crate::cli) fn problems(&self) -> Vec<String> {
        replicas::problems(&self.replicas).take(PROBLEMS_SHOWN).collect()
    }
}

pub(super) async fn evacuation_times(daemon: &Daemon, patience: Duration) -> Vec<EvacuationTime> {
    let request = EstimateRequest::EvacuationTimes { local: false };
    daemon.call(&request, patience).await.unwrap_or_default()
}
