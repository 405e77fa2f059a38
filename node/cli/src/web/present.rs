//! The daemon's latest description of the present.
//!
//! It involves every host, and takes seconds while one is failing. So it is fetched in the background, one at a time,
//! and only while somebody asks.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::sync::{Mutex, watch};

use super::ages::Ages;
use crate::{
    api::{
        compat::is_unknown_op,
        operations::{OperationInfo, OperationRequest},
        present::Present,
    },
    connect::Daemon,
    failure::Failure,
    problem::Problem,
    replicas::overview::{PATIENT, described},
};

/// The pause between two requests is twice as long as the last one took, within these limits.
const PAUSE_MIN: Duration = Duration::from_millis(900);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Whoever finds only an older description waits for the next.
const FRESH: Duration = Duration::from_secs(4);
/// How long the daemon may wait for its checks of the VMs. They have expired unless somebody has been watching.
const FIRST_WAIT: Duration = Duration::from_secs(3);
const WAIT: Duration = Duration::from_millis(500);
const WATCHED_WITHIN: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(super) struct Description {
    pub(super) present: Result<Present, Problem>,
    /// Those that have not ended, for the steps of their VMs.
    pub(super) operations: Vec<OperationInfo>,
    received: Instant,
    took: Duration,
}

#[derive(Debug, Clone)]
pub(super) struct Descriptions {
    daemon: Daemon,
    ages: Arc<Mutex<Ages>>,
    last: watch::Sender<Option<Arc<Description>>>,
    fetching: Arc<Mutex<()>>,
}

impl Descriptions {
    pub(super) fn new(daemon: Daemon, ages: Arc<Mutex<Ages>>) -> Self {
        Self { daemon, ages, last: watch::Sender::default(), fetching: Arc::default() }
    }

    pub(super) async fn latest(&self) -> Arc<Description> {
        let mut results = self.last.subscribe();
        loop {
            let last = results.borrow_and_update().clone();
            let (age, took) = last
                .as_ref()
                .map_or((Duration::MAX, Duration::ZERO), |it| (it.received.elapsed(), it.took));
            let is_due = age >= (took * 2).clamp(PAUSE_MIN, PAUSE_MAX);
            if is_due && let Ok(alone) = Arc::clone(&self.fetching).try_lock_owned() {
                let (this, wait) =
                    (self.clone(), if age < WATCHED_WITHIN { WAIT } else { FIRST_WAIT });
                tokio::spawn(async move {
                    this.last.send_replace(Some(Arc::new(this.fetch(wait).await)));
                    drop(alone);
                });
            }
            // A failure is not repeated to a client once it may be over.
            if let Some(last) = last.filter(|it| !is_due || (it.present.is_ok() && age < FRESH)) {
                return last;
            }
            results.changed().await.expect("this holds a sender");
        }
    }

    async fn fetch(&self, wait: Duration) -> Description {
        let began = Instant::now();
        let (present, operations) = tokio::join!(
            described(&self.daemon, wait, false),
            self.daemon.call::<Vec<OperationInfo>>(&OperationRequest::Operations {}, PATIENT),
        );
        let present = present.map(|it| it.present).map_err(|failure| match failure {
            Failure::Refused(why) if is_unknown_op(&why) => Problem::other(
                "the running daemon is of an earlier release, and must be restarted; run `systemctl restart lifeboat`",
            ),
            failure => failure.message(),
        });
        if let Ok(present) = &present {
            self.ages.lock().await.record_vms(Instant::now(), &present.vms);
        }
        let mut operations = operations.unwrap_or_default();
        operations.retain(|it| !it.state.has_ended());
        Description { present, operations, received: Instant::now(), took: began.elapsed() }
    }
}
