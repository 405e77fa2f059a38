//! What each host says about its copy of a VM. Notes inform operators and decide when to act, but never permit a start.
//!
//! The order of fields is the stored format.

use alloc::{collections::BTreeMap, string::String, vec::Vec};

use serde::{Deserialize, Serialize};

use super::record::{Member, Number};
use crate::{
    ids::{Incarnation, NodeId},
    owner_terms::Recovery,
};

/// Recoveries of one VM that a host remembers for reports.
const RECOVERIES_KEPT: usize = 4;

/// Only its host writes it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Note {
    pub(crate) revision: Number,
    /// The journal that the host had when it wrote this.
    pub(crate) journal: Incarnation,
    /// The host's name, which outlasts its membership.
    pub(crate) host: String,
    /// The VM's name there.
    pub(crate) name: String,
    /// Whether the VM is defined there.
    pub(crate) has_copy: bool,
    /// Whether the host could recover the VM.
    pub(crate) is_standby: bool,
    /// Its recovery there has ended before the VM was defined.
    pub(crate) is_abandoned: bool,
    /// The guest was admitted there, and nobody knows whether it has run.
    pub(crate) is_in_doubt: bool,
    /// It was running before its recovery, and has not run since.
    pub(crate) awaits_boot: bool,
    /// The last recoveries onto the host, oldest first.
    pub(crate) recoveries: Vec<Recovery>,
}

impl Note {
    pub(super) fn add(&mut self, recovery: Recovery) {
        self.recoveries.push(recovery);
        self.recoveries.drain(..self.recoveries.len().saturating_sub(RECOVERIES_KEPT));
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Notes(pub(crate) BTreeMap<NodeId, Note>);

impl Notes {
    /// Returns whether they have changed.
    pub(super) fn merge(&mut self, other: &Self) -> bool {
        let mut has_changed = false;
        for (host, note) in &other.0 {
            if self.0.get(host).is_none_or(|known| known.revision < note.revision) {
                self.0.insert(*host, note.clone());
                has_changed = true;
            }
        }
        has_changed
    }

    /// `None` also if its host has lost that journal since.
    pub(super) fn of(&self, member: Member) -> Option<&Note> {
        self.0.get(&member.host).filter(|note| note.journal == member.journal)
    }

    /// Whether a member's host has said that it has another journal now.
    pub(super) fn is_replaced(&self, member: Member) -> bool {
        self.0.get(&member.host).is_some_and(|note| note.journal != member.journal)
    }

    pub(super) fn has_copy(&self, member: Member) -> bool {
        self.of(member).is_some_and(|note| note.has_copy)
    }

    pub(super) fn recoveries(&self) -> impl Iterator<Item = &Recovery> {
        self.0.values().flat_map(|note| &note.recoveries)
    }
}
