//! Makes the promise with which an empty host switches off, and takes it back after the next boot.

use std::{collections::BTreeSet, time::Duration};

use futures::future::join_all;
use lifeboat_protocol::NodeId;
use tokio::time::sleep;

use super::Replication;
use crate::drivers::{
    failover::absence::store,
    requests::{Client, RequestError},
    standby::{Request, ask},
};

const ANSWERS_WITHIN: Duration = Duration::from_secs(3);
const REPEAT_EVERY: Duration = Duration::from_millis(250);

impl Replication {
    /// The hosts that may be given the promise. It is durable by then.
    pub(super) async fn promise_absence(&self, client: &Client) -> BTreeSet<NodeId> {
        let _writing = self.absence.lock().await;
        let promised = self.local.decider.promise_absence().await;
        let relying = self.local.decider.read(|node, _| node.relying_hosts()).await;
        let is_durable = !promised.is_empty() && store(&client.config(), relying).await;
        if is_durable { promised } else { BTreeSet::new() }
    }

    /// Returns once no host counts on this one being off, or it shuts down again.
    pub(super) async fn announce_return(&self, client: &Client) {
        let decider = &self.local.decider;
        let (incarnation, mut relying) =
            decider.read(|node, _| (node.incarnation(), node.relying_hosts())).await;
        let tell = async |host: String| {
            let answer =
                ask(client, &host, Request::Returned { incarnation }, ANSWERS_WITHIN).await;
            if let Ok(()) | Err(RequestError::Unsupported(_)) = answer {
                decider.return_acknowledged(NodeId::of(&host)).await;
            }
        };
        let mut stored = None;
        while !relying.is_empty() && !self.is_shutting_down() {
            let reachable = self.local.reachable().into_iter();
            let awaited = Vec::from_iter(reachable.filter(|it| relying.contains(&NodeId::of(it))));
            join_all(awaited.into_iter().map(tell)).await;
            let writing = self.absence.lock().await;
            relying = decider.read(|node, _| node.relying_hosts()).await;
            // If that fails, the next daemon only asks again.
            if stored.replace(relying.clone()).as_ref() != Some(&relying) {
                store(&client.config(), relying.clone()).await;
            }
            drop(writing);
            sleep(REPEAT_EVERY).await;
        }
    }
}
