//! What the daemon remembers and measures of the links.

use core::time::Duration;

use super::Node;
use crate::{
    bandwidth::paths::streams_for, capacity::Memory, ids::LinkId, time::Instant, tuning::Tuning,
    units::BytesPerSec,
};

impl Node {
    /// What to keep of a link across restarts; `None` while its capacity is only assumed.
    pub fn link_memory(&self, link: LinkId) -> Option<Memory> {
        self.bandwidth().capacities().get(&link)?.memory()
    }

    /// Starts from what an earlier run knew of a link. Call it before the first input. An unknown link is ignored.
    pub fn recall_link(&mut self, link: LinkId, memory: Memory) {
        self.bandwidth_mut().recall(link, memory);
    }

    /// Replaces a link's estimate by a measurement. Heartbeats spread the rate to the hosts at both ends of the link,
    /// but tell every host that can be reached: only then is the rate exempt from the doubt in a low, idle estimate.
    /// An unknown link is ignored.
    pub fn link_measured(
        &mut self,
        now: Instant,
        link: LinkId,
        rate: BytesPerSec,
        round_trip: Duration,
    ) {
        self.bandwidth_mut().take_measurement(link, rate, round_trip);
        self.pace.wake_at_once(now);
    }

    /// As [`Self::streams`], for any rate and round-trip time.
    pub fn streams_for(rate: BytesPerSec, round_trip: Duration) -> u16 {
        streams_for(Tuning::default(), rate, round_trip)
    }

    /// The limit in force on a link: an operator's, or else the configured one.
    pub fn ceiling_of(&self, link: LinkId) -> Option<BytesPerSec> {
        self.bandwidth().capacities().get(&link)?.ceiling()
    }

    /// What one migration to a host can expect of a link, without the increase that a probe may be trying.
    pub fn proven_rate(&self, link: LinkId, to: crate::NodeId) -> BytesPerSec {
        let rate =
            self.bandwidth().capacities().get(&link).map(|it| it.proven()).unwrap_or_default();
        rate.limited_by([self.bandwidth().most_to(to)])
    }

    /// The most that a migration which starts now may count on when it pauses its guest: the link's first guess, or
    /// what this host is sending over it. An estimate may be months old.
    pub fn trusted_rate(&self, now: Instant, link: LinkId) -> BytesPerSec {
        self.bandwidth().trusted_rate(now, link)
    }
}
