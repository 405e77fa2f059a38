//! The VMs of the other hosts, as their inventories list them.

pub(crate) mod duplicates;
pub(crate) mod known;

use alloc::{sync::Arc, vec::Vec};
use core::ops::Deref;

use self::{duplicates::Duplicate, known::KnownInventory};
use crate::{
    cluster::Cluster,
    effects::Effects,
    host::Host,
    ids::{Incarnation, MoveId, NodeId, VmId},
    local::Local,
    membership::Liveness,
    message::frame::InventoryPart,
    restart::Power,
    sorted::Map,
    texts::Rejection,
    time::Instant,
};

/// Most VMs that one part of an inventory may hold.
pub(crate) const INVENTORY_PART: usize = 100;

#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct State {
    hosts: Map<NodeId, KnownInventory>,
    /// The last incarnation of each host, this one included, in which its hypervisor answered.
    listed_in: Map<NodeId, Incarnation>,
    has_changed: bool,
    compared_at: Instant,
    duplicates: Map<VmId, Duplicate>,
}

/// [`State`] with the components that it reads.
pub(crate) struct Inventories<'a, S = &'a State> {
    pub(crate) state: S,
    pub(crate) local: &'a Local,
    pub(crate) host: &'a Host,
    pub(crate) cluster: &'a Cluster,
}

impl<S: Deref<Target = State>> Inventories<'_, S> {
    pub(crate) fn hosts(&self) -> &Map<NodeId, KnownInventory> {
        &self.state.hosts
    }

    pub(crate) fn duplicates(&self) -> &Map<VmId, Duplicate> {
        &self.state.duplicates
    }
}

impl<S: Deref<Target = State>> Inventories<'_, S> {
    /// The stored parts of a host's inventory, if they are of this version.
    pub(crate) fn parts_of_version(
        &self,
        host: NodeId,
        version: (Incarnation, u64),
    ) -> Vec<Arc<InventoryPart>> {
        let known = self
            .state
            .hosts
            .get(&host)
            .filter(|known| (known.incarnation, known.version) == version);
        known.into_iter().flat_map(|known| known.parts.values().cloned()).collect()
    }

    pub(crate) fn power(&self, node: NodeId) -> Power {
        match node == self.local.me {
            true => self.host.power(),
            false => self.state.hosts.get(&node).map(|it| it.power).unwrap_or_default(),
        }
    }

    pub(crate) fn has_changed(&self) -> bool {
        self.state.has_changed
    }

    /// Whether any inventory of a host has arrived.
    pub(crate) fn is_known(&self, node: NodeId) -> bool {
        node == self.local.me || self.state.hosts.contains_key(&node)
    }

    /// Whether a complete inventory from a host's running daemon has arrived.
    pub(crate) fn is_complete(&self, node: NodeId) -> bool {
        let running = self.cluster.observed().peer(node).map(|peer| peer.heartbeat.incarnation);
        node == self.local.me
            || self.state.hosts.get(&node).map(|known| known.complete_in) >= running
    }

    /// Whether a host has restarted and sent no inventory since.
    pub(crate) fn predates_restart(&self, node: NodeId) -> bool {
        let told = self.state.hosts.get(&node).map(|known| known.incarnation);
        let speaks = self.cluster.observed().peer(node).map(|peer| peer.heartbeat.incarnation);
        told < speaks
    }

    /// Whether a host's hypervisor has answered its running daemon.
    pub(crate) fn has_listed(&self, node: NodeId) -> bool {
        let speaks = self.cluster.observed().peer(node).map(|peer| peer.heartbeat.incarnation);
        let life = if node == self.local.me { Some(self.local.incarnation) } else { speaks };
        life.is_some_and(|life| self.state.listed_in.get(&node) == Some(&life))
    }

    /// A host's incarnation, if it is up and its inventory is current.
    pub(crate) fn current_incarnation(&self, now: Instant, node: NodeId) -> Option<Incarnation> {
        if node == self.local.me {
            return self.host.hypervisor_down().is_none().then_some(self.local.incarnation);
        }
        let peer = self.cluster.observed().up_peer(now, node)?;
        let known = self.state.hosts.get(&node)?;
        let speaks = &peer.heartbeat;
        let is_of_now = speaks.host.hypervisor_up && !known.is_overtaken;
        (is_of_now && speaks.incarnation == known.complete_in).then_some(known.complete_in)
    }

    /// Whether a host or its hypervisor does not answer.
    pub(crate) fn is_unavailable(&self, now: Instant, node: NodeId) -> bool {
        match self.cluster.observed().liveness(now, node) {
            Liveness::Dead | Liveness::Left | Liveness::Unseen => true,
            Liveness::Alive | Liveness::Suspected if node == self.local.me => {
                self.host.hypervisor_down().is_some()
            }
            Liveness::Alive | Liveness::Suspected => {
                let peer = self.cluster.observed().peer(node);
                peer.is_some_and(|peer| !peer.heartbeat.host.hypervisor_up)
            }
        }
    }
}

impl Inventories<'_, &mut State> {
    /// Stores one part of a host's inventory, which was true at `as_of`. Returns whether it is current.
    pub(crate) fn store_part(
        &mut self,
        as_of: Instant,
        from: NodeId,
        inventory: &Arc<InventoryPart>,
        fx: &mut Effects,
    ) -> bool {
        if inventory.vms.len() > INVENTORY_PART || inventory.part >= inventory.parts {
            self.local.reject(from, Rejection::InconsistentParts, fx);
            return false;
        }
        // The inventory may date from before its hypervisor stopped answering.
        let is_blind = self
            .cluster
            .observed()
            .peer(from)
            .is_some_and(|peer| !peer.heartbeat.host.hypervisor_up);
        let known = self.state.hosts.entry(from).or_default();
        let newer = (inventory.incarnation, inventory.version);
        if newer < (known.incarnation, known.version) {
            return false;
        }
        if newer > (known.incarnation, known.version) {
            *known = KnownInventory {
                incarnation: inventory.incarnation,
                version: inventory.version,
                parts: Map::new(),
                ..core::mem::take(known)
            };
        }
        let is_new = known.parts.insert(inventory.part, Arc::clone(inventory)).is_none();
        // A status confirms every part again.
        if known.parts.len() == usize::from(inventory.parts) && (is_new || inventory.part == 0) {
            known.complete(as_of);
            known.is_overtaken = is_blind;
            self.state.has_changed = true;
        }
        true
    }

    pub(crate) fn hypervisor_is_down(&mut self, host: NodeId) {
        if let Some(known) = self.state.hosts.get_mut(&host) {
            known.is_overtaken = true;
        }
    }

    pub(crate) fn hypervisor_is_up(&mut self, host: NodeId, incarnation: Incarnation) {
        self.state.listed_in.insert(host, incarnation);
    }

    /// Something has happened that calls for a new comparison.
    pub(crate) fn mark_changed(&mut self) {
        self.state.has_changed = true;
    }

    /// A VM has arrived here, so its source's earlier inventories are out of date.
    pub(crate) fn left_its_source(&mut self, now: Instant, id: MoveId) {
        if let Some(known) = self.state.hosts.get_mut(&id.source) {
            known.running.remove(&id.vm);
            known.departed.insert(id.vm, now);
            self.state.has_changed = true;
        }
    }
}
