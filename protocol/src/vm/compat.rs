//! What the released [`Vm`](super::Vm) carries only as text. The crate's `compat` module would form an import cycle.

use crate::codes::Code;

/// Whether an obstacle is the policy that the VM never migrates.
pub(super) fn is_pin(obstacle: &str) -> bool {
    Code::of(obstacle) == Some(Code::VmPinned)
}
