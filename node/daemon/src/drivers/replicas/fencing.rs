//! Carries out the protocol's decisions about this host's VMs: starts those that were held, and stops or undefines
//! those that another host owns.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use lifeboat_hypervisor::{HypervisorError, RunState};
use lifeboat_protocol::{
    Node, VmId,
    departures::Phase,
    output::NoticeKind,
    ownership::{Duty, Fence, Progress, Refusal},
};
use tokio::time::Instant;

use super::{Service, reason};
use crate::{
    drivers::{
        decider::RECONCILE_EVERY,
        hypervisor::convert,
        requests::{Client, RequestError},
    },
    gate::Marked,
    legible, problem,
};

/// Several steps of a handover wait for the gate, so it follows news this closely.
const HANDOVER_GAP: Duration = Duration::from_millis(10);
/// How closely everything else follows news.
const GAP: Duration = Duration::from_millis(100);
const RETRY: Duration = Duration::from_secs(2);
/// How long a VM is held before that raises an alarm.
const ALARM_AFTER: Duration = Duration::from_secs(30);
/// How long a change of owner may take to reach the journal and the gate.
const STORED_WITHIN: Duration = Duration::from_secs(8);

const UNKNOWN: &str = "it is neither held nor fenced on this host; check its name in `virsh list --all`, or see `lifeboat status` if it has migrated";

/// What an operator must know before a VM is released.
#[derive(Clone, Default)]
pub(crate) struct Releasable {
    /// The host for which it needs `not_held`.
    pub(crate) not_held_by: Option<String>,
    /// The host that has had it since it last ran here.
    pub(crate) newer_on: Option<String>,
}

/// Whether another host has had the VM since it last ran here.
fn may_have_run_elsewhere(fence: &Fence) -> bool {
    matches!(fence, Fence::Displaced | Fence::Elsewhere(_) | Fence::HandedOver(_) | Fence::Away(_))
}

impl Service {
    /// Keeps the gate up to date, and reports lasting fences.
    pub(super) async fn keep_gate(&self) {
        let (started, mut told, mut news) = (Instant::now(), BTreeSet::new(), self.decider.news());
        loop {
            let updated = self.gatekeeper.update().await;
            let is_current = matches!(updated, Ok(Some(_)));
            let problems: BTreeSet<String> = match updated {
                Ok(Some(fences)) if started.elapsed() >= ALARM_AFTER => {
                    let wanted = self.gatekeeper.marked(false).await.wanted;
                    let refused = fences.iter().filter(|(vm, _)| wanted.contains(vm));
                    refused.map(|(_, (name, fence))| fence.text(&legible::name(name))).collect()
                }
                Ok(_) => told.clone(),
                Err(error) => [problem!(
                    GateMissing,
                    "cannot store which VMs to hold, so no further VM becomes recoverable: {error}; check state_dir \
                     and run_dir"
                ).to_string()]
                .into(),
            };
            problems
                .difference(&told)
                .for_each(|text| self.notify(NoticeKind::Alarm, text.clone()));
            told = problems;
            let is_awaited = |node: &Node, _| node.has_permits() && node.is_handing_over();
            match self.decider.read(is_awaited).await {
                true => news.next_within(HANDOVER_GAP, GAP).await,
                false if !is_current => news.next_within(GAP / 2, RETRY).await,
                false => news.next(GAP / 2).await,
            }
        }
    }

    /// Returns once the gate has every decision so far.
    pub(super) async fn flush_gate(&self) -> Result<(), RequestError> {
        let (deadline, mut news) = (Instant::now() + STORED_WITHIN, self.decider.news());
        while self.gatekeeper.update().await.map_err(RequestError::unknown)?.is_none() {
            if Instant::now() >= deadline {
                return Err(RequestError::unknown(Refusal::NotReady));
            }
            news.next_within(HANDOVER_GAP, GAP).await;
        }
        Ok(())
    }

    /// Takes the VM of this name on an operator's confirmation.
    pub(crate) async fn unfence(&self, name: &str, not_held: bool) -> Result<(), RequestError> {
        self.flush_gate().await?;
        let vm = self.ids().await?.remove(name).ok_or_else(|| RequestError::failed(UNKNOWN))?;
        // This comes first, because the VM may start as soon as it is unfenced.
        if self.may_go_back(vm).await {
            self.require_disks(vm).await.map_err(RequestError::failed)?;
            let renewed = self.driver().renew_generation_id(convert::hypervisor_id(vm)).await;
            renewed.map_err(|error| RequestError::failed(reason(error)))?;
        }
        self.decider.unfence(vm, not_held).await.map_err(RequestError::failed)?;
        if self.decider.read(|node, _| node.has_permits()).await {
            match self.next_step(vm).await {
                Progress::Owned => {}
                Progress::Refused(why) => return Err(RequestError::failed(why)),
                _ => return Err(RequestError::unknown(Refusal::NotReady)),
            }
        }
        self.flush_gate().await
    }

    /// This host's VMs by name, with all that have a fence or are leaving. The hypervisor does not list what a migration
    /// has left behind.
    async fn ids(&self) -> Result<BTreeMap<String, VmId>, RequestError> {
        let vms = self.hypervisor.vms().await.map_err(RequestError::unknown)?;
        let fenced = self.gatekeeper.fences().await.into_iter();
        let listed = vms.into_iter().map(|vm| (vm.name, convert::vm_id(vm.id)));
        let leaving = |node: &Node, _| {
            Vec::from_iter(node.departures().all().map(|it| (it.vm.name.clone(), it.id.vm)))
        };
        let leaving = self.decider.read(leaving).await.into_iter();
        Ok(leaving.chain(fenced.map(|(vm, (name, _))| (name, vm))).chain(listed).collect())
    }

    /// What [`Self::unfence`] would do with these VMs, or with all that are held. Changes nothing.
    pub(crate) async fn check_unfence(
        &self,
        names: Option<Vec<String>>,
    ) -> Result<Vec<(String, Result<Releasable, String>)>, RequestError> {
        self.flush_gate().await?;
        let ids = self.ids().await?;
        let fences = self.gatekeeper.fences().await;
        let is_held = |vm| matches!(fences.get(vm), Some((_, Fence::Held(_) | Fence::Removed)));
        let held =
            || ids.iter().filter(|(_, vm)| is_held(*vm)).map(|(name, _)| name.clone()).collect();
        let names = names.unwrap_or_else(held);
        let (mut node, now) = self.decider.read(|node, now| (node.clone(), now)).await;
        let check = |name: String| {
            let Some(&vm) = ids.get(&name) else { return (name, Err(UNKNOWN.to_owned())) };
            let tried = match node.unfence(now, vm) {
                Err(Refusal::NotHeld(host)) => node.unfence_not_held(now, vm).map(|()| Some(host)),
                tried => tried.map(|()| None),
            };
            let newer_on = match fences.get(&vm).map(|(_, fence)| fence) {
                Some(
                    Fence::Away(host)
                    | Fence::HandedOver(host)
                    | Fence::Elsewhere(host)
                    | Fence::Migrating(host),
                ) => Some(host.clone()),
                Some(Fence::Displaced) => Some("the host that took it over".to_owned()),
                _ => None,
            };
            let releasable = tried.map(|not_held_by| Releasable { not_held_by, newer_on });
            (name, releasable.map_err(|why| why.to_string()))
        };
        let mut checked = Vec::from_iter(names.into_iter().map(check));
        for (name, result) in checked.iter_mut().filter(|(_, result)| result.is_ok()) {
            let vm = ids[name];
            if self.may_go_back(vm).await
                && let Err(why) = self.require_disks(vm).await
            {
                *result = Err(why);
            }
        }
        Ok(checked)
    }

    /// Whether another host may have newer disks. A handover that began under the rules of release 0.2.0 has no fence.
    async fn may_go_back(&self, vm: VmId) -> bool {
        let is_committed = move |node: &Node, _| {
            node.departures().get(vm).is_some_and(|it| matches!(it.phase, Phase::Gone { .. }))
        };
        match self.gatekeeper.fences().await.get(&vm) {
            Some((_, fence)) => may_have_run_elsewhere(fence),
            None => self.decider.read(is_committed).await,
        }
    }

    /// A definition that has outlived its disks must not displace the host that has them.
    async fn require_disks(&self, vm: VmId) -> Result<(), String> {
        match self.driver().missing_disk(convert::hypervisor_id(vm)).await {
            Ok(None) => Ok(()),
            Ok(Some(disk)) => Err(format!(
                "its disk {disk} is missing here; mount or restore that, or run `lifeboat recover` if the VM's host is lost"
            )),
            Err(error) => Err(format!(
                "its disks cannot be checked ({}); repair that, and try again",
                reason(error)
            )),
        }
    }

    /// Starts the VMs that libvirt was asked to start while they were held, most urgent first.
    pub(super) async fn start_held(&self) {
        let (gate, mut news) = (self.gatekeeper.gate(), self.decider.news());
        let has_work = async || {
            let Marked { released, wanted, .. } = self.gatekeeper.marked(false).await;
            !released.is_empty() || !wanted.is_empty()
        };
        loop {
            news.next_within(GAP, if has_work().await { 2 * GAP } else { RECONCILE_EVERY }).await;
            if !has_work().await {
                continue;
            }
            for name in self.gatekeeper.marked(true).await.released {
                if !matches!(self.unfence(&name, true).await, Err(RequestError::OutcomeUnknown(_)))
                {
                    gate.forget_released(&name);
                }
            }
            let wanted = self.gatekeeper.marked(true).await.wanted;
            let fences = self.gatekeeper.fences().await;
            let waits =
                |vm: &VmId| fences.get(vm).is_some_and(|(_, it)| !may_have_run_elsewhere(it));
            let mut due: BTreeSet<VmId> = wanted.into_iter().filter(|vm| !waits(vm)).collect();
            if due.is_empty() {
                continue;
            }
            let Ok(mut vms) = self.hypervisor.vms().await else { continue };
            vms.sort_by_key(|vm| Reverse(vm.policy.priority));
            vms.retain(|vm| vm.state == RunState::ShutOff && due.remove(&convert::vm_id(vm.id)));
            due.into_iter().for_each(|vm| gate.forget_wanted(vm));
            for vm in vms {
                self.replay_start(convert::vm_id(vm.id), &legible::name(&vm.name)).await;
            }
        }
    }

    async fn replay_start(&self, vm: VmId, name: &str) {
        let decided = self.decider.read(move |node, now| {
            let me = node.directory().name(node.id());
            let owners = node.owner_view(vm).map(|view| view.owners).unwrap_or_default();
            let is_anothers = !owners.is_empty() && owners.iter().all(|(host, _)| *host != me);
            (node.may_start(now, vm), is_anothers)
        });
        let (may_start, is_anothers) = decided.await;
        let there = convert::hypervisor_id(vm);
        if is_anothers {
            self.gatekeeper.gate().forget_wanted(vm);
        } else if may_start && !self.driver().is_migrating(there) {
            // If the gate cannot be written, the hook's refusal is reported below.
            let _ = self.flush_gate().await;
            match self.driver().start(there).await.map_err(reason) {
                Ok(()) => self.notify(NoticeKind::Vm, format!("{name} was held after the boot, and has started")),
                Err(why) => self.notify(
                    NoticeKind::Failed,
                    problem!(VmHeld, "{name} was held after the boot, and did not start ({why}); run `virsh start`"),
                ),
            }
            self.gatekeeper.gate().forget_wanted(vm);
        }
    }

    pub(super) async fn do_duties(&self, client: &Client) {
        let (mut told, mut news) = (BTreeSet::new(), self.decider.news());
        loop {
            let mut failures = BTreeSet::new();
            let duties = self.decider.read(|node, now| node.duties(now)).await;
            let within = if duties.is_empty() { RECONCILE_EVERY } else { 2 * GAP };
            for (vm, duty) in duties {
                // An earlier duty may have taken minutes.
                let view = self.decider.read(move |node, now| {
                    node.owner_view(vm).filter(|_| node.duties(now).contains(&(vm, duty)))
                });
                let Some(name) = view.await.map(|view| legible::name(&view.name)) else { continue };
                if let Err(why) = self.do_duty(client, vm, &name, duty).await.map_err(reason) {
                    failures.insert(problem!(
                        VmFenced,
                        "cannot remove the outdated instance of {name} ({why}); retrying"
                    ));
                }
            }
            failures
                .difference(&told)
                .for_each(|text| self.notify(NoticeKind::Failed, text.clone()));
            told = failures;
            news.next_within(if told.is_empty() { 2 * GAP } else { RETRY }, within).await;
        }
    }

    async fn do_duty(
        &self,
        client: &Client,
        vm: VmId,
        name: &str,
        duty: Duty,
    ) -> Result<(), HypervisorError> {
        if duty == Duty::Stop {
            return self.driver().stop(convert::hypervisor_id(vm)).await;
        }
        if !self.pass_on_protection(client, vm, name).await {
            return Ok(());
        }
        if self.driver().retire(convert::hypervisor_id(vm)).await? {
            let saved = client.config().state_dir.join(format!("definitions/{vm}.xml"));
            let text = problem!(
                VmFenced,
                "another host has taken over {name}, which is now undefined here; its disks are kept, and {} names them",
                saved.display()
            );
            self.notify(NoticeKind::Vm, text);
        }
        self.decider.retired(vm).await;
        Ok(())
    }
}
