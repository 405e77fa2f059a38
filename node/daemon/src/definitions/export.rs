//! Keeps the definitions of this host's VMs on other hosts.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::future::join_all;
use lifeboat_hypervisor::{VmId, replicas::Definition, retries};
use tokio::time::Instant;

use super::Definitions;
use crate::{
    config::Config,
    drivers::{
        decider::RECONCILE_EVERY,
        hypervisor::convert,
        requests::{Client, RequestError},
        standby::{ANSWER_WITHIN, Request, ask},
    },
};

/// The shortest time between two looks at the definitions, and that until a failure is retried.
const GAP: Duration = Duration::from_secs(2);
/// An unchanged list is repeated, so that a recovery can tell which keeper is current.
const REPEAT: Duration = Duration::from_secs(60);
const KEEPERS_PER_SITE: usize = 2;

type Index = BTreeMap<VmId, Option<String>>;

impl Definitions {
    pub(super) async fn export(&self, client: &Client) {
        let (mut sent, mut news, mut is_stored) =
            (BTreeMap::new(), self.local.decider.news(), false);
        loop {
            news.next_within(GAP, if is_stored { RECONCILE_EVERY } else { GAP }).await;
            is_stored = self.store_definitions(client, &mut sent).await;
        }
    }

    /// `sent` has what each keeper has got, and when. Returns whether all keepers have all definitions.
    pub(crate) async fn store_definitions(
        &self,
        client: &Client,
        sent: &mut BTreeMap<String, (Index, Instant)>,
    ) -> bool {
        let keepers = keepers(&client.config(), &self.local.reachable());
        let definitions = match self.definitions().await {
            Ok(definitions) => definitions,
            Err(why) => {
                retries::failed("read the definitions that other hosts keep for a recovery", why);
                return false;
            }
        };
        let digest = |it: &Option<Definition>| it.as_ref().map(|it| it.summary.digest.clone());
        let index: Index = definitions.iter().map(|(vm, it)| (*vm, digest(it))).collect();
        sent.retain(|host, (known, at)| {
            keepers.contains(host) && *known == index && at.elapsed() < REPEAT
        });
        let due: Vec<&String> = keepers.iter().filter(|host| !sent.contains_key(*host)).collect();
        let results =
            join_all(due.iter().map(|host| send(client, host, &index, &definitions))).await;
        for (host, result) in due.into_iter().zip(results) {
            match result {
                Err(why) if !matches!(why, RequestError::Unsupported(_)) => {
                    retries::failed(format!("store the VMs' definitions on {host}"), why)
                }
                _ => drop(sent.insert(host.clone(), (index.clone(), Instant::now()))),
            }
        }
        sent.len() == keepers.len() && index.values().all(Option::is_some)
    }

    /// A copy that may be out of date is listed without its definition.
    async fn definitions(&self) -> Result<BTreeMap<VmId, Option<Definition>>, RequestError> {
        let all = self.local.driver().definitions().await?;
        let vms: Vec<VmId> = all.iter().map(|(vm, _)| *vm).collect();
        let known = self.local.decider.read(move |node, now| {
            node.fences(now)?;
            let unsure = vms.into_iter().filter(|vm| !node.has_current_copy(convert::vm_id(*vm)));
            let name = |vm| node.owner_view(convert::vm_id(vm)).map(|view| view.name);
            let others = node.directory().nodes().filter(|(host, _)| *host != node.id());
            let tracking: BTreeSet<Option<bool>> =
                others.map(|(host, _)| node.tracks_owners(host)).collect();
            Some((unsure.map(|vm| (vm, name(vm))).collect::<BTreeMap<_, _>>(), tracking))
        });
        let (unsure, tracking) =
            known.await.ok_or_else(|| RequestError::failed("their owners are not known"))?;
        // A host that has not been heard may still run a release that recovers VMs without a record.
        let are_all_recorded = tracking == [Some(true)].into();
        // An exposed VM may have no record yet, and must stay on the list until it has one.
        let names = all.iter().filter_map(|(vm, definition)| {
            let recorded = unsure.get(vm)?.clone();
            Some(definition.as_ref().map(|it| it.summary.name.clone()).or(recorded))
        });
        if let Some(names) = names.collect::<Option<BTreeSet<String>>>() {
            // After a failure they stay exposed.
            if let Err(error) =
                self.exposed.narrow(&self.local.decider, names, are_all_recorded).await
            {
                retries::failed("update the list of VMs that are held after a boot", error);
            }
        }
        // A recovery has to boot a VM that was down only for a restart.
        let down = self
            .local
            .decider
            .read(|node, _| BTreeSet::from_iter(node.interrupted_vms().map(convert::hypervisor_id)))
            .await;
        Ok(all
            .into_iter()
            .map(|(vm, it)| (vm, it.filter(|_| !unsure.contains_key(&vm) && !down.contains(&vm))))
            .collect())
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

/// The reachable hosts of each site that rank highest for this host. A cluster of one site has none.
fn keepers(config: &Config, reachable: &BTreeSet<String>) -> BTreeSet<String> {
    let mut keepers = BTreeSet::new();
    for site in config.sites().into_iter().filter(|_| config.sites().len() > 1) {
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
