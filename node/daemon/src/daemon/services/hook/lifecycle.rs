//! Finds the starts and ends of evacuations in successive views.
//!
//! Invariant: an evacuation starts at most once and ends at most once, and only one that has started ends.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

use super::super::{client::View, memo};
use crate::api::EvacuationInfo;

/// An evacuation that started this long before the daemon, during its restart, is still new.
const RESTART_GRACE: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::daemon::services) enum Phase {
    /// Another evacuation stands for it, until that one is cancelled.
    Merged,
    Started,
    /// Ended, or older than the hook.
    Closed,
}

/// By evacuation id.
pub(in crate::daemon::services) type Phases = BTreeMap<String, Phase>;

impl memo::Content for Phases {
    const KIND: &'static str = "hook";
}

pub(in crate::daemon::services) struct Lifecycle {
    phases: Phases,
    /// Whether an earlier daemon left its phases.
    resumed: bool,
    has_looked: bool,
}

#[derive(Default)]
pub(in crate::daemon::services) struct Changes<'a> {
    pub(in crate::daemon::services) started: Vec<&'a EvacuationInfo>,
    pub(in crate::daemon::services) ended: Vec<&'a EvacuationInfo>,
    /// Whether the phases have to be saved.
    pub(in crate::daemon::services) remember: bool,
}

impl Lifecycle {
    pub(in crate::daemon::services) fn new(saved: Option<Phases>) -> Self {
        Self { resumed: saved.is_some(), phases: saved.unwrap_or_default(), has_looked: false }
    }

    pub(in crate::daemon::services) fn phases(&self) -> &Phases {
        &self.phases
    }

    pub(in crate::daemon::services) fn awaits_an_end(&self) -> bool {
        self.phases.values().any(|phase| *phase == Phase::Started)
    }

    /// `watched_for`: the time since [`Self::new`].
    pub(in crate::daemon::services) fn update<'a>(
        &mut self,
        view: &'a View,
        watched_for: Duration,
    ) -> Changes<'a> {
        let newer_than = match (self.resumed, self.has_looked) {
            (true, _) => watched_for + RESTART_GRACE,
            (false, true) => watched_for,
            (false, false) => Duration::ZERO,
        };
        let (mut changes, mut phases) = (Changes::default(), Phases::new());
        for one in &view.status.evacuations {
            let (before, is_active) = (self.phases.get(&one.id).copied(), one.state == "active");
            let phase = match before {
                None if Duration::from_millis(one.age_ms) >= newer_than => Phase::Closed,
                None | Some(Phase::Merged) if one.merged_into.is_some() => Phase::Merged,
                Some(Phase::Merged) if !is_active => Phase::Closed,
                None | Some(Phase::Merged) => {
                    changes.started.push(one);
                    Phase::Started
                }
                Some(phase) => phase,
            };
            let ends = phase == Phase::Started && !is_active;
            changes.ended.extend(ends.then_some(one));
            phases.insert(one.id.clone(), if ends { Phase::Closed } else { phase });
        }
        changes.remember = !self.has_looked || phases != self.phases;
        (self.phases, self.has_looked) = (phases, true);
        changes
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::{super::super::client::tests::view, *};

    /// The events, ten seconds into the watch.
    fn step(lifecycle: &mut Lifecycle, evacuations: &[Value]) -> Vec<String> {
        let view = view(evacuations);
        let changes = lifecycle.update(&view, Duration::from_secs(10));
        let started = changes.started.iter().map(|one| format!("start {}", one.id));
        started.chain(changes.ended.iter().map(|one| format!("end {}", one.id))).collect()
    }

    #[test]
    fn merged_evacuations_start_and_end_once() {
        let it = &mut Lifecycle::new(None);
        let both = |state| {
            let merged_into = (state != "cancelled").then_some("1");
            [
                json!({ "state": state }),
                json!({ "id": "2", "state": state, "merged_into": merged_into }),
            ]
        };
        assert!(step(it, &[]).is_empty());
        assert_eq!(step(it, &both("active")), ["start 1"]);
        assert_eq!(step(it, &both("done")), ["end 1"]);
        for state in ["active", "done", "cancelled"] {
            assert!(step(it, &both(state)).is_empty());
        }
    }

    #[test]
    fn a_restart_replays_nothing_and_misses_no_end() {
        let first = &mut Lifecycle::new(None);
        assert!(step(first, &[json!({})]).is_empty(), "it is older than the hook");
        let learnt_late = json!({ "id": "2", "age_ms": 30_000 });
        assert_eq!(step(first, &[json!({}), learnt_late, json!({ "id": "3" })]), ["start 3"]);

        let second = &mut Lifecycle::new(Some(first.phases().clone()));
        let known = [
            json!({ "state": "done" }),
            json!({ "id": "3", "state": "aborted" }),
            json!({ "id": "4", "age_ms": 30_000 }),
            json!({ "id": "5", "age_ms": 300_000, "state": "done" }),
        ];
        assert_eq!(step(second, &known), ["start 4", "end 3"]);
    }
}
