//! The members by id, in the forms that the drivers take.

use std::collections::BTreeMap;

use lifeboat_protocol::NodeId;

use crate::{
    config::{Config, NodeConfig},
    drivers::{hypervisor::Endpoint, transport::Peer},
};

/// The protocol may still name a former member, so every lookup can fail.
pub(in crate::daemon) struct Peers(BTreeMap<NodeId, NodeConfig>);

impl Peers {
    pub(in crate::daemon) fn new(config: &Config) -> Self {
        Self(config.nodes.iter().map(|node| (NodeId::of(&node.name), node.clone())).collect())
    }

    pub(in crate::daemon) fn get(&self, id: NodeId) -> Option<&NodeConfig> {
        self.0.get(&id)
    }

    /// The carrier refuses the empty endpoint of a former member, which fails the migration.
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
        self.0.values().map(peer).collect()
    }
}
