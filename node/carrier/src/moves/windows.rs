//! How much a move may read, queue and keep in flight. All of it follows the share and the round trip.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use super::{core::Core, moving::Move};
use crate::{
    Channel,
    compression::Queue,
    control::{Compress, GuestState},
    stripe::{MAX_FRAMES, sequence_window},
    wire::{MAX_BLOCK, USUAL_BLOCK},
};

/// The round trip that windows are sized for when the link's is shorter or not known.
const LEAST_RTT: Duration = Duration::from_millis(50);
/// The window holds so many round trips of the share: one on its way, one for the acknowledgement's delay, one
/// for a stream that lost a packet.
const WINDOW_RTTS: u32 = 3;
const LEAST_WINDOW: usize = 256 * 1024;
/// The least of a move that others outweigh, while the path is full: two blocks or so on each of some streams.
const LEAST_LIGHT_WINDOW: usize = 64 * 1024;
/// The credit holds this many round trips of what flows. An offered block takes two, and the rest lets the flow grow.
const CREDIT_RTTS: u32 = 4;
/// Until the switchover nears, the credit is larger, so that a run of cached pages can pass faster than the bytes before it.
const EARLY_CREDIT_FACTOR: u64 = 2;
/// How much may be queued ahead of the budget: 20 ms of the share, within these bounds.
const AHEAD: Duration = Duration::from_millis(20);
const LEAST_AHEAD: usize = 16 * 1024;
/// A sixteenth of the largest window, which lasts over a millisecond at 100 Gbit/s.
const MOST_AHEAD: usize = 16 << 20;
/// How far offers run ahead beyond the round trip. A long lead keeps the link busy through runs of cached pages.
const OFFERS_LEAD: Duration = Duration::from_millis(250);
/// The same near the switchover, where the lead adds to the downtime: little more than an offer waits in queues.
const OFFERS_LAST_LEAD: Duration = Duration::from_millis(60);
/// The size of a block: 5 ms of the share, or more where compression will shrink it, up to the usual size.
const BLOCK: Duration = Duration::from_millis(5);
const COMPRESSED_BLOCK: Duration = Duration::from_millis(20);
const LEAST_BLOCK: usize = 4 * 1024;
/// Larger blocks save processor time on fast links. They hold no more than this, so that pacing stays even.
const LARGE_BLOCK: Duration = Duration::from_millis(2);

/// What the sender of one substream may do now.
#[derive(Debug)]
pub(super) struct Allowance {
    /// The size of a block on the wire.
    pub(super) block_bytes: usize,
    /// The most that may be read; 0 if it has to wait.
    pub(super) credit_bytes: usize,
    /// It counts as full while the window is, since the path is the limit then.
    pub(super) queue: Queue,
    /// Whether nothing of the move waits for the link.
    pub(super) is_link_idle: bool,
    /// The wire bytes of the blocks that may wait for replies.
    pub(super) backlog_bytes: usize,
}

impl Move {
    /// `None` if the substream is gone. Its reader is woken when this may have changed.
    pub(super) fn allowance(&self, substream: u32) -> Option<Allowance> {
        let rate = self.share().rate_bytes_per_sec;
        let lead =
            if self.guest_state() == GuestState::Runs { OFFERS_LEAD } else { OFFERS_LAST_LEAD };
        let core = self.core();
        let found = core.substreams.get(&substream)?;
        let credit = usize::try_from(found.send_limit.saturating_sub(found.sent));
        let has_frames = core.outbound.held_frames() < MAX_FRAMES;
        let ready = core.outbound.ready_bytes();
        let ahead = part_of(rate, AHEAD).clamp(LEAST_AHEAD, MOST_AHEAD);
        Some(Allowance {
            block_bytes: self.block(rate),
            credit_bytes: if has_frames { credit.unwrap_or(usize::MAX) } else { 0 },
            queue: Queue {
                bytes: if self.window_full(&core) { ahead } else { ready },
                limit_bytes: ahead,
                share_bytes_per_sec: rate,
                is_fast: !super::bottleneck::can_hash_for(rate),
            },
            is_link_idle: ready == 0,
            backlog_bytes: part_of(rate, self.path_rtt() + lead).max(LEAST_AHEAD),
        })
    }

    fn block(&self, rate: u64) -> usize {
        let holds = match self.compress() {
            Compress::Never => BLOCK,
            Compress::Always | Compress::Auto => COMPRESSED_BLOCK,
        };
        // Smaller blocks would cost a busy host processor time, and still leave together.
        let holds = holds.max(self.link.pacing_delay());
        let usual = part_of(rate, holds).clamp(LEAST_BLOCK, USUAL_BLOCK);
        let large = self.features().map_or(0, |_| part_of(rate, LARGE_BLOCK).min(MAX_BLOCK));
        usual.max(large)
    }

    /// The round trip with a moderate queue. What waits on a full path is no reason to keep more waiting there: a
    /// guest's last pages wait behind it.
    fn path_rtt(&self) -> Duration {
        let most = Duration::from_nanos(self.heard.least_rtt_ns.load(Relaxed)).saturating_mul(2);
        self.rtt().unwrap_or(LEAST_RTT).min(most)
    }

    /// How much may be unacknowledged, in bytes. Where not the share but the path is what limits, moves have
    /// of it what they keep on their way: there the windows keep to the weights.
    fn window(&self, core: &Core) -> usize {
        let rtt = self.path_rtt().max(LEAST_RTT);
        let whole = part_of(self.share().rate_bytes_per_sec, rtt * WINDOW_RTTS);
        let whole = whole.clamp(LEAST_WINDOW, sequence_window(core.pool.window()));
        let (weight, heaviest) = (self.weight(), self.link.heaviest());
        if weight >= heaviest || !self.path_queues() {
            return whole;
        }
        (whole / heaviest as usize * weight as usize).max(LEAST_LIGHT_WINDOW)
    }

    pub(super) fn window_full(&self, core: &Core) -> bool {
        core.outbound.held_bytes() >= self.window(core) || core.outbound.held_frames() >= MAX_FRAMES
    }

    /// Fits both ends' windows to the bandwidth-delay product, given the raw bytes read in the last `period`.
    ///
    /// The share would be the wrong measure: if the destination is the slower end, all of its credit waits in its
    /// memory and adds to the downtime.
    pub(super) fn fit_windows(&self, read: u64, period: Duration) {
        let (Some(_), Some(_)) = (self.features(), self.rtt()) else { return };
        let least_rtt = Duration::from_nanos(self.heard.least_rtt_ns.load(Relaxed));
        let is_early = self.deduplicates() && self.guest_state() == GuestState::Runs;
        let read = if is_early { read * EARLY_CREDIT_FACTOR } else { read };
        let mut core = self.core();
        let before = core.pool.window();
        core.pool.set_window(next_window(before, read, period, least_rtt));
        core.due.window = core.pool.window().max(before) > Channel::WINDOW_BYTES;
    }
}

/// The bytes that one migration can have in flight on this host, given the kernel's limit on TCP send buffers.
pub fn attainable_window_bytes() -> u64 {
    attainable_window(&std::fs::read_to_string("/proc/sys/net/ipv4/tcp_wmem").unwrap_or_default())
}

/// About half of a send buffer holds data.
fn attainable_window(tcp_wmem: &str) -> u64 {
    const LINUX_DEFAULT: u64 = 4 << 20;
    let most = tcp_wmem.split_whitespace().nth(2).and_then(|bytes| bytes.parse().ok());
    let all = most.unwrap_or(LINUX_DEFAULT).saturating_mul(crate::wire::MAX_STREAMS.into()) / 2;
    all.min(Channel::MAX_WINDOW_BYTES)
}

/// It grows at once and shrinks slowly, since reads come in bursts on a long link.
fn next_window(before: u64, read: u64, period: Duration, rtt: Duration) -> u64 {
    let needed =
        u128::from(read) * (rtt * CREDIT_RTTS + AHEAD).as_nanos() / period.as_nanos().max(1);
    u64::try_from(needed).unwrap_or(u64::MAX).max(before - before / 8)
}

/// How much a rate carries in some time, saturating.
fn part_of(rate_bytes_per_sec: u64, time: Duration) -> usize {
    let bytes = u128::from(rate_bytes_per_sec) * time.as_nanos() / 1_000_000_000;
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_buffers_limit_the_window() {
        for (tcp_wmem, mib) in [("", 128), ("4096\t16384\t1048576\n", 32), ("1 1 2000000000", 256)]
        {
            assert_eq!(attainable_window(tcp_wmem), mib << 20);
        }
    }

    #[test]
    fn the_window_grows_until_it_no_longer_limits_a_long_fast_link() {
        let (rtt, period) = (Duration::from_millis(80), Duration::from_millis(250));
        let line_rate = 625_000_000;
        let rate = |window: u64| (window * 1000 / 80).min(line_rate);
        let mut window = Channel::WINDOW_BYTES;
        for _ in 0..2 {
            window = next_window(window, rate(window) / 4, period, rtt);
        }
        assert_eq!((rate(window), window), (line_rate, 212_500_000));
        assert_eq!(next_window(window, 0, period, rtt), 185_937_500);
    }
}
