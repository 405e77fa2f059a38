//! What migrations keep off the wire, and how hosts tell each other.
//!
//! Wire version 13 and journal version 12 have no fields for this. A [`Supplement`] therefore travels and is stored as
//! an [`Outcome`] without host names, under an evacuation id that does not exist. A [`Transfer`] travels in the echoes
//! of a status.
//!
//! Invariant: an older release replicates both unchanged, ignores them, and can still open the journal.

use alloc::{string::String, vec::Vec};

use serde::{Deserialize, Serialize};

use crate::{
    ids::{EvacuationId, NodeId, VmId},
    message::{Echo, packed},
    vm::{Outcome, RunState, Vm},
};

/// The reserved node whose echoes hold the transfers.
const TRANSFERS: NodeId = NodeId(1);
/// Untouched memory counts as this fraction of its size. QEMU sends 9 bytes for a page of zeros.
const UNTOUCHED_COSTS_ONE_IN: u64 = 256;

/// The kinds of [`Supplement`], as stored in [`Outcome::attempts`].
const TOUCHED: u32 = 1;
const MEASURED: u32 = 2;

/// Bytes of one migration that did not cross the link. No byte counts twice.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Savings {
    /// Memory pages and disk ranges that the hypervisor announced as zeros instead of sending them.
    pub zero_bytes: u64,
    /// Blocks that the destination had already, before compression.
    pub deduplicated_bytes: u64,
    /// What compression removed from the rest.
    pub compressed_bytes: u64,
}

impl Savings {
    /// The three savings, in the order of the fields.
    pub fn new(zero_bytes: u64, deduplicated_bytes: u64, compressed_bytes: u64) -> Self {
        Self { zero_bytes, deduplicated_bytes, compressed_bytes }
    }
}

/// What is known of a completed migration besides its [`Outcome`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Measured {
    /// The outcome's start. It tells two migrations of one VM apart.
    pub(crate) start_ms: u64,
    /// The VM's [`content`] when the migration began.
    pub(crate) content: u64,
    /// `None` if no carrier counted them.
    pub(crate) savings: Option<Savings>,
}

/// A fact about a VM that rides among the outcomes of an inventory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Supplement {
    /// An upper bound of the guest's memory that is not zero, in bytes.
    Touched(VmId, u64),
    Measured(EvacuationId, VmId, Measured),
}

/// How far a running migration is. Raw bytes are bytes of the VM's [`content`], and bytes that are sent again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Transfer {
    pub(crate) vm: VmId,
    /// Raw bytes that have been dealt with.
    pub(crate) raw: u64,
    /// Those of them that the hypervisor sent, because they were not zeros.
    pub(crate) sent: u64,
    /// What they took on the wire.
    pub(crate) wire: u64,
    /// Raw bytes that remain.
    pub(crate) left: u64,
    /// Wire bytes per thousand bytes from the hypervisor in the last seconds.
    pub(crate) recent_permille: u64,
}

/// Bytes of a VM that may be other than zero, given the memory that its guest has `touched`, if that is known.
pub(crate) fn content(vm: &Vm, touched: Option<u64>) -> u64 {
    let touched = touched.filter(|_| vm.state != RunState::ShutOff);
    let untouched = touched.map_or(0, |touched| vm.memory.saturating_sub(touched));
    vm.bytes() - (untouched - untouched / UNTOUCHED_COSTS_ONE_IN)
}

impl Supplement {
    /// Its form in inventories and in the journal.
    pub(crate) fn to_outcome(self) -> (EvacuationId, Outcome) {
        let (evacuation, vm, kind, measured) = match self {
            Self::Touched(vm, content) => {
                (EvacuationId(0), vm, TOUCHED, Measured { start_ms: 0, content, savings: None })
            }
            Self::Measured(id, vm, measured) => (EvacuationId(!id.0), vm, MEASURED, measured),
        };
        let savings = measured.savings.unwrap_or_default();
        let outcome = Outcome {
            vm,
            name: String::new(),
            from: String::new(),
            to: String::new(),
            start_ms: measured.start_ms,
            end_ms: measured.content,
            ran: measured.savings.is_some(),
            ended: false,
            downtime_ms: None,
            bytes_needed: savings.zero_bytes,
            bytes_sent: savings.deduplicated_bytes,
            bytes_saved: savings.compressed_bytes,
            attempts: kind,
            dirty_rate: 0,
        };
        (evacuation, outcome)
    }

    /// `None` for a real outcome, and for a kind that a later release has added.
    pub(crate) fn from_outcome(id: EvacuationId, one: &Outcome) -> Option<Self> {
        if !one.from.is_empty() {
            return None;
        }
        let savings = Savings::new(one.bytes_needed, one.bytes_sent, one.bytes_saved);
        let savings = one.ran.then_some(savings);
        let measured = Measured { start_ms: one.start_ms, content: one.end_ms, savings };
        match one.attempts {
            TOUCHED => Some(Self::Touched(one.vm, measured.content)),
            MEASURED => Some(Self::Measured(EvacuationId(!id.0), one.vm, measured)),
            _ => None,
        }
    }
}

impl Transfer {
    pub(crate) fn to_echoes(all: &[Self]) -> Vec<Echo> {
        if all.is_empty() { Vec::new() } else { packed::pack(TRANSFERS, &all) }
    }

    pub(crate) fn from_echoes(echoes: &[Echo]) -> Vec<Self> {
        packed::unpack(TRANSFERS, echoes).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{journal, vm::sample};

    #[test]
    fn only_untouched_memory_is_left_out_of_the_content() {
        let vm = Vm { memory: 4096, disk: 1000, ..sample() };
        assert_eq!(content(&vm, None), 5096);
        assert_eq!(content(&vm, Some(9000)), 5096, "QEMU has memory of its own");
        assert_eq!(content(&vm, Some(1024)), 1000 + 1024 + 12);
        assert_eq!(content(&Vm { state: RunState::ShutOff, ..vm }, Some(1024)), 1000);
    }

    #[test]
    fn the_stored_format_does_not_change() {
        let (id, vm) = (EvacuationId(!7), VmId([1; 16]));
        let measured = Measured { start_ms: 5, content: 6, savings: Some(Savings::new(7, 8, 9)) };
        let uncounted = Measured { savings: None, ..measured };
        for (supplement, under, fields) in [
            (Supplement::Touched(vm, 6), 0, [0, 6, 0, 0, 0, 0, 0, 0, 1, 0]),
            (Supplement::Measured(id, vm, measured), 7, [5, 6, 1, 0, 0, 7, 8, 9, 2, 0]),
            (Supplement::Measured(id, vm, uncounted), 7, [5, 6, 0, 0, 0, 0, 0, 0, 2, 0]),
        ] {
            let (id, outcome) = supplement.to_outcome();
            assert_eq!(id.0, under);
            assert_eq!(journal::encode(&outcome)[17..], [&[0; 3][..], &fields].concat());
            assert_eq!(Supplement::from_outcome(id, &outcome), Some(supplement));
            let real = Outcome { from: "a1".into(), ..outcome };
            assert_eq!(Supplement::from_outcome(id, &real), None);
        }
    }
}
