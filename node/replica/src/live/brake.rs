//! Slows down a migrating guest that writes faster than its changes can be sent.
//!
//! The changes go in batches, and the last one falls into the guest's downtime. So the batches must become short.

use std::time::Duration;

/// A batch of this size takes long only because of a delay of the link or the host, which slowing the guest does not shorten.
const FEW_BYTES: u64 = 256 << 10;
/// No link is expected to answer sooner.
const SHORTEST_GOAL: Duration = Duration::from_millis(500);
const LOWEST_LIMIT: u64 = 16 << 10;

/// Chooses the limit on a guest's writes.
#[derive(Debug)]
pub struct Brake {
    goal: Duration,
    previous_bytes: Option<u64>,
    /// What the last two batches of few bytes have taken. One of them may have met an outage.
    delays: [Duration; 2],
    limit: Option<u64>,
}

impl Brake {
    /// For a guest that may be paused for so long.
    pub fn new(max_downtime: Duration) -> Self {
        let (goal, delays) = (max_downtime.max(SHORTEST_GOAL), [Duration::ZERO; 2]);
        Self { goal, previous_bytes: None, delays, limit: None }
    }

    /// A batch has taken so long. Returns whether that is short enough for a switchover.
    pub fn note_batch(&mut self, bytes: u64, took: Duration) -> bool {
        if bytes <= FEW_BYTES {
            self.delays = [self.delays[1], took];
        }
        let for_data = took.saturating_sub(self.delays[0].min(self.delays[1]));
        let is_short = for_data <= self.goal || bytes <= FEW_BYTES;
        let shrinks = self.previous_bytes.replace(bytes).is_none_or(|before| bytes <= before / 2);
        if !is_short && !shrinks {
            let rate = (bytes as f64 / took.as_secs_f64()) as u64;
            self.limit = Some((self.limit.unwrap_or(rate).min(rate) / 2).max(LOWEST_LIMIT));
        } else if for_data <= self.goal / 2 {
            self.limit = self.limit.map(|it| it.saturating_add(it / 8).min(1 << 40));
        }
        is_short
    }

    /// In bytes a second, for all of its disks together. `None` if it has needed none.
    pub fn limit(&self) -> Option<u64> {
        self.limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The batches until a short one, and the limit then. Each byte that the guest writes marks `spread` bytes.
    fn converge(write_rate: f64, spread: f64) -> (usize, Option<u64>) {
        let (mut brake, mut bytes, link_rate) = (Brake::new(Duration::ZERO), 1e9, 1e7);
        let is_short = |_: &usize| {
            let took = 0.1 + bytes / link_rate;
            let is_short = brake.note_batch(bytes as u64, Duration::from_secs_f64(took));
            bytes = took * spread * write_rate.min(brake.limit().map_or(f64::MAX, |it| it as f64));
            is_short
        };
        ((1..100).find(is_short).expect("it converges"), brake.limit())
    }

    #[test]
    fn a_long_delay_does_not_keep_a_modest_guest_slow() {
        let (mut brake, mut bytes, write_rate) = (Brake::new(Duration::ZERO), 0.0, 4e5_f64);
        let mut send = || {
            let took = 1.0 + bytes / 2e6;
            brake.note_batch(bytes as u64, Duration::from_secs_f64(took));
            let rate = write_rate.min(brake.limit().map_or(f64::MAX, |it| it as f64));
            bytes = took * rate;
            rate
        };
        let rates = Vec::from_iter((0..30).map(|_| send()));
        assert!(rates[20..].iter().all(|it| *it == write_rate), "{rates:?}");
    }

    #[test]
    fn only_a_guest_that_keeps_the_batches_long_is_slowed() {
        assert_eq!(converge(3e6, 1.0).1, None);
        for (write_rate, spread) in [(8e6, 1.0), (1e9, 1.0), (1e9, 16.0)] {
            let (batches, limit) = converge(write_rate, spread);
            assert!(batches < 30 && limit.is_some_and(|it| it as f64 * spread > 5e5), "{limit:?}");
        }
    }
}
