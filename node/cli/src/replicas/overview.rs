//! The replicas and owners as `status`, `doctor` and the dashboard show them.
//!
//! Invariant: collecting them never fails. A daemon that is too old has none to show, and one that is too slow is said to be.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::Serialize;

use super::owners::conflicts;
use crate::{
    api::{
        compat::is_unknown_op,
        estimates::{EstimateRequest, EvacuationTime},
        owners::{Fence, OwnerRequest, Owners},
        present::{Described, Present, PresentRequest},
        replicas::{ReplicaInfo, ReplicaRequest, Replicas},
        survival::{Survival, SurvivalRequest},
    },
    connect::{Daemon, is_unanswered, optional},
    failure::Failure,
    gate::Gate,
    problem::Problem,
    render::replicas,
};

/// Longer than the daemon waits for other hosts.
pub(crate) const PATIENT: Duration = Duration::from_secs(6);
/// Most problems that are listed one by one.
const PROBLEMS_SHOWN: usize = 8;

#[derive(Debug, Default, Serialize)]
pub(crate) struct Overview {
    /// Those with problems first, then the oldest.
    pub(crate) replicas: Vec<ReplicaInfo>,
    /// Hosts that were not asked or did not answer in time.
    pub(crate) replicas_unknown_on: Vec<String>,
    /// The lists that are empty only because the daemon has not answered.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) unanswered: Vec<&'static str>,
    /// Only if there are replicas, since the daemon has to plan for them.
    pub(crate) evacuation_times: Vec<EvacuationTime>,
    #[serde(skip)]
    pub(crate) owners: Owners,
}

/// The age of each VM's newest recovery point that can boot, by its id.
pub(crate) async fn replica_ages(daemon: &Daemon) -> BTreeMap<String, u64> {
    let listed = daemon.call::<Replicas>(&ReplicaRequest::Replicas { local: false }, PATIENT).await;
    let mut replicas = optional("the ages of the replicas", listed).replicas;
    replicas.retain(|one| !one.unbootable);
    replicas.sort_by_key(|one| std::cmp::Reverse(one.age_s));
    replicas.into_iter().filter_map(|one| Some((one.id, one.age_s?))).collect()
}

/// Whether the VMs would survive. `fresh`: from checks that begin now. What is not checked within `wait` is unknown.
pub(crate) async fn survival(
    daemon: &Daemon,
    wait: Duration,
    fresh: bool,
) -> Result<Survival, Failure> {
    let request = SurvivalRequest::Survival { wait_ms: wait.as_millis() as u64, fresh };
    daemon.call(&request, 2 * wait).await
}

/// The daemon's description of the present. The arguments are those of [`survival`].
pub(crate) async fn described(
    daemon: &Daemon,
    wait: Duration,
    fresh: bool,
) -> Result<Described, Failure> {
    let request = PresentRequest::Present { wait_ms: wait.as_millis() as u64, fresh };
    daemon.call(&request, wait + PATIENT).await
}

/// The same with its verdict. A daemon of an earlier release has only the verdict.
pub(crate) async fn present_and_verdict(
    daemon: &Daemon,
    wait: Duration,
    fresh: bool,
) -> (Option<Present>, Result<Survival, Failure>) {
    match described(daemon, wait, fresh).await {
        Ok(it) => (Some(it.present), it.survival.map_err(Failure::NotDone)),
        Err(Failure::Refused(why)) if is_unknown_op(&why) => {
            (None, survival(daemon, wait, fresh).await)
        }
        Err(why) => (None, Err(why)),
    }
}

impl Overview {
    /// Settles for this host's own list if the others take longer than `patience`.
    pub(crate) async fn take(daemon: &Daemon, patience: Duration) -> Self {
        let list = async |local| {
            daemon.call::<Replicas>(&ReplicaRequest::Replicas { local }, patience).await
        };
        let owners = daemon.call::<Owners>(&OwnerRequest::Owners {}, PATIENT);
        let (all, own, owners) = tokio::join!(list(false), list(true), owners);
        let (listed, mut unanswered) = (all.or(own), Vec::new());
        unanswered.extend(is_unanswered(&listed).then_some("replicas"));
        unanswered.extend(is_unanswered(&owners).then_some("owners"));
        let Replicas { mut replicas, unreachable, .. } = listed.unwrap_or_default();
        replicas.sort_by_key(|one| {
            (!one.overdue, one.problem.is_none(), one.age_s.map(std::cmp::Reverse))
        });
        let evacuation_times = match replicas.is_empty() {
            true => Vec::new(),
            false => evacuation_times(daemon, patience).await,
        };
        Self {
            replicas,
            replicas_unknown_on: unreachable,
            unanswered,
            evacuation_times,
            owners: owners.unwrap_or_default(),
        }
    }

    pub(crate) fn problems(&self) -> Vec<Problem> {
        let conflicts = conflicts(&self.owners).map(Problem::from);
        conflicts.chain(replicas::problems(&self.replicas).take(PROBLEMS_SHOWN)).collect()
    }

    /// This host's fences by VM name, apart from the listed conflicts. The gate knows some without a daemon.
    pub(crate) fn fences(&self, gate: Option<&Gate>) -> BTreeMap<String, Fence> {
        let mut all = gate.map(Gate::refused).unwrap_or_default();
        all.extend(self.owners.fenced.iter().map(|it| (it.name.clone(), it.fence.clone())));
        let is_listed =
            |name: &str| self.owners.vms.iter().any(|vm| vm.conflict && vm.name == name);
        all.retain(|name, fence| !(matches!(fence, Fence::Conflict(_)) && is_listed(name)));
        all
    }

    /// The names of a host's VMs that another host could recover.
    pub(crate) fn recoverable_from(&self, host: &str) -> BTreeSet<String> {
        let vms = &self.owners.vms;
        let owned = vms.iter().filter(|vm| vm.hosts() == [host] && !vm.standbys.is_empty());
        // A host of an earlier release is recorded as no VM's owner.
        let has_owner = |id: &str| vms.iter().any(|vm| vm.id == id && !vm.owners.is_empty());
        let replicated = self
            .replicas
            .iter()
            .filter(|it| it.host == host && it.age_s.is_some() && !has_owner(&it.id));
        owned.map(|vm| vm.name.clone()).chain(replicated.map(|it| it.name.clone())).collect()
    }
}

pub(super) async fn evacuation_times(daemon: &Daemon, patience: Duration) -> Vec<EvacuationTime> {
    let request = EstimateRequest::EvacuationTimes { local: false };
    daemon.call(&request, patience).await.unwrap_or_default()
}
