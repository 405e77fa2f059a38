//! The hosts that this daemon talks to: the members, and former ones until their open migrations end.

use std::collections::{BTreeMap, BTreeSet};

use lifeboat_protocol::{Node, NodeId};

use super::removal::migrates_with;
use crate::{
    config::{Config, NodeConfig},
    drivers::{hypervisor::Endpoint, transport::Peer},
};

pub(in crate::daemon) struct Peers {
    hosts: BTreeMap<NodeId, NodeConfig>,
    /// The hosts in `hosts` that are no members. Each stays only as long as its connection.
    leaving: BTreeSet<NodeId>,
    connected: BTreeSet<NodeId>,
}

impl Peers {
    pub(in crate::daemon) fn new(config: &Config) -> Self {
        Self { hosts: by_id(config), leaving: BTreeSet::new(), connected: BTreeSet::new() }
    }

    pub(in crate::daemon) fn reconfigure(&mut self, config: &Config, node: &Node) {
        let mut before = std::mem::replace(&mut self.hosts, by_id(config));
        before.retain(|id, _| !self.hosts.contains_key(id));
        self.leaving = before.keys().copied().collect();
        self.hosts.append(&mut before);
        self.prune(node);
    }

    pub(in crate::daemon) fn set_connected(&mut self, name: &str, connected: bool) {
        match connected {
            true => self.connected.insert(NodeId::of(name)),
            false => self.connected.remove(&NodeId::of(name)),
        };
    }

    /// Drops the former members that are no longer needed. Returns whether there were any.
    pub(in crate::daemon) fn prune(&mut self, node: &Node) -> bool {
        let is_over = |id: &NodeId| !self.connected.contains(id) || !migrates_with(node, *id);
        let over: Vec<NodeId> = self.leaving.extract_if(.., is_over).collect();
        for id in &over {
            self.hosts.remove(id);
        }
        !over.is_empty()
    }

    pub(in crate::daemon) fn get(&self, id: NodeId) -> Option<&NodeConfig> {
        self.hosts.get(&id)
    }

    /// The carrier refuses the empty endpoint of an unknown host, which fails the migration.
    pub(in crate::daemon) fn endpoint(&self, id: NodeId) -> Endpoint {
        self.get(id).map_or_else(Endpoint::default, |host| Endpoint {
            peer: host.peer.to_string(),
            addresses: host.addresses.clone(),
        })
    }

    pub(in crate::daemon) fn for_transport(&self) -> Vec<Peer> {
        let peer = |host: &NodeConfig| Peer {
            name: host.name.clone(),
            peer_id: host.peer,
            addresses: host.addresses.clone(),
        };
        self.hosts.values().map(peer).collect()
    }
}

fn by_id(config: &Config) -> BTreeMap<NodeId, NodeConfig> {
    config.nodes.iter().map(|node| (NodeId::of(&node.name), node.clone())).collect()
}
