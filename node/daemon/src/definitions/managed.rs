//! What VMs need whose definitions a manager replaces: their policies and their names.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use lifeboat_hypervisor::{
    VmId,
    replicas::{Remembered, Summary},
    retries,
};
use tokio::time::sleep;

use super::Definitions;
use crate::drivers::{
    decider::RECONCILE_EVERY,
    requests::{Client, RequestError},
    standby::{ANSWER_WITHIN, Request, UPKEEP, ask, files},
};

const RECALL_EVERY: Duration = Duration::from_secs(1);
/// A command waits this long for the names on a slow host.
const NAMES_WITHIN: Duration = Duration::from_secs(3);

/// A VM's id, its name, and its manager's name for it.
pub(crate) type Names = (VmId, String, Option<String>);

impl Definitions {
    /// Of the other hosts of a site, or of all: those that are reachable, and those that are not.
    fn others(&self, client: &Client, site: Option<&str>) -> (Vec<String>, Vec<String>) {
        let config = client.config();
        let all = config
            .nodes
            .iter()
            .filter(|it| it.name != config.name && site.is_none_or(|site| it.site == site));
        all.map(|it| it.name.clone()).partition(|it| self.local.is_reachable(it))
    }

    /// Asks the site for the policies of VMs that were defined here without one.
    pub(super) async fn recall_policies(&self, client: &Client) {
        // Until then, the hosts that are up may not count as reachable.
        sleep(UPKEEP).await;
        let (mut news, mut within) = (self.local.decider.news(), RECALL_EVERY);
        loop {
            news.next_within(RECALL_EVERY, within).await;
            let vms = self.local.driver().without_policy();
            within = if vms.is_empty() { RECONCILE_EVERY } else { RECALL_EVERY };
            if vms.is_empty() {
                continue;
            }
            let config = client.config();
            let (mut hosts, lost) = self.others(client, Some(&config.own_node().site));
            hosts.push(config.name.clone());
            let asked = hosts.iter().map(|host| {
                let request = Request::RememberedPolicies { vms: vms.clone(), lost: lost.clone() };
                ask::<Vec<(VmId, Remembered)>>(client, host, request, ANSWER_WITHIN)
            });
            let answers = join_all(asked).await;
            let has_all =
                answers.iter().all(|it| matches!(it, Ok(_) | Err(RequestError::Unsupported(_))));
            let mut known = Vec::from_iter(answers.into_iter().flatten().flatten());
            known.sort_by_key(|(_, it)| it.since_ms);
            let mut latest = BTreeMap::from_iter(known);
            for vm in vms {
                let policy = latest.remove(&vm);
                if (has_all || policy.is_some())
                    && let Err(error) = self.local.driver().adopt_policy(vm, policy).await
                {
                    retries::failed(format!("give VM {vm} its policy back"), error);
                }
            }
        }
    }

    pub(crate) async fn remembered_policies(
        &self,
        vms: Vec<VmId>,
        lost: Vec<String>,
    ) -> Result<Vec<(VmId, Remembered)>, RequestError> {
        let own =
            vms.iter().filter_map(|vm| Some((*vm, self.local.driver().remembered_policy(*vm)?)));
        let (mut all, kept) = (Vec::from_iter(own), Arc::clone(&self.kept));
        let definitions = files::blocking(move || {
            let mut found = Vec::new();
            for host in &lost {
                let stored = kept.listing(host).unwrap_or_default().definitions.into_iter();
                let wanted = stored.filter(|(it, _)| vms.contains(&it.vm));
                found.extend(
                    wanted.filter_map(|(it, age_ms)| Some((kept.fetch(host, it.vm).ok()?, age_ms))),
                );
            }
            Ok(found)
        });
        for (definition, age_ms) in definitions.await? {
            let policy =
                self.local.driver().policy_in(&definition, files::now_ms().saturating_sub(age_ms));
            all.extend(policy.map(|it| (definition.summary.vm, it)));
        }
        Ok(all)
    }

    /// Those of all VMs that a reachable host knows of.
    pub(crate) async fn names(&self, client: &Client) -> Vec<Names> {
        let (mut hosts, lost) = self.others(client, None);
        hosts.push(client.config().name.clone());
        let asked = hosts.iter().map(|host| {
            ask::<Vec<Names>>(client, host, Request::Names { lost: lost.clone() }, NAMES_WITHIN)
        });
        let all = join_all(asked).await.into_iter().flatten().flatten();
        BTreeMap::from_iter(all.map(|it| (it.0, it))).into_values().collect()
    }

    /// Where these hosts have last said that the replica of a VM's volumes is.
    pub(crate) async fn sites_of_replica(
        &self,
        vm: VmId,
        hosts: Vec<String>,
    ) -> Result<Vec<String>, RequestError> {
        let kept = Arc::clone(&self.kept);
        files::blocking(move || {
            let listings = hosts.iter().filter_map(|host| kept.listing(host).ok());
            let all = listings.filter(|it| it.present.contains(&vm)).flat_map(|it| it.definitions);
            Ok(all.filter(|it| it.0.vm == vm).filter_map(|it| it.0.site_of_replica).collect())
        })
        .await
    }

    pub(crate) async fn own_names(&self, lost: Vec<String>) -> Result<Vec<Names>, RequestError> {
        let kept = Arc::clone(&self.kept);
        let of_lost = files::blocking(move || {
            let listings = lost.iter().filter_map(|host| kept.listing(host).ok());
            let present = |it: super::kept::Listing| {
                it.definitions
                    .into_iter()
                    .map(|(summary, _)| summary)
                    .filter(move |one| it.present.contains(&one.vm))
            };
            Ok(Vec::from_iter(
                listings.flat_map(present).map(|it: Summary| (it.vm, it.name, it.manager_name)),
            ))
        });
        Ok(of_lost.await?.into_iter().chain(self.local.driver().manager_names()).collect())
    }
}
