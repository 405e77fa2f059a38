//! How many threads may compress, so that they take only the processor time that the guests leave.
//!
//! A low thread priority would not do. It has no effect on processes in other control groups.

use std::time::{Duration, Instant};

/// Linux counts idle time in hundredths of a second.
const TICKS_PER_SEC: f64 = 100.0;
const PERIOD: Duration = Duration::from_millis(100);
/// The mean over a longer time says little about the present.
const OUTDATED_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct FreeCores {
    cores: usize,
    threads: usize,
    /// The time of the last reading, and the idle ticks until then.
    reading: Option<(Instant, u64)>,
}

impl Default for FreeCores {
    fn default() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, Into::into);
        Self { cores, threads: 1, reading: None }
    }
}

impl FreeCores {
    /// At least one, so that a full host still compresses.
    pub(super) fn threads(&self) -> usize {
        self.threads
    }

    /// Follows the host's idle time, given how many threads compress now.
    pub(super) fn update(&mut self, running: usize) {
        let now = Instant::now();
        if self.reading.is_some_and(|(then, _)| now - then < PERIOD) {
            return;
        }
        let ticks = std::fs::read_to_string("/proc/stat").ok().and_then(|it| idle_ticks(&it));
        if let Some((then, before)) = self.reading.replace((now, ticks.unwrap_or(0))) {
            let idle_seconds = ticks.map(|it| it.saturating_sub(before) as f64 / TICKS_PER_SEC);
            self.threads = match idle_seconds {
                None => self.cores,
                Some(_) if now - then > OUTDATED_AFTER => 1,
                Some(idle) => next(self.threads, running, idle / (now - then).as_secs_f64()),
            }
            .min(self.cores);
        }
    }
}

/// Takes whole idle cores at once, and gives way by a quarter whenever none is left.
fn next(allowed: usize, running: usize, idle_cores: f64) -> usize {
    if idle_cores < 0.25 {
        (allowed * 3 / 4).max(1)
    } else {
        allowed.max(running + (idle_cores + 0.25) as usize)
    }
}

/// The columns `idle` and `iowait` of the first line.
fn idle_ticks(stat: &str) -> Option<u64> {
    let columns = stat.strip_prefix("cpu ")?.split_whitespace();
    columns.skip(3).take(2).map(|it| it.parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_take_the_idle_cores_and_give_way_to_guests() {
        let mut threads = 1;
        for (guests, periods, expected) in [(4, 1, 28..=28), (24, 6, 6..=8), (32, 8, 1..=1)] {
            for _ in 0..periods {
                threads = next(threads, threads, 32_usize.saturating_sub(guests + threads) as f64);
            }
            assert!(expected.contains(&threads), "{threads} beside {guests}");
        }
    }

    #[test]
    fn idle_time_includes_waits_for_storage() {
        assert_eq!(idle_ticks("cpu  1 2 3 400 50 6 7 0 0 0\ncpu0 1 2 3 4 5"), Some(450));
        assert_eq!(idle_ticks("intr 1 2 3 4 5"), None);
    }
}
