//! The latest result of `lifeboat doctor`, for the programs that read `state.json`.
//!
//! The checks involve every host and VM, so they run rarely, one at a time, and only while one of them asks.
//!
//! Invariant: no check starts during an evacuation.

use std::{
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use lifeboat_protocol::codes::Code;
use serde_json::{Value, json};

use crate::api::{Terms, checks::CheckRequest, diagnosis::Diagnosis};
use crate::connect::Daemon;
use crate::problem::Problem;

const REPEAT_WHEN_READY: Duration = Duration::from_secs(600);
const REPEAT_WHEN_NOT_READY: Duration = Duration::from_secs(120);
/// After a failed check, or when the cluster's problems have changed.
const REPEAT_SOON: Duration = Duration::from_secs(30);
/// An older result is not shown.
const EXPIRES: Duration = Duration::from_secs(900);

#[derive(Debug, Clone, Default)]
pub(super) struct Readiness(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    running: bool,
    last: Option<Check>,
}

#[derive(Debug)]
struct Check {
    at: Instant,
    /// The cluster's problems when it started.
    codes: Vec<Code>,
    result: Result<Diagnosis, Problem>,
}

impl Check {
    fn lasts(&self, codes: &[Code]) -> Duration {
        match &self.result {
            Ok(found) if self.codes == codes && found.ready => REPEAT_WHEN_READY,
            Ok(_) if self.codes == codes => REPEAT_WHEN_NOT_READY,
            _ => REPEAT_SOON,
        }
    }
}

impl Readiness {
    /// Returns the latest result at once, and starts a check if one is due.
    pub(super) fn poll(&self, daemon: &Daemon, problems: &[Problem]) -> Value {
        let codes: Vec<Code> = problems.iter().map(|it| it.code).collect();
        let mut state = self.0.lock().expect("no holder panics");
        let is_due = state.last.as_ref().is_none_or(|last| last.at.elapsed() >= last.lasts(&codes));
        if is_due && !std::mem::replace(&mut state.running, true) {
            tokio::spawn(self.clone().check(daemon.clone(), codes));
        }
        let last = state.last.as_ref().filter(|last| last.at.elapsed() < EXPIRES);
        json!({
            "age_ms": last.map(|last| last.at.elapsed().as_millis() as u64),
            "diagnosis": last.and_then(|last| last.result.as_ref().ok()),
            "error": last.and_then(|last| last.result.as_ref().err()),
        })
    }

    /// Drops the result, since VMs are moving.
    pub(super) fn forget(&self) {
        self.0.lock().expect("no holder panics").last = None;
    }

    async fn check(self, daemon: Daemon, codes: Vec<Code>) {
        let result = daemon.check(&CheckRequest::Doctor(Terms::default())).await;
        let result = result.map_err(|failure| failure.message());
        let last = Some(Check { at: Instant::now(), codes, result });
        *self.0.lock().expect("no holder panics") = State { running: false, last };
    }
}
