//! What must survive a crash of the daemon: intent, before action.
//!
//! A keyed store. Replaying it in any order leads to the same state, since every key has one value.

pub(crate) mod restart;

use alloc::{string::String, vec::Vec};
use serde::{Deserialize, Serialize};

use crate::{
    amendment::{Amendment, is_amendment},
    due::Due,
    evacuation::Record,
    ids::{EvacuationId, LinkId, MoveId, NodeId, VmId},
    savings::Measured,
    time::Instant,
    vm::{Outcome, Vm},
    wire,
};

/// First byte of every stored key and value. Independent of [`wire::VERSION`].
///
/// The format is the order of the fields and variants of [`Key`], [`Value`] and all that they contain,
/// including the types shared with messages ([`Vm`], [`Record`], [`Outcome`]). A change to any of them
/// needs a new version and a step in `node/src/drivers/journal/format.rs`.
pub const VERSION: u8 = 13;
/// The version before it. [`Key`] and [`Value`] have the same layout in both.
pub(crate) const PREVIOUS: u8 = 12;
/// Second byte of the key of a savings record. In other keys, that byte is the variant of [`Key`].
const SAVINGS: u8 = 0x80;

/// One change of the store.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Change {
    /// The key.
    pub key: Vec<u8>,
    /// The new value; `None` removes it.
    pub value: Option<Vec<u8>>,
}

/// What can be remembered.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Key {
    /// An evacuation.
    Evacuation(EvacuationId),
    /// A move out of here.
    Departure(MoveId),
    /// A move into here.
    Arrival(MoveId),
    /// How a move out of here ended.
    Outcome(EvacuationId, VmId),
    /// What is left here of a VM that runs elsewhere, until the hypervisor has forgotten it.
    Remains(MoveId),
    /// A move whose destination a person has declared dead.
    Stranded(MoveId),
    /// A VM that ran, ended before it had left, and has not run since.
    Ended(VmId),
    /// A VM that runs here while an evacuation empties this host.
    Waits(VmId),
    /// A move out of here that had begun and came to nothing, as long as its destination may have something of it.
    Kept(MoveId),
    /// A VM that an evacuation found to leave and has not moved.
    Due(EvacuationId, VmId),
    /// An evacuation that was seen active.
    Manifest(EvacuationId),
    /// An evacuation, and an earlier one that moved VMs for it.
    Merged(EvacuationId, EvacuationId),
}

/// Its value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Value {
    /// Of [`Key::Evacuation`], and when it was written, by a clock that goes on while the daemon is down.
    Evacuation(Record, Instant),
    /// Of [`Key::Departure`].
    Departure(DepartureRecord),
    /// Of [`Key::Arrival`].
    Arrival(ArrivalRecord),
    /// Of [`Key::Outcome`].
    Outcome(Outcome),
    /// Of [`Key::Remains`].
    Remains,
    /// Of [`Key::Stranded`].
    Stranded(StrandedRecord),
    /// Of [`Key::Ended`].
    Ended,
    /// Of [`Key::Waits`].
    Waits,
    /// Of [`Key::Kept`]: for which evacuation it was.
    Kept(EvacuationId),
    /// Of [`Key::Due`].
    Due(Due),
    /// Of [`Key::Manifest`]: the hosts that it empties of which the VMs that had to leave are known.
    Manifest(Vec<NodeId>),
    /// Of [`Key::Merged`].
    Merged,
}

/// A move out of here that may have begun.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DepartureRecord {
    /// Where it goes.
    pub to: NodeId,
    /// Over which link.
    pub link: LinkId,
    /// For which evacuation.
    pub evacuation: EvacuationId,
    /// The VM.
    pub vm: Vm,
    /// What is decided.
    pub decided: Decided,
    /// Start, in milliseconds after the start of the evacuation.
    pub start_ms: u64,
    /// Attempts so far, this one included.
    pub attempts: u32,
    /// Third hosts that say that they run the VM.
    pub claimed_by: Vec<NodeId>,
    /// Whether the guest is to run at its destination while its memory follows.
    pub post_copy: bool,
    /// Whether it does.
    pub ahead: bool,
}

/// A move whose destination a person has declared dead, so that its commit is kept back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StrandedRecord {
    /// The move, as it was.
    pub departure: DepartureRecord,
    /// Whether the destination has said since that it has nothing of the VM.
    pub gone_there: bool,
}

/// What a source has decided about a move. Never changes once it is not `Open`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Decided {
    /// Nothing yet: the hypervisor knows.
    Open,
    /// The source destroys its paused copy, since the destination has the true one.
    Destroying,
    /// Nothing of the VM can run here any more.
    Gone,
    /// The VM stays here.
    Kept,
}

/// A move into here.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArrivalRecord {
    /// For which evacuation.
    pub evacuation: EvacuationId,
    /// The VM.
    pub vm: Vm,
    /// Whether the source has said that its copy is gone.
    pub committed: bool,
    /// The definition, for a shut-off VM.
    pub definition: Option<String>,
    /// Once it runs here, or rests here as it should.
    pub settled: Option<Stood>,
}

/// How long the guest of a VM that has arrived stood still.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stood {
    /// In milliseconds; `None` if that is not known, or it did not run.
    pub downtime_ms: Option<u64>,
}

/// A record of any kind. New kinds go here, since the public types cannot gain variants.
#[allow(clippy::large_enum_variant, reason = "records are decoded one at a time")]
pub(crate) enum Entry {
    Public(Key, Value),
    /// The savings of a completed migration.
    Savings(EvacuationId, VmId, Measured),
}

impl Entry {
    pub(crate) fn read(key: &[u8], value: &[u8]) -> Result<Self, wire::DecodeError> {
        if key.starts_with(&[VERSION, SAVINGS]) {
            let (_, evacuation, vm): (u8, _, _) = wire::decode_as(VERSION, key)?;
            return Ok(Self::Savings(evacuation, vm, wire::decode_as(VERSION, value)?));
        }
        let version = if key.first() == Some(&PREVIOUS) { PREVIOUS } else { VERSION };
        Ok(Self::Public(wire::decode_as(version, key)?, wire::decode_as(version, value)?))
    }

    /// Its key and value as they are stored.
    pub(crate) fn encode(&self) -> (Vec<u8>, Vec<u8>) {
        match self {
            Self::Public(key, value) => (encode(key), encode(value)),
            Self::Savings(id, vm, measured) => (savings_key(*id, *vm), encode(measured)),
        }
    }
}

fn savings_key(evacuation: EvacuationId, vm: VmId) -> Vec<u8> {
    encode(&(SAVINGS, evacuation, vm))
}

/// The change that stores a migration's savings, or removes them.
pub(crate) fn savings_change(id: EvacuationId, vm: VmId, measured: Option<&Measured>) -> Change {
    Change { key: savings_key(id, vm), value: measured.map(encode) }
}

/// The change that stores `value` under `key`, or removes it.
pub fn change(key: &Key, value: Option<&Value>) -> Change {
    Change { key: encode(key), value: value.map(encode) }
}

/// A key or a value as it is stored.
pub(crate) fn encode<T: Serialize>(part: &T) -> Vec<u8> {
    wire::encode_as(VERSION, part)
}

/// Whether a change writes down what a source has decided of a move, or that one has begun: for [`crate::planted`].
pub(crate) fn is_departure(change: &Change, is_decided: bool) -> bool {
    let value = change.value.as_ref().and_then(|value| wire::decode_as(VERSION, value).ok());
    let of = |record: &DepartureRecord| (record.decided != Decided::Open) == is_decided;
    matches!(value, Some(Value::Departure(record)) if of(&record))
}

/// Checks that a node can read a stored pair, which need not be a [`Key`] and a [`Value`]. Ownership records are
/// left to [`crate::ownership::check_record`].
///
/// # Errors
/// [`wire::DecodeError`] if either is not what it should be.
pub fn check(key: &[u8], value: &[u8]) -> Result<(), wire::DecodeError> {
    if matches!(key.first(), Some(&wire::OWNERSHIP | &wire::PERMITS)) {
        return Ok(());
    }
    if restart::is_restart(key) {
        return restart::Record::read(value).map(drop);
    }
    if is_amendment(key) { Amendment::read(value).map(drop) } else { read(key, value).map(drop) }
}

/// Reads one stored pair, of this version or the previous one. Savings are returned as version 12 stored them:
/// as an outcome without host names.
///
/// # Errors
/// [`wire::DecodeError`] if either is not what it should be.
pub fn read(key: &[u8], value: &[u8]) -> Result<(Key, Value), wire::DecodeError> {
    Entry::read(key, value).map(Into::into)
}
