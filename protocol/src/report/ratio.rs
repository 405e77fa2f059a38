//! Estimates how many wire bytes a raw byte will take, from the migrations of an evacuation so far.
//!
//! The estimate moves from 1 to the observed ratio in proportion to the evidence, as in limited-fluctuation
//! credibility.
//!
//! Invariants:
//! - the estimate never exceeds 1, and without evidence it is 1;
//! - one migration alone at most halves the estimate for other VMs;
//! - a migration that saves less than the others, overall or lately, is believed at once.

use crate::{savings::Transfer, units::scaled};

/// Ratios are in millionths.
const ONE: u64 = 1_000_000;
/// Evidence is complete with this many migrations of the size of the largest that remains.
const SAMPLES: u64 = 2;
/// It must also cover this fraction of all that remains.
const COVERS_ONE_IN: u64 = 10;

/// What one migration has taken so far.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    pub(super) raw: u64,
    pub(super) wire: u64,
}

/// Wire bytes per raw byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ratio(u64);

impl Ratio {
    /// The ratio for VMs that have not started. `left` has the raw bytes that remain of each VM.
    pub(super) fn learn(samples: &[Sample], left: impl Iterator<Item = u64> + Clone) -> Self {
        let (all, largest) = (sum(left.clone()), left.max().unwrap_or(0));
        let needed = largest.saturating_mul(SAMPLES).max(all / COVERS_ONE_IN);
        // A large migration counts like one of the largest size that remains.
        let weight = |one: &Sample| one.raw.min(needed / SAMPLES);
        let raw = sum(samples.iter().map(weight));
        let wire = sum(samples.iter().map(|one| Self::of(one.wire, one.raw).apply(weight(one))));
        Self(ONE).towards(Self::of(wire, raw), raw, needed)
    }

    /// The ratio for the rest of a running migration, if `self` is that of the evacuation.
    pub(super) fn for_rest_of(self, transfer: &Transfer) -> Self {
        let recent = Self::of(transfer.recent_permille, 1000);
        let own = Self::of(transfer.wire, transfer.raw).max(recent);
        self.towards(own, transfer.raw, transfer.left).max(own)
    }

    /// The wire bytes for so many raw bytes.
    pub(super) fn apply(self, raw: u64) -> u64 {
        scaled(raw, self.0, ONE)
    }

    fn of(wire: u64, raw: u64) -> Self {
        Self(if wire < raw { scaled(wire, ONE, raw) } else { ONE })
    }

    /// Moves down to `observed`, all the way if the `evidence` is as much as `needed`.
    fn towards(self, observed: Self, evidence: u64, needed: u64) -> Self {
        Self(self.0 - scaled(self.0.saturating_sub(observed.0), evidence.min(needed), needed))
    }
}

fn sum(bytes: impl Iterator<Item = u64>) -> u64 {
    bytes.fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;
    use crate::ids::VmId;

    /// The estimate in thousandths, from pairs of raw and wire bytes.
    fn learnt(samples: &[(u64, u64)], left: &[u64]) -> u64 {
        let samples: Vec<_> = samples.iter().map(|&(raw, wire)| Sample { raw, wire }).collect();
        Ratio::learn(&samples, left.iter().copied()).apply(1000)
    }

    #[test]
    fn the_estimate_follows_the_evidence() {
        assert_eq!(learnt(&[], &[1000; 5]), 1000);
        assert_eq!(learnt(&[(1000, 100)], &[1000; 5]), 550);
        assert_eq!(learnt(&[(1000, 100); 2], &[1000; 4]), 100);
        assert_eq!(learnt(&[(1000, 300), (1000, 100)], &[1000; 4]), 200);
        assert_eq!(learnt(&[(1000, 1500); 3], &[1000]), 1000, "framing and failed attempts");
    }

    #[test]
    fn thin_evidence_changes_little() {
        assert_eq!(learnt(&[(1000, 0); 2], &[100_000]), 990, "small VMs before a large one");
        assert_eq!(learnt(&[(1000, 0); 2], &[1000; 200]), 900, "two of many");
        assert_eq!(learnt(&[(1_000_000, 0)], &[1000; 3]), 500, "one large and empty VM");
    }

    #[test]
    fn absurd_figures_from_other_hosts_do_no_harm() {
        assert!(learnt(&[(u64::MAX, 1), (0, u64::MAX), (u64::MAX, 0)], &[u64::MAX; 3]) <= 1000);
        assert_eq!(learnt(&[(0, 0)], &[]), 1000);
    }

    #[test]
    fn a_running_migration_is_believed_at_once_only_if_it_saves_less() {
        let rest = |evacuation: u64, raw, wire, recent_permille| {
            let vm = VmId([1; 16]);
            let transfer = Transfer { vm, raw, sent: raw, wire, left: 1000, recent_permille };
            Ratio(evacuation * 1000).for_rest_of(&transfer).apply(1000)
        };
        assert_eq!(rest(1000, 100, 5, 50), 905);
        assert_eq!(rest(1000, 1000, 50, 50), 50);
        assert_eq!(rest(50, 100, 80, 50), 800);
        assert_eq!(rest(50, 9000, 450, 1000), 1000, "its ratio has just fallen from 20 to 1");
    }
}
