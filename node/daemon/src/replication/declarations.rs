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

use super::Replication;
use crate::drivers::{hypervisor::convert, lock};

/// The shortest time between two reviews of the declarations.
const GAP: Duration = Duration::from_secs(1);
/// A host repeats its list every minute, unless it has chosen other keepers.
const KEEPER_FOR: Duration = Duration::from_secs(180);
/// How long a declaration stands before the replica or the definition is stored.
const PROMISED_FOR: Duration = Duration::from_secs(150);
/// Less than the time for which the source waits for its answer.
const ACKNOWLEDGED_WITHIN: Duration = Duration::from_secs(6);

/// The VMs for which this host is about to store a replica or a definition, each with the time of its declaration.
#[derive(Default)]
pub(super) struct Promised(Mutex<BTreeMap<VmId, Instant>>);

impl Promised {
    pub(super) fn withdraw(&self, vm: VmId) {
        lock(&self.0).remove(&vm);
    }
}

impl Replication {
    /// Declares this host a standby. Returns whether the VM's host `from` owns it, and will ask here after a boot.
    pub(super) async fn stand_by(&self, vm: VmId, from: &str) -> bool {
        let (id, source) = (convert::vm_id(vm), NodeId::of(from));
        if !self.local.decider.read(move |node, _| node.standing_by().contains(&id)).await {
            lock(&self.promised.0).insert(vm, Instant::now());
            self.local.decider.stand_by(vec![(id, true)]).await;
        }
        self.local
            .decider
            .until(ACKNOWLEDGED_WITHIN, move |node, _| node.stands_by_for(id, source))
            .await
    }

    /// Call it before the definition is stored.
    pub(crate) async fn stand_by_if_shared(&self, definition: &Definition, from: &str) {
        if !self.has_foreign_volumes(definition).await
            && self.local.shares_storage(definition).await
        {
            self.stand_by(definition.summary.vm, from).await;
        }
    }

    /// Whether a VM's volumes fail with another site than this host's. No boot there should wait for this host, even if it
    /// can reach them.
    async fn has_foreign_volumes(&self, definition: &Definition) -> bool {
        let Some(site) = definition.summary.site_of_volumes.clone() else { return false };
        let is_foreign = move |node: &Node, _| {
            let directory = node.directory();
            directory.site_of(node.id()).is_some_and(|it| directory.site_name(it) != site)
        };
        self.local.decider.read(is_foreign).await
    }

    pub(super) async fn declare_standby(&self) {
        let mut shared = BTreeMap::<String, (Instant, BTreeSet<VmId>)>::new();
        let mut senders = self.definitions.hosts().await.unwrap_or_default();
        let mut news = self.local.decider.news();
        loop {
            news.next(GAP).await;
            senders.append(&mut self.definitions.take_senders());
            for host in mem::take(&mut senders) {
                let vms = self.shared_with(&host).await;
                shared.insert(host, (Instant::now(), vms));
            }
            shared.retain(|_, (at, _)| at.elapsed() < KEEPER_FOR);
            // The disks that a protected VM leaves here become its replica.
            let protected =
                self.local.driver().protected().into_iter().filter(|it| it.terms.is_some());
            let leaving: Vec<VmId> = protected
                .map(|it| it.vm)
                .filter(|vm| self.local.driver().is_migrating(*vm))
                .collect();
            let Ok(replicas) = self.local.driver().replicas().await else { continue };
            let shared = shared.values().flat_map(|(_, vms)| vms).copied();
            let mut vms: BTreeSet<VmId> = replicas.iter().map(|it| it.vm).chain(shared).collect();
            let (promised, reachable) = (Arc::clone(&self.promised), self.local.reachable());
            let changes = move |node: &Node, _| {
                let promised = &mut *lock(&promised.0);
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
            let changes = self.local.decider.read(changes).await;
            if !changes.is_empty() {
                self.local.decider.stand_by(changes).await;
            }
        }
    }

    /// The VMs of a host whose storage this one has too. An unreadable record allows no recovery.
    async fn shared_with(&self, host: &str) -> BTreeSet<VmId> {
        let mut vms = BTreeSet::new();
        for definition in self.definitions.shareable(host.to_owned()).await.unwrap_or_default() {
            if self.has_foreign_volumes(&definition).await {
                continue;
            }
            let vm = definition.summary.vm;
            let is_shared = match self.local.driver().shares_storage(definition).await {
                Ok(is_shared) => is_shared,
                // The declaration stays as it is while libvirt or the storage does not answer.
                Err(why) => {
                    lifeboat_hypervisor::retries::failed(
                        format!("check whether this host has the storage of VM {vm}"),
                        why,
                    );
                    let id = convert::vm_id(vm);
                    self.local.decider.read(move |node, _| node.standing_by().contains(&id)).await
                }
            };
            vms.extend(is_shared.then_some(vm));
        }
        vms
    }
}
