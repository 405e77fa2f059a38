//! What migrations keep off the wire.

use serde::{Deserialize, Serialize};

use crate::{
    ids::VmId,
    vm::{RunState, Vm},
};

/// Untouched memory counts as this fraction of its size. QEMU sends 9 bytes for a page of zeros.
const UNTOUCHED_COSTS_ONE_IN: u64 = 256;

/// Bytes of one migration that did not cross the link. No byte counts twice.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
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

/// What is known of a completed migration besides its outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Measured {
    /// The outcome's start. It tells two migrations of one VM apart.
    pub(crate) start_ms: u64,
    /// The VM's [`content`] when the migration began.
    pub(crate) content: u64,
    /// `None` if no carrier counted them.
    pub(crate) savings: Option<Savings>,
}

/// How far a running migration is. Raw bytes are bytes of the VM's [`content`], and bytes that are sent again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vm::sample;

    #[test]
    fn only_untouched_memory_is_left_out_of_the_content() {
        let vm = Vm { memory: 4096, disk: 1000, ..sample() };
        assert_eq!(content(&vm, None), 5096);
        assert_eq!(content(&vm, Some(9000)), 5096, "QEMU has memory of its own");
        assert_eq!(content(&vm, Some(1024)), 1000 + 1024 + 12);
        assert_eq!(content(&Vm { state: RunState::ShutOff, ..vm }, Some(1024)), 1000);
    }
}
