//! Answers `recover`: with its plan, or by storing the plan as an operation.

use std::{cmp::Reverse, sync::Arc};

use super::{
    super::operations::{
        Operation, Operations,
        record::{Entry, Inputs, Recovery, Work},
    },
    Mode, Plan, failed, orders, plan,
};
use crate::{
    api::{
        answer::Refusal,
        operations::{Kind, Results},
        replicas::{Recover, Recoveries, RecoveryInfo, RecoveryOutcome},
    },
    drivers::{
        decider::Decider,
        requests::{Client, Operator},
        standby::snapshot::Snapshot,
    },
};

pub(crate) async fn answer(
    operations: &Operations,
    client: &Arc<Client>,
    decider: &Decider,
    seen: &Snapshot,
    request: &Recover,
    key: Option<Operator>,
) -> Result<Recoveries, Refusal> {
    let alone = match request.source_is_off {
        true => Some(operations.planning.lock().await),
        false => None,
    };
    let launch = request.launch.as_ref();
    if let Some(id) = launch.and_then(|it| operations.of_command(&it.command)) {
        return Ok(Recoveries { operation: Some(id), ..Recoveries::default() });
    }
    // Nothing is assumed in place of a confirmation.
    let request = &Recover {
        for_question: request.for_question && !request.source_is_off,
        ..request.clone()
    };
    let others = operations.list_for_plan(client, seen).await;
    let Plan { mut recovery, mut inputs, needs } =
        plan(client, decider, seen, request, &others, Mode::Ordered).await?;
    let mut planned = Recoveries {
        lost_hosts: recovery.lost_hosts.clone(),
        vms: recovery.vms.iter().map(|vm| vm.info.clone()).collect(),
        needs: request.for_question.then_some(needs),
        ..Recoveries::default()
    };
    if !request.source_is_off || recovery.vms.iter().all(|vm| vm.step.is_none()) {
        return Ok(planned);
    }

    let left_out = launch.into_iter().flat_map(|it| &it.left_out);
    let left_out = left_out
        .filter(|it| matches!(it.outcome, RecoveryOutcome::Blocked | RecoveryOutcome::Elsewhere));
    recovery.vms.extend(left_out.map(|info| Entry::new(info.clone(), None)));
    recovery.vms.sort_by_key(|vm| (Reverse(vm.info.priority), vm.info.name.clone()));
    if let Some(key) = &key {
        inputs.signatures = orders::sign(&recovery, &inputs, key, &seen.me);
    }
    let command = launch.map_or_else(|| command_of(request), |it| it.command.clone());
    let operation = begin(operations, client, command, recovery, inputs, key).await?;
    drop(alone);
    if launch.is_some() {
        planned.operation = Some(operation.id());
        return Ok(planned);
    }
    Ok(results(&operation, &seen.me).await)
}

pub(super) async fn begin(
    operations: &Operations,
    client: &Arc<Client>,
    command: String,
    recovery: Recovery,
    inputs: Inputs,
    key: Option<Operator>,
) -> Result<Arc<Operation>, Refusal> {
    let (earlier, work) = (operations.active(), Work::Recovery(recovery.clone()));
    let operation = operations.begin(client, command, work, inputs, key).await?;
    for one in earlier {
        supersede(&one, &recovery, &operation.id()).await;
    }
    Ok(operation)
}

/// The plan that `recover` would make if the named hosts were lost now.
pub(crate) async fn forecast(
    client: &Client,
    decider: &Decider,
    seen: &Snapshot,
    Recover { from, to, vms, at_ms, .. }: Recover,
) -> Result<Recoveries, Refusal> {
    let seen = seen.without(&seen.named(&from).map_err(Refusal::wrong)?);
    let request = Recover { from, to, vms, at_ms, ..Recover::default() };
    let Recovery { lost_hosts, vms, .. } =
        plan(client, decider, &seen, &request, &[], Mode::Forecast).await?.recovery;
    let vms = vms.into_iter().map(|Entry { info, step, .. }| {
        let after = step.iter().flat_map(|it| &it.service.after).map(ToString::to_string);
        RecoveryInfo { after: after.collect(), ..info }
    });
    Ok(Recoveries { lost_hosts, vms: vms.collect(), forecast: true, ..Recoveries::default() })
}

fn command_of(request: &Recover) -> String {
    match request.replace {
        true => format!("recover {} --replace", request.vms.join(" ")),
        false => format!("recover --from {}", request.from.join(",")),
    }
}

/// Takes the VMs of a new operation from a stalled one.
async fn supersede(earlier: &Arc<Operation>, new: &Recovery, id: &str) {
    let is_taken = |vm: &Entry| {
        !vm.is_finished && new.vms.iter().any(|it| it.step.is_some() && it.info.id == vm.info.id)
    };
    if earlier.read(|it| it.kind() != Kind::Test && it.clone().recovery().vms.iter().any(is_taken))
    {
        earlier
            .change(|record| {
                let taken = record.recovery().vms.iter_mut().filter(|vm| is_taken(vm));
                taken.for_each(|vm| vm.superseded_by = Some(id.to_owned()));
            })
            .await;
        earlier.stop_awaiting_key();
    }
}

/// For a caller that knows no operations. To it, the VMs of a stalled one have failed.
async fn results(operation: &Operation, me: &str) -> Recoveries {
    let report = operation.outcome(me).await;
    let Results::Recovery(mut all) = report.result else { unreachable!("it is no test") };
    for vm in all.vms.iter_mut().filter(|vm| vm.outcome == RecoveryOutcome::Planned) {
        vm.outcome = RecoveryOutcome::Failed;
        vm.reasons.push(report.info.stalled.clone().unwrap_or_else(|| failed("it has no result")));
    }
    all
}
