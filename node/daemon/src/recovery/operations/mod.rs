//! Operations: recoveries, replacements and tests that are stored before they act, and continued after a restart.
//!
//! An operation belongs to the daemon that took its command. Other hosts only list it.

mod operation;
mod progress;
pub(super) mod record;
pub(crate) mod store;

use std::{
    collections::BTreeSet,
    future::poll_fn,
    sync::{Arc, Mutex},
    task::Poll,
    time::Duration,
};

use futures::future::join_all;
use lifeboat_hypervisor::VmId;
use lifeboat_protocol::{Node, codes::Code, output::NoticeKind};
use tokio::{
    task::{JoinSet, spawn_blocking},
    time::Instant,
};

pub(super) use self::operation::{Operation, unix_ms};
use self::{
    record::{Inputs, Record, Work},
    store::Store,
};
use super::{drill, recover};
use crate::{
    api::{
        answer::{Answer, Refusal},
        operations::{ID_PREFIX, Kind, LastScreen, OperationInfo, OperationRequest, State},
    },
    config::Config,
    drivers::{
        background::joined,
        lock,
        requests::{Client, Operator},
        standby::{
            Local, Request, ask,
            snapshot::{self, Snapshot},
        },
    },
    legible, problem,
    problem::Problem,
};

/// Ended operations that a host remembers.
const REMEMBERED: usize = 32;
/// Enough for a round trip to another site. `status` waits for it.
const LISTED_WITHIN: Duration = Duration::from_millis(700);
/// A screenshot may have some megabytes.
const SCREEN_WITHIN: Duration = Duration::from_secs(4);
/// For the other hosts to hear a restarted daemon, and to tell it of new owners.
const HEARD_AFTER: Duration = Duration::from_secs(3);
const SHORTEST_PREFIX: usize = ID_PREFIX.len() + 4;

pub(crate) struct Operations {
    store: Store,
    local: Arc<Local>,
    /// The name of this host.
    host: String,
    /// Oldest first.
    all: Mutex<Vec<Arc<Operation>>>,
    /// `None` once the daemon is stopping.
    tasks: Mutex<Option<JoinSet<()>>>,
    /// Held from a confirmed plan until it is stored, so that two commands do not plan the same VM.
    pub(super) planning: tokio::sync::Mutex<()>,
}

impl Operations {
    pub(super) fn open(config: &Config, local: Arc<Local>) -> Self {
        Self {
            store: Store::new(&config.state_dir),
            local,
            host: config.name.clone(),
            all: Mutex::default(),
            tasks: Mutex::new(Some(JoinSet::new())),
            planning: tokio::sync::Mutex::default(),
        }
    }

    /// Reads the stored operations, and continues those that have not ended.
    pub(crate) fn resume(&self, client: &Arc<Client>) {
        let mut stored = self.store.open();
        stored.sort_by_key(|(record, _)| record.started_ms);
        for (record, inputs) in stored {
            self.take_up(client, Operation::new(self.store.clone(), record, true), inputs);
        }
    }

    /// Leaves all further steps to the next daemon. Hosts refuse those of one that has said that it leaves.
    pub(crate) fn suspend(&self) {
        lock(&self.tasks).take();
    }

    /// Returns when the task of an operation has ended, and passes on its panic. Cancel safe.
    ///
    /// While none runs, nothing wakes this. The event loop calls it again in each turn.
    pub(crate) async fn reap(&self) {
        let ended = poll_fn(|context| {
            match lock(&self.tasks).as_mut().map(|it| it.poll_join_next(context)) {
                Some(Poll::Ready(Some(ended))) => Poll::Ready(ended),
                _ => Poll::Pending,
            }
        });
        joined(ended.await);
    }

    /// Stores an operation, and begins it.
    pub(super) async fn begin(
        &self,
        client: &Arc<Client>,
        command: String,
        work: Work,
        inputs: Inputs,
        key: Option<Operator>,
    ) -> Result<Arc<Operation>, Refusal> {
        if lock(&self.tasks).is_none() {
            return Err(Refusal::not_now("the daemon is stopping; nothing was changed"));
        }
        let chance = getrandom::u32().map_err(Refusal::not_now)?;
        let record = Record {
            id: format!("{ID_PREFIX}{chance:08x}"),
            command: legible::name(&command),
            started_ms: unix_ms(),
            is_signed: key.is_some(),
            is_cancelled: false,
            has_ended: false,
            failure: None,
            work,
        };
        let (store, forgotten) = (self.store.clone(), self.forget_oldest());
        let stored = spawn_blocking(move || {
            // One that stays is forgotten again after the next start.
            forgotten.iter().for_each(|id| drop(store.remove(id)));
            store.create(&record, &inputs).map(|()| (record, inputs))
        });
        let stored = stored.await.map_err(Refusal::not_now)?;
        let (record, inputs) = stored.map_err(|why| {
            Refusal::NotNow(problem!(
                JournalFailed,
                "cannot store the task, so nothing was changed: {why}; check the disk of state_dir, or run this on another host"
            ))
        })?;
        let operation = Operation::new(self.store.clone(), record, false);
        key.into_iter().for_each(|key| operation.give_key(key));
        self.take_up(client, Arc::clone(&operation), inputs);
        Ok(operation)
    }

    fn forget_oldest(&self) -> Vec<String> {
        let (mut all, has_ended) = (lock(&self.all), |it: &Operation| it.read(|it| it.has_ended));
        let surplus =
            (all.iter().filter(|it| has_ended(it)).count() + 1).saturating_sub(REMEMBERED);
        all.extract_if(.., |it| has_ended(it)).take(surplus).map(|it| it.id()).collect()
    }

    fn take_up(&self, client: &Arc<Client>, operation: Arc<Operation>, inputs: Inputs) {
        lock(&self.all).push(Arc::clone(&operation));
        let mut tasks = lock(&self.tasks);
        let Some(tasks) = tasks.as_mut().filter(|_| !operation.read(|it| it.has_ended)) else {
            return;
        };
        let (local, client) = (Arc::clone(&self.local), Arc::clone(client));
        tasks.spawn(async move { carry_out(&operation, &local, &client, inputs).await });
    }

    pub(super) fn active(&self) -> Vec<Arc<Operation>> {
        lock(&self.all).iter().filter(|it| !it.read(|it| it.has_ended)).cloned().collect()
    }

    /// The operation that a repeated command follows. A stalled recovery gives way, since the operator may have more
    /// to confirm. A replacement never does, since it would take its VMs back in time again.
    pub(super) fn of_command(&self, command: &str) -> Option<String> {
        let is_same = |it: &OperationInfo| {
            let gives_way = it.kind == Kind::Recover && it.stalled.is_some() && !it.needs_key;
            it.state == State::Active && it.command == legible::name(command) && !gives_way
        };
        self.own().into_iter().find(is_same).map(|it| it.id)
    }

    pub(crate) fn own(&self) -> Vec<OperationInfo> {
        let all = lock(&self.all).clone();
        let mut all = Vec::from_iter(all.iter().map(|it| it.info(&self.host)));
        all.iter_mut().for_each(|it| it.progress.retain(|vm| !vm.finished));
        all
    }

    /// Those of all hosts that answer at once, oldest first, and the reachable hosts that do not.
    async fn list(&self, client: &Client, seen: &Snapshot) -> (Vec<OperationInfo>, Vec<String>) {
        let others = seen.reachable().filter(|it| it.name != seen.me).map(|host| async {
            let listed =
                ask::<Vec<OperationInfo>>(client, &host.name, Request::Operations, LISTED_WITHIN);
            (&host.name, listed.await)
        });
        let (mut all, mut silent) = (Vec::new(), Vec::new());
        for (host, listed) in join_all(others).await {
            match listed {
                Ok(listed) => all.extend(
                    listed.into_iter().map(|it| OperationInfo { host: host.clone(), ..it }),
                ),
                Err(why) => {
                    lifeboat_hypervisor::retries::failed(format!("list the tasks of {host}"), why);
                    silent.push(host.clone());
                }
            }
        }
        all.extend(self.own());
        all.sort_by_key(|it| std::cmp::Reverse(it.age_ms));
        (all, silent)
    }

    /// Those that a new recovery must consider. It may miss some, because permits let only one recovery take a VM.
    pub(super) async fn list_for_plan(
        &self,
        client: &Client,
        seen: &Snapshot,
    ) -> Vec<OperationInfo> {
        let (all, silent) = self.list(client, seen).await;
        if !silent.is_empty() {
            tracing::warn!(
                hosts = silent.join(", "),
                "planning a recovery without these hosts' tasks, since they did not answer"
            );
        }
        all
    }

    pub(crate) async fn own_screen(&self, vm: VmId) -> anyhow::Result<Option<LastScreen>> {
        let all = lock(&self.all).clone();
        for it in all.iter().rev() {
            if let Some(screen) = it.screen(vm).await? {
                return Ok(Some(LastScreen { operation: it.id(), age_ms: it.age_ms(), screen }));
            }
        }
        Ok(None)
    }

    /// A screen stays on the host that took the test's command. A host of an earlier release gives none.
    async fn last_screen(
        &self,
        client: &Client,
        seen: &Snapshot,
        vm: VmId,
    ) -> anyhow::Result<Option<LastScreen>> {
        let (all, _) = self.list(client, seen).await;
        let tests = all.iter().filter(|it| it.kind == Kind::Test && it.host != seen.me);
        let hosts = BTreeSet::from_iter(tests.map(|it| &it.host));
        let asked = hosts.into_iter().map(|host| {
            ask::<Option<LastScreen>>(client, host, Request::LastScreen { vm }, SCREEN_WITHIN)
        });
        let others = join_all(asked).await.into_iter().filter_map(|it| it.ok().flatten());
        let own = self.own_screen(vm).await?;
        Ok(others.chain(own).min_by_key(|it| it.age_ms))
    }

    async fn find(
        &self,
        client: &Client,
        seen: &Snapshot,
        given: &str,
    ) -> Result<Arc<Operation>, Refusal> {
        let wanted = given.to_ascii_lowercase();
        let is_meant = |id: &str| wanted.len() >= SHORTEST_PREFIX && id.starts_with(&wanted);
        let found = Vec::from_iter(lock(&self.all).iter().filter(|it| is_meant(&it.id())).cloned());
        let why = match &found[..] {
            [one] => return Ok(Arc::clone(one)),
            [] => {
                let (all, silent) = self.list(client, seen).await;
                match all.into_iter().find(|it| is_meant(&it.id)) {
                    Some(it) => {
                        format!("task {} belongs to {}; run this there", it.id, it.host)
                    }
                    None if silent.is_empty() => {
                        format!("there is no task {given}; `lifeboat status --all` lists them")
                    }
                    None => format!(
                        "task {given} is not on this host, and {} did not answer; try again, or run this there",
                        silent.join(", ")
                    ),
                }
            }
            _ => format!("{given} matches several tasks; give more digits"),
        };
        Err(Refusal::wrong(legible::name(&why)))
    }

    pub(crate) async fn answer(
        &self,
        client: &Client,
        seen: &Snapshot,
        request: OperationRequest,
        key: Option<Operator>,
    ) -> Result<Answer, Refusal> {
        let operation = match request {
            OperationRequest::Operations {} => return Ok(self.list(client, seen).await.0.into()),
            OperationRequest::Operation { id } => self.find(client, seen, &id).await?,
            OperationRequest::TestScreen { id, vm } => {
                let vm = vm.parse().map_err(|_| Refusal::wrong("give the VM's UUID"))?;
                let screen = self.find(client, seen, &id).await?.screen(vm).await;
                return Ok(screen.map_err(Refusal::not_now)?.into());
            }
            OperationRequest::LastScreen { vm } => {
                let vm = vm.parse().map_err(|_| Refusal::wrong("give the VM's UUID"))?;
                let screen = self.last_screen(client, seen, vm).await;
                return Ok(screen.map_err(Refusal::not_now)?.into());
            }
            OperationRequest::CancelOperation { id } => {
                let operation = self.find(client, seen, &id).await?;
                let cancelled = operation.try_change(|it| it.is_cancelled |= !it.has_ended).await;
                cancelled.map_err(|why| {
                    Refusal::NotNow(problem!(
                        JournalFailed,
                        "cannot store the cancellation, so the task continues: {why}; check the disk of state_dir"
                    ))
                })?;
                operation
            }
            OperationRequest::ResumeOperation { id } => {
                let operation = self.find(client, seen, &id).await?;
                if operation.info(&seen.me).needs_key {
                    key.into_iter().for_each(|key| operation.give_key(key));
                }
                operation
            }
        };
        Ok(operation.report(&seen.me).into())
    }
}

async fn carry_out(operation: &Arc<Operation>, local: &Local, client: &Client, inputs: Inputs) {
    let name = operation.read(|it| format!("task {} (`{}`)", it.id, it.command));
    let verb = if operation.is_resumed() { "continues" } else { "has started" };
    local.notify(NoticeKind::Member, format!("{name} {verb}"));
    if operation.is_resumed() {
        await_hosts(operation, local, client).await;
    }
    match operation.read(Record::kind) {
        Kind::Test => drill::run(operation, client, &local.decider).await,
        Kind::Recover | Kind::Replace => {
            recover::execute::run(operation, client, &local.decider, inputs).await
        }
    }
    operation.end().await;
    let OperationInfo { id, state, .. } = operation.info(&client.config().name);
    let mut text = format!("{name} has ended: {}", state.name());
    if state == State::Failed {
        text += &format!("; `lifeboat report {id}` shows why");
    }
    local.notify(NoticeKind::Member, text);
}

/// To a daemon that has just started, every host seems lost. Returns once those that are up have been heard.
async fn await_hosts(operation: &Operation, local: &Local, client: &Client) {
    let (began, longest) = (Instant::now(), 2 * client.config().timing.dead_after);
    let hears_all = |node: &Node, now| {
        node.nodes_view(now).iter().all(|it| snapshot::is_reachable(it) && it.vms_told)
    };
    while began.elapsed() < HEARD_AFTER
        || began.elapsed() < longest && !local.decider.read(hears_all).await
    {
        let why = Problem::new(
            Code::VmsUnknown,
            "the daemon has restarted, and listens for the other hosts",
        );
        tokio::join!(operation.wait(None, why), tokio::time::sleep(Duration::from_millis(200)));
    }
    operation.end_step(None);
}
