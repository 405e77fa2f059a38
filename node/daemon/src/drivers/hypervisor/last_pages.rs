//! How much may be left when a guest is paused, for a hypervisor that was given a bandwidth for the switchover.
//!
//! It pauses the guest when no more is left than that bandwidth times its downtime limit. The bandwidth is the share
//! at the start, and cannot be changed; so the limit is, such that the product is what flows within the allowed pause.
//!
//! Invariant: *in doubt the pause is shorter*: neither more than the share is counted on, nor more than was seen to flow.

use std::time::{Duration, Instant};

use lifeboat_protocol::{pause::FIRST_PAUSE_MS, units::BytesPerSec};

use super::progress::Pause;

/// A rate is measured over at least this time, and about twice as much at most. With less a burst into some buffer
/// passes for the rate; with more a link that has become thin is believed for longer.
const MEASURED_OVER: Duration = Duration::from_millis(400);

/// The pass from which on what was sent last, like what is left, is what the guest keeps rewriting: they compress alike.
const ALIKE_FROM_PASS: u32 = 3;

/// How fast a hypervisor has sent of late: by two times, and the bytes that it had sent until each.
#[derive(Debug, Clone, Copy)]
pub(super) struct Flow {
    older: Option<(Instant, u64)>,
    newer: Option<(Instant, u64)>,
}

impl Flow {
    pub(super) const NONE: Self = Self { older: None, newer: None };

    /// Bytes per second, once it has sent for long enough. What it sent first does not count: that lies in buffers.
    pub(super) fn rate(&mut self, now: Instant, sent: u64) -> Option<u64> {
        if sent > 0 && self.newer.is_none_or(|(then, _)| now - then >= MEASURED_OVER) {
            self.older = self.newer.replace((now, sent));
        }
        let (then, before) = self.older?;
        Some(BytesPerSec::measured(sent.saturating_sub(before), now - then).0)
    }
}

/// What is known of how the last pages of a move will flow.
#[derive(Debug, Clone, Copy)]
pub(super) struct LastPages {
    /// What it may put on the wire, bytes per second.
    pub(super) share: u64,
    /// As of [`Flow::rate`].
    pub(super) flows: Option<u64>,
    /// Bytes of rewritten pages in a thousand on the wire.
    pub(super) squeezed: u64,
    pub(super) pass: u32,
    pub(super) pause: Pause,
}

impl LastPages {
    /// The downtime limit for a hypervisor that believes in `bandwidth`, bytes per second and above zero.
    pub(super) fn limit_ms(self, bandwidth: u64) -> u64 {
        let limit = |rate: u64, pause_ms: u64| (rate.saturating_mul(pause_ms) / bandwidth).max(1);
        let short_ms = self.pause.longest_ms.min(FIRST_PAUSE_MS);
        let Some(flows) = self.flows else { return limit(self.share.min(bandwidth), short_ms) };
        // What is left may compress less: a long pause is staked on that only where nothing else helped.
        let compressed_ms = match self.pause.escalated {
            true => self.pause.longest_ms,
            false if self.pass >= ALIKE_FROM_PASS => short_ms,
            false => 0,
        };
        let compressed = self.share.saturating_mul(self.squeezed) / 1000;
        limit(self.share.min(flows), self.pause.longest_ms)
            .max(limit(compressed.min(flows), compressed_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BANDWIDTH: u64 = 1000;

    fn last(share: u64, flows: Option<u64>, longest_ms: u64) -> LastPages {
        let pause = Pause { longest_ms, escalated: false };
        LastPages { share, flows, squeezed: 1000, pass: 1, pause }
    }

    #[test]
    fn the_limit_follows_the_share_as_far_as_that_flows() {
        let limit = |share, flows| last(share, Some(flows), 200).limit_ms(BANDWIDTH);
        assert_eq!(limit(1000, 1000), 200);
        assert_eq!(limit(20_000, 25_000), 4000, "it has risen");
        assert_eq!(limit(250, 1000), 50, "it has just fallen");
        assert_eq!(limit(1000, 100), 20, "the link carries less");
        assert_eq!((limit(0, 1000), limit(1000, 0)), (1, 1), "no share, or no link");
    }

    #[test]
    fn nothing_is_raised_until_it_is_known_what_flows() {
        assert_eq!(last(20_000, None, 4000).limit_ms(BANDWIDTH), 300);
        assert_eq!(last(500, None, 4000).limit_ms(BANDWIDTH), 150);
    }

    #[test]
    fn compression_is_counted_on_for_what_is_rewritten() {
        let limit = |pass, longest_ms, escalated| {
            let pause = Pause { longest_ms, escalated };
            LastPages { squeezed: 4000, pass, pause, ..last(1000, Some(4000), 0) }
                .limit_ms(BANDWIDTH)
        };
        assert_eq!((limit(1, 200, false), limit(3, 200, false)), (200, 800));
        assert_eq!((limit(3, 5000, false), limit(3, 5000, true)), (5000, 20_000));
    }

    #[test]
    fn the_first_burst_is_no_rate_and_an_outage_soon_shows() {
        let (start, mut flow) = (Instant::now(), Flow::NONE);
        let mut rate = |ms, sent| flow.rate(start + Duration::from_millis(ms), sent);
        assert_eq!([rate(0, 0), rate(500, 9000), rate(750, 9250)], [None; 3]);
        assert_eq!([rate(1000, 9500), rate(1250, 9750)], [Some(1000); 2]);
        assert_eq!([rate(1500, 9750), rate(2000, 9750)], [Some(500), Some(0)]);
    }
}
