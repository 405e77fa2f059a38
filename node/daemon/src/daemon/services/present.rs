//! Collects what this daemon knows, for the one description of the present.

use std::{sync::Arc, time::Duration};

use lifeboat_present::{Facts, describe};
use tokio::{task::spawn_blocking, time::Instant};

use super::{
    context::Context,
    survival::{self, Cluster, Question},
};
use crate::{
    api::{
        Request, VmInfo,
        answer::Refusal,
        failover::{FailoverRequest, Failovers},
        operations::OperationRequest,
        owners::{OwnerRequest, Owners},
        peer_data::FullStatus,
        present::{Described, PresentRequest},
        replicas::{ReplicaRequest, Replicas},
        steering::SteeringRequest,
        survival::Survival,
    },
    gate::Gate,
    problem::Problem,
};

/// Longer than the lists wait for other hosts.
const LISTED_WITHIN: Duration = Duration::from_secs(5);

pub(super) async fn answer(
    context: Arc<Context>,
    gate: Gate,
    PresentRequest::Present { wait_ms, fresh }: PresentRequest,
) -> Result<Described, Refusal> {
    let question = Question { wait: Duration::from_millis(wait_ms), is_fresh: fresh };
    let (facts, why) = collect(&context, gate, question).await.map_err(Refusal::not_now)?;
    let described = spawn_blocking(move || Described {
        present: describe(&facts),
        survival: facts.survival.ok_or(why),
    });
    described.await.map_err(Refusal::not_now)
}

/// Also returns why there is no verdict, in case there is none.
async fn collect(
    context: &Arc<Context>,
    gate: Gate,
    question: Question,
) -> anyhow::Result<(Facts, Problem)> {
    let (asked, daemon) = (Instant::now(), &context.daemon);
    let within = LISTED_WITHIN.max(question.wait);
    let failovers = FailoverRequest::Failover { tests_agents: false, always: false };
    let (replicas, failovers, operations) = tokio::join!(
        daemon.ask_within::<Replicas>(&ReplicaRequest::Replicas { local: false }, within),
        daemon.ask_within::<Failovers>(&failovers, within),
        daemon.ask_within(&OperationRequest::Operations {}, within),
    );
    // These need no other host. They come last, so that they are the newest.
    let (FullStatus { status, peers }, vms, whereabouts, owners): (_, Vec<VmInfo>, _, Owners) = tokio::try_join!(
        daemon.ask(&Request::Status),
        daemon.ask(&Request::Vms),
        daemon.ask_within(&SteeringRequest::Whereabouts {}, within),
        daemon.ask_within(&OwnerRequest::Owners {}, within),
    )?;
    let why = replicas.as_ref().err().or(failovers.as_ref().err());
    let why = Problem::other(why.map(ToString::to_string).unwrap_or_default());
    let is_evacuating = status.evacuations.iter().any(|it| it.state == "active");
    let (survival, replicas) = match (replicas, &failovers) {
        (replicas, _) if is_evacuating => {
            (Some(Survival { evacuating: true, ..Survival::default() }), replicas.ok())
        }
        (Ok(replicas), Ok(Failovers { vms: failovers, .. })) => {
            let (hosts, vms, failovers) = (status.hosts.clone(), vms.clone(), failovers.clone());
            let cluster = Cluster { hosts, vms, replicas, failovers };
            let verdict = survival::of_cluster(context, &cluster, asked, question).await;
            (Some(verdict), Some(cluster.replicas))
        }
        (replicas, _) => (None, replicas.ok()),
    };
    let mut reports = Vec::new();
    for one in
        status.evacuations.iter().filter(|it| it.state == "active" && it.merged_into.is_none())
    {
        reports.push(daemon.ask(&Request::Report { id: Some(one.id.clone()) }).await?);
    }
    let mut fences = spawn_blocking(move || gate.refused()).await?;
    fences.extend(owners.fenced.iter().map(|it| (it.name.clone(), it.fence.clone())));
    let (operations, failovers) = (operations.unwrap_or_default(), failovers.unwrap_or_default());
    let facts = Facts {
        status,
        peers,
        vms,
        reports,
        whereabouts,
        replicas,
        owners,
        fences,
        operations,
        failovers,
        survival,
    };
    Ok((facts, why))
}
