//! Decides when a link is measured without an operator.
//!
//! Replication takes a part of the estimate, so it never fills the link and never corrects the estimate. That matters
//! only while rounds have more to send than they can. If the link was much faster lately, short probes find out when
//! it has recovered.

use std::{collections::BTreeMap, time::Duration};

use lifeboat_protocol::{LinkId, units::BytesPerSec};
use tokio::time::Instant;

/// How long rounds must have been held back. Short ones gain nothing from a measurement.
const HELD_FOR: Duration = Duration::from_secs(20);
/// A first copy goes on after a pause between two rounds.
const PAUSES_FOR: Duration = Duration::from_secs(10);
/// Time between two attempts while the capacity is only assumed.
const RETRY_AFTER: Duration = Duration::from_secs(60);
/// Time after which an estimate is in doubt. The link may have been degraded, or upgraded since.
const REPEAT_AFTER: Duration = Duration::from_secs(3600);
/// Time between two probes. Each takes about a second.
const PROBE_EVERY: Duration = Duration::from_secs(8);
/// The part of a link's best rate, in thousandths, up to which it counts as slowed. A probe cannot show a smaller gain.
const SLOWED_PERMILLE: u64 = 600;
/// A link that stays slow for this long has been replaced.
const BEST_KEPT_FOR: Duration = Duration::from_secs(24 * 3600);

/// The estimates of one link.
struct History {
    latest: BytesPerSec,
    /// The highest that lasted for two calls, since an estimate overshoots briefly.
    best: BytesPerSec,
    /// When the link was last not slowed.
    fast_at: Instant,
    probed_at: Instant,
}

impl History {
    fn is_slowed(&self) -> bool {
        self.latest <= self.best.permille(SLOWED_PERMILLE)
    }
}

pub(super) struct Need {
    since: Instant,
    /// The first and the last time at which this host's rounds were held back, without a longer pause.
    held: BTreeMap<LinkId, (Instant, Instant)>,
    /// When this host last began a measurement, or learnt the result of one.
    tried_at: BTreeMap<LinkId, Instant>,
    histories: BTreeMap<LinkId, History>,
}

impl Need {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            since: now,
            held: BTreeMap::new(),
            tried_at: BTreeMap::new(),
            histories: BTreeMap::new(),
        }
    }

    /// Follows the estimate of a link, for which a rate may be `configured`.
    pub(super) fn note_estimate(
        &mut self,
        now: Instant,
        link: LinkId,
        estimate: BytesPerSec,
        configured: Option<BytesPerSec>,
    ) {
        let best = configured.unwrap_or_default();
        let first = History { latest: estimate, best, fast_at: now, probed_at: now };
        let history = self.histories.entry(link).or_insert(first);
        history.best = history.best.max(history.latest.min(estimate));
        history.latest = estimate;
        if now - history.fast_at >= BEST_KEPT_FOR {
            history.best = estimate;
        }
        if !history.is_slowed() {
            history.fast_at = now;
        }
    }

    /// Rounds use up their tokens. Returns whether to probe the link now.
    pub(super) fn takes_probe(&mut self, now: Instant, link: LinkId) -> bool {
        let is_due = |it: &&mut History| it.is_slowed() && now - it.probed_at >= PROBE_EVERY;
        self.histories.get_mut(&link).filter(is_due).map(|it| it.probed_at = now).is_some()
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

    /// The seconds at which it probes.
    fn probes(configured: Option<u64>, until_s: u64, estimate: fn(u64) -> u64) -> Vec<u64> {
        let (start, link) = (Instant::now(), LinkId::of("a>b"));
        let mut need = Need::new(start);
        let probes = |second: &u64| {
            let now = start + Duration::from_secs(*second);
            need.note_estimate(
                now,
                link,
                BytesPerSec(estimate(*second)),
                configured.map(BytesPerSec),
            );
            need.takes_probe(now, link)
        };
        (0..until_s).step_by(2).filter(probes).collect()
    }

    #[test]
    fn only_a_link_that_was_much_faster_within_a_day_is_probed() {
        let spell = |second| if (10..30).contains(&second) { 10 } else { 100 };
        assert_eq!(probes(None, 99, spell), [10, 18, 26]);
        assert_eq!(probes(Some(100), 20, |_| 10), [8, 16]);
        assert_eq!(probes(None, 99, |second| if second == 10 { 800 } else { 100 }), [0; 0]);
        assert_eq!(probes(Some(100), 99, |_| 70), [0; 0]);
        assert_eq!(probes(Some(100), 200_000, |_| 10).last(), Some(&86_392));
    }
}
