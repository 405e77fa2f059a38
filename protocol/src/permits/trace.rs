//! The actions that a node has taken, so that a model can check each against the specification.

use alloc::{collections::BTreeSet, vec::Vec};

pub use super::record::{Member, Number, Record};
use crate::ids::NodeId;

/// An action of `rules.rs`, with its parameters.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the specification describes them")]
pub enum Action {
    Found,
    Convert,
    Merge(NodeId, Record),
    Enrol(Member, Number),
    Lend(Member, Number),
    Accept(Number),
    AssumeSeat(Number),
    Leave,
    Evict(Vec<Member>),
    AskSeats(Number),
    AskMembers { id: Number, asked: BTreeSet<NodeId>, excused: BTreeSet<NodeId> },
    Agree(NodeId, Number),
    Regain,
    TakeOver,
    Reserve(Number),
    Offer(Member, Number),
    NoteAcknowledged,
    Commit(Member, Number),
    Take(Number),
    Admit,
    Adopt,
    KeepRunning,
    DropPermit,
    GiveUp,
}

/// An action, and the state after it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Step {
    /// Who took it.
    pub member: Member,
    /// What it was.
    pub action: Action,
    /// The member's record.
    pub record: Record,
    /// Whether it has the permit.
    pub has_permit: bool,
}

impl Step {
    /// Whether the action changes anything that is journalled.
    pub(super) fn is_durable(&self) -> bool {
        !matches!(self.action, Action::AskSeats(_) | Action::AskMembers { .. } | Action::Agree(..))
    }
}

impl Record {
    /// Whether it has a generation that came from a takeover.
    pub fn has_takeover(&self) -> bool {
        self.0.values().any(|it| it.has_taken_over)
    }

    /// The number up to which each member's generations are superseded. A conversion can name one that it lacks.
    pub fn superseded(&self) -> impl Iterator<Item = (Member, Number)> {
        self.0.iter().filter_map(|(member, it)| Some((*member, it.superseded?.0)))
    }

    /// Each member's latest seat, and whether that is open.
    pub fn seats(&self) -> impl Iterator<Item = (Member, Number, bool)> {
        let granted = self.0.iter().filter(|(_, it)| it.seat != Number::default());
        granted.map(|(member, it)| (*member, it.seat, it.is_seated()))
    }

    /// Each member's latest generation, and whether nothing supersedes it.
    pub fn generations(&self) -> impl Iterator<Item = (Member, Number, bool)> {
        self.0
            .iter()
            .filter_map(|(member, it)| Some((*member, it.generation?.number, it.fate().is_none())))
    }
}
