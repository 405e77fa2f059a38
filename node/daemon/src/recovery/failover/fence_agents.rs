//! Asks the neighbours of lost hosts to power them off, and to confirm that they stay off.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use lifeboat_protocol::Node;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

use crate::drivers::{
    background::joined,
    clock,
    requests::Client,
    standby::{Local, Request, WORK_WITHIN, ask},
};

const CONFIRMED_EVERY: Duration = Duration::from_secs(2);
const RETRIED_AFTER: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct FenceAgents {
    asking: BTreeMap<String, JoinHandle<Result<(), String>>>,
    failures: BTreeMap<String, (Instant, String)>,
}

impl FenceAgents {
    /// Returns `None` unless a host is being fenced. An error says why that fails.
    pub(super) async fn review(
        &mut self,
        local: &Arc<Local>,
        client: &Arc<Client>,
    ) -> Option<Result<(), String>> {
        let wanted = |node: &Node, now| {
            let name = |host| node.directory().name(host);
            let hosts = node.hosts_to_fence(now).into_iter();
            BTreeMap::from_iter(
                hosts.map(|(host, by)| (name(host), Vec::from_iter(by.into_iter().map(name)))),
            )
        };
        let wanted = local.decider.read(wanted).await;
        for (host, task) in Vec::from_iter(self.asking.extract_if(.., |_, it| it.is_finished())) {
            match joined(task.await) {
                Some(Err(why)) => self.failures.insert(host, (Instant::now(), why)),
                _ => self.failures.remove(&host),
            };
        }
        self.failures.retain(|host, _| wanted.contains_key(host));
        let is_fencing = !wanted.is_empty();
        for (host, by) in wanted {
            if self.failures.get(&host).is_none_or(|(at, _)| at.elapsed() >= RETRIED_AFTER) {
                let (local, client, name) = (Arc::clone(local), Arc::clone(client), host.clone());
                let work = async move { fence(&local, &client, name, by).await };
                self.asking.entry(host).or_insert_with(|| tokio::spawn(work));
            }
        }
        let failure = self
            .failures
            .iter()
            .next()
            .map(|(host, (_, why))| format!("{host} is not fenced: {why}"));
        is_fencing.then(|| failure.map_or(Ok(()), Err))
    }
}

async fn fence(
    local: &Local,
    client: &Client,
    host: String,
    by: Vec<String>,
) -> Result<(), String> {
    let (id, mut failures) = (lifeboat_protocol::NodeId::of(&host), Vec::new());
    for neighbour in by {
        let asked_at = clock::now();
        match ask::<u64>(client, &neighbour, Request::Fence { host: host.clone() }, WORK_WITHIN)
            .await
        {
            Ok(after_ms) => {
                let off_at = clock::now().min(asked_at + Duration::from_millis(after_ms));
                local.decider.fenced(id, Some(off_at)).await;
                sleep(CONFIRMED_EVERY).await;
                return Ok(());
            }
            Err(why) => failures.push(why.problem().text.clone()),
        }
    }
    local.decider.fenced(id, None).await;
    failures.dedup();
    Err(failures.join(", and "))
}
