//! Carries out a recovery that the operator has confirmed: one VM at a time, by priority and boot order.

use std::collections::BTreeSet;

use futures::future::join_all;
use lifeboat_hypervisor::{VmId, guests::Service, replicas::Definition};
use lifeboat_protocol::{ownership::RecoveryOrder, time::milliseconds};
use tokio::{sync::Mutex, time::Instant};

use super::{
    super::{
        boot_order::{Order, await_service},
        points::COPIED_WITHIN,
    },
    Recovery, describe, failed,
    find::Lost,
};
use crate::{
    api::replicas::{RecoveryInfo, RecoveryOutcome},
    compat::{claims::Claim, recovery::announced},
    drivers::{
        replicas::{Recovered, Request, WORK_WITHIN, ask},
        requests::RequestError,
    },
};

/// What is to be done for one VM.
pub(super) struct Step {
    pub(super) target: String,
    pub(super) order: RecoveryOrder,
    pub(super) kept: Option<Box<Definition>>,
    pub(super) service: Service,
    /// The time of its recovery point.
    pub(super) point_ms: Option<u64>,
    pub(super) together: BTreeSet<VmId>,
    /// Whether its host has to give it up first.
    pub(super) replaces: bool,
}

impl Recovery<'_> {
    pub(super) async fn execute(&self, vms: &mut [(&Lost, RecoveryInfo, Option<Step>)]) {
        let boots = vms.iter().filter(|(_, info, _)| info.outcome != RecoveryOutcome::Elsewhere);
        let order = &Order::new(boots.map(|(vm, _, step)| {
            (vm.id, step.iter().flat_map(|it| it.service.after.clone()).collect())
        }));
        let (turn, began) = (&Mutex::new(()), Instant::now());
        // No instance that is replaced may talk to one that has gone back in time.
        for (vm, info, step) in vms.iter_mut() {
            let Some(replacing) = step.as_ref().filter(|it| it.replaces) else { continue };
            if let Err(why) = self.give_up(vm, replacing).await {
                (info.outcome, *step) = (RecoveryOutcome::Failed, None);
                info.reasons.push(failed(why));
            }
        }
        let mut all = Vec::new();
        for (vm, info, step) in vms {
            all.push(async move {
                let Some(step) = step else { return order.finish(vm.id, &vm.name, false) };
                info.warnings.extend(order.wait(vm.id).await);
                let turn = turn.lock().await;
                step.order.data_age_ms =
                    step.order.data_age_ms.map(|age| age + milliseconds(began.elapsed()));
                self.carry_out(vm, step, info).await;
                drop(turn);
                let runs = info.starts && info.outcome == RecoveryOutcome::Recovered;
                if runs && !self.seen.older.contains(&step.target) {
                    info.service =
                        await_service(self.client, &step.target, vm.id, step.service.timeout())
                            .await;
                }
                order.finish(
                    vm.id,
                    &vm.name,
                    runs && info.service.as_ref().is_none_or(|it| it.failure.is_none()),
                );
            });
        }
        join_all(all).await;
    }

    /// Stops the VM only if its new host will accept the recovery from this one.
    async fn give_up(&self, vm: &Lost, step: &Step) -> Result<(), String> {
        match ask::<()>(self.client, &step.target, Request::MayRecover { vm: vm.id }, WORK_WITHIN)
            .await
        {
            Ok(()) | Err(RequestError::Unsupported(_)) => {}
            Err(why) => return Err(why.problem().text.clone()),
        }
        let asked =
            ask(self.client, &vm.source, Request::GiveUp(step.order.clone()), WORK_WITHIN).await;
        asked.map_err(|why| format!("{} has not given it up: {}", vm.source, why.problem().text))
    }

    async fn carry_out(&self, vm: &Lost, step: &Step, info: &mut RecoveryInfo) {
        let target = &step.target;
        let failure = match self.send(vm, step).await {
            Ok(Recovered { prospect, failure }) => {
                match prospect {
                    Some(prospect) => describe(info, &prospect),
                    None => {
                        info.data_age_s = self.recorded_age_s(vm, target).await.or(info.data_age_s)
                    }
                }
                info.starts |= step.replaces && step.order.boots;
                failure.map(|why| format!("it is defined on {target}, but did not boot ({why}); fix that, and repeat this command"))
            }
            Err(why) if step.replaces => Some(format!(
                "it is stopped and undefined on {}, which keeps its disks, but was not recovered ({}); repeat this command",
                vm.source,
                why.problem().text
            )),
            Err(why) => Some(why.problem().text.clone()),
        };
        info.outcome =
            if failure.is_some() { RecoveryOutcome::Failed } else { RecoveryOutcome::Recovered };
        info.reasons.extend(failure.map(failed));
    }

    async fn send(&self, vm: &Lost, step: &Step) -> Result<Recovered, RequestError> {
        let (target, order, kept) = (&*step.target, step.order.clone(), step.kept.clone());
        let take_over = match self.request.at_ms.and(step.point_ms) {
            Some(at_ms) => Request::TakeOverAt { order, kept, at_ms },
            None => Request::TakeOver { order, kept },
        };
        let request = |it| ask::<Recovered>(self.client, target, it, COPIED_WITHIN);
        let is_older = self.seen.older.contains(target);
        // A source without a record of the VM may run an older release, which learns of a recovery only by its claim.
        let is_unrecorded =
            self.owners(vm.id).next().is_none() && self.seen.host(&vm.source).is_some();
        let needs_claim = self.is_lost(&vm.source) && (self.has_older_hosts() || is_unrecorded);
        let fences = self.lost().cloned().collect();
        let unfinished = vm.claim.as_ref().filter(|it| !it.completed).map(|it| it.id);
        if !is_older && !needs_claim && unfinished.is_none() {
            return request(take_over).await;
        }
        let id = unfinished.map_or_else(getrandom::u64, Ok).map_err(RequestError::failed)?;
        let (name, source) = (vm.name.clone(), vm.source.clone());
        let claim =
            Claim { id, vm: vm.id, name, source, target: target.into(), fences, completed: false };
        let recovery = match is_older {
            true => Request::Recover { claim: claim.clone(), kept: step.kept.clone() },
            false => take_over,
        };
        let hosts: Vec<&String> = self.reports.keys().collect();
        announced(self.client, &hosts, claim, !is_older && vm.claim.is_none(), request(recovery))
            .await
    }
}
