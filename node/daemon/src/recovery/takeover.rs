//! The target's part in a recovery: it defines and boots the VM when the protocol allows that.

use std::{collections::BTreeSet, sync::Mutex, time::Duration};

use lifeboat_hypervisor::{
    Copy, HypervisorError,
    replicas::{Definition, Prospect},
};
use lifeboat_protocol::{
    Node, VmId,
    codes::Code,
    failover::Stage,
    ownership::{Cause, Progress, RecoveryOrder, Refusal},
};
use lifeboat_recovery::Request;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::Recovery;
use crate::{
    drivers::{
        decider::{awaits_boot, is_held_for_confirmed, is_owned_by},
        hypervisor::convert,
        lock,
        requests::RequestError,
        standby::files,
    },
    problem::Problem,
};

/// Longer than the protocol waits for the other hosts.
const DECIDED_WITHIN: Duration = Duration::from_secs(90);
const READY_WITHIN: Duration = Duration::from_secs(30);
/// For the arbiter's answer, and for the next confirmation of a fence agent.
const EVIDENCE_WITHIN: Duration = Duration::from_secs(8);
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

/// What a recovery rests on.
#[derive(Clone, Copy)]
enum Basis {
    /// An operator's word. `at_ms`: the chosen recovery point.
    Confirmed {
        at_ms: Option<u64>,
    },
    Evidence,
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

impl Recovery {
    /// Can be repeated, and then boots a VM that has not run yet. After a refusal nothing is defined.
    pub(crate) async fn take_over(
        &self,
        order: RecoveryOrder,
        kept: Option<Definition>,
        at_ms: Option<u64>,
    ) -> Result<Recovered, RequestError> {
        self.take(order, kept, Basis::Confirmed { at_ms }).await
    }

    /// The same without an operator.
    pub(crate) async fn take_over_unattended(
        &self,
        mut order: RecoveryOrder,
        kept: Option<Definition>,
    ) -> Result<Recovered, RequestError> {
        (order.lost, order.without, order.is_not_held) = Default::default();
        self.take(order, kept, Basis::Evidence).await
    }

    async fn take(
        &self,
        order: RecoveryOrder,
        kept: Option<Definition>,
        basis: Basis,
    ) -> Result<Recovered, RequestError> {
        let vm = order.vm;
        let _turn = Turn::take(&self.taking_over, vm)?;
        let prospect = match self
            .local
            .decider
            .read(move |node, _| is_owned_by(node, vm, Cause::Recovered))
            .await
        {
            true => None,
            false => self.acquire(order.clone(), kept, basis).await?,
        };
        let failure = self.boot(order).await.err().map(|why| why.problem().text.clone());
        Ok(Recovered { prospect, failure })
    }

    /// Also true once it owns the VM by a recovery, which the asking host may not have learnt yet.
    pub(crate) async fn is_recovering(&self, vm: VmId) -> bool {
        let is_asked = lock(&self.taking_over).contains(&vm);
        let has_begun = move |node: &Node, _| {
            matches!(node.recovery_progress(vm), Progress::Waiting | Progress::Define)
                || is_owned_by(node, vm, Cause::Recovered)
        };
        is_asked || self.local.decider.read(has_begun).await
    }

    async fn acquire(
        &self,
        mut order: RecoveryOrder,
        kept: Option<Definition>,
        basis: Basis,
    ) -> Result<Option<Prospect>, RequestError> {
        let (vm, there) = (order.vm, convert::hypervisor_id(order.vm));
        order.shares_disks =
            self.local.hypervisor.preflight().is_some_and(|it| it.shares_disks(there));
        let promised = self.point_in_migration(there, &kept).await;
        let at_ms = if let Basis::Confirmed { at_ms } = basis { at_ms } else { None };
        let chosen =
            at_ms.map(|at_ms| self.local.points().map(|points| (points, at_ms))).transpose()?;
        let begun = match basis {
            Basis::Confirmed { .. } => {
                // A reachable host has given the VM up, which this one may not have learnt yet.
                if order.lost.is_empty() {
                    let order = order.clone();
                    self.local
                        .decider
                        .until(READY_WITHIN, move |node, now| {
                            node.check_recovery(now, &order).is_ok()
                        })
                        .await;
                }
                self.local.decider.recover(order).await
            }
            Basis::Evidence => {
                order.data_age_ms = self.await_evidence(vm, &kept).await?;
                self.local.decider.recover_unattended(order).await
            }
        };
        begun.map_err(|why| match why {
            Refusal::Recovering(_) => RequestError::unknown(why),
            why => refused(why),
        })?;
        let mut defined = None;
        if self.next_step(vm).await == Progress::Define {
            self.await_clean_up(vm).await;
            defined = Some(match (chosen, promised) {
                (Some((points, at_ms)), _) => points.recover_at(there, kept, at_ms).await,
                (_, Some(_)) if self.local.driver().is_migrating(there) => Err(HypervisorError::Refused {
                    what: "recover a VM".into(),
                    reason: "the clean-up after its migration has not ended; run `lifeboat recover` again, and see the daemon's log if this persists".into(),
                }),
                (_, Some(at_ms)) if self.point(there, &kept).await < Some(at_ms.saturating_sub(SAME_POINT_MS)) => Err(HypervisorError::Refused {
                    what: "recover a VM".into(),
                    reason: "what its migration had sent is unusable, so its data is older than was shown; run `lifeboat recover` again".into(),
                }),
                _ => self.local.driver().recover(there, kept).await,
            });
            // The protocol gives up after two more lists, and both may be older than the definition. A driver that has
            // failed may have defined the VM all the same.
            if matches!(defined, Some(Ok(_)))
                || matches!(self.local.hypervisor.look(there).await, Ok(Copy::ShutOff))
            {
                let is_decided = move |node: &Node, _| {
                    matches!(node.recovery_progress(vm), Progress::Owned | Progress::Refused(_))
                };
                self.local.decider.until(DECIDED_WITHIN, is_decided).await;
            }
        }
        self.local.decider.end_recovery(vm).await;
        match (self.next_step(vm).await, defined) {
            (Progress::Owned, defined) => Ok(defined.and_then(Result::ok)),
            (Progress::Refused(_), Some(Err(error))) => Err(error.into()),
            (Progress::Refused(why), _) => Err(refused(why)),
            _ => Err(RequestError::unknown(Refusal::NotReady)),
        }
    }

    /// Returns the age of the data. A refusal is final, so that the operation ends and the next one has a new plan.
    async fn await_evidence(
        &self,
        vm: VmId,
        kept: &Option<Definition>,
    ) -> Result<Option<u64>, RequestError> {
        let age_ms = self
            .local
            .driver()
            .check_recovery(convert::hypervisor_id(vm), kept.clone())
            .await?
            .data_age_ms;
        self.local.decider.intend_failover(vm, age_ms.map(Duration::from_millis)).await;
        let is_ready =
            move |node: &Node, now| matches!(node.failover_stage(now, vm), Some(Stage::Ready(_)));
        if self.local.decider.until(EVIDENCE_WITHIN, is_ready).await {
            return Ok(age_ms);
        }
        Err(RequestError::failed(
            match self.local.decider.read(move |node, now| node.failover_stage(now, vm)).await {
                Some(Stage::Lost(Some(why))) => format!("it is not recovered unattended: {why}"),
                _ => "its host is no longer known to be lost".to_owned(),
            },
        ))
    }

    /// The Unix time of the data that a recovery would boot.
    async fn point(&self, vm: lifeboat_hypervisor::VmId, kept: &Option<Definition>) -> Option<u64> {
        let age_ms = self.local.driver().check_recovery(vm, kept.clone()).await.ok()?.data_age_ms?;
        files::now_ms().checked_sub(age_ms)
    }

    /// The same, if it depends on how an unfinished migration ends.
    async fn point_in_migration(
        &self,
        vm: lifeboat_hypervisor::VmId,
        kept: &Option<Definition>,
    ) -> Option<u64> {
        if self.local.driver().is_migrating(vm) { self.point(vm, kept).await } else { None }
    }

    async fn next_step(&self, vm: VmId) -> Progress {
        let step = move |node: &Node, _| {
            Some(node.recovery_progress(vm)).filter(|it| *it != Progress::Waiting)
        };
        self.local.decider.first(DECIDED_WITHIN, step).await.unwrap_or(Progress::Waiting)
    }

    /// Waits for the driver to conclude a migration that the protocol has ended. If it does not, its next call says so.
    async fn await_clean_up(&self, vm: VmId) {
        let deadline = Instant::now() + READY_WITHIN;
        while self.local.driver().is_migrating(convert::hypervisor_id(vm))
            && Instant::now() < deadline
        {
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
            match self.local.decider.first(left, decision).await? {
                Boot::Held if self.local.decider.end_hold(order.clone()).await => {
                    let may_start = move |node: &Node, now| node.may_start(now, vm);
                    return self.local.decider.until(READY_WITHIN, may_start).await.then_some(true);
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
        self.local.decider.ask_recovery(Request::FlushGate).await?;
        let Some(is_due) = is_due else {
            let fence = self
                .local
                .decider
                .fences()
                .await
                .unwrap_or_default()
                .remove(&vm)
                .map(|(name, fence)| fence.explain(&name).0);
            return Err(RequestError::failed(
                fence.as_deref().unwrap_or("another host may be running it"),
            ));
        };
        if is_due {
            self.local.driver().start(convert::hypervisor_id(vm)).await?;
            self.boots.watch(convert::hypervisor_id(vm)).await;
        }
        Ok(())
    }

    /// Does what an administrator would with `virsh destroy` and `virsh undefine`, unless the VM has got an owner after
    /// `epoch`. Can be repeated.
    pub(crate) async fn give_up(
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
        self.local.decider.read(check).await?;
        self.local.driver().stop(vm).await?;
        self.local.driver().retire(vm).await?;
        let is_noted = self
            .local
            .decider
            .until(READY_WITHIN, move |node, now| node.check_recovery(now, &order).is_ok())
            .await;
        if is_noted { Ok(()) } else { Err(RequestError::unknown(Refusal::NotReady)) }
    }

    /// Ends a conflict in favour of this host. Can be repeated.
    pub(crate) async fn keep_instance(&self, vm: VmId) -> Result<(), RequestError> {
        self.local.decider.ask_recovery(Request::FlushGate).await?;
        self.local.decider.keep_instance(vm).await.map_err(RequestError::failed)?;
        self.replication.request_round(convert::hypervisor_id(vm));
        self.local.decider.ask_recovery(Request::FlushGate).await
    }
}
