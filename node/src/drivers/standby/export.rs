//! Keeps the definitions of this host's VMs at the other sites.
//!
//! Invariant: the gate lists a VM as recoverable before its definition leaves this host.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::future::join_all;
use lifeboat_hypervisor::{
    VmId,
    standby::{Definition, Summary},
};
use tokio::time::{Instant, sleep};
use tracing::debug;

use super::{ANSWER_WITHIN, Request, Service, ask, files, reason};
use crate::{
    config::Config,
    drivers::requests::{Client, RequestError},
};

const POLL: Duration = Duration::from_secs(2);
/// An unchanged list is repeated, so that a recovery can tell which keeper is current.
const REPEAT: Duration = Duration::from_secs(60);
const KEEPERS_PER_SITE: usize = 2;

type Index = BTreeMap<VmId, Option<String>>;

impl Service {
    pub(super) async fn export(&self, client: &Client) {
        let mut sent = BTreeMap::<String, (Index, Instant)>::new();
        loop {
            sleep(POLL).await;
            let keepers = keepers(&client.config(), &self.reachable.borrow());
            if self.fenced.borrow().is_none() {
                continue;
            }
            let definitions = match self.list_recoverable(&client.config()).await {
                Ok(definitions) => definitions,
                Err(why) => {
                    debug!(why, "cannot read the VMs' definitions");
                    continue;
                }
            };
            let digest = |it: &Option<Definition>| it.as_ref().map(|it| it.summary.digest.clone());
            let index: Index = definitions.iter().map(|(vm, it)| (*vm, digest(it))).collect();
            sent.retain(|host, (known, at)| {
                keepers.contains(host) && *known == index && at.elapsed() < REPEAT
            });
            let due: Vec<&String> =
                keepers.iter().filter(|host| !sent.contains_key(*host)).collect();
            let results =
                join_all(due.iter().map(|host| send(client, host, &index, &definitions))).await;
            for (host, result) in due.into_iter().zip(results) {
                match result {
                    Err(why) if !matches!(why, RequestError::Unsupported(_)) => {
                        debug!(host, %why, "cannot store the VMs' definitions")
                    }
                    _ => drop(sent.insert(host.clone(), (index.clone(), Instant::now()))),
                }
            }
        }
    }

    /// Reads the definitions, and gives the gate the VMs that another site could recover from them.
    async fn list_recoverable(
        &self,
        config: &Config,
    ) -> Result<BTreeMap<VmId, Option<Definition>>, String> {
        let all = self.driver().definitions().await.map_err(reason)?;
        let is_complete = all.iter().all(|(_, definition)| definition.is_some());
        let protected = self.driver().protected();
        let is_recoverable = |it: &&Summary| {
            protected.iter().any(|one| one.vm == it.vm)
                || config.sites().len() > 1 && it.may_be_shared && !it.is_pinned
        };
        let summaries = all.iter().filter_map(|(_, it)| Some(&it.as_ref()?.summary));
        let mut names: BTreeSet<String> =
            summaries.filter(is_recoverable).map(|it| it.name.clone()).collect();
        let gate = self.gate.clone();
        files::blocking(move || {
            // A VM whose definition cannot be read now stays listed.
            names.extend(gate.exposed().into_iter().flatten().filter(|_| !is_complete));
            gate.set_exposed(&names)
        })
        .await?;
        Ok(all.into_iter().filter(|(vm, _)| self.speaks_for(*vm)).collect())
    }
}

async fn send(
    client: &Client,
    host: &str,
    index: &Index,
    definitions: &BTreeMap<VmId, Option<Definition>>,
) -> Result<(), RequestError> {
    let lacking: Vec<VmId> =
        ask(client, host, Request::Index(index.clone()), ANSWER_WITHIN).await?;
    let mut result = Ok(());
    for definition in lacking.iter().filter_map(|vm| definitions.get(vm)?.clone()) {
        // One that is too large for a message must not keep the others back.
        result =
            result.and(ask(client, host, Request::Keep(Box::new(definition)), ANSWER_WITHIN).await);
    }
    result
}

/// The reachable hosts of each other site that rank highest for this host.
fn keepers(config: &Config, reachable: &BTreeSet<String>) -> BTreeSet<String> {
    let mut keepers = BTreeSet::new();
    for site in config.sites().into_iter().filter(|site| *site != config.own_node().site) {
        let hosts =
            config.nodes.iter().filter(|it| it.site == site && reachable.contains(&it.name));
        let mut hosts: Vec<&String> = hosts.map(|it| &it.name).collect();
        hosts.sort_by_cached_key(|host| {
            *blake3::hash(format!("{} {host}", config.name).as_bytes()).as_bytes()
        });
        keepers.extend(hosts.into_iter().take(KEEPERS_PER_SITE).cloned());
    }
    keepers
}
