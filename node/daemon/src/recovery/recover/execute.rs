//! Carries out a stored recovery: one VM at a time, by priority and boot order.
//!
//! | Stored stage | After a crash |
//! |---|---|
//! | `waiting`, `stopping` | The instance of the planned epoch is stopped, if its recovery point is still usable |
//! | `waiting`, with a replica on another host | Its copy continues |
//! | `stopped`, `booting` | The target is asked, which does only what is missing. Nothing is stopped |
//! | `booted` | Only its check is awaited |
//!
//! A step without a definite answer is repeated until it has one, or until the operation is cancelled.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::future::join_all;
use lifeboat_hypervisor::{VmId, replicas::Prospect};
use lifeboat_protocol::{Node, codes::Code};
use serde::de::DeserializeOwned;
use tokio::time::sleep;

use super::{
    super::{
        boot_order::{Order, await_boot},
        operations::{
            Operation,
            record::{Confirmed, Entry, Inputs, Stage, Step, Work},
        },
        takeover::Recovered,
    },
    describe, failed, left,
    next::{Facts, Next, has_returned},
    orders::Orders,
    recorded_age_s,
    returns::Returns,
};
use crate::{
    api::replicas::RecoveryOutcome,
    drivers::{
        decider::Decider,
        hypervisor::convert,
        lock,
        requests::{
            Client, RequestError,
            signed::{Signatures, Signer, signing_as},
        },
        standby::{PointRequest, Request, WORK_WITHIN, ask, snapshot::Snapshot},
    },
    problem,
    problem::Problem,
    replication::points::{self, COPIED_WITHIN},
};

/// For the hosts' lists to show the last step.
const LISTED_AFTER: Duration = Duration::from_secs(3);
const ASKS_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// How often the copy of a replica is continued after it has failed, as when a host restarts.
const COPY_RETRIES: u32 = 5;
const CANCELLED: &str = "the task was cancelled";

struct Run<'a> {
    operation: &'a Arc<Operation>,
    client: &'a Client,
    decider: &'a Decider,
    returns: Returns<'a>,
    inputs: Inputs,
    signatures: Arc<Signatures>,
    is_unattended: bool,
    turn: tokio::sync::Mutex<()>,
    /// The VMs whose last request has had no definite answer.
    open: Mutex<BTreeSet<VmId>>,
}

/// A VM's place in the record, and its step.
#[derive(Clone, Copy)]
struct Vm<'a> {
    index: usize,
    step: &'a Step,
}

pub(in super::super) async fn run(
    operation: &Arc<Operation>,
    client: &Client,
    decider: &Decider,
    mut inputs: Inputs,
) {
    let plan = operation.read(Clone::clone).recovery().clone();
    let steps = plan.vms.iter().enumerate();
    let vms =
        Vec::from_iter(steps.filter_map(|(index, it)| Some(Vm { index, step: it.step.as_ref()? })));
    let unanswered = plan.vms.iter().filter(|it| it.stage == Stage::Booting && !it.is_finished);
    let run = Run {
        operation,
        client,
        decider,
        returns: Returns { operation, client, decider },
        signatures: Arc::new(std::mem::take(&mut inputs.signatures)),
        inputs,
        is_unattended: plan.is_unattended,
        turn: tokio::sync::Mutex::default(),
        open: Mutex::new(unanswered.filter_map(|it| Some(it.step.as_ref()?.vm)).collect()),
    };
    let blocked = plan.vms.iter().filter(|it| it.info.outcome == RecoveryOutcome::Blocked);
    let blocked =
        Vec::from_iter(blocked.filter_map(|it| Some((it.info.id.parse().ok()?, &it.info.name))));
    let after = vms.iter().map(|vm| (vm.step.vm, vm.step.service.after.clone()));
    let order = Order::new(after.chain(blocked.iter().map(|(vm, _)| (*vm, BTreeSet::new()))));
    blocked.iter().for_each(|(vm, name)| order.finish(*vm, name, false));
    let all = async {
        if operation.is_resumed() {
            run.returns.probe().await;
        }
        // No instance that is replaced may talk to one that has gone back in time.
        for vm in vms.iter().filter(|vm| vm.step.replaces) {
            run.stop(*vm).await;
        }
        join_all(vms.iter().map(|vm| run.recover(*vm, &order))).await;
    };
    tokio::select! {
        () = all => {}
        never = run.returns.watch() => match never {},
    }
    run.conclude(&vms).await;
}

impl Run<'_> {
    fn entry(&self, vm: Vm<'_>) -> Entry {
        self.operation.read(|record| match &record.work {
            Work::Recovery(it) => it.vms[vm.index].clone(),
            Work::Test(_) => unreachable!("a test has no step"),
        })
    }

    async fn change(&self, vm: Vm<'_>, change: impl Fn(&mut Entry)) {
        self.operation.change(|record| change(&mut record.recovery().vms[vm.index])).await;
    }

    async fn fail(&self, vm: Vm<'_>, why: &str) {
        self.change(vm, |entry| {
            (entry.info.outcome, entry.is_finished) = (RecoveryOutcome::Failed, true);
            entry.info.reasons.push(failed(why));
        })
        .await;
    }

    async fn next(&self, vm: Vm<'_>) -> (Facts, Next) {
        self.returns.look().await;
        let step = vm.step.clone();
        let facts = self.decider.read(move |node, now| Facts::of(node, now, &step)).await;
        let next = facts.next(&self.entry(vm), vm.step, &self.returns.confirmed());
        (facts, next)
    }

    /// Takes a VM's step, which has this stage. `Ok(None)`: it turns out to have been recovered already.
    async fn take<T, F: Future<Output = Result<T, RequestError>>>(
        &self,
        vm: Vm<'_>,
        stage: Stage,
        attempt: impl Fn(Confirmed) -> F,
    ) -> Result<Option<T>, String> {
        let (operation, id) = (self.operation, Some(vm.step.vm));
        let (mut turn, mut has_waited) = (None, false);
        let result = loop {
            if turn.is_none() {
                turn = Some(self.turn.lock().await);
            }
            if !has_waited {
                operation.begin_step(id);
            }
            let (facts, next) = self.next(vm).await;
            // A cancellation does not come between the definition of a VM and its boot.
            let entry = self.entry(vm);
            let is_midway = !has_waited
                && next == Next::Act
                && entry.stage == Stage::Booting
                && facts.is_at_target(&entry, vm.step);
            let obstacle = match next {
                Next::Done => break Ok(None),
                _ if operation.is_cancelled() && !is_midway => break Err(CANCELLED.to_owned()),
                Next::Leave(why) => break Err(why),
                Next::Wait(why) => why,
                Next::Settle => {
                    let request = Request::IsRecovering { vm: vm.step.vm };
                    match self.ask::<bool>(&vm.step.target, request).await {
                        Ok(true) => {
                            has_waited = false;
                            sleep(ASKS_AGAIN_AFTER).await;
                            continue;
                        }
                        Err(RequestError::OutcomeUnknown(why)) => why,
                        answer => {
                            if answer.is_ok() {
                                lock(&self.open).remove(&vm.step.vm);
                            }
                            break Err(has_returned(&entry.info.from));
                        }
                    }
                }
                Next::Act => {
                    if entry.stage < stage {
                        self.change(vm, |entry| entry.stage = stage).await;
                    }
                    let stored = || Signer::Stored(Arc::clone(&self.signatures));
                    let signer = operation.key().map_or_else(stored, Signer::Key);
                    let error = match signing_as(signer, attempt(self.returns.confirmed())).await {
                        Ok(answer) => {
                            lock(&self.open).remove(&vm.step.vm);
                            break Ok(Some(answer));
                        }
                        Err(error) => error,
                    };
                    let why = error.problem().clone();
                    let is_unknown = matches!(error, RequestError::OutcomeUnknown(_));
                    if is_unknown && why.code != Code::PermissionDenied {
                        lock(&self.open).insert(vm.step.vm);
                    }
                    match why.code {
                        // The target is still at work on an earlier request, as on a large disk.
                        Code::HypervisorBusy if is_unknown => {
                            has_waited = false;
                            sleep(ASKS_AGAIN_AFTER).await;
                            continue;
                        }
                        Code::PermissionDenied
                            if !operation.is_cancelled()
                                && operation.await_key(&why.text).await =>
                        {
                            continue;
                        }
                        Code::PermissionDenied => break Err(why.text),
                        // A host that has just started refuses what it will accept in a moment.
                        _ if is_unknown || why.code == Code::VmsUnknown => why,
                        _ if self.next(vm).await.0 != facts => why,
                        _ => {
                            lock(&self.open).remove(&vm.step.vm);
                            break Err(why.text);
                        }
                    }
                }
            };
            (turn, has_waited) = (None, true);
            operation.wait(id, obstacle).await;
        };
        operation.end_step(id);
        result
    }

    async fn ask<T: DeserializeOwned>(
        &self,
        host: &str,
        request: Request,
    ) -> Result<T, RequestError> {
        ask(self.client, host, request, WORK_WITHIN).await
    }

    async fn stop(&self, vm: Vm<'_>) {
        let entry = self.entry(vm);
        if entry.is_finished || entry.stage >= Stage::Stopped {
            return;
        }
        match self.take(vm, Stage::Stopping, |confirmed| self.give_up(vm, confirmed)).await {
            Ok(_) => self.change(vm, |entry| entry.stage = Stage::Stopped).await,
            Err(why) => self.fail(vm, &why).await,
        }
    }

    /// Stops the VM only if its new host will accept the recovery from this one.
    async fn give_up(&self, vm: Vm<'_>, confirmed: Confirmed) -> Result<(), RequestError> {
        let (entry, step) = (&self.entry(vm), vm.step);
        let orders = Orders { entry, step, confirmed: &confirmed, inputs: &self.inputs };
        self.ask::<()>(&step.target, orders.may_recover()).await?;
        if self.operation.is_resumed() || self.operation.age_ms() > WORK_WITHIN.as_millis() as u64 {
            self.check_point(entry, step).await?;
        }
        let source = &entry.info.from;
        let asked = self.ask(source, orders.give_up()).await;
        asked.map_err(|why| why.map_text(|text| format!("{source} has not given it up: {text}")))
    }

    /// Since the plan, the point may have been deleted, or its host may have run out of space.
    async fn check_point(&self, entry: &Entry, step: &Step) -> Result<(), RequestError> {
        let request = PointRequest::CheckRecovery {
            vm: step.vm,
            kept: self.inputs.definitions.get(&step.vm).cloned(),
            at_ms: step.at_ms.unwrap_or(u64::MAX),
            replaces: step.target == entry.info.from,
        };
        let prospect: Prospect = self.ask(&step.target, Request::Points(Box::new(request))).await?;
        match prospect.findings.iter().find(|it| it.blocks) {
            Some(blocker) => Err(RequestError::failed(format!("at {}: {blocker}", step.target))),
            None if step.at_ms.is_some_and(|at| prospect.point_ms != Some(at)) => {
                Err(RequestError::failed(points::REMOVED))
            }
            None => Ok(()),
        }
    }

    /// Has the `holder` copy a VM's replica to its target. Other VMs take their steps meanwhile.
    async fn copy(&self, vm: Vm<'_>, holder: &str) -> Result<(), String> {
        let (id, target, mut failures) = (Some(vm.step.vm), &vm.step.target, 0);
        self.operation.begin_step(id);
        while !self.operation.is_cancelled() {
            let (facts, next) = self.next(vm).await;
            let obstacle = match next {
                Next::Leave(why) => return Err(why),
                Next::Wait(why) => why,
                _ if facts.is_at_target(&self.entry(vm), vm.step) => return Ok(()),
                _ => match self
                    .ask(holder, Request::Relay { vm: vm.step.vm, to: target.clone() })
                    .await
                {
                    Ok(true) => return Ok(()),
                    Ok(false) => {
                        self.operation.begin_step(id);
                        continue;
                    }
                    Err(RequestError::OutcomeUnknown(why)) => why,
                    Err(why) if failures < COPY_RETRIES => {
                        failures += 1;
                        why.problem().clone()
                    }
                    Err(why) => {
                        let why = &why.problem().text;
                        return Err(format!("{holder} cannot copy its replica to {target}: {why}"));
                    }
                },
            };
            self.operation.wait(id, obstacle).await;
        }
        Err(CANCELLED.to_owned())
    }

    async fn recover(&self, vm: Vm<'_>, order: &Order) {
        let entry = self.entry(vm);
        let holder = entry.info.copied_from.filter(|_| !entry.is_finished);
        if let Some(holder) = holder.filter(|_| entry.stage < Stage::Booting) {
            let copied = self.copy(vm, &holder).await;
            self.operation.end_step(Some(vm.step.vm));
            if let Err(why) = copied {
                self.fail(vm, &why).await;
            }
        }
        let entry = self.entry(vm);
        if !entry.is_finished && entry.stage < Stage::Booted {
            let warnings = order.wait(vm.step.vm).await;
            self.boot(vm, warnings).await;
        }
        if !self.entry(vm).is_finished {
            self.await_check(vm).await;
        }
        let info = self.entry(vm).info;
        let runs = info.starts && info.outcome == RecoveryOutcome::Recovered;
        order.finish(
            vm.step.vm,
            &info.name,
            runs && info.service.is_none_or(|it| it.failure.is_none()),
        );
    }

    async fn boot(&self, vm: Vm<'_>, warnings: Vec<Problem>) {
        let step = vm.step;
        let taken = self.take(vm, Stage::Booting, |confirmed| self.take_over(vm, confirmed)).await;
        let Recovered { prospect, failure } = match taken {
            Ok(Some(answer)) => answer,
            Ok(None) => {
                let seen = self.decider.read(|node, _| Snapshot::of(node, true, Vec::new())).await;
                if step.boots && left::listed(&seen, step).is_none_or(|(_, runs)| !runs) {
                    return self
                        .fail(vm, "it was recovered, but has changed owner since, and does not run")
                        .await;
                }
                Recovered { prospect: None, failure: None }
            }
            Err(why) => return self.fail(vm, &why).await,
        };
        let age_s = match prospect {
            Some(_) => None,
            None => recorded_age_s(self.decider, step.vm, &step.target).await,
        };
        self.change(vm, |Entry { info, stage, is_finished, .. }| {
            info.warnings.extend(warnings.iter().cloned());
            info.data_age_s = age_s.or(info.data_age_s);
            prospect.iter().for_each(|it| describe(info, it));
            info.starts |= step.replaces && step.boots;
            info.reasons.extend(failure.iter().map(|why| {
                failed(format!("it is defined on {}, but did not boot ({why}); fix that, and repeat this command", step.target))
            }));
            (*stage, *is_finished) = (Stage::Booted, failure.is_some() || !info.starts);
            info.outcome = if failure.is_some() { RecoveryOutcome::Failed } else { RecoveryOutcome::Recovered };
        })
        .await;
    }

    async fn take_over(&self, vm: Vm<'_>, confirmed: Confirmed) -> Result<Recovered, RequestError> {
        let (entry, step) = (&self.entry(vm), vm.step);
        let orders = Orders { entry, step, confirmed: &confirmed, inputs: &self.inputs };
        // A stored signature is for the age at the time of the plan.
        let is_fixed = self.operation.key().is_none() && !self.signatures.is_empty();
        let take_over = orders
            .take_over(if is_fixed { 0 } else { self.operation.age_ms() }, self.is_unattended);
        ask(self.client, &step.target, take_over, COPIED_WITHIN).await
    }

    async fn await_check(&self, vm: Vm<'_>) {
        let (step, name) = (vm.step, self.entry(vm).info.name);
        self.operation.begin_step(Some(step.vm));
        let checked = await_boot(self.client, &step.target, step.vm, &name, &step.service);
        let service = self.operation.unless_cancelled(checked).await.flatten();
        self.change(vm, |entry| (entry.info.service, entry.is_finished) = (service.clone(), true))
            .await;
        self.operation.end_step(Some(step.vm));
    }

    /// The operator's next command needs this host to list each recovered VM at its target.
    async fn await_listings(&self, vms: &[Vm<'_>]) {
        let recovered =
            vms.iter().filter(|vm| self.entry(**vm).info.outcome == RecoveryOutcome::Recovered);
        let wanted = BTreeSet::from_iter(
            recovered.map(|vm| (vm.step.target.clone(), convert::vm_id(vm.step.vm))),
        );
        let are_listed = move |node: &Node, now| {
            let listed = node.vms_view(now).into_iter().map(|it| (it.host, it.vm.vm.id));
            wanted.is_subset(&listed.collect())
        };
        self.decider.until(LISTED_AFTER, are_listed).await;
    }

    /// Stores the state of each VM. After an interruption, only the hosts' lists tell it.
    async fn conclude(&self, vms: &[Vm<'_>]) {
        let is_unsure = |vm: &Vm<'_>| {
            let entry = self.entry(*vm);
            entry.stage > Stage::Waiting
                && (self.operation.is_resumed() || entry.info.outcome != RecoveryOutcome::Recovered)
        };
        let looks = vms.iter().any(is_unsure);
        if looks {
            sleep(LISTED_AFTER).await;
        } else {
            self.await_listings(vms).await;
        }
        let seen = self.decider.read(|node, _| Snapshot::of(node, true, Vec::new())).await;
        let open = lock(&self.open).clone();
        let conclude = |entry: &mut Entry| {
            let Some(step) = entry.step.as_ref().filter(|_| entry.left.is_none()) else { return };
            let is_recovered = entry.info.outcome == RecoveryOutcome::Recovered;
            let listed = match is_recovered && !looks {
                true => Some((&*step.target, entry.info.starts)),
                false => left::listed(&seen, step),
            };
            let state = left::state(entry, step, listed, open.contains(&step.vm));
            if !is_recovered && (Stage::Stopping..Stage::Booted).contains(&entry.stage) {
                entry.info.reasons.push(failed(&state));
            } else if is_recovered && entry.info.starts && listed.is_none_or(|(_, runs)| !runs) {
                let warning = problem!(
                    NotConfirmedRunning,
                    "{state}; it has booted once, so start it if it should run, or `lifeboat unfence` it if it is held"
                );
                entry.info.warnings.push(warning);
            }
            entry.left = Some(state);
        };
        self.operation.change(|record| record.recovery().vms.iter_mut().for_each(conclude)).await;
    }
}
