//! Notices when a host returns that the operator has confirmed to be off, or to have no part in the VMs.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use tokio::time::sleep;
use tracing::warn;

use super::super::operations::{
    Operation,
    record::{Confirmed, Work},
};
use crate::drivers::{
    decider::Decider,
    preflight::ports,
    requests::Client,
    standby::{ANSWER_WITHIN, Request, ask, snapshot},
};

/// Well below the time for which a host counts as reachable after one heartbeat.
const POLL: Duration = Duration::from_millis(500);

pub(super) struct Returns<'a> {
    pub(super) operation: &'a Arc<Operation>,
    pub(super) client: &'a Client,
    pub(super) decider: &'a Decider,
}

impl Returns<'_> {
    /// What still holds.
    pub(super) fn confirmed(&self) -> Confirmed {
        self.operation.read(|record| match &record.work {
            Work::Recovery(it) => it.confirmed.clone(),
            Work::Test(_) => Confirmed::default(),
        })
    }

    async fn note(&self, mut heard: BTreeSet<String>) {
        let silent = self.confirmed().silent;
        heard.retain(|host| silent.contains(host));
        if !heard.is_empty() {
            self.operation
                .change(|it| {
                    heard.iter().for_each(|host| it.recovery().confirmed.note_return(host))
                })
                .await;
        }
    }

    async fn reachable(&self) -> BTreeSet<String> {
        let hosts = self.decider.read(|node, now| node.nodes_view(now)).await;
        hosts.into_iter().filter(snapshot::is_reachable).map(|it| it.name).collect()
    }

    pub(super) async fn watch(&self) -> Infallible {
        loop {
            sleep(POLL).await;
            self.note(self.reachable().await).await;
        }
    }

    /// Call it before each step. A host may have come and gone while no daemon ran here, which only others have seen.
    pub(super) async fn look(&self) {
        let mut heard = self.reachable().await;
        if self.operation.is_resumed() && !self.confirmed().silent.is_empty() {
            let ask = |host| ask(self.client, host, Request::Returns, ANSWER_WITHIN);
            let age_ms = self.operation.age_ms();
            let answers: Vec<Result<BTreeMap<String, u64>, _>> =
                join_all(heard.iter().map(|host| ask(host))).await;
            for (host, answer) in heard.iter().zip(&answers) {
                if let Err(why) = answer {
                    warn!(%why, "{host} has not said whether a lost host has returned; this recovery goes on");
                }
            }
            let ages = answers.into_iter().flatten().flatten();
            heard.extend(ages.filter(|(_, ago_ms)| *ago_ms < age_ms).map(|(host, _)| host));
        }
        self.note(heard).await;
    }

    /// Finds a lost host that has power again, although no daemon is heard there.
    pub(super) async fn probe(&self) {
        let (config, confirmed) = (self.client.config(), self.confirmed());
        let lost = confirmed.lost.intersection(&confirmed.silent);
        let probes = lost.filter_map(|host| config.node(host)).map(|node| async move {
            ports::check(std::iter::once(node)).await.is_empty().then(|| node.name.clone())
        });
        self.note(join_all(probes).await.into_iter().flatten().collect()).await;
    }
}
