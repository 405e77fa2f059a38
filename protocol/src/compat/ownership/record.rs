//! Everything that the cluster knows about where one VM may run.
//!
//! Each host writes only its own [`Entry`], and `superseded` only grows. So records merge in any order, and two hosts
//! that took a VM without knowing of each other both remain its owners. A record always travels whole: whoever learns
//! of a change also learns all that its author knew.
//!
//! The order of fields and variants is the stored format; see [`super::frame`].

use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::String,
    vec::Vec,
};

use serde::{Deserialize, Serialize};

use super::api::{Cause, Recovery};
use crate::ids::{Incarnation, NodeId, VmId};

/// Orders one host's changes, also across the loss of its journal.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub(super) struct Stamp(pub(super) Incarnation, pub(super) u64);

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) entries: BTreeMap<NodeId, Entry>,
    /// For each host: its claims and intents up to this stamp are void, and what becomes of its copy.
    pub(super) superseded: BTreeMap<NodeId, (Stamp, Fate)>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) revision: Stamp,
    /// The host's name, which outlasts its membership.
    pub(super) host: String,
    pub(super) claim: Option<Claim>,
    pub(super) intent: Option<Intent>,
    /// Since when the host could recover the VM.
    pub(super) standby: Option<Stamp>,
    /// The standby hosts that this one asks after a boot, each with its `standby`.
    pub(super) witnesses: BTreeMap<NodeId, Stamp>,
    /// The last recoveries onto this host, oldest first.
    pub(super) recoveries: Vec<Recovery>,
}

/// A host has taken the VM.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Claim {
    pub(super) stamp: Stamp,
    pub(super) epoch: u64,
    pub(super) cause: Cause,
    pub(super) name: String,
    pub(super) holding: Holding,
    /// The hosts that an operator confirmed to be off when it was recovered.
    pub(super) lost: BTreeSet<NodeId>,
    /// It was running before its recovery, and has not run since.
    pub(super) awaits_boot: bool,
}

/// What is left of a claim's copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum Holding {
    Here,
    /// Committed to a migration's destination. The definition may remain.
    Sent,
    /// The daemon saw it leave or be undefined.
    Removed,
    /// It disappeared unobserved, as it does when a host is reinstalled.
    Missing,
    /// It migrated to this host while it was unguarded, so that host would ask nobody after a boot.
    LeftFor(NodeId),
}

/// A host is about to recover the VM. That fences all copies and supersedes none.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Intent {
    pub(super) stamp: Stamp,
    pub(super) lost: BTreeSet<NodeId>,
    pub(super) boots: bool,
    pub(super) recovery: Recovery,
    /// What it will supersede. `None` until all hosts have answered; nothing is defined before that.
    pub(super) replaces: Option<BTreeMap<NodeId, Stamp>>,
}

/// What becomes of a superseded copy, from the mildest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) enum Fate {
    /// A second definition. It takes over if no owner is left.
    Spare,
    /// The VM has moved on with its data. The definition is left alone.
    Moved,
    /// The VM was taken without its host. It is undefined, and its disks are kept.
    Displaced,
    /// An operator chose another instance. It is stopped, and then treated as displaced.
    Rejected,
}

impl Claim {
    /// Whether its host saw the copy go.
    pub(super) fn is_removed(&self) -> bool {
        matches!(self.holding, Holding::Removed | Holding::LeftFor(_))
    }

    /// Whether its host may have something that can boot.
    pub(super) fn has_copy(&self) -> bool {
        matches!(self.holding, Holding::Here | Holding::Sent)
    }
}

impl Record {
    pub(super) fn merge(&mut self, other: &Self) {
        for (host, entry) in &other.entries {
            if self.entries.get(host).is_none_or(|known| known.revision < entry.revision) {
                self.entries.insert(*host, entry.clone());
            }
        }
        for (host, (stamp, fate)) in &other.superseded {
            self.supersede(*host, *stamp, *fate);
        }
    }

    pub(super) fn supersede(&mut self, host: NodeId, stamp: Stamp, fate: Fate) {
        let known = self.superseded.entry(host).or_insert((stamp, fate));
        *known = (*known).max((stamp, fate));
    }

    pub(super) fn fate_at(&self, host: NodeId, stamp: Stamp) -> Option<Fate> {
        self.superseded.get(&host).filter(|(up_to, _)| stamp <= *up_to).map(|(_, fate)| *fate)
    }

    pub(super) fn claims(&self) -> impl Iterator<Item = (NodeId, &Claim)> {
        self.entries.iter().filter_map(|(host, entry)| Some((*host, entry.claim.as_ref()?)))
    }

    /// A host's claim, while it has a copy.
    pub(super) fn copy(&self, host: NodeId) -> Option<&Claim> {
        self.entries.get(&host)?.claim.as_ref().filter(|claim| claim.has_copy())
    }

    /// `None` unless the host has a superseded copy.
    pub(super) fn fate(&self, host: NodeId) -> Option<Fate> {
        self.fate_at(host, self.copy(host)?.stamp)
    }

    pub(super) fn is_displaced(&self, host: NodeId) -> bool {
        self.fate(host) >= Some(Fate::Displaced)
    }

    /// Whether a host's copy may be out of date.
    pub(super) fn is_left_over(&self, host: NodeId) -> bool {
        self.copy(host).is_some() && !self.is_owner(host)
    }

    pub(super) fn has_sent(&self, host: NodeId) -> bool {
        self.copy(host).is_some_and(|claim| claim.holding == Holding::Sent)
    }

    /// The claims that nothing has superseded, with or without a copy.
    pub(super) fn current(&self) -> impl Iterator<Item = (NodeId, &Claim)> {
        self.claims().filter(|(host, claim)| self.fate_at(*host, claim.stamp).is_none())
    }

    /// The hosts that have received the VM unguarded, and whose claims have not spread.
    pub(super) fn unseen_recipients(&self) -> impl Iterator<Item = NodeId> {
        self.current().filter_map(|(_, left)| match left.holding {
            Holding::LeftFor(to) => {
                self.claims().all(|(host, it)| host != to || it.epoch < left.epoch).then_some(to)
            }
            _ => None,
        })
    }

    /// More than one is a conflict.
    pub(super) fn owners(&self) -> impl Iterator<Item = (NodeId, &Claim)> {
        self.current().filter(|(_, claim)| claim.holding == Holding::Here)
    }

    pub(super) fn rivals(&self, of: NodeId) -> impl Iterator<Item = (NodeId, &Claim)> {
        self.owners().filter(move |(host, _)| *host != of)
    }

    pub(super) fn is_owner(&self, host: NodeId) -> bool {
        self.owners().any(|(owner, _)| owner == host)
    }

    /// The recoveries in progress.
    pub(super) fn intents(&self) -> impl Iterator<Item = (NodeId, &Intent)> {
        let all = self.entries.iter().filter_map(|(host, it)| Some((*host, it.intent.as_ref()?)));
        all.filter(|(host, intent)| self.fate_at(*host, intent.stamp).is_none())
    }

    /// The newest current claim or intent of each host but `by`: what a takeover by that host supersedes.
    pub(super) fn replaced_by(&self, by: NodeId) -> BTreeMap<NodeId, Stamp> {
        let claims = self.current().map(|(host, claim)| (host, claim.stamp));
        let mut all = BTreeMap::<NodeId, Stamp>::new();
        for (host, stamp) in claims.chain(self.intents().map(|(host, it)| (host, it.stamp))) {
            all.entry(host).and_modify(|known| *known = stamp.max(*known)).or_insert(stamp);
        }
        all.remove(&by);
        all
    }

    pub(super) fn recoveries(&self) -> impl Iterator<Item = &Recovery> {
        self.entries.values().flat_map(|entry| &entry.recoveries)
    }

    pub(super) fn standbys(&self) -> impl Iterator<Item = (NodeId, Stamp)> {
        self.entries.iter().filter_map(|(host, entry)| Some((*host, entry.standby?)))
    }

    /// Whether `host` has promised to ask `witness` after a boot.
    pub(super) fn asks(&self, host: NodeId, witness: NodeId) -> bool {
        let since = self.entries.get(&witness).and_then(|entry| entry.standby);
        let promised = self.entries.get(&host).and_then(|entry| entry.witnesses.get(&witness));
        since.is_some() && promised == since.as_ref()
    }

    /// The hosts that could start the VM.
    pub(super) fn parties(&self) -> impl Iterator<Item = NodeId> {
        let is_party = |entry: &Entry| {
            let has_copy = entry.claim.as_ref().is_some_and(Claim::has_copy);
            has_copy || entry.intent.is_some() || entry.standby.is_some()
        };
        self.entries.iter().filter(move |(_, entry)| is_party(entry)).map(|(host, _)| *host)
    }

    /// Whether Lifeboat could start the VM without its owner, or has. It never holds or fences any other VM.
    pub(super) fn is_guarded(&self) -> bool {
        let copies = || self.claims().filter(|(_, claim)| claim.has_copy());
        self.standbys().next().is_some()
            || self.intents().next().is_some()
            || copies().any(|(host, _)| self.is_displaced(host))
            || copies().count() > 1 && copies().any(|(_, claim)| claim.cause.is_forced())
            // The source of a `virsh migrate` counts on being asked, until it learns that its witness has the VM.
            || self.owners().any(|(owner, it)| {
                it.cause == Cause::Observed && copies().any(|(host, _)| self.entries[&host].witnesses.contains_key(&owner))
            })
            // A conflict outlasts the move of its recovered instance.
            || self.recoveries().next().is_some() && self.owners().filter(|(_, it)| it.cause != Cause::Found).count() > 1
    }

    pub(super) fn is_in_conflict(&self) -> bool {
        self.owners().count() > 1 && self.is_guarded()
    }

    /// Whether the VM exists nowhere, so that the record can be forgotten.
    pub(super) fn is_tombstone(&self) -> bool {
        self.parties().next().is_none()
    }

    pub(super) fn epoch(&self) -> u64 {
        self.claims().map(|(_, claim)| claim.epoch).max().unwrap_or(0)
    }

    pub(super) fn name(&self, vm: VmId) -> String {
        let newest = self.claims().max_by_key(|(_, claim)| claim.epoch);
        newest.map_or_else(|| alloc::format!("{vm}"), |(_, claim)| claim.name.clone())
    }
}
