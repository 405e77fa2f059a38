//! Reads and changes the policies of this host's VMs, for any host that asks.
//!
//! A migration copies a VM's policy when it starts, and the hypervisor does not know of its first steps. So the
//! protocol is asked before and after each change.

use std::{collections::BTreeMap, sync::Arc};

use lifeboat_hypervisor::{
    Hypervisor, HypervisorError, VmId,
    policy::{PolicyChange, StoredPolicy},
};
use lifeboat_protocol::{problem, vm::Policy};
use tokio::sync::{mpsc::UnboundedSender, oneshot};
use tracing::info;

/// Asks the daemon's loop for the policy that a VM's outgoing migration goes by, if it has one.
pub(crate) type Inquiry = (VmId, oneshot::Sender<Option<Policy>>);

pub(crate) struct Policies {
    pub(crate) hypervisor: Arc<dyn Hypervisor>,
    pub(crate) inquiries: UnboundedSender<Inquiry>,
}

impl Policies {
    pub(super) async fn read(&self, vms: &[VmId]) -> Result<BTreeMap<VmId, StoredPolicy>, String> {
        self.hypervisor.policies(vms).await.map_err(|error| error.to_string())
    }

    pub(super) async fn change(
        &self,
        vm: VmId,
        change: &PolicyChange,
    ) -> Result<StoredPolicy, String> {
        if self.migration(vm).await?.is_some() {
            return Err(migrating());
        }
        let stored =
            self.hypervisor.change_policy(vm, change).await.map_err(|error| match error {
                HypervisorError::NoSuchVm(_) => moved(),
                error => error.to_string(),
            })?;
        info!(%vm, change = %serde_json::json!(change), "policy changed");
        match self.migration(vm).await? {
            Some(used) if !is_applied(&stored, &used) => Err(problem!(
                RequestRefused,
                "it began to migrate with its earlier policy; check the policy afterwards"
            )),
            _ => Ok(stored),
        }
    }

    async fn migration(&self, vm: VmId) -> Result<Option<Policy>, String> {
        let (answer, answered) = oneshot::channel();
        // A failure drops `answer`.
        let _ = self.inquiries.send((vm, answer));
        answered.await.map_err(|_| "the daemon is stopping".to_owned())
    }
}

/// Why a migrating VM's policy stays as it is.
pub(crate) fn migrating() -> String {
    problem!(RequestRefused, "it is migrating, so its policy cannot change; try again afterwards")
}

/// Why a host has no policy of a VM that it has listed.
pub(crate) fn moved() -> String {
    problem!(RequestRefused, "it is no longer on that host; try again")
}

fn is_applied(stored: &StoredPolicy, used: &Policy) -> bool {
    let new = &stored.policy;
    !stored.pinned
        && (new.priority, &new.group) == (used.priority, &used.group)
        && new.max_downtime_ms == used.max_downtime_ms
        && new.max_downtime_escalated_ms == used.max_downtime_escalated_ms
        && (new.auto_converge, new.stop_and_copy) == (used.auto_converge, used.stop_and_copy)
        // The protocol has post-copy only where the host can do it.
        && (new.post_copy || !used.post_copy)
}
