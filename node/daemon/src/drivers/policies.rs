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
    codes::Code,
    departures::{Departure, Phase},
    vm::{Policy, RunState},
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::{
    sync::{mpsc::UnboundedSender, oneshot},
    time::{Instant, sleep},
};
use tracing::info;

use super::requests::{Client, RequestError, body::response};

/// How long the protocol may take to learn of a change from the hypervisor's next list.
const RELEASED_WITHIN: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(20);
const UPGRADE: &str = "upgrade it, or use `virsh metadata` there";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// Response: a [`StoredPolicy`] for each VM that the host has, by id.
    Policies { vms: Vec<VmId> },
    /// Response: [`StoredPolicy`].
    ChangePolicy { vm: VmId, change: PolicyChange },
}

/// Reads the policies of those of `vms` that `host` has.
pub(crate) async fn read(
    client: &Client,
    host: &str,
    vms: Vec<VmId>,
    deadline: Instant,
) -> Result<BTreeMap<VmId, StoredPolicy>, RequestError> {
    let answer = client.call(host, Request::Policies { vms }, deadline).await;
    answer.map_err(|error| error.with_advice("try again", UPGRADE))
}

/// Changes the policy of a VM of `host`, and returns what is stored then.
pub(crate) async fn change(
    client: &Client,
    host: &str,
    vm: VmId,
    change: PolicyChange,
    deadline: Instant,
) -> Result<StoredPolicy, RequestError> {
    let silent = "run `lifeboat policy` to see whether the change was stored";
    let answer = client.call(host, Request::ChangePolicy { vm, change }, deadline).await;
    answer.map_err(|error| error.with_advice(silent, UPGRADE))
}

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
    pub(crate) async fn serve(&self, request: Request) -> Result<Value, RequestError> {
        match request {
            Request::Policies { vms } => response(self.read(&vms).await?),
            Request::ChangePolicy { vm, change } => response(self.change(vm, &change).await?),
        }
    }

    async fn read(&self, vms: &[VmId]) -> Result<BTreeMap<VmId, StoredPolicy>, RequestError> {
        self.hypervisor.policies(vms).await.map_err(RequestError::failed)
    }

    async fn change(&self, vm: VmId, change: &PolicyChange) -> Result<StoredPolicy, RequestError> {
        if self.attempt(vm).await?.is_some_and(|attempt| attempt.is_migrating) {
            return Err(migrating());
        }
        let stored =
            self.hypervisor.change_policy(vm, change).await.map_err(|error| match error {
                HypervisorError::NoSuchVm(_) => moved(),
                error if error.leaves_unknown() => RequestError::unknown(error),
                error => RequestError::failed(error),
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
                return Err(RequestError::refused(
                    Code::RequestRefused,
                    "it is about to migrate with its earlier policy; check the policy afterwards",
                ));
            }
            sleep(POLL).await;
        }
        Ok(stored)
    }

    async fn attempt(&self, vm: VmId) -> Result<Option<Attempt>, RequestError> {
        let (answer, answered) = oneshot::channel();
        // A failure drops `answer`.
        let _ = self.inquiries.send((vm, answer));
        answered.await.map_err(|_| RequestError::unknown("the daemon is stopping"))
    }
}

/// Why a migrating VM's policy stays as it is.
pub(crate) fn migrating() -> RequestError {
    RequestError::refused(
        Code::RequestRefused,
        "it is migrating, so its policy cannot change; try again afterwards",
    )
}

/// Why a host has no policy of a VM that it has listed.
pub(crate) fn moved() -> RequestError {
    RequestError::refused(Code::RequestRefused, "it is no longer on that host; try again")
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
