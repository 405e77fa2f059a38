//! Hands each [`Request`] of another host to the component that carries it out.

use std::collections::BTreeMap;

use lifeboat_protocol::time::milliseconds;
use serde_json::{Value, json};

use super::Components;
use crate::{
    drivers::{
        hypervisor::convert,
        requests::{Client, RequestError},
        standby::{Request, files},
    },
    replication::point_requests,
};

impl Components {
    /// Serves a request of the host `from`.
    pub(in crate::daemon) async fn serve(
        &self,
        client: &Client,
        from: &str,
        request: Request,
    ) -> Result<Value, RequestError> {
        let Self { local, definitions, replication, recovery } = self;
        let (config, driver) = (client.config(), local.driver());
        Ok(match request {
            Request::Report => json!(replication.report().await?),
            Request::SetTerms { vm, terms, verify } => {
                json!(replication.set_terms(client, vm, terms, verify).await?)
            }
            Request::NoteTest { vm, test } => json!(replication.set_test(vm, Some(test)).await?),
            Request::ForgetTest { vm } => json!(replication.set_test(vm, None).await?),
            Request::Accept { vm, id } => {
                json!(replication.accept_round(&config, from, vm, id).await?)
            }
            Request::CheckRelay { vm, to } => {
                json!(replication.check_relay(client, vm, &to).await?)
            }
            Request::AssessRelay(offer) => json!(driver.assess_replica(offer).await?),
            Request::Relay { vm, to } => json!(replication.relay(client, vm, to).await?),
            Request::AcceptRelay { vm, id } => {
                json!(replication.accept_relay(client, from, vm, id).await?)
            }
            Request::Clock => json!(files::now_ms()),
            Request::Confirm { at_ms, points } => {
                json!(replication.confirm(from.to_owned(), at_ms, points).await)
            }
            Request::KeptDisks => json!(driver.kept_disks().await?),
            Request::RemoveKeptDisk { vm, file } => json!(driver.remove_kept_disk(vm, file).await?),
            Request::Warnings { vm } => json!(driver.warnings(vm).await?),
            Request::DeleteReplica { vm, is_replaced } => {
                json!(replication.delete_replica(vm, is_replaced).await?)
            }
            Request::Points(request) => {
                point_requests::serve(local.points()?, &local.decider, *request).await?
            }
            Request::Join { vm, group, invites } => json!(replication.join(vm, &group, invites)),
            Request::Meet { vm, members, step } => json!(replication.meet(vm, members, step).await),
            Request::Inherit { vm, terms } => {
                json!(replication.inherit(client, from, vm, terms).await?)
            }

            Request::Index(index) => json!(definitions.store_index(from, index).await?),
            Request::Keep(definition) => {
                replication.stand_by_if_shared(&definition, from).await;
                json!(definitions.keep(from, *definition).await?)
            }
            Request::Listing { host } => json!(definitions.listing(host).await?),
            Request::Fetch { host, vm } => json!(definitions.fetch(host, vm).await?),
            Request::RememberedPolicies { vms, lost } => {
                json!(definitions.remembered_policies(vms, lost).await?)
            }
            Request::Names { lost } => json!(definitions.own_names(lost).await?),
            Request::Describe { vm } => json!(driver.definition(vm).await?),

            Request::CheckRecovery { vm, kept } => {
                let kept = recovery.with_device_state(client, kept, false).await?;
                json!(driver.check_recovery(vm, kept).await?)
            }
            Request::TakeOver { order, kept } => {
                let kept = recovery.with_device_state(client, kept, true).await?;
                json!(recovery.take_over(order, kept, None).await?)
            }
            Request::TakeOverAt { order, kept, at_ms } => {
                json!(recovery.take_over(order, kept.map(|it| *it), Some(at_ms)).await?)
            }
            Request::TakeOverUnattended { order, kept } => {
                let kept = recovery.with_device_state(client, kept, true).await?;
                json!(recovery.take_over_unattended(order, kept).await?)
            }
            Request::MayRecover { .. } => json!(()),
            Request::GiveUpOf { order, epoch } => json!(recovery.give_up(order, epoch).await?),
            Request::KeepInstance { vm } => json!(recovery.keep_instance(vm).await?),
            Request::IsRecovering { vm } => json!(recovery.is_recovering(convert::vm_id(vm)).await),
            Request::Operations => json!(recovery.operations().own()),
            Request::LastScreen { vm } => {
                json!(recovery.operations().own_screen(vm).await.map_err(RequestError::failed)?)
            }
            Request::Returns => {
                let all = local.reachable_since().into_iter();
                json!(BTreeMap::from_iter(all.map(|(host, at)| (host, milliseconds(at.elapsed())))))
            }
            Request::LastWrites { vm } => json!(recovery.last_writes(vm).await?),
            Request::Contents { vm, id } => json!(recovery.contents(vm, id).await?),
            Request::DeviceState { vm, has_contents } => {
                json!(recovery.device_state(from, vm, has_contents).await?)
            }
            Request::Boots => json!(recovery.boots().all()),
            Request::Readiness { vm } => json!(recovery.boots().readiness(vm).await),
            Request::FailedRestarts { evacuation } => {
                let list = move |node: &lifeboat_protocol::Node, _| {
                    json!(Vec::from_iter(node.failed_restarts(evacuation)))
                };
                local.decider.read(list).await
            }
            Request::Fence { host } => {
                json!(recovery.failover().fence(from, &host).await.map_err(RequestError::failed)?)
            }
            Request::Failover { tests_agents } => {
                json!(recovery.failover_report(tests_agents).await)
            }
            Request::Shutdown(it) => json!(recovery.failover().note_shutdown(from, it).await),
            Request::Returned { incarnation } => {
                json!(recovery.failover().note_return(from, incarnation).await)
            }

            Request::Claim {} | Request::Withdraw {} => json!(()),
            Request::Claims {} => json!([]),
        })
    }
}
