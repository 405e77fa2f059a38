//! The encoding of ownership messages and journal records: [`TAG`], a version, then bincode.

use alloc::{collections::BTreeSet, vec::Vec};

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::record::{Record, Stamp};
use crate::{
    ids::{NodeId, VmId},
    wire::{self, DecodeError, OWNERSHIP as TAG},
};

const VERSION: u8 = 1;
/// The version of journal values. Version 1 lacks [`Stored::informed`].
const STORED_VERSION: u8 = 2;
/// A message is closed once its items have reached this size.
const PAGE_BYTES: usize = 16 * 1024;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Frame {
    /// The digest of all records. Answered with `Buckets` if it differs.
    Summary(u64),
    /// The digest of each bucket. Answered with the records of those that differ.
    Buckets(Vec<u64>),
    Records(Vec<(VmId, Record)>),
    Questions(Vec<Question>),
    Answers(Vec<Answer>),
}

/// Asks a host to store a record, and to say what it has of the VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Question {
    pub(super) id: Stamp,
    pub(super) vm: VmId,
    pub(super) record: Record,
}

/// Sent once the merged record is durable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Answer {
    pub(super) id: Stamp,
    pub(super) vm: VmId,
    pub(super) record: Record,
    pub(super) presence: Presence,
}

/// What the answering host has of a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum Presence {
    /// Nothing, or a definition.
    Inactive,
    /// The same, but it reaches this owner.
    Reaches(NodeId),
    Migrating,
    Active,
}

/// A journal value: the record, and what only this host needs to know.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Stored {
    pub(super) record: Record,
    /// The boot in which this host learnt that nobody had taken the VM while it was off.
    pub(super) confirmed_in: Option<u64>,
    /// Hosts that left the cluster while that was known. They are not awaited.
    pub(super) dismissed: BTreeSet<NodeId>,
    /// Standbys that have stored that this host has a copy.
    pub(super) informed: BTreeSet<NodeId>,
}

impl Stored {
    pub(super) fn encode(&self) -> Vec<u8> {
        [&[TAG], &wire::encode_as(STORED_VERSION, self)[..]].concat()
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        if let [TAG, body @ ..] = bytes
            && body.first() == Some(&STORED_VERSION)
        {
            return wire::decode_as(STORED_VERSION, body);
        }
        let (record, confirmed_in, dismissed) = decode(bytes)?;
        Ok(Self { record, confirmed_in, dismissed, informed: BTreeSet::new() })
    }
}

/// Whether a message or a journal key belongs to this component.
pub(crate) fn is_ownership(bytes: &[u8]) -> bool {
    bytes.first() == Some(&TAG)
}

/// Checks that a node can read a pair of its journal, if that is an ownership record.
///
/// # Errors
/// [`DecodeError`] if it is damaged, or of a newer release.
pub(crate) fn check_record(key: &[u8], value: &[u8]) -> Result<(), DecodeError> {
    match is_ownership(key) {
        true => decode::<VmId>(key).and_then(|_| Stored::decode(value)).map(drop),
        false => Ok(()),
    }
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
    let mut items = items.into_iter();
    core::iter::from_fn(move || {
        let (mut page, mut bytes) = (Vec::new(), 0);
        while bytes < PAGE_BYTES
            && let Some(item) = items.next()
        {
            bytes += encode(&item).len();
            page.push(item);
        }
        Some(page).filter(|page| !page.is_empty())
    })
}
