//! Link use per host over time. The daemon reports only current rates, so they are recorded here.
//!
//! Invariant: the size is bounded. A long evacuation is kept whole, at a coarser resolution.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::api::peer_data::FullStatus;

const MAX_SAMPLES: usize = 240;
/// A reading stands for the time since the previous one, up to this long. A longer pause stays a gap.
const MAX_READING_MS: u64 = 3_000;
/// A host's rate is out of date if its data is this much older than the median host's.
const OVERDUE_MS: u64 = 1_500;

/// The latest period in which an evacuation was active. Times are on the caller's monotonic clock.
#[derive(Debug, Default)]
pub(super) struct History {
    samples: Vec<Sample>,
    /// Readings that start within this time of a sample's start are merged into it.
    step_ms: u64,
    last_reading_ms: u64,
    active: bool,
}

#[derive(Debug)]
struct Sample {
    from_ms: u64,
    to_ms: u64,
    measured_ms: u64,
    /// Rate times milliseconds, by link and host.
    sent: BTreeMap<(String, String), u128>,
}

impl History {
    pub(super) fn record(&mut self, now_ms: u64, FullStatus { status, peers }: &FullStatus) {
        let active = status.evacuations.iter().any(|one| one.state == "active");
        let from_ms = self.last_reading_ms.max(now_ms.saturating_sub(MAX_READING_MS));
        if active && !self.active {
            *self = Self::default();
        }
        (self.active, self.last_reading_ms) = (active, now_ms);
        if !active || from_ms >= now_ms {
            return;
        }
        let measured_ms = now_ms - from_ms;
        // The daemon repeats the last rate of a host that has failed, until it counts as unreachable.
        let mut ages: Vec<u64> = peers.data_age_ms.values().copied().collect();
        ages.sort_unstable();
        let limit_ms = ages.get(ages.len().saturating_sub(1) / 2).unwrap_or(&0) + OVERDUE_MS;
        let is_overdue = |host| peers.data_age_ms.get(host).is_some_and(|age| *age > limit_ms);
        let mut sent = BTreeMap::new();
        for link in &status.links {
            let sending = link.senders.iter().filter(|sender| sender.sent_bytes_per_sec > 0);
            for sender in sending.filter(|sender| !is_overdue(&sender.host)) {
                let amount = u128::from(sender.sent_bytes_per_sec) * u128::from(measured_ms);
                sent.insert((link.name.clone(), sender.host.clone()), amount);
            }
        }
        self.push(Sample { from_ms, to_ms: now_ms, measured_ms, sent });
        while self.samples.len() > MAX_SAMPLES {
            self.step_ms = (self.step_ms * 2).max(1_500);
            std::mem::take(&mut self.samples).into_iter().for_each(|sample| self.push(sample));
        }
    }

    fn push(&mut self, sample: Sample) {
        match self.samples.last_mut() {
            Some(last) if sample.from_ms < last.from_ms + self.step_ms => {
                last.to_ms = sample.to_ms;
                last.measured_ms += sample.measured_ms;
                for (sender, amount) in sample.sent {
                    *last.sent.entry(sender).or_default() += amount;
                }
            }
            _ => self.samples.push(sample),
        }
    }

    /// Oldest first. `age_ms` is the time since a sample began.
    pub(super) fn json(&self, now_ms: u64) -> Value {
        let samples = self.samples.iter().map(|sample| {
            let senders = sample.sent.iter().map(|((link, host), amount)| {
                let rate = (amount / u128::from(sample.measured_ms)) as u64;
                json!({ "link": link, "host": host, "sent_bytes_per_sec": rate })
            });
            json!({
                "age_ms": now_ms.saturating_sub(sample.from_ms),
                "duration_ms": sample.to_ms - sample.from_ms,
                "senders": senders.collect::<Value>(),
            })
        });
        samples.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{api::SenderInfo, api::samples};

    fn sending(state: &str, sent_bytes_per_sec: u64) -> FullStatus {
        let mut status = samples::status();
        status.evacuations.push(samples::evacuation());
        status.evacuations[0].state = state.to_owned();
        let (host, held_back) = ("a1".to_owned(), "link".to_owned());
        status.links[0].senders.push(SenderInfo { host, tokens: 1, sent_bytes_per_sec, held_back });
        FullStatus { status, peers: Default::default() }
    }

    /// Age, duration and rate of each sample.
    fn read(history: &History, now_ms: u64) -> Vec<[u64; 3]> {
        let one = |sample: &Value| {
            [&sample["age_ms"], &sample["duration_ms"], &sample["senders"][0]["sent_bytes_per_sec"]]
                .map(|value| value.as_u64().unwrap())
        };
        history.json(now_ms).as_array().unwrap().iter().map(one).collect()
    }

    #[test]
    fn a_day_is_kept_whole_in_bounded_space() {
        let (mut history, statuses) =
            (History::default(), [100, 300].map(|n| sending("active", n)));
        for second in 1..=86_400 {
            history.record(second * 1000, &statuses[second as usize % 2]);
        }
        let samples = read(&history, 86_400_000);
        assert!((MAX_SAMPLES / 4..=MAX_SAMPLES).contains(&samples.len()), "{}", samples.len());
        assert_eq!(samples.iter().map(|sample| sample[1]).sum::<u64>(), 86_400_000);
        assert_eq!(samples[0][2], 200);
    }

    #[test]
    fn the_last_rate_of_a_failed_host_is_not_charted() {
        for (age_ms, charted) in [(1_000, 1), (4_000, 0)] {
            let (mut history, mut full) = (History::default(), sending("active", 5));
            full.peers.data_age_ms = [("a1".to_owned(), age_ms), ("b1".to_owned(), 0)].into();
            history.record(1_000, &full);
            assert_eq!(history.json(1_000)[0]["senders"].as_array().unwrap().len(), charted);
        }
    }

    #[test]
    fn an_outage_is_a_gap_and_the_next_evacuation_starts_afresh() {
        let mut history = History::default();
        history.record(1_000, &sending("active", 5));
        history.record(60_000, &sending("active", 7));
        history.record(61_000, &sending("done", 9));
        assert_eq!(read(&history, 61_000), [[61_000, 1_000, 5], [4_000, 3_000, 7]]);
        history.record(62_000, &sending("active", 3));
        assert_eq!(read(&history, 62_000), [[1_000, 1_000, 3]]);
    }
}
