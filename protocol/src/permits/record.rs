//! The seats and generations of one VM, as far as one host knows them.
//!
//! The specification's record is a growing set of events. This one keeps only each member's latest seat and latest
//! generation, which stand for all its earlier ones. Every field only grows, so records merge in any order.
//!
//! The order of fields and variants is the stored format.

use alloc::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    ids::{Incarnation, MoveId, NodeId},
    owner_terms::Cause,
};

/// A host with one journal. A host that has lost its journal is another member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Member {
    /// The host.
    pub host: NodeId,
    /// The incarnation that began the journal, or 0 for one that a release without permits began.
    pub journal: Incarnation,
}

/// Names one of a member's seats, generations or polls. The member chooses it, above all its earlier ones.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Number(pub(crate) Incarnation, pub(crate) u64);

/// One state of the VM's disks, which begins when a member receives or takes the VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Generation {
    pub(crate) number: Number,
    /// For operators: one above the highest that its member knew.
    pub(crate) epoch: u64,
    /// `None` if the guest was only admitted, and may never have run there.
    pub(crate) cause: Option<Cause>,
    /// The migration of Lifeboat that brought it.
    pub(crate) migration: Option<MoveId>,
}

/// What becomes of the copy of a superseded generation, from the mildest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) enum Fate {
    /// A migration of Lifeboat took all its data along, and cleans up.
    Sent,
    /// An administrator or a manager has moved the VM. The definition is left alone.
    Moved,
    /// The VM was taken without its host. It is undefined, and its disks are kept.
    Displaced,
    /// An operator chose another instance. It is stopped, and then treated as displaced.
    Rejected,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// The latest seat that the member was granted.
    pub(crate) seat: Number,
    /// Its seats up to this one are closed.
    pub(crate) closed: Number,
    pub(crate) generation: Option<Generation>,
    /// Its generations up to this one are superseded.
    pub(crate) superseded: Option<(Number, Fate)>,
    /// Whether any of its generations came from a takeover, which may have missed a seat.
    pub(crate) has_taken_over: bool,
}

impl Entry {
    pub(super) fn is_seated(&self) -> bool {
        self.seat > self.closed
    }

    pub(super) fn number(&self) -> Number {
        self.generation.map(|it| it.number).unwrap_or_default()
    }

    /// `None` unless the member has a generation, and that is superseded.
    pub(super) fn fate(&self) -> Option<Fate> {
        let (up_to, fate) = self.superseded?;
        (self.generation?.number <= up_to).then_some(fate)
    }
}

/// What one host knows of a VM's seats and generations.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Record(pub(crate) BTreeMap<Member, Entry>);

impl Record {
    pub(super) fn entry(&self, member: Member) -> Entry {
        self.0.get(&member).copied().unwrap_or_default()
    }

    /// Returns whether it has changed.
    pub(super) fn merge(&mut self, other: &Self) -> bool {
        let mut has_changed = false;
        for (member, theirs) in &other.0 {
            let own = self.entry(*member);
            let merged = Entry {
                seat: own.seat.max(theirs.seat),
                closed: own.closed.max(theirs.closed),
                generation: if theirs.number() > own.number() { theirs } else { &own }.generation,
                superseded: own.superseded.max(theirs.superseded),
                has_taken_over: own.has_taken_over || theirs.has_taken_over,
            };
            if merged != own {
                has_changed = true;
                self.0.insert(*member, merged);
            }
        }
        has_changed
    }

    /// Whether it has a seat or a generation that `other` lacks.
    pub(super) fn has_news_for(&self, other: &Self) -> bool {
        self.0.iter().any(|(member, own)| {
            let theirs = other.entry(*member);
            own.seat > theirs.seat || own.number() > theirs.number()
        })
    }

    /// Whether the VM needs a permit to start. Any other VM starts wherever it is defined.
    pub(super) fn has_generation(&self) -> bool {
        self.0.values().any(|it| it.generation.is_some())
    }

    /// The members with an open seat: those that could take the VM.
    pub(super) fn seated(&self) -> impl Iterator<Item = Member> {
        self.0.iter().filter(|(_, it)| it.is_seated()).map(|(member, _)| *member)
    }

    /// The generations that nothing has superseded. More than one need an operator.
    pub(super) fn newest(&self) -> impl Iterator<Item = (Member, Generation)> {
        let current = self.0.iter().filter(|(_, it)| it.fate().is_none());
        current.filter_map(|(member, it)| Some((*member, it.generation?)))
    }

    pub(super) fn is_newest(&self, member: Member) -> bool {
        self.newest().any(|(it, _)| it == member)
    }

    pub(super) fn sole_newest(&self) -> Option<Member> {
        let mut all = self.newest().map(|(member, _)| member);
        all.next().filter(|_| all.next().is_none())
    }

    /// Whether `to` last got the VM from another host, and a takeover may lie between that and this migration.
    pub(super) fn has_bypassed(&self, id: MoveId, to: NodeId) -> bool {
        let latest = |host: NodeId| {
            let entries = self.0.iter().filter(|(member, _)| member.host == host);
            entries.filter_map(|(_, it)| it.generation).max_by_key(|it| it.epoch)
        };
        let Some((sent, there)) = latest(id.source).zip(latest(to)) else { return false };
        let is_later = |it: Generation| it.epoch > sent.epoch;
        is_later(there)
            && there.migration != Some(id)
            && there.cause.is_some_and(|it| !it.is_forced())
            && self.0.iter().any(|(member, it)| {
                member.host != to && it.has_taken_over && it.generation.is_some_and(is_later)
            })
    }

    pub(super) fn epoch(&self) -> u64 {
        self.0.values().filter_map(|it| Some(it.generation?.epoch)).max().unwrap_or(0)
    }
}
