//! How long a slow destination may be silent at the start of a migration.
//!
//! The basic limit is short, because libvirt blocks other calls while it waits for its peer. A busy
//! destination would exceed it on every attempt, so the limit grows with the evidence of slowness.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
    time::{Duration, Instant},
};

use libp2p_identity::PeerId;

/// The limit is this multiple of the longest recent silence of the peer.
const MARGIN: u32 = 4;
/// The limit without such evidence, if no guest is paused. A host counts as reachable for as long.
const MIN_LIMIT: Duration = Duration::from_secs(3);
/// No extension goes beyond this.
const MAX_LIMIT: Duration = Duration::from_secs(20);
/// How long a silence counts as recent.
const REMEMBERED: Duration = Duration::from_secs(300);
/// How long after a pause the daemon may still need libvirt to resume the guest.
const AFTER_PAUSE: Duration = Duration::from_secs(2);

/// The start-up silence limits of one carrier, by peer.
#[derive(Debug, Default)]
pub(crate) struct StartupLimits(Mutex<Observed>);

#[derive(Debug, Default)]
struct Observed {
    longest_silence: BTreeMap<PeerId, (Duration, Instant)>,
    last_pause: Option<Instant>,
}

impl StartupLimits {
    /// Records a start-up silence that ended with an answer, or that ended the attempt.
    pub(super) fn record_silence(&self, peer: PeerId, silence: Duration, now: Instant) {
        let longest = &mut self.observed(now).longest_silence;
        if longest.get(&peer).is_none_or(|(before, _)| silence >= *before) {
            longest.insert(peer, (silence, now));
        }
    }

    /// Records that a guest of this host is paused. That suspends all extensions, because a blocked
    /// libvirt could delay its resumption.
    pub(super) fn record_pause(&self, now: Instant) {
        self.observed(now).last_pause = Some(now);
    }

    /// The limit for `peer`; never less than `basic`.
    pub(super) fn limit(&self, peer: &PeerId, basic: Duration, now: Instant) -> Duration {
        let observed = self.observed(now);
        if observed.last_pause.is_some() {
            return basic;
        }
        let silence = observed.longest_silence.get(peer).map_or(Duration::ZERO, |it| it.0);
        (silence * MARGIN).clamp(MIN_LIMIT, MAX_LIMIT).max(basic)
    }

    /// The observations that have not expired.
    fn observed(&self, now: Instant) -> MutexGuard<'_, Observed> {
        let mut observed = self.0.lock().expect("nothing panics under this lock");
        observed.longest_silence.retain(|_, (_, at)| now - *at < REMEMBERED);
        observed.last_pause.take_if(|at| now - *at >= AFTER_PAUSE);
        observed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASIC: Duration = Duration::from_millis(1500);

    #[test]
    fn the_limit_follows_the_longest_recent_silence_of_that_peer() {
        let (limits, peer, now) = (StartupLimits::default(), PeerId::random(), Instant::now());
        for (silence_ms, limit_ms) in [(250, 3000), (1500, 6000), (250, 6000), (6000, 20_000)] {
            limits.record_silence(peer, Duration::from_millis(silence_ms), now);
            assert_eq!(limits.limit(&peer, BASIC, now).as_millis(), limit_ms);
        }
        assert_eq!(limits.limit(&PeerId::random(), BASIC, now), MIN_LIMIT);
        assert_eq!(limits.limit(&peer, BASIC, now + REMEMBERED), MIN_LIMIT);
    }

    #[test]
    fn a_paused_guest_suspends_the_extension() {
        let (limits, peer, now) = (StartupLimits::default(), PeerId::random(), Instant::now());
        limits.record_silence(peer, BASIC, now);
        limits.record_pause(now);
        assert_eq!(limits.limit(&peer, BASIC, now), BASIC);
        assert_eq!(limits.limit(&peer, BASIC, now + AFTER_PAUSE), BASIC * MARGIN);
    }
}
