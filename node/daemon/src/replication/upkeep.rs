//! The driver's regular work on disks and records.

use std::{collections::BTreeSet, time::Duration};

use lifeboat_hypervisor::retries;
use lifeboat_protocol::Node;
use tokio::time::{Instant, sleep};

use crate::drivers::{
    hypervisor::convert,
    standby::{Local, UPKEEP},
};

const FORGET_EVERY: Duration = Duration::from_secs(3600);

pub(super) async fn maintain(local: &Local) {
    loop {
        local.driver().maintain().await;
        sleep(UPKEEP).await;
    }
}

/// Does what the driver may do only if it knows who owns a VM.
pub(super) async fn tend_disks_and_records(local: &Local) {
    let mut forgotten_at = Instant::now();
    loop {
        sleep(UPKEEP).await;
        for vm in local.driver().unmerged() {
            let id = convert::vm_id(vm);
            let is_own = local.decider.read(move |node, now| node.may_start(now, id)).await;
            if is_own && let Err(error) = local.driver().merge_overlays(vm).await {
                retries::failed(format!("merge the overlays of VM {vm}"), error);
            }
        }
        if forgotten_at.elapsed() > FORGET_EVERY {
            forgotten_at = Instant::now();
            let owned = |node: &Node, _| {
                let views = node.owners_view().into_iter().filter(|it| !it.owners.is_empty());
                BTreeSet::from_iter(views.map(|it| convert::hypervisor_id(it.vm)))
            };
            if let Err(error) = local.driver().forget_absent(local.decider.read(owned).await).await
            {
                tracing::warn!(%error, "cannot remove the records of deleted VMs yet");
            }
        }
    }
}
