//! Executes the jobs of [`lifeboat_recovery`], and tells it when to look at the gate.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use lifeboat_hypervisor::RunState;
use lifeboat_protocol::{Node, VmId, ownership::Refusal, ownership::StartKind};
use lifeboat_recovery::{Event, Job, ListedVm, Output, Request, Value};
use tokio::{
    sync::{mpsc::UnboundedReceiver, oneshot},
    task::JoinSet,
};

use super::Recovery;
use crate::{
    drivers::{
        background::joined,
        hypervisor::convert,
        lock,
        requests::{Client, RequestError},
        standby::files,
    },
    gate::Gate,
    legible,
};

/// Several steps of a handover wait for the gate, so it then follows news this closely, and looks without any.
const HANDOVER_GAP: Duration = Duration::from_millis(10);
const HANDOVER_LOOKS_WITHIN: Duration = Duration::from_millis(100);
const GAP: Duration = Duration::from_millis(50);

impl Recovery {
    /// Returns only if a bug has ended one of its loops.
    pub(crate) async fn run_gate(
        self: &Arc<Self>,
        client: &Arc<Client>,
        outputs: UnboundedReceiver<Output>,
    ) {
        let decider = &self.local.decider;
        let marks_changed = || {
            decider.tell_recovery(Event::MarksChanged);
            decider.announce();
        };
        tokio::select! {
            () = self.gate.watch(marks_changed) => {}
            () = self.pass_news_on() => {}
            () = self.run_jobs(client, outputs) => {}
        }
    }

    async fn pass_news_on(&self) {
        let (decider, mut news) = (&self.local.decider, self.local.decider.news());
        loop {
            decider.tell_recovery(Event::News);
            let is_awaited = |node: &Node, _| node.has_permits() && node.is_handing_over();
            match decider.read(is_awaited).await {
                true => news.next_within(HANDOVER_GAP, HANDOVER_LOOKS_WITHIN).await,
                false => news.next(GAP).await,
            }
        }
    }

    async fn run_jobs(
        self: &Arc<Self>,
        client: &Arc<Client>,
        mut outputs: UnboundedReceiver<Output>,
    ) {
        // A job is cancelled when its sender is dropped.
        let (mut tasks, mut running) = (JoinSet::new(), BTreeMap::new());
        loop {
            tokio::select! {
                Some(output) = outputs.recv() => match output {
                    Output::Job(id, job) => {
                        let (this, client) = (Arc::clone(self), Arc::clone(client));
                        let (sender, cancelled) = oneshot::channel::<()>();
                        running.insert(id, sender);
                        tasks.spawn(async move {
                            tokio::select! {
                                result = this.execute(&client, job) => (id, result),
                                _ = cancelled => (id, Err(RequestError::unknown("it was cancelled"))),
                            }
                        });
                    }
                    Output::Cancel(id) => drop(running.remove(&id)),
                    Output::Notice(notice) => self.local.notify(notice.kind, legible::name(&notice.text)),
                    Output::Answer(..) | Output::FactsChanged => unreachable!("the event loop takes those"),
                },
                Some(ended) = tasks.join_next() => {
                    let Some((id, result)) = joined(ended) else { return };
                    running.remove(&id);
                    self.local.decider.tell_recovery(Event::Done(id, result.map_err(Into::into)));
                }
                else => return,
            }
        }
    }

    async fn execute(&self, client: &Client, job: Job) -> Result<Value, RequestError> {
        let (driver, there) = (self.local.driver(), convert::hypervisor_id);
        Ok(match job {
            Job::PublishFences(fences) => {
                self.with_gate(move |gate| gate.publish(&fences)).await?.into()
            }
            Job::ListMarks => self.with_gate(Gate::marked).await?.into(),
            Job::StoreGuarded(vms) => {
                let vms = vms.into_iter().map(|(vm, it)| (vm, it.into())).collect();
                self.with_gate(move |gate| gate.set_guarded(&vms)).await?.into()
            }
            Job::ForgetWanted(vm) => {
                self.gate.forget_wanted(vm);
                Value::None
            }
            Job::ForgetReleased(name) => {
                self.gate.forget_released(&name);
                Value::None
            }
            Job::ListVms => self.list_vms().await?.into(),
            Job::Start(vm) => driver.start(there(vm)).await?.into(),
            Job::Stop(vm) => driver.stop(there(vm)).await?.into(),
            Job::Retire(vm) => {
                let saved = client.config().state_dir.join(format!("definitions/{vm}.xml"));
                driver.retire(there(vm)).await?.then(|| saved.display().to_string()).into()
            }
            Job::PassOnProtection(vm) => {
                self.replication.pass_on_protection(client, vm).await.into()
            }
            Job::PrepareRollback(vm) => {
                self.require_disks(vm).await.map_err(RequestError::failed)?;
                driver.renew_generation_id(there(vm)).await?.into()
            }
            Job::CompareDisks { request, vm, owner } => {
                let definition = lock(&self.starting).get(&request).cloned();
                let definition =
                    definition.ok_or_else(|| RequestError::failed("nobody waits for it"))?;
                let compared = self.has_current_disks(client, &owner, there(vm), &definition).await;
                let warn =
                    |why: &String| tracing::warn!(%vm, owner, why, "cannot compare the VM's disks");
                compared.inspect_err(warn).map_err(RequestError::failed)?.into()
            }
        })
    }

    async fn with_gate<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Gate) -> io::Result<T> + Send + 'static,
    ) -> Result<T, RequestError> {
        let gate = self.gate.clone();
        files::blocking(move || work(&gate)).await
    }

    pub(super) async fn list_vms(&self) -> Result<Vec<ListedVm>, RequestError> {
        let listed = self.local.hypervisor.vms().await?.into_iter().map(|vm| ListedVm {
            id: convert::vm_id(vm.id),
            priority: vm.policy.priority,
            is_shut_off: vm.state == RunState::ShutOff,
            is_migrating: self.local.driver().is_migrating(vm.id),
            name: vm.name,
        });
        Ok(listed.collect())
    }

    /// Returns once the guest may come, or the gate has let the VM go. `definition` is what libvirt is starting.
    pub(super) async fn permit(
        &self,
        vm: VmId,
        kind: StartKind,
        definition: &str,
    ) -> Result<(), Refusal> {
        let (driver, decider) = (self.local.driver(), &self.local.decider);
        if kind == StartKind::Incoming && driver.is_own_arrival(convert::hypervisor_id(vm)) {
            return Ok(());
        }
        let id = decider.request_id();
        lock(&self.starting).insert(id, definition.to_owned());
        let answer = decider.ask_recovery_as(id, Request::Permit { vm, kind }).await;
        lock(&self.starting).remove(&id);
        answer.unwrap_or(Err(Refusal::NotReady))
    }
}
