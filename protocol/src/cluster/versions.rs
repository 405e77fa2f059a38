//! The newest wire version that each host's daemon supports.
//!
//! Invariant: the highest incarnation decides, so a delayed report from before an upgrade or a rollback changes nothing.

use crate::{
    ids::{Incarnation, NodeId},
    sorted::{ByNode, Set},
};

/// The first version with restart migration.
const RESTARTS: u8 = 14;

#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Versions {
    all: ByNode<(Incarnation, u8)>,
    previous: Set<NodeId>,
}

impl Versions {
    pub(super) fn note(&mut self, node: NodeId, incarnation: Incarnation, version: u8) {
        let known = self.all.get_or_insert_with(node, || (incarnation, version));
        *known = (incarnation, version).max(*known);
        if known.1 < RESTARTS {
            self.previous.insert(node);
        } else {
            self.previous.remove(&node);
        }
    }

    /// The hosts with a version before [`RESTARTS`].
    pub(super) fn previous(&self) -> impl Iterator<Item = NodeId> {
        self.previous.iter().copied()
    }

    pub(super) fn of(&self, node: NodeId) -> Option<u8> {
        self.all.get(&node).map(|(_, version)| *version)
    }
}
