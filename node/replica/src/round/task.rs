//! What a round is asked to do, and what it has done.

use std::time::Duration;

/// The order for one round. The default is a round that makes a recovery point, however long that takes.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Task {
    /// Whether it may end without a recovery point.
    pub may_pause: bool,
    /// Whether it only verifies, and needs no recovery point unless it repairs something.
    pub only_verifies: bool,
    /// Whether the guest's file systems are left unfrozen.
    pub skips_freeze: bool,
    /// Whether an operator's verification begins with it.
    pub restarts_verification: bool,
    /// The most data that it verifies.
    pub verify_bytes: u64,
    /// How long it may verify.
    pub verify_within: Duration,
    /// The [`Outcome::backlog_bytes`] of the rounds since the last recovery point, the oldest first.
    pub backlogs: Vec<u64>,
    /// What those rounds have done.
    pub earlier: Totals,
}

impl Task {
    /// A round that makes a recovery point, and with `verify` compares all contents too.
    pub fn complete(verify: bool) -> Self {
        let verify_bytes = if verify { u64::MAX } else { 0 };
        Self {
            restarts_verification: verify,
            verify_bytes,
            verify_within: Duration::MAX,
            ..Self::default()
        }
    }
}

/// The sum of the rounds that lead to one recovery point.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct Totals {
    /// Disk data that differed.
    pub sent_bytes: u64,
    /// The time that they took.
    pub duration_ms: u64,
    /// Whether some disk was compared in full.
    pub compared: bool,
    /// The data that a slice goes through at the pace of the last of them.
    pub(super) slice_bytes: Option<u64>,
}

/// The result of a round that was not interrupted.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Outcome {
    /// Whether the replica equals the capture, and becomes a recovery point.
    pub is_point: bool,
    /// Whether changes are left, so that the next round should follow at once.
    pub is_behind: bool,
    /// With those of the [earlier](Task::earlier) rounds. The caller adds this round's duration.
    pub totals: Totals,
    /// What differed although no write to it was known.
    pub repaired_bytes: u64,
    /// The repaired bytes of an operator's whole verification, if this round has completed one.
    pub verdict: Option<u64>,
    /// All changes that it found, if it could have made a recovery point but they were too many.
    pub backlog_bytes: Option<u64>,
    /// Whether the changes of a tracked disk could not be read, so that its comparison began again.
    pub has_lost_changes: bool,
    /// How long it has held a running guest's disks. The caller sets this.
    pub capture_ms: u64,
    /// One for each disk.
    pub disks: Vec<DiskOutcome>,
}

/// What a round has found out about one disk.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct DiskOutcome {
    /// The offset up to which it is verified.
    pub verified: u64,
    /// Whether that is its end.
    pub is_verified: bool,
    /// After a recovery point: an offset beyond which the disk has no data.
    pub data_end: Option<u64>,
}
