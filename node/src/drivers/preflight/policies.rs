//! Reads and changes the policies of this host's VMs, for any host that asks.
//!
//! The protocol copies a VM's policy when it reserves a destination, which the hypervisor does not know of. So the
//! protocol is asked before each change, and afterwards until it has released a reservation with the earlier policy.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use lifeboat_hypervisor::{
    Hypervisor, HypervisorError, VmId,
    policy::{PolicyChange, StoredPolicy},
};
use lifeboat_protocol::{
    departures::{Departure, Phase},
    problem,
    vm::{Policy, RunState},
};
use tokio::{
    sync::{mpsc::UnboundedSender, oneshot},
    time::{Instant, sleep},
};
use tracing::info;

/// How long the protocol may take to learn of a change from the hypervisor's next list.
const RELEASED_WITHIN: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(20);

/// Asks the daemon's loop for a VM's attempt to leave, if it has one.
pub(crate) type Inquiry = (VmId, oneshot::Sender<Option<Attempt>>);

pub(crate) struct Attempt {
    /// The policy that it goes by.
    policy: Policy,
    /// Whether it is more than a reservation that can be released.
    is_migrating: bool,
}

impl Attempt {
    /// `None` if the departure has failed.
    pub(crate) fn of(departure: &Departure) -> Option<Self> {
        (!matches!(departure.phase, Phase::Kept { .. })).then(|| Self {
            policy: departure.vm.policy.clone(),
            // A shut-off VM's definition is sent with the reservation.
            is_migrating: departure.begun() || departure.vm.state == RunState::ShutOff,
        })
    }
}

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
        if self.attempt(vm).await?.is_some_and(|attempt| attempt.is_migrating) {
            return Err(migrating());
        }
        let stored =
            self.hypervisor.change_policy(vm, change).await.map_err(|error| match error {
                HypervisorError::NoSuchVm(_) => moved(),
                error => error.to_string(),
            })?;
        info!(%vm, change = %serde_json::json!(change), "policy changed");
        let deadline = Instant::now() + RELEASED_WITHIN;
        while let Some(attempt) = self.attempt(vm).await? {
            // `deduplicate` is read when the migration starts, which may have been just before the change.
            let is_too_late = attempt.is_migrating && change.forbids_deduplication();
            if is_applied(&stored, &attempt.policy) && !is_too_late {
                break;
            }
            if attempt.is_migrating || Instant::now() >= deadline {
                return Err(problem!(
                    RequestRefused,
                    "it is about to migrate with its earlier policy; check the policy afterwards"
                ));
            }
            sleep(POLL).await;
        }
        Ok(stored)
    }

    async fn attempt(&self, vm: VmId) -> Result<Option<Attempt>, String> {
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
