//! The source's durable record of a replica's comparison with its disks, which goes on over many rounds.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::round::Outcome;

/// The time from the end of one verification to the start of the next.
const EVERY_MS: u64 = 7 * 24 * 3_600_000;

/// The default is a replica that has never been verified.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Verification {
    /// Unix time at which the last one ended.
    completed_at_ms: Option<u64>,
    /// Whether an operator waits for the present one.
    is_requested: bool,
    /// How far that has got, by the name of each disk.
    cursors: BTreeMap<String, u64>,
    repaired_bytes: u64,
}

impl Verification {
    /// Begins a new one for an operator.
    pub fn restart(&mut self) {
        *self =
            Self { completed_at_ms: self.completed_at_ms, is_requested: true, ..Self::default() }
    }

    /// Whether an operator waits for it.
    pub fn is_requested(&self) -> bool {
        self.is_requested
    }

    /// Whether one is under way or should begin. A result from the future counts as none.
    pub fn is_due(&self, now_ms: u64) -> bool {
        self.is_requested
            || !self.cursors.is_empty()
            || self.age_ms(now_ms).is_none_or(|age| age >= EVERY_MS)
    }

    /// The time since the last one ended.
    pub fn age_ms(&self, now_ms: u64) -> Option<u64> {
        now_ms.checked_sub(self.completed_at_ms?)
    }

    /// The offset at which it continues on a disk.
    pub fn cursor(&self, disk: &str) -> u64 {
        self.cursors.get(disk).copied().unwrap_or(0)
    }

    /// Takes in a round that the replica's host has confirmed, and sets its [`Outcome::verdict`]. `names` are those of
    /// its disks.
    pub fn note<'a>(
        &mut self,
        now_ms: u64,
        names: impl Iterator<Item = &'a str>,
        outcome: &mut Outcome,
    ) {
        self.repaired_bytes += outcome.repaired_bytes;
        if outcome.disks.iter().all(|it| it.is_verified) {
            outcome.verdict = self.is_requested.then_some(self.repaired_bytes);
            outcome.totals.compared |= self.is_requested;
            *self = Self { completed_at_ms: Some(now_ms), ..Self::default() };
        } else if self.is_due(now_ms) {
            let begun = names.zip(&outcome.disks).filter(|(_, it)| it.verified > 0);
            self.cursors = begun.map(|(name, it)| (name.to_owned(), it.verified)).collect();
        }
    }
}
