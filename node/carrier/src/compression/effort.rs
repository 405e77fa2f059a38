//! How hard to compress, from the length of the queue before the link. No clock or I/O.
//!
//! A long queue leaves time for a higher level. A short one lowers the level, but only while blocks wait for compression.
//! Where no level fits the link exactly, the blocks alternate between two, and the queue stays about half full.

use std::time::Duration;

/// How long the queue must be full, or empty, to change the level by one.
const STEP: Duration = Duration::from_millis(50);
/// A longer delay is a stall of the whole process, and says nothing more about compression.
const LONGEST_DELAY: Duration = Duration::from_millis(10);
/// After a shorter time the next block was ready, so the source is not what keeps the queue short.
const SHORTEST_WAIT: Duration = Duration::from_micros(50);
/// The level stays while compression delays the stream for less than a fifth of the time.
const IDLE_WEIGHT: f64 = 0.25;
/// Raw blocks beside compression that is this many times as fast as the link would cost many bytes, and gain little time.
const RAW_IS_FUTILE_FROM: f64 = 2.0;
const LOWEST: f64 = 0.25;
const FAST_AT_EMPTY_QUEUE: f64 = 2.0;
const HIGHEST: f64 = 4.0;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Level {
    Raw,
    /// Single blocks, on the workers.
    Fast,
    /// The same at a higher level.
    Strong,
    /// One stream across blocks, which only one thread can compress.
    Stream,
}

/// The frames of a migration that wait for the link.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Queue {
    pub(crate) bytes: usize,
    pub(crate) limit_bytes: usize,
    pub(crate) share_bytes_per_sec: u64,
    /// Whether the share is so large that saving bytes only pays once the link has shown itself to be the limit.
    pub(crate) is_fast: bool,
}

impl Queue {
    pub(crate) fn has_room(self) -> bool {
        self.bytes < self.limit_bytes
    }

    /// From -1 if it is empty to 1 if it is full.
    fn excess(self) -> f64 {
        (2.0 * self.bytes as f64 / self.limit_bytes as f64 - 1.0).min(1.0)
    }
}

/// The effort of one substream. By default it begins at the highest level.
#[derive(Debug)]
pub(super) struct Effort {
    /// The level at a half-full queue, with a fraction.
    bias: f64,
}

impl Default for Effort {
    fn default() -> Self {
        Self { bias: HIGHEST }
    }
}

impl Effort {
    pub(super) const NONE: Self = Self { bias: LOWEST };

    pub(super) fn level(&self, queue: Queue) -> Level {
        match self.bias + queue.excess() / 2.0 {
            ..1.0 => Level::Raw,
            ..2.0 => Level::Fast,
            ..3.0 => Level::Strong,
            _ => Level::Stream,
        }
    }

    /// The queue had this length for `time`. `is_delayed` says whether a block waited for compression meanwhile.
    pub(super) fn pass(&mut self, time: Duration, queue: Queue, is_delayed: bool) {
        let is_hurried = queue.is_fast || time < SHORTEST_WAIT;
        let (time, weight) = match queue.excess() {
            excess if excess > 0.0 => (time, excess),
            excess if is_delayed || is_hurried && self.level(queue) == Level::Raw => {
                (time.min(LONGEST_DELAY), excess)
            }
            _ => (time, IDLE_WEIGHT),
        };
        self.adjust(time.as_secs_f64() * weight);
    }

    /// A block of this size is compressed at [`Level::Fast`]. That keeps the level from falling, and earns no higher one.
    pub(super) fn note_fast_block(&mut self, bytes: usize, queue: Queue) {
        let link_seconds = bytes as f64 / queue.share_bytes_per_sec.max(1) as f64;
        let most = self.bias.max(FAST_AT_EMPTY_QUEUE);
        self.adjust(link_seconds / RAW_IS_FUTILE_FROM);
        self.bias = self.bias.min(most);
    }

    fn adjust(&mut self, seconds: f64) {
        self.bias = (self.bias + seconds / STEP.as_secs_f64()).clamp(LOWEST, HIGHEST);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: f64 = 1e6;
    const BLOCK: f64 = 131_072.0;

    /// A stream before a link, with the speeds of zstd on one core.
    struct Model {
        effort: Effort,
        queued: f64,
        cores: f64,
        source: f64,
        /// What is left of a block at the highest level.
        ratio: f64,
    }

    /// Parts of the time, and of the blocks at each level.
    #[derive(Debug)]
    struct Outcome {
        link_use: f64,
        levels: [f64; 4],
    }

    impl Model {
        fn new(cores: f64) -> Self {
            Self { effort: Effort::default(), queued: 0.0, cores, source: 5000.0 * MB, ratio: 0.3 }
        }

        fn run(&mut self, link: f64, seconds: f64) -> Outcome {
            let limit = link * 0.02;
            let queue = |bytes: f64| Queue {
                bytes: bytes as usize,
                limit_bytes: limit as usize,
                share_bytes_per_sec: link as u64,
                is_fast: link > 1000.0 * MB,
            };
            let (mut now, mut sent, mut counts) = (0.0, 0.0, [0.0; 4]);
            while now < seconds {
                let level = self.effort.level(queue(self.queued));
                let (speed, ratio) = match level {
                    Level::Raw => (f64::INFINITY, 1.0),
                    Level::Fast => (450.0 * MB * self.cores, self.ratio * 1.15),
                    Level::Strong => (250.0 * MB * self.cores, self.ratio * 1.05),
                    Level::Stream => (230.0 * MB * self.cores.min(1.0), self.ratio),
                };
                if level == Level::Fast {
                    self.effort.note_fast_block(BLOCK as usize, queue(self.queued));
                }
                let full_for = ((self.queued + BLOCK * ratio - limit) / link).max(0.0);
                let phases = [
                    (BLOCK / self.source, false, 0.0),
                    (BLOCK / speed, true, BLOCK * ratio),
                    (full_for, false, 0.0),
                ];
                for (time, is_delayed, added) in phases {
                    let passed = Duration::from_secs_f64(time);
                    self.effort.pass(passed, queue(self.queued), is_delayed);
                    let left = self.queued.min(time * link);
                    (now, sent, self.queued) =
                        (now + time, sent + left, self.queued - left + added);
                }
                counts[level as usize] += 1.0;
            }
            let blocks: f64 = counts.iter().sum();
            Outcome { link_use: sent / (now * link), levels: counts.map(|it| it / blocks) }
        }
    }

    #[test]
    fn the_link_stays_busy_at_the_highest_level_that_the_cores_allow() {
        for (link, cores, least, most) in [
            (12.5, 1.0, Level::Stream, Level::Stream),
            (125.0, 0.3, Level::Raw, Level::Fast),
            (125.0, 1.0, Level::Fast, Level::Strong),
            (125.0, 8.0, Level::Strong, Level::Stream),
            (600.0, 16.0, Level::Strong, Level::Stream),
        ] {
            let mut model = Model::new(cores);
            model.run(link * MB, 1.0);
            let outcome = model.run(link * MB, 5.0);
            let within: f64 = outcome.levels[least as usize..=most as usize].iter().sum();
            assert!(outcome.link_use > 0.99 && within > 0.99, "{link} {cores} {outcome:?}");
        }
    }

    #[test]
    fn raw_blocks_fill_the_link_only_while_compression_is_under_twice_as_fast() {
        let [slower, faster] = [0.5, 0.6].map(|cores| {
            let mut model = Model::new(cores);
            model.run(125.0 * MB, 1.0);
            model.run(125.0 * MB, 5.0)
        });
        assert!(slower.link_use > 0.98 && slower.levels[Level::Raw as usize] > 0.1, "{slower:?}");
        assert_eq!(faster.levels[Level::Raw as usize], 0.0, "{faster:?}");
    }

    #[test]
    fn nothing_is_compressed_for_a_link_that_is_faster_than_the_source() {
        let mut model = Model { source: 1000.0 * MB, ..Model::new(1.0) };
        model.run(3000.0 * MB, 0.3);
        assert_eq!(model.run(3000.0 * MB, 2.0).levels, [1.0, 0.0, 0.0, 0.0]);
    }

    #[test]
    fn compression_returns_once_the_link_is_the_limit_again() {
        let mut model = Model { source: 1000.0 * MB, ..Model::new(1.0) };
        model.run(3000.0 * MB, 2.0);
        model.run(12.5 * MB, 0.3);
        assert_eq!(model.run(12.5 * MB, 2.0).levels, [0.0, 0.0, 0.0, 1.0]);
    }

    #[test]
    fn compression_returns_after_a_burst_although_the_source_is_slower_than_the_link() {
        let mut model = Model { source: 100.0 * MB, effort: Effort::NONE, ..Model::new(1.0) };
        model.run(125.0 * MB, 0.5);
        assert_eq!(model.run(125.0 * MB, 2.0).levels[Level::Raw as usize], 0.0);
    }

    #[test]
    fn a_slow_source_does_not_lower_the_level() {
        let mut model = Model { source: 10.0 * MB, ..Model::new(1.0) };
        assert_eq!(model.run(12.5 * MB, 5.0).levels, [0.0, 0.0, 0.0, 1.0]);
    }

    #[test]
    fn data_that_shrinks_to_nothing_is_not_sent_raw_to_fill_a_thin_link() {
        let mut model = Model { ratio: 0.001, ..Model::new(1.0) };
        assert_eq!(model.run(12.5 * MB, 5.0).levels[Level::Raw as usize], 0.0);
    }
}
