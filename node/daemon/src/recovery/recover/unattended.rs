//! Plans and starts a recovery that no operator has confirmed. Each target takes a VM only on its own evidence.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use lifeboat_hypervisor::VmId;

use super::{super::operations::Operations, Mode, Plan, launch, plan};
use crate::{
    api::{
        answer::Refusal,
        replicas::{Recover, RecoveryInfo},
    },
    drivers::{decider::Decider, requests::Client, standby::snapshot::Snapshot},
    problem::Problem,
};

/// The lost VMs, each with the hosts that may recover it.
pub(in super::super) type Takers = BTreeMap<VmId, BTreeSet<String>>;

fn request(seen: &Snapshot, takers: &Takers) -> Recover {
    let vms = takers.keys().map(ToString::to_string).collect();
    Recover { from: seen.silent().cloned().collect(), vms, ..Recover::default() }
}

/// The plan for the time when the lost hosts are known to be off. Changes nothing.
pub(in super::super) async fn plan_unattended(
    client: &Client,
    decider: &Decider,
    seen: &Snapshot,
    takers: &Takers,
) -> Result<Vec<RecoveryInfo>, Problem> {
    let mode = Mode::Unattended { takers, are_off: false };
    match plan(client, decider, seen, &request(seen, takers), &[], mode).await {
        Ok(plan) => Ok(plan.recovery.vms.into_iter().map(|it| it.info).collect()),
        Err(Refusal::Wrong(why) | Refusal::NotNow(why)) => Err(why),
    }
}

/// Returns the VMs that a new operation recovers. Calls `announce` before it starts one.
pub(in super::super) async fn start_unattended(
    operations: &Operations,
    client: &Arc<Client>,
    decider: &Decider,
    seen: &Snapshot,
    takers: &Takers,
    announce: impl FnOnce(),
) -> Result<BTreeSet<VmId>, Refusal> {
    let _alone = operations.planning.lock().await;
    let (request, mode) = (request(seen, takers), Mode::Unattended { takers, are_off: true });
    let Plan { mut recovery, inputs, .. } =
        plan(client, decider, seen, &request, &operations.list_for_plan(client, seen).await, mode)
            .await?;
    recovery.vms.retain(|it| it.step.as_ref().is_none_or(|step| step.boots));
    let vms = BTreeSet::from_iter(recovery.vms.iter().filter_map(|it| Some(it.step.as_ref()?.vm)));
    if !vms.is_empty() {
        announce();
        let command = format!("failover from {}", request.from.join(","));
        launch::begin(operations, client, command, recovery, inputs, None).await?;
    }
    Ok(vms)
}
