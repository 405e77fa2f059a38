//! One operation in this daemon: its stored record, and what lasts only until a restart.
//!
//! Invariant: a change of the record shows only once it is durable.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::{Duration, UNIX_EPOCH},
};

use lifeboat_hypervisor::VmId;
use lifeboat_protocol::{codes::Code, time::milliseconds};
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{Instant, sleep},
};

use super::{
    progress,
    record::{Record, Work},
    store::Store,
};
use crate::{
    api::{
        operations::{OperationInfo, OperationReport, Results, State},
        points::Screen,
    },
    drivers::{lock, requests::Operator},
    problem,
    problem::Problem,
};

/// Between two attempts at a step.
const RETRY: Duration = Duration::from_secs(1);
/// Longer than a daemon takes to restart.
const STALLED_AFTER: Duration = Duration::from_secs(30);
/// Longer than a request takes to find its host silent.
const WORKS_AFTER: Duration = Duration::from_secs(10);

pub(crate) fn unix_ms() -> u64 {
    milliseconds(UNIX_EPOCH.elapsed().unwrap_or_default())
}

/// What keeps a step from being taken.
struct Obstacle {
    why: Problem,
    since: Instant,
    met_at: Instant,
}

#[derive(Default)]
struct Volatile {
    key: Option<Operator>,
    /// The refusal that only a key can end.
    needs_key: Option<String>,
    /// The VMs that have their turn. `None` stands for the operation as a whole.
    steps: BTreeMap<Option<VmId>, Option<Obstacle>>,
    unstored: Option<Problem>,
}

pub(crate) struct Operation {
    store: Store,
    record: watch::Sender<Record>,
    writing: Arc<tokio::sync::Mutex<()>>,
    volatile: Mutex<Volatile>,
    /// When this daemon took it up, and its age then.
    taken_up: (Instant, u64),
    is_resumed: bool,
}

impl Operation {
    /// `record` is stored already. `is_resumed`: an earlier daemon has stored it.
    pub(super) fn new(store: Store, record: Record, is_resumed: bool) -> Arc<Self> {
        Arc::new(Self {
            store,
            taken_up: (Instant::now(), unix_ms().saturating_sub(record.started_ms)),
            record: watch::Sender::new(record),
            writing: Arc::default(),
            volatile: Mutex::default(),
            is_resumed,
        })
    }

    pub(crate) fn read<T>(&self, read: impl FnOnce(&Record) -> T) -> T {
        read(&self.record.borrow())
    }

    pub(crate) fn id(&self) -> String {
        self.read(|it| it.id.clone())
    }

    pub(crate) async fn put_screen(&self, vm: VmId, screen: Screen) -> anyhow::Result<()> {
        let (store, id) = (self.store.clone(), self.id());
        Ok(tokio::task::spawn_blocking(move || store.put_screen(&id, vm, &screen)).await??)
    }

    pub(super) async fn screen(&self, vm: VmId) -> anyhow::Result<Option<Screen>> {
        let (store, id) = (self.store.clone(), self.id());
        Ok(tokio::task::spawn_blocking(move || store.screen(&id, vm)).await??)
    }

    pub(crate) fn is_resumed(&self) -> bool {
        self.is_resumed
    }

    pub(crate) fn age_ms(&self) -> u64 {
        self.taken_up.1.saturating_add(milliseconds(self.taken_up.0.elapsed()))
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        self.read(|it| it.is_cancelled)
    }

    /// `None` if the operation is cancelled first. Only for waits: a step is never cut short.
    pub(crate) async fn unless_cancelled<T>(&self, wait: impl Future<Output = T>) -> Option<T> {
        let mut record = self.record.subscribe();
        tokio::select! {
            biased;
            _ = record.wait_for(|it| it.is_cancelled) => None,
            result = wait => Some(result),
        }
    }

    /// Cancel safe. After an error, the file may have the change all the same.
    pub(super) async fn try_change(
        self: &Arc<Self>,
        change: impl FnOnce(&mut Record),
    ) -> Result<(), String> {
        let (alone, this) = (Arc::clone(&self.writing).lock_owned().await, Arc::clone(self));
        let mut record = self.read(Clone::clone);
        change(&mut record);
        let stored = spawn_blocking(move || {
            let stored =
                this.store.update(&record).map(|()| drop(this.record.send_replace(record)));
            drop(alone);
            stored
        });
        stored.await.map_err(|why| why.to_string())?.map_err(|why| why.to_string())
    }

    /// Returns once the change is durable, however long that takes.
    pub(crate) async fn change(self: &Arc<Self>, change: impl Fn(&mut Record)) {
        while let Err(why) = self.try_change(&change).await {
            let text = format!("it cannot store its next step: {why}; check the disk of state_dir");
            lock(&self.volatile).unstored = Some(Problem::new(Code::JournalFailed, text));
            sleep(RETRY).await;
        }
        lock(&self.volatile).unstored = None;
    }

    /// Judges the results, and stores that nothing more is to be done.
    pub(super) async fn end(self: &Arc<Self>) {
        self.change(|record| {
            let id = &record.id;
            record.failure = match (&record.work, record.results()) {
                (Work::Recovery(_), _) if record.is_cancelled => Some(problem!(
                    RecoveryFailed,
                    "task {id} was cancelled; `lifeboat report {id}` shows the state of each VM"
                )),
                (Work::Test(_), _) if record.is_cancelled => {
                    Some(problem!(TestFailed, "task {id} was cancelled; repeat the test"))
                }
                (Work::Recovery(it), Results::Recovery(all)) => all.failure(&it.from),
                (_, Results::Test(all)) => all.failure(),
                (Work::Test(_), Results::Recovery(_)) => unreachable!("a test recovers nothing"),
            };
            record.has_ended = true;
        })
        .await;
        *lock(&self.volatile) = Volatile::default();
    }

    pub(crate) fn key(&self) -> Option<Operator> {
        lock(&self.volatile).key.clone()
    }

    pub(super) fn give_key(&self, key: Operator) {
        let mut volatile = lock(&self.volatile);
        if !self.read(|it| it.has_ended) {
            (volatile.key, volatile.needs_key) = (Some(key), None);
        }
    }

    /// The steps that wait for a key look again whether they are still due.
    pub(crate) fn stop_awaiting_key(&self) {
        lock(&self.volatile).needs_key = None;
    }

    /// Waits for [`Self::give_key`] after a host has refused a request. Returns false at once if the refusal is final:
    /// the operation had no key, or has the one that it was started with.
    pub(crate) async fn await_key(&self, refusal: &str) -> bool {
        if !self.is_resumed || !self.read(|it| it.is_signed) {
            return false;
        }
        lock(&self.volatile).needs_key = Some(refusal.to_owned());
        while lock(&self.volatile).needs_key.is_some() && !self.is_cancelled() {
            sleep(RETRY).await;
        }
        true
    }

    /// A VM's step is being attempted, or is at work.
    pub(crate) fn begin_step(&self, vm: Option<VmId>) {
        lock(&self.volatile).steps.insert(vm, None);
    }

    pub(crate) fn end_step(&self, vm: Option<VmId>) {
        lock(&self.volatile).steps.remove(&vm);
    }

    /// Notes why a step cannot be taken, and returns when it is time to try again.
    pub(crate) async fn wait(&self, vm: Option<VmId>, why: Problem) {
        {
            let (mut volatile, met_at) = (lock(&self.volatile), Instant::now());
            let step = volatile.steps.entry(vm).or_default();
            *step =
                Some(Obstacle { why, since: step.as_ref().map_or(met_at, |it| it.since), met_at });
        }
        self.unless_cancelled(sleep(RETRY)).await;
    }

    pub(crate) fn info(&self, host: &str) -> OperationInfo {
        let volatile = lock(&self.volatile);
        let obstacle = |vm| {
            let obstacle = volatile.steps.get(&vm)?.as_ref();
            obstacle.filter(|it| it.met_at.elapsed() < WORKS_AFTER)
        };
        let record = self.record.borrow();
        let progress = progress::of(&record, |vm| {
            obstacle(Some(vm)).or(obstacle(None)).map(|it| it.why.text.clone())
        });
        let all: Option<Vec<&Obstacle>> = volatile.steps.keys().map(|vm| obstacle(*vm)).collect();
        let lasting = all.into_iter().flatten().find(|it| it.since.elapsed() >= STALLED_AFTER);
        let id = &record.id;
        let stalled = match (
            &volatile.needs_key,
            volatile.unstored.as_ref().or(lasting.map(|it| &it.why)),
        ) {
            (Some(why), _) => Some(problem!(
                PermissionDenied,
                "task {id} needs the operator's key again ({why}); run `lifeboat recover --resume {id} --operator-key FILE` on {host}"
            )),
            (None, Some(why)) => Some(Problem::named(
                why.code.name(),
                format_args!(
                    "task {id} is stalled: {}. It continues by itself, unless you run `lifeboat cancel {id}` on {host}",
                    why.text
                ),
            )),
            (None, None) => None,
        };
        OperationInfo {
            id: id.clone(),
            host: host.to_owned(),
            kind: record.kind(),
            command: record.command.clone(),
            state: match (record.has_ended, record.is_cancelled, &record.failure) {
                (false, false, _) => State::Active,
                (false, true, _) => State::Cancelling,
                (true, true, _) => State::Cancelled,
                (true, false, None) => State::Done,
                (true, false, Some(_)) => State::Failed,
            },
            age_ms: self.age_ms(),
            vms_total: progress.len(),
            vms_finished: progress.iter().filter(|it| it.finished).count(),
            vms_failed: progress::count_failed(&record),
            stalled: stalled.filter(|_| {
                !record.has_ended && (!record.is_cancelled || volatile.unstored.is_some())
            }),
            needs_key: volatile.needs_key.is_some() && !record.is_cancelled,
            failure: record.failure.clone(),
            progress,
        }
    }

    pub(super) fn report(&self, host: &str) -> OperationReport {
        // In this order, the results are complete if the state says so.
        let info = self.info(host);
        OperationReport { info, result: self.read(Record::results) }
    }

    /// Returns when it has ended or stalled.
    pub(crate) async fn outcome(&self, host: &str) -> OperationReport {
        let mut changes = self.record.subscribe();
        loop {
            let info = self.info(host);
            if info.state.has_ended() || info.stalled.is_some() {
                return self.report(host);
            }
            let _ = tokio::time::timeout(RETRY, changes.changed()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{super::store::tests::sample, *};

    #[test]
    fn it_is_stalled_only_while_no_vm_is_at_work() {
        let operation = Operation::new(Store::new("unused".as_ref()), sample(), true);
        let ago = |seconds| Instant::now() - Duration::from_secs(seconds);
        let stalled = |since, met| {
            let why = Problem::new(Code::HostUnreachable, "b1 is off");
            let obstacle = Obstacle { why, since: ago(since), met_at: ago(met) };
            lock(&operation.volatile).steps.insert(Some(VmId([1; 16])), Some(obstacle));
            operation.info("a1").stalled
        };
        assert_eq!(stalled(20, 0), None);
        let text = stalled(31, 0).unwrap().to_string();
        assert!(text.contains("b1 is off") && text.ends_with("[host-unreachable]"), "{text}");
        // An attempt that lasts is copying disks.
        assert_eq!(stalled(31, 11), None);
        operation.begin_step(Some(VmId([2; 16])));
        assert_eq!(stalled(31, 0), None);
    }
}
