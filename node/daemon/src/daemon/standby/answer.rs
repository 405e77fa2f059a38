//! Answers the commands about replicas, recovery points, owners and operations.

use std::sync::Arc;

use lifeboat_protocol::Node;

use super::{
    super::{
        membership::Membership,
        reply::{Outcome, Reply, later, now},
    },
    Components, Standby,
};
use crate::{
    api::{
        answer::Refusal,
        command::StandbyRequest,
        failover::{FailoverRequest, Failovers},
        kept::{Kept, KeptRequest},
        operations::{OperationInfo, OperationRequest},
        owners::{OwnerRequest, Owners, VmName},
        points::PointRequest,
        replicas::{ReplicaRequest, Replicas},
    },
    drivers::{
        requests::{Client, Operator, signing},
        standby::{
            self,
            snapshot::{self, Snapshot},
        },
    },
    recovery::{boot_order, drill, failover, owners, recover},
    replication::{kept, list, points, protect},
};

impl Standby {
    /// Answers once the hosts concerned have.
    pub(in crate::daemon) fn answer(
        &self,
        node: &Node,
        membership: &Membership,
        request: StandbyRequest,
        operator: Option<Operator>,
    ) -> Reply {
        let Some(components) = self.components.clone() else {
            return without_replicas(node, &request);
        };
        let with_vms = !matches!(
            request,
            StandbyRequest::Owners(_)
                | StandbyRequest::Operations(_)
                | StandbyRequest::Failover(_)
                | StandbyRequest::Points(PointRequest::Services {})
                | StandbyRequest::Replicas(ReplicaRequest::Replicas { .. })
        );
        let (seen, client) =
            (Snapshot::of(node, with_vms, membership.former()), Arc::clone(&self.client));
        later(async move {
            let served = serve(&components, &client, &seen, request, operator.clone());
            signing(operator, served).await
        })
    }
}

fn without_replicas(node: &Node, request: &StandbyRequest) -> Reply {
    match request {
        StandbyRequest::Operations(OperationRequest::Operations {}) => {
            now(Vec::<OperationInfo>::new())
        }
        StandbyRequest::Replicas(ReplicaRequest::Replicas { .. }) => now(Replicas::default()),
        StandbyRequest::Kept(KeptRequest::KeptDisks {}) => now(Kept::default()),
        StandbyRequest::Owners(OwnerRequest::Owners {}) => {
            now(Owners { older_hosts: Vec::from_iter(snapshot::older(node)), ..Owners::default() })
        }
        StandbyRequest::Failover(FailoverRequest::Failover { always: false, .. }) => {
            now(Failovers::default())
        }
        _ => Err(Refusal::NotNow(standby::unsupported().into())),
    }
}

async fn serve(
    Components { local, definitions, recovery, .. }: &Components,
    client: &Arc<Client>,
    seen: &Snapshot,
    request: StandbyRequest,
    key: Option<Operator>,
) -> Outcome {
    let (operations, decider) = (recovery.operations(), &local.decider);
    Ok(match request {
        StandbyRequest::Replicas(request) => match request {
            ReplicaRequest::Replicas { local } => list::replicas(client, seen, local).await.into(),
            ReplicaRequest::Protect(it)
            | ReplicaRequest::ProtectPoints(it)
            | ReplicaRequest::ProtectTerms(it)
            | ReplicaRequest::ProtectFollowing(it) => {
                protect::protect(client, seen, it, protect::Chooser::Operator).await?.into()
            }
            ReplicaRequest::Unprotect(it) => protect::unprotect(client, seen, &it).await?.into(),
            ReplicaRequest::Recover(it) | ReplicaRequest::RecoverPoint(it) => {
                recover::answer(operations, client, decider, seen, &it, key).await?.into()
            }
            ReplicaRequest::RecoveryForecast(it) => {
                recover::forecast(client, decider, seen, it).await?.into()
            }
        },
        StandbyRequest::Points(request) => match request {
            PointRequest::Points { vms } => points::list(client, seen, &vms).await?.into(),
            PointRequest::Export { vm, at_ms, local } => {
                points::export(client, seen, vm, at_ms, local).await?.into()
            }
            PointRequest::Test(it) => drill::answer(operations, client, seen, it).await?.into(),
            PointRequest::EndTests { vms } => drill::end(client, seen, &vms).await?.into(),
            PointRequest::Services {} => boot_order::services(client, seen).await.into(),
        },
        StandbyRequest::Owners(request) => match request {
            OwnerRequest::Owners {} => owners::list(recovery).await.into(),
            OwnerRequest::HostShutdown {} => unreachable!("the event loop answers it"),
            OwnerRequest::Names {} => {
                let named =
                    |(vm, name, manager_name)| VmName { id: format!("{vm}"), name, manager_name };
                Vec::from_iter(definitions.names(client).await.into_iter().map(named)).into()
            }
            OwnerRequest::Unfence { vms, not_held } => {
                owners::unfence(recovery, vms, not_held).await.into()
            }
            OwnerRequest::Permit { vm, incoming, definition } => {
                owners::permit(recovery, &vm, incoming, &definition).await.into()
            }
            OwnerRequest::Resolve { vm, keep } => {
                owners::resolve(recovery, client, &vm, keep).await?.into()
            }
            OwnerRequest::CheckUnfence { vms, all } => {
                owners::check_unfence(recovery, seen, (!all).then_some(vms)).await?.into()
            }
            OwnerRequest::CheckResolve { vm, keep } => {
                owners::check_resolve(recovery, client, seen, &vm, &keep).await?.into()
            }
        },
        StandbyRequest::Kept(KeptRequest::KeptDisks {}) => kept::list(client, seen).await.into(),
        StandbyRequest::Kept(KeptRequest::RemoveKeptDisks { files }) => {
            kept::remove(client, seen, files).await.into()
        }
        StandbyRequest::Failover(request) => {
            failover::answer(recovery, client, seen, request).await.into()
        }
        StandbyRequest::Operations(request) => {
            operations.answer(client, seen, request, key).await?
        }
    })
}
