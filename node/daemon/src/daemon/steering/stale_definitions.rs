//! Asks an evacuation's sources which of its migrated VMs they have yet to undefine.

use std::{collections::BTreeSet, time::Duration};

use futures::future::join_all;
use lifeboat_protocol::{VmId, membership::Liveness};
use tokio::time::Instant;

use super::super::{
    answer::Handler,
    dispatcher::STALE_DEFINITIONS,
    infos::moved_info,
    reply::{Reply, later},
};
use crate::drivers::{clock, requests::Client};

const ANSWER_WITHIN: Duration = Duration::from_secs(5);

impl Handler<'_> {
    pub(super) fn stale_definitions(&self, id: &str) -> Reply {
        let (now, client) = (clock::now(), self.checks.client());
        let mut moved = self.node.outcomes_view(self.evacuation(id)?);
        let mut sources = self.node.nodes_view(now);
        sources.retain(|host| {
            matches!(host.liveness, Liveness::Alive | Liveness::Suspected)
                && moved.iter().any(|one| one.from == host.name)
        });
        later(async move {
            let answers = join_all(sources.iter().map(|host| stale_on(&client, &host.name))).await;
            moved.retain(|one| {
                let mut all = sources.iter().zip(&answers);
                all.any(|(host, stale)| host.name == one.from && stale.contains(&one.vm))
            });
            Ok(Vec::from_iter(moved.into_iter().map(moved_info)))
        })
    }
}

/// Empty without an answer: a drained host may lose power, and an earlier release does not know the request.
async fn stale_on(client: &Client, host: &str) -> BTreeSet<VmId> {
    client.call(host, STALE_DEFINITIONS, Instant::now() + ANSWER_WITHIN).await.unwrap_or_default()
}
