//! Decides whether a failed migration would fail again, and when its cause has changed.

use alloc::{collections::BTreeMap, string::String};
use core::time::Duration;

use super::Verdict;
use crate::texts::Blocker;
use crate::time::Instant;

/// `strerror` of ENOSPC, EDQUOT, EROFS and EACCES, in lower case.
const STORAGE_ERRORS: [&str; 4] =
    ["no space left", "quota exceeded", "read-only file system", "permission denied"];
/// Time for the destination to roll the attempt back. Space freed by that is no change.
const ROLLBACK: Duration = Duration::from_secs(4);
/// Free space has grown if it gained a tenth, and at least this much.
const MIN_GROWTH_BYTES: u64 = 32 << 20;

/// The failed migrations of one VM to one destination.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Failures {
    /// The last error without its digits, which hold times and process ids.
    last: Option<String>,
    hold: Option<Hold>,
    /// Free space to compare with. It never falls, or two failing VMs would release each other for ever by
    /// returning their reservations.
    free_bytes: BTreeMap<u64, u64>,
}

#[derive(Debug, Clone, Hash)]
struct Hold {
    reason: String,
    since: Instant,
    fingerprint: Option<u64>,
    /// Whether free space has been measured since the rollback.
    measured: bool,
}

impl Failures {
    /// Notes a hypervisor error. `disturbed`: the attempt was aborted or lost its connection.
    pub(super) fn add(
        &mut self,
        now: Instant,
        error: &str,
        disturbed: bool,
        fingerprint: Option<u64>,
    ) {
        let plain = error.to_ascii_lowercase().replace(|c: char| c.is_ascii_digit(), "");
        let storage = STORAGE_ERRORS.iter().any(|known| plain.contains(known));
        let repeated = !disturbed && self.last.as_ref() == Some(&plain);
        self.last = (!disturbed).then_some(plain);
        if storage || repeated {
            let reason = Blocker::NotRetried { error }.text();
            self.hold = Some(Hold { reason, since: now, fingerprint, measured: false });
        }
    }

    /// Why no further attempt is made, if none is.
    pub(super) fn reason(&self) -> Option<&String> {
        self.hold.as_ref().map(|hold| &hold.reason)
    }

    /// Allows attempts again if a check shows a change.
    pub(super) fn observe(&mut self, now: Instant, verdict: &Verdict) {
        let Some(hold) = &mut self.hold else { return };
        let edited = *hold.fingerprint.get_or_insert(verdict.fingerprint) != verdict.fingerprint;
        let grown = hold.measured
            && verdict.free_bytes.iter().any(|(filesystem, free)| {
                let before = self.free_bytes.get(filesystem).copied().unwrap_or(0);
                free.saturating_sub(before) >= (before / 10).max(MIN_GROWTH_BYTES)
            });
        if grown || !hold.measured && now.since(hold.since) >= ROLLBACK {
            hold.measured = true;
            for (filesystem, free) in &verdict.free_bytes {
                let most = self.free_bytes.entry(*filesystem).or_default();
                *most = (*most).max(*free);
            }
        }
        if edited || grown {
            self.hold = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn storage_errors_and_undisturbed_repeats_are_permanent() {
        let held = |errors: &[(&str, bool)]| {
            let mut failures = Failures::default();
            for (error, disturbed) in errors {
                failures.add(Instant(0), error, *disturbed, None);
            }
            failures.reason().is_some()
        };
        assert!(held(&[("write: No space left on device", false)]));
        assert!(held(&[("10:01 load failed", false), ("10:02 load failed", false)]));
        assert!(!held(&[("load failed", false), ("other", false)]));
        assert!(!held(&[("closed", true), ("closed", true)]));
        assert!(!held(&[("closed", false), ("closed", true), ("closed", false)]));
    }

    #[test]
    fn new_space_lifts_a_hold_but_a_rollback_does_not() {
        let mut failures = Failures::default();
        failures.add(Instant(0), "Disk quota exceeded", false, Some(0));
        for (second, free_mib, held) in
            [(1, 0, true), (7, 500, true), (13, 510, true), (19, 900, false)]
        {
            let verdict =
                Verdict { free_bytes: [(1, free_mib << 20)].into(), ..Verdict::default() };
            failures.observe(Instant(0) + Duration::from_secs(second), &verdict);
            assert_eq!(failures.reason().is_some(), held, "after {second} s");
        }
    }
}
