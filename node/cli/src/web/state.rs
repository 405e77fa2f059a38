//! What all requests share: the records, and the answers that are reused.
//!
//! Invariant: the daemon's load does not grow with the number of clients.

use std::{
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use axum::body::Bytes;
use serde_json::{Value, json};
use tokio::{
    sync::Mutex,
    time::{MissedTickBehavior, interval, sleep},
};

use super::{
    Answer,
    ages::{self, Ages},
    details::{Details, Part},
    history::History,
    present::Descriptions,
    readiness::Readiness,
    replicas::Standby,
    snapshot::Snapshot,
};
use crate::{
    api::{
        Request,
        replicas::{ReplicaRequest, Replicas},
    },
    connect::Daemon,
    failure::Failure,
    render::{problems::with_codes, words::moment},
    replicas::overview::PATIENT,
};

/// An answer is reused for four times as long as it took, within these limits.
const REUSE_MIN: Duration = Duration::from_millis(500);
const REUSE_MAX: Duration = Duration::from_secs(2);
/// The pause between two readings of the links.
const SAMPLE_EVERY: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Shared {
    daemon: Daemon,
    started: Instant,
    history: Mutex<History>,
    ages: Arc<Mutex<Ages>>,
    descriptions: Descriptions,
    details: Details,
    readiness: Readiness,
    standby: Standby,
    full: Reused,
    page: Reused,
}

/// The last answer, and until when it is served.
#[derive(Debug, Default)]
struct Reused(Mutex<Option<(Instant, Answer)>>);

impl Reused {
    async fn or(&self, make: impl Future<Output = Result<Value, Failure>>) -> Answer {
        let mut last = self.0.lock().await;
        let began = Instant::now();
        if let Some((_, answer)) = last.as_ref().filter(|(until, _)| began < *until) {
            return answer.clone();
        }
        let answer = make.await.map(|it| Bytes::from(it.to_string())).map_err(|it| it.message());
        let until = Instant::now() + (began.elapsed() * 4).clamp(REUSE_MIN, REUSE_MAX);
        *last = Some((until, answer.clone()));
        answer
    }
}

impl Shared {
    pub(super) fn new(daemon: Daemon) -> Self {
        let ages = Arc::new(Mutex::new(Ages::new(Instant::now())));
        Self {
            descriptions: Descriptions::new(daemon.clone(), Arc::clone(&ages)),
            daemon,
            started: Instant::now(),
            history: Mutex::default(),
            ages,
            details: Details::default(),
            readiness: Readiness::default(),
            standby: Standby::default(),
            full: Reused::default(),
            page: Reused::default(),
        }
    }

    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// Runs also while no browser is open, so that the chart is complete when one opens.
    pub(super) async fn record_links(&self) {
        loop {
            // A failure leaves a gap in the chart. `state.json` reports the cause.
            if let Ok(status) = self.daemon.ask(&Request::Status).await {
                self.history.lock().await.record(self.now_ms(), &status);
            }
            sleep(SAMPLE_EVERY).await;
        }
    }

    /// Likewise. It asks only for the replicas, since a description would have the daemon check every VM.
    pub(super) async fn record_ages(&self) {
        let mut minutes = interval(ages::STEP);
        minutes.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            minutes.tick().await;
            let request = ReplicaRequest::Replicas { local: false };
            let listed = self.daemon.call::<Replicas>(&request, PATIENT).await.unwrap_or_default();
            self.ages.lock().await.record_replicas(Instant::now(), listed.replicas);
        }
    }

    /// `state.json`, with every released key.
    pub(super) async fn in_full(&self) -> Answer {
        let make = async {
            let described = self.descriptions.latest().await;
            let now_ms = self.now_ms();
            let snapshot = Snapshot::take(&self.daemon, None).await?;
            let mut state = with_codes(&snapshot);
            state["present"] = json!(described.present.as_ref().ok());
            state["link_history"] = self.history.lock().await.json(now_ms);
            state["readiness"] = if snapshot.peacetime {
                self.readiness.poll(&self.daemon, &snapshot.problems)
            } else {
                self.readiness.forget();
                json!(null)
            };
            let latest = self.standby.poll(&self.daemon);
            let standby = latest.as_ref().map(|it| &it.overview);
            state["standby"] = json!(standby);
            state["survival"] = json!(latest.as_ref().and_then(|it| it.survival.as_ref()));
            let of_replicas = standby.map(|it| it.problems()).unwrap_or_default();
            state["problems"] = json!([snapshot.problems, of_replicas].concat());
            Ok(state)
        };
        self.full.or(make).await
    }

    /// `state.json?view=present`: only what the page shows. It has the reports only while an evacuation is active.
    pub(super) async fn for_page(&self) -> Answer {
        let make = async {
            let described = self.descriptions.latest().await;
            let status: Value = self.daemon.ask(&Request::Status).await?;
            let present = described.present.as_ref().map_err(|it| Failure::NotDone(it.clone()))?;
            let mut evacuations = status["evacuations"].as_array().into_iter().flatten();
            let mut migrations = json!(null);
            if evacuations.any(|it| it["state"] == "active") {
                let now_ms = self.now_ms();
                migrations = with_codes(&Snapshot::take(&self.daemon, None).await?);
                migrations["link_history"] = self.history.lock().await.json(now_ms);
            }
            Ok(json!({
                "time": moment(SystemTime::now()),
                "present": present,
                "operations": described.operations,
                "status": status,
                "migrations": migrations,
            }))
        };
        self.page.or(make).await
    }

    /// `None` if there is no such VM.
    pub(super) async fn of_vm(&self, id: &str, part: Part) -> Option<Answer> {
        let described = self.descriptions.latest().await;
        let vms = match &described.present {
            Ok(present) => &present.vms,
            Err(why) => return Some(Err(why.clone())),
        };
        let vm = vms.iter().find(|it| it.id == id)?;
        let is_unique = vms.iter().filter(|it| it.name == vm.name).count() == 1;
        Some(self.details.get(&self.daemon, &self.ages, vm, is_unique, part).await)
    }
}
