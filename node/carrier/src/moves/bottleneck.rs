//! Whether the link limits a stream. If a processor does, work that saves bytes only slows it down.

use std::{hint::black_box, sync::LazyLock, time::Duration};

use tokio::time::Instant;

use crate::{control::LimitedBy, dedup::PAGE};

/// The period over which the link's meter reports.
const PERIOD: Duration = Duration::from_secs(1);
/// A longer gap between two reads is a pause of the stream, and says nothing about processors.
const PAUSE: Duration = Duration::from_millis(100);
/// The link counts as idle if it had nothing to send for this much of a period.
const IDLE_MS: u64 = 500;

/// Hashing must be this many times as fast as the share, since the same thread also reads and checksums the stream.
const HASH_HEADROOM: f64 = 3.0;

/// Whether one thread of this host can hash pages for a share. The fastest try counts, so load does not turn offers off.
pub(super) fn can_hash_for(share_bytes_per_sec: u64) -> bool {
    static PAGE_TIME: LazyLock<Duration> = LazyLock::new(|| {
        let time = |_| {
            let began = Instant::now();
            black_box(blake3::hash(black_box(&[1; PAGE])));
            began.elapsed()
        };
        (0..32).map(time).min().unwrap_or_default()
    });
    share_bytes_per_sec as f64 * HASH_HEADROOM * PAGE_TIME.as_secs_f64() < PAGE as f64
}

/// The verdict for one stream, renewed after each period of steady flow.
#[derive(Debug)]
pub(super) struct Bottleneck {
    is_link: bool,
    period_began: Instant,
    last_read: Instant,
    bytes: u64,
}

impl Bottleneck {
    pub(super) fn new(now: Instant) -> Self {
        Self { is_link: true, period_began: now, last_read: now, bytes: 0 }
    }

    pub(super) fn is_link(&self) -> bool {
        self.is_link
    }

    /// Notes a read. `link` gives the share, in bytes per second, and what limited the link.
    pub(super) fn note(
        &mut self,
        read: usize,
        now: Instant,
        link: impl FnOnce() -> (u64, LimitedBy),
    ) {
        if now - self.last_read > PAUSE {
            *self = Self::new(now);
        }
        self.last_read = now;
        self.bytes += read as u64;
        if now - self.period_began >= PERIOD {
            let (share, limited) = link();
            // An idle link is a success of deduplication if the stream is faster than the share.
            let is_link = limited.source_ms < IDLE_MS || self.bytes >= share;
            *self = Self { is_link, ..Self::new(now) };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_steady_stream_that_is_slower_than_an_idle_link_is_limited_by_processors() {
        const SHARE: u64 = 1_000_000;
        for (gap_ms, read, source_ms, is_link) in [
            (10, 5_000, 900, false),
            (10, 5_000, 100, true),
            (10, 50_000, 900, true),
            (200, 5_000, 900, true),
        ] {
            let start = Instant::now();
            let mut bottleneck = Bottleneck { is_link: !is_link, ..Bottleneck::new(start) };
            for step in 1..=250 {
                let link = || (SHARE, LimitedBy { source_ms, ..LimitedBy::default() });
                bottleneck.note(read, start + Duration::from_millis(step * gap_ms), link);
            }
            assert_eq!(bottleneck.is_link(), is_link, "{gap_ms} {read} {source_ms}");
        }
    }
}
