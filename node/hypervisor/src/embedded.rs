//! Driver for the embedded hypervisor of `lifeboat-embedded`.
//!
//! Every call has a connection of its own; a standing one delivers the events.
//!
//! Invariants:
//! - *A deadline for everything*: a call ends within [`DEADLINE`], whatever the process does.
//! - *Events begin with `Connected`*: whoever sees it looks at everything, so that what happened
//!   while nobody listened is not missed.
//! - *Nothing incomplete is called a VM*: an arrival under way is seen by
//!   [`look`](Hypervisor::look) and counted by [`capacity`](Hypervisor::capacity) only.
//!
//! It never starts or stops the hypervisor process.

mod standby;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    str::FromStr,
    sync::{Arc, Mutex, PoisonError, Weak},
    time::Duration,
};

use lifeboat_embedded::{
    client::{CallError, Subscription, call},
    control::RefusalKind,
    hypervisor::{
        Uuid,
        protocol::{
            Capacity, Definition, Description, Event, ListOne, Look, PatchPolicy,
            Progress as Figures, Request, SetPower, State,
        },
    },
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use tokio::{sync::mpsc, task::AbortHandle, time::timeout};

use crate::{
    Channel, Copy, HostCapacity, Hypervisor, HypervisorError, HypervisorEvent, MigrationOrder,
    Policy, Progress, RunState, Vm, VmId,
    policy::{self, DEDUPLICATE, MIGRATE, PolicyChange, StoredPolicy},
    preflight::Finding,
    replicas::Standby,
    restart::{Consent, PowerOrder, Restarts},
};

/// How long a call may take.
pub const DEADLINE: Duration = Duration::from_secs(5);
/// First pause before connecting again; doubles up to [`MAX_BACK_OFF`].
const MIN_BACK_OFF: Duration = Duration::from_millis(50);
/// Longest pause before connecting again.
const MAX_BACK_OFF: Duration = Duration::from_secs(2);
/// Longest path that a UNIX socket can have, in bytes.
const MAX_SOCKET_PATH: usize = 107;
/// Name of the only channel.
const MEMORY: &str = "memory";
const KIND: &str = "embedded";

/// A client of one embedded hypervisor process.
#[derive(Debug)]
pub struct EmbeddedHypervisor {
    control_socket: PathBuf,
    listeners: Arc<Listeners>,
    watcher: AbortHandle,
    consents: Mutex<BTreeMap<VmId, Consent>>,
    is_recoverable: bool,
}

impl EmbeddedHypervisor {
    /// A client of the process that answers, now or later, at `control_socket`.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn connect(control_socket: PathBuf) -> Arc<Self> {
        Self::open(control_socket, false)
    }

    /// As [`Self::connect`], and other hosts can recover its guests if this one is lost.
    #[doc(hidden)]
    pub fn connect_recoverable(control_socket: PathBuf) -> Arc<Self> {
        Self::open(control_socket, true)
    }

    fn open(control_socket: PathBuf, is_recoverable: bool) -> Arc<Self> {
        let listeners = Arc::new(Listeners::default());
        let watch = watch(control_socket.clone(), Arc::downgrade(&listeners));
        let watcher = tokio::spawn(watch).abort_handle();
        Arc::new(Self {
            control_socket,
            listeners,
            watcher,
            consents: Mutex::default(),
            is_recoverable,
        })
    }

    /// Asks for one thing; `what` names it in errors, as a verb phrase.
    async fn ask<A: DeserializeOwned>(
        &self,
        what: &str,
        request: Request,
    ) -> Result<A, HypervisorError> {
        self.ask_about(subject(&request), what, &request).await
    }

    /// Lists these VMs, and perhaps others.
    async fn list(&self, what: &str, vms: &[VmId]) -> Result<Vec<Description>, HypervisorError> {
        if let [vm] = vms {
            match self.ask_about(None, what, &ListOne::new(uuid(*vm))).await {
                // An earlier release can only list all.
                Err(HypervisorError::Refused { .. }) => {}
                answer => return answer,
            }
        }
        self.ask(what, Request::List).await
    }

    async fn ask_about<A: DeserializeOwned>(
        &self,
        subject: Option<VmId>,
        what: &str,
        request: &(impl Serialize + Sync),
    ) -> Result<A, HypervisorError> {
        let answer = timeout(DEADLINE, call(&self.control_socket, request)).await;
        let unknown =
            || HypervisorError::Timeout { what: what.into(), seconds: DEADLINE.as_secs() };
        match answer.map_err(|_| unknown())? {
            Ok(answer) => Ok(answer),
            Err(CallError::Unreachable(reason)) => Err(unreachable(reason.to_string())),
            Err(broken @ CallError::Broken(_)) => {
                Err(unreachable(format!("{broken}; whether it was done is unknown")))
            }
            Err(CallError::Refused(refusal)) => match (refusal.kind, subject) {
                (RefusalKind::NotFound, Some(vm)) => Err(HypervisorError::NoSuchVm(vm)),
                _ => Err(refused(what, refusal.reason)),
            },
        }
    }
}

impl Drop for EmbeddedHypervisor {
    fn drop(&mut self) {
        self.watcher.abort();
    }
}

#[async_trait::async_trait]
impl Restarts for EmbeddedHypervisor {
    fn consents(&self) -> BTreeMap<VmId, Consent> {
        self.consents.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    async fn power(&self, vm: VmId, order: PowerOrder) -> Result<(), HypervisorError> {
        let request = SetPower::new(uuid(vm), order == PowerOrder::Start);
        self.ask_about(Some(vm), "start or stop a VM", &request).await
    }
}

#[async_trait::async_trait]
impl Hypervisor for EmbeddedHypervisor {
    fn kind(&self) -> &'static str {
        KIND
    }

    fn restarts(&self) -> Option<&dyn Restarts> {
        Some(self)
    }

    fn standby(&self) -> Option<&dyn Standby> {
        self.is_recoverable.then_some(self)
    }

    fn events(&self) -> mpsc::UnboundedReceiver<HypervisorEvent> {
        self.listeners.join()
    }

    async fn capacity(&self) -> Result<HostCapacity, HypervisorError> {
        let Capacity { memory_total, processors, .. } =
            self.ask("report its capacity", Request::Capacity).await?;
        Ok(HostCapacity { memory_total, processors })
    }

    async fn vms(&self) -> Result<Vec<Vm>, HypervisorError> {
        let list: Vec<Description> = self.ask("list its VMs", Request::List).await?;
        let consents = list.iter().filter_map(|Description { definition, .. }| {
            Some((
                id(&definition.uuid),
                policy::consent(&attribute(&definition.policy, policy::RESTART)?),
            ))
        });
        *self.consents.lock().unwrap_or_else(PoisonError::into_inner) = consents.collect();
        Ok(list.into_iter().filter_map(vm).collect())
    }

    async fn policies(
        &self,
        vms: &[VmId],
    ) -> Result<BTreeMap<VmId, StoredPolicy>, HypervisorError> {
        let list = self.list("read the VMs' policies", vms).await?;
        let all = list.into_iter().map(|one| (id(&one.definition.uuid), one.definition.policy));
        let asked = all.filter(|(vm, _)| vms.contains(vm));
        Ok(asked.map(|(vm, policy)| (vm, stored(policy))).collect())
    }

    async fn change_policy(
        &self,
        vm: VmId,
        change: &PolicyChange,
    ) -> Result<StoredPolicy, HypervisorError> {
        let request = PatchPolicy::new(uuid(vm), change.attributes().clone());
        self.ask_about(Some(vm), "change a VM's policy", &request).await.map(stored)
    }

    async fn look(&self, vm: VmId) -> Result<Copy, HypervisorError> {
        let look: Look = self.ask("inspect a VM", Request::Look { vm: uuid(vm) }).await?;
        Ok(match look.state {
            State::Absent | State::Expected => Copy::Absent,
            State::Incoming => Copy::Incoming,
            State::Running => Copy::Running,
            State::Paused => Copy::Paused,
            State::Switching => Copy::Switching,
            State::MovedAway => Copy::MovedAway,
            State::ShutOff if look.migrating => Copy::Switching,
            State::ShutOff => Copy::ShutOff,
        })
    }

    async fn is_leaving(&self, vm: VmId) -> Result<bool, HypervisorError> {
        let list = self.list("list its migrations", &[vm]).await?;
        Ok(list.iter().any(|one| one.migrating && id(&one.definition.uuid) == vm))
    }

    fn source_channels(&self, directory: &Path, vm: VmId, _copy_storage: bool) -> Vec<Channel> {
        vec![Channel { name: MEMORY.into(), path: directory.join(format!("{vm}.out")) }]
    }

    fn destination_channels(
        &self,
        directory: &Path,
        vm: VmId,
        _copy_storage: bool,
    ) -> Vec<Channel> {
        vec![Channel { name: MEMORY.into(), path: directory.join(format!("{vm}.in")) }]
    }

    async fn prepare_arrival(&self, vm: VmId, channels: &[Channel]) -> Result<(), HypervisorError> {
        let what = "receive a VM";
        let path = memory_socket(what, channels)?;
        self.ask(what, Request::ExpectArrival { vm: uuid(vm), path }).await
    }

    async fn begin(&self, order: MigrationOrder) -> Result<(), HypervisorError> {
        let what = "migrate a VM";
        let list = self.list(what, &[order.vm]).await?;
        if let Some(one) = list.iter().find(|one| id(&one.definition.uuid) == order.vm) {
            refuse_if_pinned(what, &one.definition)?;
            if order.shut_off != (one.state == State::ShutOff) {
                return Err(refused(what, "it was started or stopped meanwhile".into()));
            }
        }
        let request = Request::Migrate {
            vm: uuid(order.vm),
            path: memory_socket(what, &order.channels)?,
            max_downtime_ms: order.max_downtime_ms,
            auto_converge: order.auto_converge,
        };
        self.ask(what, request).await
    }

    async fn progress(&self, vm: VmId) -> Result<Option<Progress>, HypervisorError> {
        let request = Request::Progress { vm: uuid(vm) };
        let figures: Option<Figures> = self.ask("report migration progress", request).await?;
        Ok(figures.map(|figures| Progress {
            remaining: figures.remaining,
            sent: figures.sent,
            total: figures.total,
            dirty_rate: figures.dirty_rate,
            pass: figures.pass,
            rewritten_counted: true,
            downtime_ms: figures.downtime_ms,
            switchover_bandwidth: None,
        }))
    }

    /// It goes by what has left its socket, which is read at the rate of the share.
    async fn limit_rate(&self, _: VmId, _: u64) -> Result<(), HypervisorError> {
        Ok(())
    }

    async fn set_max_downtime(&self, vm: VmId, milliseconds: u64) -> Result<(), HypervisorError> {
        let request = Request::SetMaxDowntime { vm: uuid(vm), milliseconds };
        self.ask("allow a longer downtime", request).await
    }

    async fn start_post_copy(&self, vm: VmId) -> Result<(), HypervisorError> {
        self.ask("switch to post-copy", Request::PostCopy { vm: uuid(vm) }).await
    }

    async fn pause(&self, vm: VmId) -> Result<(), HypervisorError> {
        self.ask("pause a VM", Request::Pause { vm: uuid(vm) }).await
    }

    async fn abort(&self, vm: VmId) -> Result<(), HypervisorError> {
        self.ask("abort a migration", Request::Abort { vm: uuid(vm) }).await
    }

    async fn resume(&self, vm: VmId) -> Result<(), HypervisorError> {
        self.ask("resume a VM", Request::Resume { vm: uuid(vm) }).await
    }

    async fn discard(&self, vm: VmId) -> Result<(), HypervisorError> {
        self.ask("discard a VM", Request::Destroy { vm: uuid(vm) }).await
    }

    async fn forget(&self, vm: VmId) -> Result<(), HypervisorError> {
        self.ask("undefine a VM", Request::Forget { vm: uuid(vm) }).await
    }

    async fn restore(&self, _: VmId) -> Result<(), HypervisorError> {
        Ok(())
    }

    async fn definition(&self, vm: VmId) -> Result<String, HypervisorError> {
        let request = Request::Definition { vm: uuid(vm) };
        let what = "read a VM's definition";
        let definition: Definition = self.ask(what, request).await?;
        refuse_if_pinned(what, &definition)?;
        Ok(serde_json::to_string(&definition).expect("a definition is plain data"))
    }

    async fn define(&self, definition: &str) -> Result<(), HypervisorError> {
        let what = "define a VM";
        let definition = serde_json::from_str(definition)
            .map_err(|reason| refused(what, format!("invalid definition: {reason}")))?;
        self.ask(what, Request::Define { definition }).await
    }
}

/// Those who are told of events.
#[derive(Debug, Default)]
struct Listeners(Mutex<Told>);

#[derive(Debug, Default)]
struct Told {
    connected: bool,
    listeners: Vec<mpsc::UnboundedSender<HypervisorEvent>>,
}

impl Listeners {
    /// One more; it is told at once if there is a connection.
    fn join(&self) -> mpsc::UnboundedReceiver<HypervisorEvent> {
        let (sender, receiver) = mpsc::unbounded_channel();
        let mut told = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if told.connected {
            // The receiver is in our hands.
            let _ = sender.send(HypervisorEvent::Connected);
        }
        told.listeners.push(sender);
        receiver
    }

    /// Tells all who still listen.
    fn tell(&self, event: &HypervisorEvent) {
        let mut told = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match event {
            HypervisorEvent::Connected => told.connected = true,
            HypervisorEvent::Disconnected(_) => told.connected = false,
            _ => {}
        }
        told.listeners.retain(|listener| listener.send(event.clone()).is_ok());
    }
}

/// Keeps one subscription open for as long as there is a driver.
async fn watch(control_socket: PathBuf, listeners: Weak<Listeners>) {
    let mut back_off = MIN_BACK_OFF;
    loop {
        let opened = timeout(DEADLINE, Subscription::open(&control_socket)).await;
        if let Ok(Ok(subscription)) = opened {
            back_off = MIN_BACK_OFF;
            let Some(listeners) = listeners.upgrade() else { return };
            listeners.tell(&HypervisorEvent::Connected);
            let reason = forward(subscription, &listeners).await;
            tracing::warn!(%reason, "the connection to the embedded hypervisor is lost");
            listeners.tell(&HypervisorEvent::Disconnected(reason));
        }
        tokio::time::sleep(back_off).await;
        back_off = (back_off * 2).min(MAX_BACK_OFF);
    }
}

/// Passes events on until the connection ends; answers why it did.
async fn forward(mut subscription: Subscription, listeners: &Listeners) -> String {
    loop {
        match subscription.next().await {
            Ok(Some(event)) => listeners.tell(&translate(event)),
            Ok(None) => return "the hypervisor closed it".into(),
            Err(reason) => return reason.to_string(),
        }
    }
}

fn translate(event: Event) -> HypervisorEvent {
    match event {
        Event::Changed { vm } => HypervisorEvent::Changed(id(&vm)),
        Event::GuestPaused { vm } => HypervisorEvent::GuestPaused(id(&vm)),
        Event::GuestResumed { vm } => HypervisorEvent::GuestResumed(id(&vm)),
        Event::SourceGone { vm } => HypervisorEvent::SourceGone(id(&vm)),
        Event::Arrived { vm } => HypervisorEvent::Arrived(id(&vm)),
        Event::JobEnded { vm, error } => {
            HypervisorEvent::JobEnded(id(&vm), error.map_or(Ok(()), Err))
        }
    }
}

pub(crate) fn vm(described: Description) -> Option<Vm> {
    let Description { definition, state, .. } = described;
    let state = match state {
        State::Running => RunState::Running,
        State::Paused | State::Switching => RunState::Paused,
        State::ShutOff => RunState::ShutOff,
        State::Absent | State::Expected | State::Incoming | State::MovedAway => return None,
    };
    let mut obstacles: Vec<String> = pin(&definition).iter().map(ToString::to_string).collect();
    let policy = parse(definition.policy).unwrap_or_else(|reason| {
        obstacles.push(format!(
            "its policy is invalid: {reason}; correct it in the VM's definition \
                 [vm-obstacle]"
        ));
        Policy::default()
    });
    Some(Vm {
        id: id(&definition.uuid),
        name: definition.name,
        state,
        memory: definition.memory,
        processors: definition.vcpus,
        local_disk: 0,
        dirty_rate: Some(definition.dirty_rate),
        working_set: Some(definition.working_set.unwrap_or(definition.memory)),
        policy,
        obstacles,
    })
}

/// A definition's policy, without the attributes that are no fields of it.
fn parse(mut policy: Value) -> Result<Policy, String> {
    if let Some(attributes) = policy.as_object_mut() {
        for name in [MIGRATE, DEDUPLICATE, policy::QUIESCE, policy::TRACK_CHANGES, policy::RESTART]
            .into_iter()
            .chain(crate::guests::KEYS)
        {
            attributes.remove(name);
        }
    }
    let policy: Option<Policy> = serde_json::from_value(policy).map_err(|why| why.to_string())?;
    Ok(policy.unwrap_or_default())
}

fn attribute(policy: &Value, name: &str) -> Option<String> {
    let value = policy.get(name).filter(|value| !value.is_null())?;
    Some(value.as_str().map_or_else(|| value.to_string(), str::to_owned))
}

fn stored(policy: Value) -> StoredPolicy {
    let [migrate, deduplicate] = [MIGRATE, DEDUPLICATE].map(|name| attribute(&policy, name));
    StoredPolicy::new(parse(policy.clone()), migrate.as_deref(), deduplicate.as_deref())
        .with_attributes(|key| attribute(&policy, key))
}

fn pin(definition: &Definition) -> Option<Finding> {
    policy::obstacle(&attribute(&definition.policy, MIGRATE)?)
}

/// The pin may be newer than the list that the caller goes by.
fn refuse_if_pinned(what: &str, definition: &Definition) -> Result<(), HypervisorError> {
    pin(definition).map_or(Ok(()), |pin| Err(refused(what, pin.to_string())))
}

fn memory_socket(what: &str, channels: &[Channel]) -> Result<PathBuf, HypervisorError> {
    let [channel] = channels else {
        let reason = format!("it has one channel, {MEMORY:?}, and was given {}", channels.len());
        return Err(refused(what, reason));
    };
    let length = channel.path.as_os_str().len();
    if length > MAX_SOCKET_PATH {
        let reason = format!(
            "the socket path {} has {length} bytes, and the system allows {MAX_SOCKET_PATH}; \
             choose a shorter directory",
            channel.path.display()
        );
        return Err(refused(what, reason));
    }
    Ok(channel.path.clone())
}

fn unreachable(reason: String) -> HypervisorError {
    HypervisorError::Unreachable { kind: KIND, reason }
}

fn refused(what: &str, reason: String) -> HypervisorError {
    HypervisorError::Refused { what: what.into(), reason }
}

fn uuid(vm: VmId) -> Uuid {
    vm.to_string().parse().expect("both sides write UUIDs alike")
}

fn id(vm: &Uuid) -> VmId {
    VmId::from_str(&vm.to_string()).expect("both sides write UUIDs alike")
}

/// The VM that a request is about, if it is about one.
fn subject(request: &Request) -> Option<VmId> {
    match request {
        Request::Definition { vm }
        | Request::Pause { vm }
        | Request::Resume { vm }
        | Request::Migrate { vm, .. }
        | Request::PostCopy { vm }
        | Request::SetMaxDowntime { vm, .. }
        | Request::Abort { vm } => Some(id(vm)),
        _ => None,
    }
}
