//! Each VM's data age over the last day. The daemon reports only the current one, so it is recorded here.
//!
//! Invariants: a VM takes 12 kB, and nothing once it has had no replica for a day. A minute without a reading stays a gap.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, VecDeque},
    num::NonZeroU32,
    time::{Duration, Instant},
};

use serde_json::{Value, json};

use crate::api::{
    present::Vm,
    replicas::{ReplicaInfo, ReplicaState},
};

pub(super) const STEP: Duration = Duration::from_secs(60);
const STEPS: u64 = 24 * 60;

#[derive(Debug)]
pub(super) struct Ages {
    started: Instant,
    vms: BTreeMap<String, Series>,
}

#[derive(Debug)]
struct Series {
    /// The number of the last step that has a sample.
    last: u64,
    /// One for each step up to that.
    samples: VecDeque<Option<Sample>>,
}

/// The worst reading of one step.
#[derive(Debug, Clone, Copy)]
struct Sample {
    age_s: u32,
    target_s: NonZeroU32,
}

impl Ages {
    pub(super) fn new(started: Instant) -> Self {
        Self { started, vms: BTreeMap::new() }
    }

    fn step(&self, now: Instant) -> u64 {
        (now - self.started).as_secs() / STEP.as_secs()
    }

    /// Of a VM's replicas, the one counts that the description of the present shows.
    pub(super) fn record_replicas(&mut self, now: Instant, mut all: Vec<ReplicaInfo>) {
        all.sort_by_key(|it| (it.state != ReplicaState::Detached, it.age_s.map(Reverse)));
        let by_vm = BTreeMap::from_iter(all.iter().map(|it| (&*it.id, it)));
        let readings = by_vm
            .into_iter()
            .filter_map(|(id, it)| Some((id, it.age_s?, ReplicaInfo::overdue_after_s(it.every_s))));
        self.record(now, readings);
    }

    pub(super) fn record_vms(&mut self, now: Instant, vms: &[Vm]) {
        self.record(now, vms.iter().filter_map(|it| Some((&*it.id, it.data_age_s?, it.target_s?))));
    }

    /// A reading is a VM's id, its data age and its target.
    fn record<'a>(
        &mut self,
        now: Instant,
        readings: impl IntoIterator<Item = (&'a str, u64, u64)>,
    ) {
        let step = self.step(now);
        self.vms.retain(|_, it| it.last + STEPS > step);
        let narrow = |seconds: u64| u32::try_from(seconds).unwrap_or(u32::MAX);
        for (id, age_s, target_s) in readings {
            let Some(target_s) = NonZeroU32::new(narrow(target_s)) else { continue };
            let series = self.vms.entry(id.to_owned()).or_insert_with(|| Series::new(step));
            series.add(step, Sample { age_s: narrow(age_s), target_s });
        }
    }

    /// Oldest first. `ago_s` is the time from the beginning of a sample's minute to that of the current one.
    pub(super) fn json(&self, now: Instant, id: &str) -> Value {
        let (Some(series), step) = (self.vms.get(id), self.step(now)) else { return json!([]) };
        let first = series.last + 1 - series.samples.len() as u64;
        let samples = (first..).zip(&series.samples).filter_map(|(at, sample)| {
            let (Sample { age_s, target_s }, ago) = ((*sample)?, step.saturating_sub(at));
            let ago_s = ago * STEP.as_secs();
            (ago < STEPS)
                .then(|| json!({ "ago_s": ago_s, "data_age_s": age_s, "target_s": target_s }))
        });
        samples.collect()
    }
}

impl Series {
    fn new(step: u64) -> Self {
        let mut samples = VecDeque::with_capacity(STEPS as usize);
        samples.push_back(None);
        Self { last: step, samples }
    }

    fn add(&mut self, step: u64, sample: Sample) {
        while self.last < step {
            if self.samples.len() == STEPS as usize {
                self.samples.pop_front();
            }
            self.samples.push_back(None);
            self.last += 1;
        }
        let current = self.samples.back_mut().expect("a series is never empty");
        if current.is_none_or(|it| it.age_s <= sample.age_s) {
            *current = Some(sample);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(ages: &Ages, second: u64, id: &str) -> Vec<[u64; 3]> {
        let all = ages.json(ages.started + Duration::from_secs(second), id);
        let one =
            |it: &Value| ["ago_s", "data_age_s", "target_s"].map(|key| it[key].as_u64().unwrap());
        all.as_array().unwrap().iter().map(one).collect()
    }

    fn record(ages: &mut Ages, second: u64, reading: (&str, u64, u64)) {
        ages.record(ages.started + Duration::from_secs(second), [reading]);
    }

    #[test]
    fn a_minute_has_its_worst_reading_and_a_gap_stays() {
        let mut ages = Ages::new(Instant::now());
        for (second, age, target) in [(0, 10, 660), (30, 40, 660), (59, 2, 660), (200, 900, 180)] {
            record(&mut ages, second, ("db", age, target));
        }
        assert_eq!(read(&ages, 250, "db"), [[240, 40, 660], [60, 900, 180]]);
        assert!(read(&ages, 250, "web").is_empty());
    }

    #[test]
    fn only_a_day_is_kept() {
        let mut ages = Ages::new(Instant::now());
        record(&mut ages, 0, ("deleted", 1, 660));
        (0..3 * STEPS).for_each(|minute| record(&mut ages, minute * 60, ("db", minute, 660)));
        let (now, samples) = ((3 * STEPS - 1) * 60, &ages.vms["db"].samples);
        assert_eq!((ages.vms.len(), samples.capacity() * size_of::<Option<Sample>>()), (1, 11_520));
        let all = read(&ages, now, "db");
        assert_eq!((all.len(), all[0]), (1440, [86_340, 2 * STEPS, 660]));
        assert_eq!(read(&ages, now + 3600, "db").len(), 1380);
    }

    #[test]
    fn a_replica_without_a_point_has_no_age() {
        let mut ages = Ages::new(Instant::now());
        let replica = |id: &str, age_s| ReplicaInfo {
            id: id.into(),
            age_s,
            every_s: 300,
            ..Default::default()
        };
        ages.record_replicas(ages.started, vec![replica("db", Some(7)), replica("web", None)]);
        assert_eq!((read(&ages, 0, "db"), read(&ages, 0, "web")), (vec![[0, 7, 660]], vec![]));
    }
}
