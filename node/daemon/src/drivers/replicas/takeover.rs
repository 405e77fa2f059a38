//! The target's part in a recovery: it defines and boots the VM when the protocol allows that.

use std::{collections::BTreeSet, sync::Mutex, time::Duration};

use lifeboat_hypervisor::{
    HypervisorError,
    replicas::{Definition, Prospect},
};
use lifeboat_protocol::{
    Node, VmId,
    codes::Code,
    ownership::{Cause, Progress, RecoveryOrder, Refusal},
};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{Service, files, lock};
use crate::{
    drivers::{
        decider::{awaits_boot, is_held_for_confirmed, is_owned_by},
        hypervisor::convert,
        requests::RequestError,
    },
    problem::Problem,
};

/// Longer than the protocol waits for the other hosts.
const DECIDED_WITHIN: Duration = Duration::from_secs(90);
const READY_WITHIN: Duration = Duration::from_secs(30);
/// Covers the time that the driver takes to answer.
const SAME_POINT_MS: u64 = 5000;
const POLL: Duration = Duration::from_millis(100);

/// A VM that is defined at its target.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Recovered {
    /// `None` if it was defined before.
    pub(crate) prospect: Option<Prospect>,
    /// Why it did not boot.
    pub(crate) failure: Option<String>,
}

/// [`Code::VmsUnknown`] tells an operation that the refusal may pass by itself.
fn refused(why: Refusal) -> RequestError {
    match why {
        Refusal::NotReady | Refusal::Silent(_) => RequestError::refused(Code::VmsUnknown, why),
        why => RequestError::failed(why),
    }
}

/// What the protocol says of a recovered VM's first boot.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Boot {
    NotDue,
    Due,
    /// Only for hosts that the operator has vouched for.
    Held,
}

/// Marks a VM for as long as one request recovers it.
struct Turn<'a>(&'a Mutex<BTreeSet<VmId>>, VmId);

impl<'a> Turn<'a> {
    fn take(all: &'a Mutex<BTreeSet<VmId>>, vm: VmId) -> Result<Self, RequestError> {
        if lock(all).insert(vm) {
            return Ok(Self(all, vm));
        }
        let text = "an earlier request is still recovering it; wait for that";
        Err(RequestError::OutcomeUnknown(Problem::new(Code::HypervisorBusy, text)))
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        lock(self.0).remove(&self.1);
    }
}

impl Service {
    /// Can be repeated, and then boots a VM that has not run yet. After a refusal nothing is defined.
    pub(super) async fn take_over(
        &self,
        order: RecoveryOrder,
        kept: Option<Definition>,
        at_ms: Option<u64>,
    ) -> Result<Recovered, RequestError> {
        let vm = order.vm;
        let _turn = Turn::take(&self.taking_over, vm)?;
        let prospect =
            match self.decider.read(move |node, _| is_owned_by(node, vm, Cause::Recovered)).await {
                true => None,
                false => self.acquire(order.clone(), kept, at_ms).await?,
            };
        let failure = self.boot(order).await.err().map(|why| why.problem().text.clone());
        Ok(Recovered { prospect, failure })
    }

    /// Also true once it owns the VM by a recovery, which the asking host may not have learnt yet.
    pub(super) async fn is_recovering(&self, vm: VmId) -> bool {
        let is_asked = lock(&self.taking_over).contains(&vm);
        let has_begun = move |node: &Node, _| {
            matches!(node.recovery_progress(vm), Progress::Waiting | Progress::Define)
                || is_owned_by(node, vm, Cause::Recovered)
        };
        is_asked || self.decider.read(has_begun).await
    }

    async fn acquire(
        &self,
        mut order: RecoveryOrder,
        kept: Option<Definition>,
        at_ms: Option<u64>,
    ) -> Result<Option<Prospect>, RequestError> {
        let (vm, there) = (order.vm, convert::hypervisor_id(order.vm));
        order.shares_disks = self.hypervisor.preflight().is_some_and(|it| it.shares_disks(there));
        let promised = self.point_in_migration(there, &kept).await;
        let chosen = at_ms.map(|at_ms| self.points().map(|points| (points, at_ms))).transpose()?;
        // A reachable host has given the VM up, which this one may not have learnt yet.
        if order.lost.is_empty() {
            let order = order.clone();
            self.decider
                .until(READY_WITHIN, move |node, now| node.check_recovery(now, &order).is_ok())
                .await;
        }
        self.decider.recover(order).await.map_err(|why| match why {
            Refusal::Recovering(_) => RequestError::unknown(why),
            why => refused(why),
        })?;
        let mut defined = None;
        if self.next_step(vm).await == Progress::Define {
            self.await_clean_up(vm).await;
            defined = Some(match (chosen, promised) {
                (Some((points, at_ms)), _) => points.recover_at(there, kept, at_ms).await,
                (_, Some(at_ms)) if self.point(there, &kept).await < Some(at_ms.saturating_sub(SAME_POINT_MS)) => Err(HypervisorError::Refused {
                    what: "recover a VM".into(),
                    reason: "what its migration had sent is unusable, so its data is older than was shown; run `lifeboat recover` again".into(),
                }),
                _ => self.driver().recover(there, kept).await,
            });
        }
        self.decider.end_recovery(vm).await;
        match (self.next_step(vm).await, defined) {
            (Progress::Owned, defined) => Ok(defined.and_then(Result::ok)),
            (Progress::Refused(_), Some(Err(error))) => Err(error.into()),
            (Progress::Refused(why), _) => Err(refused(why)),
            _ => Err(RequestError::unknown(Refusal::NotReady)),
        }
    }

    /// The Unix time of the data that a recovery would boot.
    async fn point(&self, vm: lifeboat_hypervisor::VmId, kept: &Option<Definition>) -> Option<u64> {
        let age_ms = self.driver().check_recovery(vm, kept.clone()).await.ok()?.data_age_ms?;
        files::now_ms().checked_sub(age_ms)
    }

    /// The same, if it depends on how an unfinished migration ends.
    async fn point_in_migration(
        &self,
        vm: lifeboat_hypervisor::VmId,
        kept: &Option<Definition>,
    ) -> Option<u64> {
        if self.driver().is_migrating(vm) { self.point(vm, kept).await } else { None }
    }

    pub(super) async fn next_step(&self, vm: VmId) -> Progress {
        let step = move |node: &Node, _| {
            Some(node.recovery_progress(vm)).filter(|it| *it != Progress::Waiting)
        };
        self.decider.first(DECIDED_WITHIN, step).await.unwrap_or(Progress::Waiting)
    }

    /// Waits for the driver to conclude a migration that the protocol has ended. If it does not, its next call says so.
    async fn await_clean_up(&self, vm: VmId) {
        let deadline = Instant::now() + READY_WITHIN;
        while self.driver().is_migrating(convert::hypervisor_id(vm)) && Instant::now() < deadline {
            sleep(POLL).await;
        }
    }

    /// Waits until the VM may start, and ends a hold that the order covers. `None` if it may not start, and otherwise
    /// whether its boot is still due.
    async fn await_start(&self, order: &RecoveryOrder) -> Option<bool> {
        let (vm, deadline) = (order.vm, Instant::now() + READY_WITHIN);
        loop {
            let asked = order.clone();
            let decision = move |node: &Node, now| match awaits_boot(node, vm) {
                false => Some(Boot::NotDue),
                true if node.may_start(now, vm) => Some(Boot::Due),
                true => is_held_for_confirmed(node, now, &asked).then_some(Boot::Held),
            };
            let left = deadline.checked_duration_since(Instant::now())?;
            match self.decider.first(left, decision).await? {
                Boot::Held if self.decider.end_hold(order.clone()).await => {
                    let may_start = move |node: &Node, now| node.may_start(now, vm);
                    return self.decider.until(READY_WITHIN, may_start).await.then_some(true);
                }
                Boot::Held => sleep(POLL).await,
                boot => return Some(boot == Boot::Due),
            }
        }
    }

    async fn boot(&self, order: RecoveryOrder) -> Result<(), RequestError> {
        let vm = order.vm;
        self.await_clean_up(vm).await;
        let is_due = self.await_start(&order).await;
        self.flush_gate().await?;
        let Some(is_due) = is_due else {
            let fence = self
                .gatekeeper
                .fences()
                .await
                .remove(&vm)
                .map(|(name, fence)| fence.explain(&name).0);
            return Err(RequestError::failed(
                fence.as_deref().unwrap_or("another host may be running it"),
            ));
        };
        if is_due {
            self.driver().start(convert::hypervisor_id(vm)).await?;
            self.boots.watch(convert::hypervisor_id(vm)).await;
        }
        Ok(())
    }

    /// Does what an administrator would with `virsh destroy` and `virsh undefine`, unless the VM has got an owner after
    /// `epoch`. Can be repeated.
    pub(super) async fn give_up(
        &self,
        order: RecoveryOrder,
        epoch: u64,
    ) -> Result<(), RequestError> {
        let (vm, asked) = (convert::hypervisor_id(order.vm), order.clone());
        let check = move |node: &Node, now| {
            if node.owner_view(asked.vm).is_some_and(|it| it.epoch > epoch && !it.owners.is_empty())
            {
                return Err(RequestError::failed("it has changed owner since this was confirmed"));
            }
            node.check_replacement(now, &asked).map_err(refused)
        };
        self.decider.read(check).await?;
        self.driver().stop(vm).await?;
        self.driver().retire(vm).await?;
        let is_noted = self
            .decider
            .until(READY_WITHIN, move |node, now| node.check_recovery(now, &order).is_ok())
            .await;
        if is_noted { Ok(()) } else { Err(RequestError::unknown(Refusal::NotReady)) }
    }

    /// Ends a conflict in favour of this host. Can be repeated.
    pub(super) async fn keep_instance(&self, vm: VmId) -> Result<(), RequestError> {
        self.flush_gate().await?;
        self.decider.keep_instance(vm).await.map_err(RequestError::failed)?;
        self.sessions.request(convert::hypervisor_id(vm), false);
        self.flush_gate().await
    }
}
