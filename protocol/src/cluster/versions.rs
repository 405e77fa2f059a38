//! The newest wire version that each host's daemon supports.
//!
//! Invariant: the highest incarnation decides, so a delayed report from before an upgrade or a rollback changes nothing.

use crate::{
    ids::{Incarnation, NodeId},
    sorted::ByNode,
};

#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Versions(ByNode<(Incarnation, u8)>);

impl Versions {
    pub(super) fn note(&mut self, node: NodeId, incarnation: Incarnation, version: u8) {
        let known = self.0.get_or_insert_with(node, || (incarnation, version));
        *known = (incarnation, version).max(*known);
    }

    pub(super) fn of(&self, node: NodeId) -> Option<u8> {
        self.0.get(&node).map(|(_, version)| *version)
    }
}
