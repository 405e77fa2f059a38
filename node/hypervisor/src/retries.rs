//! The log of work that is retried until it succeeds.
//!
//! One failure is normal, for example while a VM is busy. One that lasts is a warning, but not at every attempt.

use std::{
    collections::BTreeMap,
    fmt::Display,
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

const WARNS_AFTER: Duration = Duration::from_secs(30);
const WARNS_EVERY: Duration = Duration::from_secs(3600);
/// Work that has not failed for so long has succeeded.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(120);

static FAILURES: Mutex<Failures> = Mutex::new(Failures(BTreeMap::new()));

/// Logs a failed attempt. `work` completes "cannot ...", names its VM, and is the same at each attempt.
pub fn failed(work: impl Display, why: impl Display) {
    let work = work.to_string();
    if FAILURES.lock().unwrap_or_else(PoisonError::into_inner).note(Instant::now(), &work) {
        tracing::warn!("cannot {work}, and keeps trying: {why}");
    } else {
        tracing::debug!("cannot {work} yet: {why}");
    }
}

struct Failure {
    last: Instant,
    warns_at: Instant,
}

struct Failures(BTreeMap<String, Failure>);

impl Failures {
    /// Returns whether a warning is due.
    fn note(&mut self, now: Instant, work: &str) -> bool {
        self.0.retain(|_, it| now.duration_since(it.last) < FORGOTTEN_AFTER);
        let first = Failure { last: now, warns_at: now + WARNS_AFTER };
        let failure = self.0.entry(work.to_owned()).or_insert(first);
        failure.last = now;
        let is_due = now >= failure.warns_at;
        if is_due {
            failure.warns_at = now + WARNS_EVERY;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_failure_is_a_warning_and_only_once_an_hour() {
        let (mut failures, start) = (Failures(BTreeMap::new()), Instant::now());
        let mut warns = |work, s| failures.note(start + Duration::from_secs(s), work);
        let warnings = Vec::from_iter((0..4000).step_by(3).filter(|s| warns("thaw", *s)));
        assert_eq!(warnings, [30, 3630]);
        assert!(!warns("merge", 4000), "other work has its own time");
        assert!(!warns("merge", 4200) && !warns("thaw", 4200), "both have succeeded in between");
        assert!(warns("thaw", 4230));
    }
}
