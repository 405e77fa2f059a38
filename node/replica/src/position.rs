//! How far the copy of a disk has got. The replica's host stores this, and names it at the start of each round.
//!
//! A *pass* goes through a disk from its start to its end, in one round or in many. The guest writes meanwhile, so each
//! part of the copy is tied to a capture: it differs from the disk only where the guest has written since.
//!
//! Invariants:
//! - a position is stored only after the writes that it stands for are durable;
//! - data from a later capture keeps a position true, because it differs only where the guest has written.

use serde::{Deserialize, Serialize};

/// The random number of a capture. It also names the dirty bitmap that began with it.
pub type Lineage = u64;

/// Data that is gone through between two stored positions. A power cut repeats at most this and the open batches.
const CHECKPOINT_BYTES: u64 = 96 << 20;

/// The state of one disk's copy. The default is a copy that may differ anywhere.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The capture of all that lies beyond the cursor. `None` if that part must be compared in full.
    pub(crate) rest: Option<Lineage>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pass: Option<Pass>,
}

/// An unfinished pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pass {
    /// The capture with which it began, and that of all that lies before the cursor.
    pub(crate) lineage: Lineage,
    pub(crate) cursor: u64,
    /// The data before the cursor that it has gone through.
    pub(crate) done_bytes: u64,
}

impl Position {
    /// A copy that lacks only what was written since one capture.
    pub fn at(lineage: Lineage) -> Self {
        Self { rest: Some(lineage), pass: None }
    }

    /// The captures whose changes the source must go on tracking.
    pub fn lineages(self) -> impl Iterator<Item = Lineage> {
        self.rest.into_iter().chain(self.pass.map(|pass| pass.lineage))
    }

    /// Whether no part of the copy needs a full comparison.
    pub fn is_tracked(self) -> bool {
        self.rest.is_some()
    }

    /// What is left of it for a source that tracks the changes since only these captures.
    pub(crate) fn given(self, known: &[Lineage]) -> Self {
        Self {
            rest: self.rest.filter(|it| known.contains(it)),
            pass: self.pass.filter(|it| known.contains(&it.lineage)),
        }
    }
}

/// Says when the replica's host flushes a copy and stores its position.
#[derive(Debug, Default)]
pub struct Checkpoints {
    unstored_bytes: u64,
}

impl Checkpoints {
    /// So much more data has been gone through. True if a checkpoint is due now.
    pub fn is_due_after(&mut self, bytes: u64) -> bool {
        self.unstored_bytes += bytes;
        let is_due = self.unstored_bytes >= CHECKPOINT_BYTES;
        if is_due {
            self.unstored_bytes = 0;
        }
        is_due
    }
}
