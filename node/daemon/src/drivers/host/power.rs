//! What is left of the power of this host.
//!
//! Nobody tells when the mains failed: a host that is emptied counts as living on what its battery holds. Where an
//! evacuation is cancelled, the battery is filled no faster than it was emptied.

use std::time::Duration;

use lifeboat_protocol::Instant;

/// The time for which this host has lived on its battery, less what that has got back.
#[derive(Debug, Default)]
pub(crate) struct Power {
    used: Duration,
    looked_at: Option<Instant>,
}

impl Power {
    /// What is left of `full` now. `emptied_for`: how long this host has been emptied, if it is.
    pub(crate) fn left(
        &mut self,
        now: Instant,
        emptied_for: Option<Duration>,
        full: Duration,
    ) -> Duration {
        let since = self.looked_at.replace(now).map_or(Duration::ZERO, |before| now.since(before));
        self.used = match emptied_for {
            Some(time) => (self.used + since).max(time),
            None => self.used.saturating_sub(since),
        }
        .min(full);
        full.saturating_sub(self.used)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn to_cancel_and_begin_anew_fills_no_battery() {
        let seconds = Duration::from_secs;
        let mut power = Power::default();
        let mut left = |at: u64, emptied_for: Option<u64>| {
            let now = Instant(0) + seconds(1000 + at);
            power.left(now, emptied_for.map(seconds), seconds(60)).as_secs()
        };
        assert_eq!(left(0, None), 60);
        assert_eq!(left(0, Some(20)), 40, "it was emptied before this daemon began");
        assert_eq!(left(10, Some(30)), 30);
        assert_eq!(left(12, Some(0)), 28, "another evacuation");
        assert_eq!(left(17, None), 33);
        assert_eq!(left(300, None), 60);
    }
}
