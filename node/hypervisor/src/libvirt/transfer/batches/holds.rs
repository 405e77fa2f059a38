//! Decides when a guest that never rests has its writes held back for a recovery point, and for how long.

use std::time::Duration;

/// A held write passes soon afterwards.
const LONGEST_IN_TIME: Duration = Duration::from_millis(800);
/// For a late point. An overloaded host needs this long to read even a few blocks.
const LONGEST_WHEN_LATE: Duration = Duration::from_secs(2);

/// Each `age` is the time since the last recovery point.
pub(super) struct Holds {
    /// The replication interval.
    every: Duration,
    max_downtime: Duration,
    /// The age at the last hold that gave no point.
    failed_at: Option<Duration>,
}

impl Holds {
    pub(super) fn new(every: Duration, max_downtime: Duration) -> Self {
        Self { every, max_downtime, failed_at: None }
    }

    /// How long the writes may wait now. `None` if they may not.
    pub(super) fn limit(&self, age: Duration) -> Option<Duration> {
        let late = self.every.saturating_add(self.every / 2);
        let next = |at: Duration| if at < late { late } else { at.saturating_add(self.every) };
        let longest =
            if age < late { self.max_downtime.min(LONGEST_IN_TIME) } else { LONGEST_WHEN_LATE };
        (age >= self.failed_at.map_or(self.every, next)).then_some(longest)
    }

    pub(super) fn note_failure(&mut self, age: Duration) {
        self.failed_at = Some(age);
    }

    pub(super) fn note_point(&mut self) {
        self.failed_at = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_late_point_holds_a_guest_beyond_its_downtime_and_once_in_each_interval() {
        let mut holds = Holds::new(Duration::from_secs(10), Duration::from_millis(300));
        let mut fail_until = |end_s: u64| {
            let held = Vec::from_iter((0..end_s).filter_map(|age_s| {
                let limit = holds.limit(Duration::from_secs(age_s))?;
                holds.note_failure(Duration::from_secs(age_s));
                Some((age_s, limit.as_millis()))
            }));
            holds.note_point();
            held
        };
        assert_eq!(fail_until(40), [(10, 300), (15, 2000), (25, 2000), (35, 2000)]);
        assert_eq!(fail_until(12), [(10, 300)]);
    }
}
