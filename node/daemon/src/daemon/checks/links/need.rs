//! Decides when a link is measured without an operator.
//!
//! Replication takes a part of the estimate, so it never fills the link and never corrects the estimate. That matters
//! only while rounds have more to send than they can.

use std::{collections::BTreeMap, time::Duration};

use lifeboat_protocol::LinkId;
use tokio::time::Instant;

/// How long rounds must have been held back. Short ones gain nothing from a measurement.
const HELD_FOR: Duration = Duration::from_secs(20);
/// A first copy goes on after a pause between two rounds.
const PAUSES_FOR: Duration = Duration::from_secs(10);
/// Time between two attempts while the capacity is only assumed.
const RETRY_AFTER: Duration = Duration::from_secs(60);
/// Time after which an estimate is in doubt. The link may have been degraded, or upgraded since.
const REPEAT_AFTER: Duration = Duration::from_secs(3600);

pub(super) struct Need {
    since: Instant,
    /// The first and the last time at which this host's rounds were held back, without a longer pause.
    held: BTreeMap<LinkId, (Instant, Instant)>,
    /// When this host last began a measurement, or learnt the result of one.
    tried_at: BTreeMap<LinkId, Instant>,
}

impl Need {
    pub(super) fn new(now: Instant) -> Self {
        Self { since: now, held: BTreeMap::new(), tried_at: BTreeMap::new() }
    }

    pub(super) fn note_measurement(&mut self, now: Instant, link: LinkId) {
        self.tried_at.insert(link, now);
        self.held.remove(&link);
    }

    /// This host's rounds are held back by their tokens or by the link. Returns whether to measure it now.
    pub(super) fn note_held_back(&mut self, now: Instant, link: LinkId, is_guess: bool) -> bool {
        let known = self.held.get(&link).filter(|(_, last)| now - *last <= PAUSES_FOR);
        let first = known.map_or(now, |(first, _)| *first);
        self.held.insert(link, (first, now));
        let tried_at = self.tried_at.get(&link);
        let is_in_doubt = match is_guess {
            true => tried_at.is_none_or(|at| now - *at >= RETRY_AFTER),
            false => now - *tried_at.unwrap_or(&self.since) >= REPEAT_AFTER,
        };
        is_in_doubt && now - first >= HELD_FOR
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds at which it measures.
    fn measurements(is_guess: bool, held_s: impl Iterator<Item = u64>) -> Vec<u64> {
        let (start, link) = (Instant::now(), LinkId::of("a>b"));
        let mut need = Need::new(start);
        let measures = |second: &u64| {
            let now = start + Duration::from_secs(*second);
            let is_due = need.note_held_back(now, link, is_guess);
            if is_due {
                need.note_measurement(now, link);
            }
            is_due
        };
        held_s.filter(measures).collect()
    }

    #[test]
    fn only_a_lasting_backlog_on_a_doubtful_link_is_measured() {
        assert_eq!(measurements(true, (0..150).step_by(2)), [20, 80, 140]);
        assert_eq!(measurements(true, (0..9000).filter(|it| it % 30 < 15)), [0; 0]);
        assert_eq!(measurements(false, (0..9000).step_by(2)), [3600, 7200]);
    }
}
