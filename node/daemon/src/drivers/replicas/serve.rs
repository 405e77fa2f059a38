//! Hands each [`Request`] of another host to the code that carries it out.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use lifeboat_hypervisor::VmId;
use lifeboat_protocol::time::milliseconds;
use serde_json::{Value, json};

use super::{Report, Request, Service, files, lock, points};
use crate::drivers::{
    hypervisor::convert,
    requests::{Client, RequestError},
};

impl Service {
    /// Serves a request of the host `from`.
    pub(in crate::drivers) async fn serve(
        self: &Arc<Self>,
        client: &Client,
        from: &str,
        request: Request,
    ) -> Result<Value, RequestError> {
        let (kept, from) = (Arc::clone(&self.kept), from.to_owned());
        let (config, notes) = (client.config(), Arc::clone(&self.notes));
        Ok(match request {
            Request::Report => {
                let (tests, unprotected) =
                    files::blocking(move || Ok((notes.tests(), notes.unprotected()))).await?;
                self.driver().find_missing().await;
                let replicas = self.driver().replicas().await?;
                let vms = Vec::from_iter(replicas.iter().map(|it| it.vm));
                let finals = self.decider.read(move |node, _| {
                    let loss = |vm: &VmId| node.loss_after_shutdown(convert::vm_id(*vm));
                    vms.into_iter().filter(|vm| loss(vm).is_some_and(|it| it.is_zero())).collect()
                });
                json!(Report {
                    finals: finals.await,
                    protected: self.statuses(),
                    replicas,
                    keeps: files::blocking(move || kept.hosts()).await?,
                    holdings: self.holdings(),
                    knows_all_terms: true,
                    mirrors_volumes: !config.hypervisor.direct,
                    tests,
                    unprotected,
                    protects_all: self.protects_all.load(Relaxed),
                })
            }
            Request::SetTerms { vm, terms, verify } => {
                let is_on_purpose = terms.is_none();
                let status = self.set_terms(client, vm, terms, verify).await?;
                let noted = files::blocking(move || notes.set_unprotected(vm, is_on_purpose)).await;
                // The note matters only while the VM has no replica.
                json!(if is_on_purpose { noted.map(|()| status)? } else { status })
            }
            Request::NoteTest { vm, test } => {
                json!(files::blocking(move || notes.set_test(vm, Some(test))).await?)
            }
            Request::ForgetTest { vm } => {
                json!(files::blocking(move || notes.set_test(vm, None)).await?)
            }
            Request::Accept { vm, .. } if !self.stand_by(vm, &from).await => {
                return Err(RequestError::failed(format!(
                    "{} cannot confirm that {from} is its only owner; wait a minute if a migration of it has just failed, or see `lifeboat owners`",
                    config.name
                )));
            }
            Request::Accept { vm, id } => {
                json!(
                    self.accept(&config, &from, vm, id, true)
                        .await
                        .map_err(RequestError::failed)?
                )
            }
            Request::CheckRelay { vm, to } => json!(self.check_relay(client, vm, &to).await?),
            Request::AssessRelay(offer) => json!(self.driver().assess_replica(offer).await?),
            Request::Relay { vm, to } => json!(self.relay(client, vm, to).await?),
            Request::AcceptRelay { vm, id } => {
                json!(self.accept_relay(client, &from, vm, id).await?)
            }
            Request::RememberedPolicies { vms, lost } => {
                json!(self.remembered_policies(vms, lost).await?)
            }
            Request::Names { lost } => json!(self.own_names(lost).await?),
            Request::Clock => json!(files::now_ms()),
            Request::Confirm { at_ms, points } => json!(self.confirm(from, at_ms, points).await),
            Request::Warnings { vm } => json!(self.driver().warnings(vm).await?),
            Request::DeleteReplica { vm, is_replaced } => {
                self.witness.withdraw(vm);
                match is_replaced {
                    true => self.driver().delete_replaced_replica(vm).await?,
                    false => self.driver().delete_replica(vm).await?,
                }
                // A file that cannot be read shows no test either.
                let _ = files::blocking(move || notes.set_test(vm, None)).await;
                self.decider.announce();
                json!(())
            }
            Request::Index(index) => {
                json!(self.store_sent(from, move |host| kept.index(host, &index)).await?)
            }
            Request::Keep(definition) => {
                if !self.has_foreign_volumes(&definition).await
                    && self.shares_storage(&definition).await
                {
                    self.stand_by(definition.summary.vm, &from).await;
                }
                json!(self.store_sent(from, move |host| kept.keep(host, &definition)).await?)
            }
            Request::Listing { host } => json!(files::blocking(move || kept.listing(&host)).await?),
            Request::Fetch { host, vm } => {
                json!(files::blocking(move || kept.fetch(&host, vm)).await?)
            }
            Request::CheckRecovery { vm, kept } => {
                let kept = self.with_device_state(client, kept, false).await?;
                json!(self.driver().check_recovery(vm, kept).await?)
            }
            Request::TakeOver { order, kept } => {
                let kept = self.with_device_state(client, kept, true).await?;
                json!(self.take_over(order, kept, None).await?)
            }
            Request::TakeOverAt { order, kept, at_ms } => {
                json!(self.take_over(order, kept.map(|it| *it), Some(at_ms)).await?)
            }
            Request::TakeOverUnattended { order, kept } => {
                let kept = self.with_device_state(client, kept, true).await?;
                json!(self.take_over_unattended(order, kept).await?)
            }
            Request::Fence { host } => {
                json!(self.failover.fence(&from, &host).await.map_err(RequestError::failed)?)
            }
            Request::Failover { tests_agents } => json!(self.failover_report(tests_agents).await),
            Request::Shutdown(it) => json!(self.failover.note_shutdown(&from, it).await),
            Request::MayRecover { .. } => json!(()),
            Request::GiveUpOf { order, epoch } => json!(self.give_up(order, epoch).await?),
            Request::Operations => self.operations.get().map_or(json!([]), |list| list()),
            Request::IsRecovering { vm } => {
                json!(self.is_recovering(lifeboat_protocol::VmId(vm.0)).await)
            }
            Request::Returns => {
                let all = lock(&self.reachable_since).clone().into_iter();
                json!(BTreeMap::from_iter(all.map(|(host, at)| (host, milliseconds(at.elapsed())))))
            }
            Request::Points(request) => {
                points::serve(self.points()?, &self.decider, *request).await?
            }
            Request::Describe { vm } => json!(self.driver().definition(vm).await?),
            Request::LastWrites { vm } => json!(self.last_writes(vm).await?),
            Request::Contents { vm, id } => json!(self.contents(vm, id).await?),
            Request::DeviceState { vm, has_contents } => {
                json!(self.device_state(&from, vm, has_contents).await?)
            }
            Request::Boots => json!(self.boots.all()),
            Request::FailedRestarts { evacuation } => {
                let list = move |node: &lifeboat_protocol::Node, _| {
                    json!(Vec::from_iter(node.failed_restarts(evacuation)))
                };
                self.decider.read(list).await
            }
            Request::Readiness { vm } => json!(self.boots.readiness(vm).await),
            Request::Join { vm, group, invites } => json!(self.join(vm, &group, invites)),
            Request::Meet { vm, members, step } => {
                json!(self.meetings.attend(vm, members, step).await)
            }
            Request::KeepInstance { vm } => json!(self.keep_instance(vm).await?),
            Request::Inherit { vm, terms } => json!(self.inherit(client, &from, vm, terms).await?),
            Request::Claim {} | Request::Withdraw {} => json!(()),
            Request::Claims {} => json!([]),
        })
    }

    /// Stores what a host has sent to its keeper.
    async fn store_sent<T: Send + 'static>(
        &self,
        from: String,
        store: impl FnOnce(&str) -> std::io::Result<T> + Send + 'static,
    ) -> Result<T, RequestError> {
        let witness = Arc::clone(&self.witness);
        let stored = files::blocking(move || store(&from).inspect(|_| witness.note_sent(&from)));
        stored.await.inspect(|_| self.decider.announce())
    }
}
