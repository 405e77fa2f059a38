//! Tells the protocol which VMs this host could recover, so that their hosts hold those and no others.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::{Arc, Mutex},
    time::Duration,
};

use lifeboat_hypervisor::{VmId, replicas::Definition};
use lifeboat_protocol::{Node, NodeId};
use tokio::time::Instant;

use super::{Service, files, lock};
use crate::drivers::hypervisor::convert;

/// The shortest time between two reviews of the declarations.
const GAP: Duration = Duration::from_secs(1);
/// A host repeats its list every minute, unless it has chosen other keepers.
const KEEPER_FOR: Duration = Duration::from_secs(180);
/// How long a declaration stands before the replica or the definition is stored.
const PROMISED_FOR: Duration = Duration::from_secs(150);
/// Less than the time for which the source waits for its answer.
const ACKNOWLEDGED_WITHIN: Duration = Duration::from_secs(6);

#[derive(Default)]
pub(super) struct Witness(Mutex<News>);

#[derive(Default)]
struct News {
    promised: BTreeMap<VmId, Instant>,
    /// The hosts whose definitions have arrived and were not looked at.
    sent: BTreeSet<String>,
}

impl Witness {
    pub(super) fn withdraw(&self, vm: VmId) {
        lock(&self.0).promised.remove(&vm);
    }

    pub(super) fn note_sent(&self, host: &str) {
        lock(&self.0).sent.insert(host.to_owned());
    }
}

impl Service {
    /// Declares this host a standby. Returns whether the VM's host `from` owns it, and will ask here after a boot.
    pub(super) async fn stand_by(&self, vm: VmId, from: &str) -> bool {
        let (id, source) = (convert::vm_id(vm), NodeId::of(from));
        if !self.decider.read(move |node, _| node.standing_by().contains(&id)).await {
            lock(&self.witness.0).promised.insert(vm, Instant::now());
            self.decider.stand_by(vec![(id, true)]).await;
        }
        self.decider.until(ACKNOWLEDGED_WITHIN, move |node, _| node.stands_by_for(id, source)).await
    }

    pub(super) async fn shares_storage(&self, definition: &Definition) -> bool {
        definition.summary.may_be_shared
            && self.driver().shares_storage(definition.clone()).await.unwrap_or(false)
    }

    /// Whether a VM's volumes fail with another site than this host's. No boot there should wait for this host, even if it
    /// can reach them.
    pub(super) async fn has_foreign_volumes(&self, definition: &Definition) -> bool {
        let Some(site) = definition.summary.site_of_volumes.clone() else { return false };
        let is_foreign = move |node: &Node, _| {
            let directory = node.directory();
            directory.site_of(node.id()).is_some_and(|it| directory.site_name(it) != site)
        };
        self.decider.read(is_foreign).await
    }

    pub(super) async fn declare_standby(&self) {
        let mut shared = BTreeMap::<String, (Instant, BTreeSet<VmId>)>::new();
        let kept = Arc::clone(&self.kept);
        let hosts = files::blocking(move || kept.hosts()).await.unwrap_or_default();
        lock(&self.witness.0).sent.extend(hosts);
        let mut news = self.decider.news();
        loop {
            news.next(GAP).await;
            let sent = mem::take(&mut lock(&self.witness.0).sent);
            for host in sent {
                let vms = self.shared_with(&host).await;
                shared.insert(host, (Instant::now(), vms));
            }
            shared.retain(|_, (at, _)| at.elapsed() < KEEPER_FOR);
            // The disks that a protected VM leaves here become its replica.
            let protected = self.driver().protected().into_iter().filter(|it| it.terms.is_some());
            let leaving: Vec<VmId> =
                protected.map(|it| it.vm).filter(|vm| self.driver().is_migrating(*vm)).collect();
            let Ok(replicas) = self.driver().replicas().await else { continue };
            let shared = shared.values().flat_map(|(_, vms)| vms).copied();
            let mut vms: BTreeSet<VmId> = replicas.iter().map(|it| it.vm).chain(shared).collect();
            let (witness, reachable) = (Arc::clone(&self.witness), self.reachable.borrow().clone());
            let changes = move |node: &Node, _| {
                let promised = &mut lock(&witness.0).promised;
                promised.retain(|vm, at| !vms.contains(vm) && at.elapsed() < PROMISED_FOR);
                let me = node.directory().name(node.id());
                let owners = |vm| {
                    node.owner_view(vm)
                        .into_iter()
                        .flat_map(|view| view.owners)
                        .map(|(host, _)| host)
                };
                vms.extend(promised.keys());
                vms.retain(|vm| owners(convert::vm_id(*vm)).all(|host| host != me));
                let mut wanted: BTreeSet<_> =
                    vms.into_iter().chain(leaving).map(convert::vm_id).collect();
                let declared = node.standing_by();
                // A lost owner could not acknowledge a new declaration.
                wanted.extend(
                    declared
                        .iter()
                        .filter(|vm| owners(**vm).any(|it| it != me && !reachable.contains(&it))),
                );
                let changed = wanted.symmetric_difference(&declared);
                Vec::from_iter(changed.map(|vm| (*vm, wanted.contains(vm))))
            };
            let changes = self.decider.read(changes).await;
            if !changes.is_empty() {
                self.decider.stand_by(changes).await;
            }
        }
    }

    /// The VMs of a host whose storage this one has too. An unreadable record allows no recovery.
    async fn shared_with(&self, host: &str) -> BTreeSet<VmId> {
        let (kept, host) = (Arc::clone(&self.kept), host.to_owned());
        let definitions = files::blocking(move || {
            let listing = kept.listing(&host)?;
            let summaries = listing.definitions.iter().map(|(summary, _)| summary);
            let candidates =
                summaries.filter(|it| it.may_be_shared && listing.present.contains(&it.vm));
            Ok(candidates.filter_map(|it| kept.fetch(&host, it.vm).ok()).collect::<Vec<_>>())
        });
        let mut vms = BTreeSet::new();
        for definition in definitions.await.unwrap_or_default() {
            if self.has_foreign_volumes(&definition).await {
                continue;
            }
            let vm = definition.summary.vm;
            let is_shared = match self.driver().shares_storage(definition).await {
                Ok(is_shared) => is_shared,
                // The declaration stays as it is while libvirt or the storage does not answer.
                Err(why) => {
                    lifeboat_hypervisor::retries::failed(
                        format!("check whether this host has the storage of VM {vm}"),
                        why,
                    );
                    let id = convert::vm_id(vm);
                    self.decider.read(move |node, _| node.standing_by().contains(&id)).await
                }
            };
            vms.extend(is_shared.then_some(vm));
        }
        vms
    }
}
