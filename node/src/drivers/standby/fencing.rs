//! Finds out which of this host's VMs were recovered elsewhere, and opens the [gate](crate::gate) for the others.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use lifeboat_hypervisor::{RunState, Vm, VmId};
use lifeboat_protocol::{output::NoticeKind, problem};
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use super::{ANSWER_WITHIN, Request, Service, ask, claims::Claim, files, reason};
use crate::{
    config::Config,
    drivers::requests::{Client, RequestError},
};

const POLL: Duration = Duration::from_secs(1);
/// How long all hosts of the other sites are waited for, before one of each site suffices.
const ALL_AWAITED: Duration = Duration::from_secs(15);
/// How long any is waited for with `boot_without_peers = "start"`.
const ANY_AWAITED: Duration = Duration::from_secs(30);

#[derive(Default)]
struct Knowledge {
    /// Each host's last answer.
    answers: BTreeMap<String, Vec<Claim>>,
    /// The hosts that have answered since they last became reachable.
    current: BTreeSet<String>,
    /// What has been said once.
    told: BTreeSet<String>,
}

impl Service {
    pub(super) async fn fence(self: &Arc<Self>, client: &Client) {
        let (started, mut known) = (Instant::now(), Knowledge::default());
        let mut reachable = self.reachable.subscribe();
        loop {
            self.ask_for_claims(client, &mut known).await;
            let is_quiet = self.fenced.borrow().as_ref().is_some_and(BTreeSet::is_empty)
                && known.answers.values().all(Vec::is_empty)
                && self.reachable.borrow().is_subset(&known.current);
            if !is_quiet
                && let Err(why) = self.apply(&client.config(), &mut known, started.elapsed()).await
            {
                tracing::debug!(why, "cannot look for recovered VMs yet");
                sleep(POLL).await;
            } else if is_quiet && self.gate.wanted().is_empty() {
                // The sender lives as long as `self`.
                let _ = reachable.changed().await;
            } else {
                self.start_held().await;
                let _ = timeout(POLL, reachable.changed()).await;
            }
        }
    }

    async fn ask_for_claims(&self, client: &Client, known: &mut Knowledge) {
        let reachable = self.reachable.borrow().clone();
        known.current.retain(|host| reachable.contains(host));
        let has_claims = |host: &String| known.answers.get(host).is_some_and(|it| !it.is_empty());
        let due =
            reachable.iter().filter(|host| !known.current.contains(*host) || has_claims(host));
        let answers = due.map(|host| {
            let ids = known.answers.get(host).into_iter().flatten().map(|claim| claim.id);
            let request =
                Request::Claims { settled: ids.filter(|id| self.claims.is_settled(*id)).collect() };
            async move { (host, ask::<Vec<Claim>>(client, host, request, ANSWER_WITHIN).await) }
        });
        for (host, answer) in join_all(answers).await {
            let answer = match answer {
                // Such a host takes part in no recovery.
                Err(RequestError::Unsupported(_)) => Ok(Vec::new()),
                answer => answer,
            };
            if let Ok(claims) = answer {
                known.answers.insert(host.clone(), claims);
                known.current.insert(host.clone());
            }
        }
    }

    /// Undefines what was recovered, fences what is being recovered, and clears the host once enough is known.
    async fn apply(
        &self,
        config: &Config,
        known: &mut Knowledge,
        waited: Duration,
    ) -> Result<(), String> {
        let mut open = BTreeMap::<VmId, Vec<Claim>>::new();
        for claim in known.answers.values().flatten().filter(|it| !self.claims.is_settled(it.id)) {
            open.entry(claim.vm).or_default().push(claim.clone());
        }
        let vms = match open.is_empty() {
            true => Vec::new(),
            false => self.hypervisor.vms().await.map_err(reason)?,
        };
        let name = |vm: VmId, claims: &[Claim]| {
            vms.iter()
                .find(|it| it.id == vm)
                .map_or_else(|| claims[0].name.clone(), |it| it.name.clone())
        };
        let mut fenced = BTreeMap::new();
        for (vm, claims) in &open {
            if let Err(problem) =
                self.settle(config, vms.iter().find(|it| it.id == *vm), claims).await
            {
                if known.told.insert(problem.clone()) {
                    self.notify(NoticeKind::Alarm, problem);
                }
                fenced.insert(*vm, name(*vm, claims));
            }
        }

        let gate = self.gate.clone();
        let has_nothing_to_hold =
            files::blocking(move || Ok(gate.exposed().is_ok_and(|it| it.is_empty())));
        let gives_up =
            waited >= ANY_AWAITED && config.replication().is_ok_and(|it| it.starts_without_peers);
        if has_nothing_to_hold.await?
            || gives_up
            || has_heard_enough(config, &known.answers, waited)
        {
            let gate = self.gate.clone();
            files::blocking(move || gate.publish(&BTreeMap::new())).await?;
            self.fenced.send_replace(Some(fenced.into_keys().collect()));
        } else if waited >= ANY_AWAITED && known.told.insert(String::new()) {
            let text = problem!(
                VmHeld,
                "not every other site has answered since this host booted, so VMs that one could have recovered \
                 cannot start; restore the link, or run `lifeboat unfence VM`"
            );
            self.notify(NoticeKind::Alarm, text);
        }
        Ok(())
    }

    /// Deals with all claims about one VM, or says why the VM stays fenced.
    async fn settle(
        &self,
        config: &Config,
        here: Option<&Vm>,
        claims: &[Claim],
    ) -> Result<(), String> {
        let completed = claims.iter().find(|claim| claim.completed);
        let Claim { vm, name, source, target, .. } = completed.unwrap_or(&claims[0]);
        let is_active = here.is_some_and(|vm| vm.state != RunState::ShutOff);
        match completed {
            // An operator has released it, or it has migrated here since.
            _ if is_active && (completed.is_none() || *source != config.name) => {}
            None if here.is_none() => return Ok(()),
            None => {
                return Err(problem!(
                    VmFenced,
                    "the recovery of {name} on {target} has not finished, so it cannot start here; if it is not \
                     there, run `lifeboat unfence` here"
                ));
            }
            Some(_) => match self.driver().retire(*vm).await.map_err(reason) {
                Ok(false) => {}
                Ok(true) => {
                    let saved = config.state_dir.join(format!("definitions/{vm}.xml"));
                    let text = problem!(
                        VmFenced,
                        "{name} was recovered on {target}, and is now undefined here; its disks are kept, and {} \
                         names them",
                        saved.display()
                    );
                    self.notify(NoticeKind::Vm, text);
                }
                Err(why) => {
                    return Err(problem!(
                        VmFenced,
                        "{name} was recovered on {target}, and cannot be undefined here: {why}"
                    ));
                }
            },
        }
        let (store, ids) =
            (Arc::clone(&self.claims), Vec::from_iter(claims.iter().map(|it| it.id)));
        files::blocking(move || store.settle(&ids)).await
    }

    /// Starts the VMs that libvirt was asked to start while they were held, most urgent first.
    async fn start_held(&self) {
        let held = self.gate.wanted();
        let Some(mut vms) =
            async { if held.is_empty() { None } else { self.hypervisor.vms().await.ok() } }.await
        else {
            return;
        };
        vms.sort_by_key(|vm| std::cmp::Reverse(vm.policy.priority));
        for Vm { id, name, .. } in
            vms.iter().filter(|vm| held.contains(&lifeboat_protocol::ids::VmId(vm.id.0)))
        {
            self.gate.forget_wanted(lifeboat_protocol::ids::VmId(id.0));
            match self.driver().start(*id).await.map_err(reason) {
                Ok(()) => self.notify(
                    NoticeKind::Vm,
                    format!("{name} was held after the boot, and has started"),
                ),
                Err(why) => {
                    warn!(vm = name, why, "a held VM did not start");
                    let text = problem!(
                        VmHeld,
                        "{name} was held after the boot, and did not start ({why}); run `virsh start`"
                    );
                    self.notify(NoticeKind::Failed, text);
                }
            }
        }
    }
}

/// A recovery stores its claim on all hosts that it reaches, so one host of each other site normally knows of it.
fn has_heard_enough<T>(config: &Config, answers: &BTreeMap<String, T>, waited: Duration) -> bool {
    let own = &config.own_node().site;
    let mut others = config.nodes.iter().filter(|node| node.site != *own);
    let site_has_answered = |site: &str| {
        config.nodes.iter().any(|it| it.site == site && answers.contains_key(&it.name))
    };
    others.all(|node| {
        answers.contains_key(&node.name) || waited >= ALL_AWAITED && site_has_answered(&node.site)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_other_site_must_answer_and_all_its_hosts_are_awaited_for_a_while() {
        let mut text = "name = 'a1'\n".to_owned();
        for (port, host) in ["a1", "a2", "b1", "b2", "c1"].iter().enumerate() {
            let (site, peer) = (&host[..1], libp2p::PeerId::random());
            text += &format!(
                "[[node]]\nname = '{host}'\nsite = '{site}'\npeer = '{peer}'\naddress = '10.0.0.1:{}'\n",
                port + 1
            );
        }
        let config = Config::parse(std::path::Path::new("x"), &text).unwrap();
        let enough = |hosts: &[&str], seconds| {
            let answers = hosts.iter().map(|host| (host.to_string(), ())).collect();
            has_heard_enough(&config, &answers, Duration::from_secs(seconds))
        };
        assert!(enough(&["b1", "b2", "c1"], 0));
        assert!(!enough(&["b1", "c1"], 14) && enough(&["b1", "c1"], 15));
        assert!(!enough(&["a2", "b1", "b2"], 3600));
    }
}
