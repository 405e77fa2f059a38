//! The messages about permits: [`TAG`], a version, then bincode. Journal keys and values begin in the same way.

use alloc::{collections::BTreeSet, vec::Vec};

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    notes::Notes,
    record::{Number, Record},
};
use crate::{
    ids::{Incarnation, MoveId, NodeId, VmId},
    wire::{self, DecodeError, PERMITS as TAG},
};

const VERSION: u8 = 1;
/// A message is closed once its items have reached this size.
const PAGE_BYTES: usize = 16 * 1024;

/// All that hosts tell each other about one VM. It always travels whole.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Shared {
    pub(super) vm: VmId,
    pub(super) record: Record,
    pub(super) notes: Notes,
}

impl Shared {
    pub(super) fn empty(vm: VmId) -> Self {
        Self { vm, record: Record::default(), notes: Notes::default() }
    }
}

/// The author of a message.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Author {
    pub(super) journal: Incarnation,
    /// The hosts that it knows as members, itself included.
    pub(super) members: BTreeSet<NodeId>,
}

/// All but [`Frame::Commit`] are sent only once their content is durable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Frame {
    /// The digest of all records. Answered with `Buckets` if it differs.
    Summary(u64),
    /// The digest of each bucket. Answered with the records of those that differ.
    Buckets(Vec<u64>),
    Records {
        all: Vec<Shared>,
        wants_answer: bool,
    },
    Members {
        author: Author,
        wants_answer: bool,
    },
    Questions(Vec<Question>),
    Answers(Author, Vec<Answer>),
    Request(Author, Request),
    Reply(Author, Reply),
    /// The source has dropped its permit for this seat.
    Commit(VmId, Number),
}

/// One host's part in a poll.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Question {
    pub(super) id: Number,
    /// With the record that the poll began with.
    pub(super) shared: Shared,
    /// `None` after a boot. Otherwise it is a takeover or an eviction, and these hosts are not asked.
    pub(super) excused: Option<BTreeSet<NodeId>>,
    /// The recipient's seat to which the asker has committed the VM.
    pub(super) committed: Option<Number>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Answer {
    pub(super) id: Number,
    pub(super) shared: Shared,
    pub(super) objection: Option<Objection>,
}

/// Why a host does not agree to a poll, or refuses a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum Objection {
    /// It has the permit or the guest.
    Holds,
    Migrating,
    TakingOver,
    /// It reaches this excused host, which has the VM.
    Reaches(NodeId),
    /// Its record has news, or its gate is not closed yet. Asking again helps.
    NotYet,
    /// This host has a seat, and has not acknowledged the requester as a member.
    Unacknowledged(NodeId),
}

/// What a host wants a seat for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum Purpose {
    /// It could recover the VM.
    Standby,
    /// For one takeover.
    Borrow,
    Migration(MoveId),
    /// The guest runs at the destination before the source is gone.
    PostCopy(MoveId),
    /// The source takes back a restarted VM that has not booted.
    Return(MoveId),
    /// Something else starts the stopped VM on another host of its site.
    ColdStart,
    /// Something else migrates the running guest.
    Incoming,
}

impl Purpose {
    pub(super) fn migration(self) -> Option<MoveId> {
        match self {
            Self::Migration(id) | Self::PostCopy(id) | Self::Return(id) => Some(id),
            _ => None,
        }
    }

    /// Whether the guest moves without a commit, so that the destination admits it beforehand.
    pub(super) fn needs_admission(self) -> bool {
        matches!(self, Self::PostCopy(_) | Self::Incoming)
    }
}

/// Asks for a seat. It is repeated while the seat is needed, and then says how far its host is.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) shared: Shared,
    pub(super) seat: Number,
    pub(super) purpose: Purpose,
    /// The host has accepted its seat, and is ready for the commit or the guest.
    pub(super) is_ready: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Reply {
    pub(super) shared: Shared,
    pub(super) seat: Number,
    pub(super) verdict: Verdict,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Verdict {
    Granted,
    /// The same, and no start passes the source's gate. Its guest is stopped, or it has dropped its permit for libvirt.
    Released,
    Refused(Objection),
}

/// Whether a message or a journal key belongs to this component.
pub(crate) fn is_permits(bytes: &[u8]) -> bool {
    bytes.first() == Some(&TAG)
}

pub(crate) fn check_message(bytes: &[u8]) -> Result<(), DecodeError> {
    decode::<Frame>(bytes).map(drop)
}

pub(super) fn encode(value: &impl Serialize) -> Vec<u8> {
    [&[TAG], &wire::encode_as(VERSION, value)[..]].concat()
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let body = bytes.strip_prefix(&[TAG]).ok_or(DecodeError::Version(bytes.first().copied()))?;
    wire::decode_as(VERSION, body)
}

/// Splits items into lists that each fit a message.
pub(super) fn pages<T: Serialize>(
    items: impl IntoIterator<Item = T>,
) -> impl Iterator<Item = Vec<T>> {
    let mut items = items.into_iter().peekable();
    core::iter::from_fn(move || {
        let (mut page, mut bytes) = (Vec::new(), 0);
        while bytes < PAGE_BYTES
            && let Some(item) = items.next()
        {
            bytes += if items.peek().is_some() { encode(&item).len() } else { 0 };
            page.push(item);
        }
        Some(page).filter(|page| !page.is_empty())
    })
}
