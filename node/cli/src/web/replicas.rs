//! The latest list of replicas and the verdict on the VMs, for the programs that read `state.json`.
//!
//! The list involves every host, so it is fetched in the background, and only while one of them asks.

use std::{
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use crate::{
    api::survival::Survival,
    connect::Daemon,
    replicas::overview::{Overview, PATIENT, survival},
};

const REPEAT_AFTER: Duration = Duration::from_secs(5);
/// An older list is not shown.
const EXPIRES: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Default)]
pub(super) struct Standby(Arc<Mutex<State>>);

#[derive(Debug)]
pub(super) struct Latest {
    pub(super) overview: Overview,
    pub(super) survival: Option<Survival>,
}

#[derive(Debug, Default)]
struct State {
    running: bool,
    last: Option<(Instant, Arc<Latest>)>,
}

impl Standby {
    /// Returns the latest list at once, and asks for a new one if that is due.
    pub(super) fn poll(&self, daemon: &Daemon) -> Option<Arc<Latest>> {
        let mut state = self.0.lock().expect("no holder panics");
        let is_due = state.last.as_ref().is_none_or(|(at, _)| at.elapsed() >= REPEAT_AFTER);
        if is_due && !std::mem::replace(&mut state.running, true) {
            tokio::spawn(self.clone().fetch(daemon.clone()));
        }
        state.last.clone().filter(|(at, _)| at.elapsed() < EXPIRES).map(|(_, latest)| latest)
    }

    async fn fetch(self, daemon: Daemon) {
        let (overview, survival) =
            tokio::join!(Overview::take(&daemon, PATIENT), survival(&daemon, PATIENT, false));
        let last = Some((Instant::now(), Arc::new(Latest { overview, survival: survival.ok() })));
        *self.0.lock().expect("no holder panics") = State { running: false, last };
    }
}
