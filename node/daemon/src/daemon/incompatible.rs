//! The hosts that run, but share no wire version with this one. They answer no poll, yet they are not lost.

use std::collections::BTreeMap;

use lifeboat_protocol::{Node, NodeId};

use super::Daemon;
use crate::drivers::{
    clock,
    transport::{OLDEST_VERSION, REPORTED_FOR, Transport},
};

/// Each with its newest version. A host that understands both ends passes their statuses on.
pub(super) fn hosts(node: &Node, transport: &Transport) -> BTreeMap<String, u8> {
    let now = clock::now();
    let relayed = node.directory().nodes().filter_map(|(id, host)| {
        let version = node.wire_version(id).filter(|it| *it < OLDEST_VERSION)?;
        (node.data_age(now, id)? <= REPORTED_FOR).then(|| (host.name.clone(), version))
    });
    relayed.chain(transport.incompatible_peers()).collect()
}

impl Daemon {
    pub(super) fn report_incompatible_hosts(&mut self) {
        let hosts =
            hosts(&self.node, &self.transport).keys().map(|name| NodeId::of(name)).collect();
        if self.calls.facts().is_some_and(|facts| facts.incompatible != hosts) {
            self.calls.change_facts(&mut self.node, |facts| facts.incompatible = hosts);
        }
    }
}
