//! Doing what the protocol wants done.
//!
//! Everything that concerns one VM is done in the order in which it was asked for
//! ([`super::queues`]). Nothing here decides anything: what came of it goes back to the protocol as an
//! input.

use std::{future::Future, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use lifeboat_carrier::{AcceptMove, Compress, GuestState, OpenMove, SetMove};
use lifeboat_hypervisor::{Channel, Copy, Hypervisor, HypervisorError, MigrationOrder};
use lifeboat_protocol::{
    Input, MoveId, VmId,
    departures::DESTINATION_STARTS_WITHIN,
    input::{ArrivalEvent, DepartureEvent},
    output::{Escalation, Guest},
    pause::FIRST_PAUSE_MS,
    restart::PowerOrder,
    vm::{RunState, Vm},
};
use tokio::{
    sync::mpsc::UnboundedSender,
    time::{Instant, sleep, timeout},
};
use tracing::{debug, info, warn};

use super::{cleanup::Ticket, convert, disk_pages::DiskPages, queues::Queues};
use crate::drivers::{
    boots::Boots, carrier::CarrierLink, decider::Decider, host::page_cache::CacheLink,
    requests::Client,
};

/// How long a destination may take until the memory of a guest flows that is to go ahead of it.
const FLOWS_WITHIN: Duration = Duration::from_secs(30);
/// How often it is looked whether it does: its guest waits for nothing meanwhile, but nearly nothing flows.
const FLOWS_POLL: Duration = Duration::from_millis(50);
/// Pause before a failed clean-up is tried again.
const CLEANUP_RETRY: Duration = Duration::from_secs(10);
/// How long a migration waits for its VM's policy before it starts without deduplication.
const POLICY_WITHIN: Duration = Duration::from_secs(2);
/// From this capacity on, in bytes per second, one thread of QEMU or of the carrier would be the limit. The carrier cannot
/// deduplicate parallel streams.
const PARALLEL_FROM: u64 = 300_000_000;

/// Where a node can be reached, and by which key it is known.
#[derive(Debug, Clone, Default)]
pub(crate) struct Endpoint {
    pub(crate) peer: String,
    pub(crate) addresses: Vec<SocketAddr>,
}

/// One thing to do for a VM.
#[derive(Debug)]
pub(crate) enum Task {
    Look,
    ReadDefinition(MoveId),
    Open { id: MoveId, name: String, to: Endpoint, link: String, streams: u16 },
    Begin { id: MoveId, vm: Box<Vm>, rate: u64, capacity: u64, max_downtime_ms: u64 },
    Weight(MoveId, u16),
    Guest(MoveId, Guest),
    Escalate(MoveId, Escalation),
    Abort { id: MoveId, post_copy: bool },
    Destroy,
    ResumeSource,
    Forget,
    ForgetMoved,
    Restore,
    Prepare { id: MoveId, vm: Box<Vm>, definition: Option<String>, from: Endpoint },
    Resume(MoveId),
    Boot(MoveId),
    Power(PowerOrder),
    Discard(MoveId),
    Close(MoveId),
    Conclude(Ticket),
}

/// What the tasks work with.
pub(super) struct Means {
    pub(super) hypervisor: Arc<dyn Hypervisor>,
    pub(super) carrier: CarrierLink,
    pub(super) page_cache: CacheLink,
    pub(super) disk_pages: DiskPages,
    pub(super) moves_dir: PathBuf,
    pub(super) copy_storage: bool,
    pub(super) boots: Option<(Arc<Boots>, Arc<Client>)>,
    pub(super) decider: Decider,
    pub(super) inputs: UnboundedSender<Input>,
}

/// Those who do it: each VM's tasks one after the other.
pub(super) fn actor(means: Means) -> Queues<Task> {
    let means = Arc::new(means);
    Queues::new(move |vm, task| {
        let means = Arc::clone(&means);
        async move { means.perform(vm, task).await }
    })
}

impl Means {
    fn tell(&self, input: Input) {
        // The daemon's loop has ended if nobody listens.
        let _ = self.inputs.send(input);
    }

    async fn perform(&self, vm: VmId, task: Task) {
        let there = convert::hypervisor_id(vm);
        match task {
            Task::Look => self.look(vm).await,
            Task::ReadDefinition(id) => {
                let definition = self.hypervisor.definition(there).await;
                let event = DepartureEvent::Definition(definition.map_err(|e| e.to_string()));
                self.tell(Input::Departure(id, event));
            }
            Task::Open { id, name, to, link, streams } => {
                if let Err(reason) = self.open(id, &name, to, link, streams).await {
                    self.tell(Input::Departure(id, DepartureEvent::OpenFailed(reason)));
                }
            }
            Task::Begin { id, vm, rate, capacity, max_downtime_ms } => {
                let begun = self.begin(id, *vm, rate, capacity, max_downtime_ms).await;
                self.tell(Input::Departure(id, DepartureEvent::Begun(begun)));
            }
            Task::Weight(id, weight) => {
                let weight = Some(u32::from(weight));
                self.set_move(SetMove { move_id: id.to_string(), weight, ..SetMove::default() })
                    .await;
            }
            Task::Guest(id, guest) => {
                let guest = match guest {
                    Guest::Runs => GuestState::Runs,
                    Guest::MayPause => GuestState::MayPause,
                    Guest::Paused => GuestState::Paused,
                    Guest::Ahead => GuestState::Ahead,
                };
                self.set_guest(id, guest).await;
            }
            Task::Escalate(id, step) => match step {
                Escalation::Downtime(ms) => {
                    logged("escalate", vm, self.allow_pause(vm, ms)).await;
                }
                Escalation::StopAndCopy => {
                    logged("escalate", vm, self.hypervisor.pause(there)).await;
                }
                Escalation::PostCopy => self.go_ahead(id).await,
            },
            Task::Abort { id, post_copy } => {
                logged("abort the migration of", vm, self.hypervisor.abort(there)).await;
                // It may just have gone ahead, and would end with its way.
                let is_ahead = match self.hypervisor.look(there).await {
                    Ok(copy) => copy == Copy::Ahead,
                    Err(_) => post_copy,
                };
                if !is_ahead {
                    self.close(id).await;
                }
            }
            Task::Destroy => logged("destroy", vm, self.hypervisor.discard(there)).await,
            Task::ResumeSource => logged("resume", vm, self.hypervisor.resume(there)).await,
            Task::Forget => logged("forget", vm, self.hypervisor.forget(there)).await,
            Task::ForgetMoved => logged("forget", vm, self.forget_moved(vm)).await,
            Task::Restore => logged("restore", vm, self.hypervisor.restore(there)).await,
            Task::Prepare { id, vm, definition, from } => {
                let prepared = self.prepare(id, &vm, definition, from).await;
                self.tell(Input::Arrival(id, prepared));
            }
            Task::Resume(id) => {
                let resumed = self.hypervisor.resume(there).await.map_err(|e| e.to_string());
                if resumed.is_ok() {
                    drop(self.decider.resumed(id));
                    // The source gives up its copy on this report, and a driver shows an arrival only once it is durable.
                    // Without an answer, the protocol asks again.
                    if let Err(error) = self.hypervisor.look(there).await {
                        return warn!(%vm, %error, "it runs, but its arrival is not confirmed yet");
                    }
                }
                self.tell(Input::Arrival(id, ArrivalEvent::Resumed(resumed)));
            }
            Task::Boot(id) => self.boot(id).await,
            Task::Power(PowerOrder::Define) => {
                logged("define", vm, self.power(vm, PowerOrder::Define)).await
            }
            Task::Power(order) => logged("start or stop", vm, self.power(vm, order)).await,
            Task::Discard(id) => {
                self.close(id).await;
                logged("discard", vm, self.hypervisor.discard(there)).await;
            }
            Task::Close(id) => self.close(id).await,
            Task::Conclude(ticket) => self.conclude(vm, ticket).await,
        }
    }

    async fn boot(&self, id: MoveId) {
        let there = convert::hypervisor_id(id.vm);
        let unseen_runs = self.boots.as_ref().map(|(boots, _)| boots.unseen_runs());
        unseen_runs.inspect(|it| it.watch(id));
        // The protocol repeats its order.
        if let Some((boots, client)) = &self.boots
            && !boots.may_boot(client, id).await
        {
            return;
        }
        if !self.decider.read(move |node, _| node.may_boot(id)).await {
            return;
        }
        let mut may_have_run = unseen_runs.is_some_and(|it| it.has_any(id));
        let booted = self.power(id.vm, PowerOrder::Start).await.map_err(|e| e.to_string());
        if let Some(unseen_runs) = unseen_runs.filter(|_| booted.is_err()) {
            unseen_runs.note_failed_boot(id).await;
            may_have_run |= unseen_runs.has_any(id);
        }
        if let Some((boots, _)) = self.boots.as_ref().filter(|_| booted.is_ok()) {
            boots.watch(there).await;
        }
        let can_return =
            !may_have_run && self.hypervisor.restarts().is_some_and(|it| it.can_return(there));
        // Through the decider, so that the next boot's question comes after it.
        drop(self.decider.booted(id, booted, can_return));
    }

    async fn power(&self, vm: VmId, order: PowerOrder) -> Result<(), HypervisorError> {
        let unsupported = || HypervisorError::Refused {
            what: "restart a VM".into(),
            reason: "its driver cannot do that".into(),
        };
        self.hypervisor
            .restarts()
            .ok_or_else(unsupported)?
            .power(convert::hypervisor_id(vm), order)
            .await
    }

    async fn conclude(&self, vm: VmId, ticket: Ticket) {
        let Some(preflight) = self.hypervisor.preflight() else { return };
        let done = preflight.conclude(convert::hypervisor_id(vm)).await;
        if done.is_err() {
            tokio::spawn(async move {
                sleep(CLEANUP_RETRY).await;
                drop(ticket);
            });
        }
        logged("clean up after", vm, async { done }).await;
    }

    async fn look(&self, vm: VmId) {
        let there = convert::hypervisor_id(vm);
        // Without an answer nothing is said: the protocol asks again. The migration first: a guest that is here
        // after there was none stays, while one that was here before may have left since.
        let Ok(outgoing) = self.hypervisor.is_leaving(there).await else { return };
        let Ok(copy) = self.hypervisor.look(there).await else { return };
        self.tell(Input::Looked { vm, copy: convert::copy(copy), outgoing });
    }

    async fn open(
        &self,
        id: MoveId,
        name: &str,
        to: Endpoint,
        link: String,
        streams: u16,
    ) -> Result<(), String> {
        let channels = carried(self.channels_out(id.vm, name)?);
        if channels.is_empty() {
            return Ok(());
        }
        let order = OpenMove {
            move_id: id.to_string(),
            link,
            peer_id: to.peer,
            addresses: to.addresses,
            streams,
            channels,
            weight: 100,
            compress: Compress::Auto,
        };
        let carrier = self.carrier.client().map_err(|error| error.to_string())?;
        carrier.open_move(order).await.map_err(|error| error.to_string())
    }

    fn channels_out(&self, vm: VmId, name: &str) -> Result<Vec<Channel>, String> {
        let there = convert::hypervisor_id(vm);
        let channels = self.hypervisor.source_channels(&self.moves_dir, there, self.copy_storage);
        self.confined(channels, vm, name)
    }

    fn confined(
        &self,
        mut channels: Vec<Channel>,
        vm: VmId,
        name: &str,
    ) -> Result<Vec<Channel>, String> {
        if let Some(preflight) = self.hypervisor.preflight() {
            preflight
                .confine(&mut channels, convert::hypervisor_id(vm), name)
                .map_err(|error| format!("cannot create the migration sockets: {error}"))?;
        }
        Ok(channels)
    }

    /// Whether disks may be copied. A driver with preflight checks decides per file, whatever size was listed.
    fn copies_storage(&self, vm: &Vm) -> bool {
        self.copy_storage && (vm.disk > 0 || self.hypervisor.preflight().is_some())
    }

    async fn begin(
        &self,
        id: MoveId,
        vm: Vm,
        rate: u64,
        capacity: u64,
        max_downtime_ms: u64,
    ) -> Result<(), String> {
        let order = MigrationOrder {
            vm: convert::hypervisor_id(id.vm),
            channels: self.channels_out(id.vm, &vm.name)?,
            max_downtime_ms: max_downtime_ms.min(FIRST_PAUSE_MS),
            share: Some(rate),
            auto_converge: vm.policy.auto_converge && vm.state == RunState::Running,
            post_copy: vm.policy.post_copy,
            copy_storage: self.copies_storage(&vm) && !vm.policy.post_copy,
            shut_off: vm.state == RunState::ShutOff,
        };
        self.deduplicate(id).await;
        let begun = if capacity >= PARALLEL_FROM {
            self.hypervisor.begin_parallel_for(order, capacity)
        } else {
            self.hypervisor.begin(order)
        };
        begun.await.map_err(|error| error.to_string())
    }

    /// Turns deduplication on if the configuration and the VM's policy allow it. This cannot be done when the move is
    /// opened, because the policy of a reserved VM may still change.
    async fn deduplicate(&self, id: MoveId) {
        if self.page_cache.is_off() {
            return;
        }
        let vm = convert::hypervisor_id(id.vm);
        let stored = match timeout(POLICY_WITHIN, self.hypervisor.policies(&[vm])).await {
            Ok(Ok(mut policies)) => policies.remove(&vm).ok_or("the VM is not here".to_owned()),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err(format!("no answer within {} s", POLICY_WITHIN.as_secs())),
        };
        match stored {
            Ok(stored) if stored.deduplicate => {
                let order = async { self.carrier.client()?.deduplicate(&id.to_string()).await };
                // A carrier of an earlier release refuses. One that is lost fails the migration by itself.
                if let Err(error) = order.await {
                    debug!(%vm, %error, "not deduplicated");
                }
            }
            Ok(stored) => info!(%vm, problem = stored.problem, "not deduplicated, by its policy"),
            Err(error) => warn!(%vm, error, "not deduplicated: its policy cannot be read"),
        }
    }

    async fn prepare(
        &self,
        id: MoveId,
        vm: &Vm,
        definition: Option<String>,
        from: Endpoint,
    ) -> ArrivalEvent {
        let there = convert::hypervisor_id(id.vm);
        let copy_storage = self.copies_storage(vm);
        let channels = self.hypervisor.destination_channels(&self.moves_dir, there, copy_storage);
        let channels = match self.confined(channels, id.vm, &vm.name) {
            Ok(channels) => channels,
            Err(reason) => return ArrivalEvent::Prepared(Err(reason)),
        };
        let ready = match &definition {
            Some(_) if self.hypervisor.preflight().is_some() => {
                return ArrivalEvent::Prepared(Err(
                    "this host accepts a definition only with the VM's files".into(),
                ));
            }
            Some(definition) => self.hypervisor.define(definition).await,
            None if vm.is_only_disks() => self.prepare_for_disks(id.vm, &channels).await,
            None => self.hypervisor.prepare_arrival(there, &channels).await,
        };
        match ready {
            Err(error) if error.leaves_unknown() => {
                ArrivalEvent::PreparationUnknown(error.to_string())
            }
            Err(error) => ArrivalEvent::Prepared(Err(error.to_string())),
            Ok(()) if definition.is_some() => ArrivalEvent::Prepared(Ok(())),
            Ok(()) => ArrivalEvent::Prepared(self.accept(id, from, channels).await),
        }
    }

    /// What that means to a hypervisor with a bandwidth for the switchover depends on what flows: it is told when it is
    /// next asked for its progress ([`super::progress`]).
    async fn allow_pause(&self, vm: VmId, milliseconds: u64) -> Result<(), HypervisorError> {
        let there = convert::hypervisor_id(vm);
        match self.hypervisor.progress(there).await {
            Ok(Some(found)) if found.switchover_bandwidth.is_none() => {
                self.hypervisor.set_max_downtime(there, milliseconds).await
            }
            _ => Ok(()),
        }
    }

    /// Forgets a VM only while it shows as moved away: one that was seen as anything else since may have been kept.
    async fn forget_moved(&self, vm: VmId) -> Result<(), HypervisorError> {
        let there = convert::hypervisor_id(vm);
        match self.hypervisor.look(there).await? {
            Copy::MovedAway => self.hypervisor.forget(there).await,
            _ => Ok(()),
        }
    }

    /// That all disks of a shut-off VM have come shows in its definition being here: so none may be before.
    async fn prepare_for_disks(
        &self,
        vm: VmId,
        channels: &[Channel],
    ) -> Result<(), HypervisorError> {
        let there = convert::hypervisor_id(vm);
        self.forget_moved(vm).await?;
        if self.hypervisor.look(there).await? == Copy::ShutOff {
            return Err(HypervisorError::Refused {
                what: "prepare an incoming migration".into(),
                reason: "a VM with this UUID already exists here".into(),
            });
        }
        self.hypervisor.prepare_arrival(there, channels).await
    }

    /// Has the carrier take in what comes. Should it do so after its deadline, closing the move undoes it: it
    /// does what it is asked in order.
    async fn accept(
        &self,
        id: MoveId,
        from: Endpoint,
        channels: Vec<Channel>,
    ) -> Result<(), String> {
        // The first arrival needs a cache, and any arrival may need the cache's memory.
        self.page_cache.apply().await;
        let channels = carried(channels);
        if channels.is_empty() {
            return Ok(());
        }
        let accept = AcceptMove { move_id: id.to_string(), from_peer: from.peer, channels };
        let carrier = self.carrier.client().map_err(|error| error.to_string())?;
        carrier.accept_move(accept).await.map_err(|error| error.to_string())?;
        tokio::spawn(self.disk_pages.clone().supply(id));
        Ok(())
    }

    /// Has a guest run at its destination while its memory follows, as soon as that flows. The carrier knows before
    /// the guest goes: from then on nothing may close its way.
    async fn go_ahead(&self, id: MoveId) {
        let there = convert::hypervisor_id(id.vm);
        let latest = Instant::now() + DESTINATION_STARTS_WITHIN;
        let mut deadline = Instant::now() + FLOWS_WITHIN;
        let went = loop {
            let flows = match self.hypervisor.progress(there).await {
                // It is over, and others tell why.
                Ok(None) => return,
                // The destination is still starting.
                Ok(Some(progress)) if progress.pass == 0 && progress.remaining > 0 => {
                    deadline = latest.min(Instant::now() + FLOWS_WITHIN);
                    false
                }
                Ok(Some(progress)) => progress.sent > 0 || progress.remaining > 0,
                Err(_) => false,
            };
            let is_last = Instant::now() > deadline;
            if flows || is_last {
                self.set_guest(id, GuestState::Ahead).await;
                let went = self.hypervisor.start_post_copy(there).await;
                if went.is_ok() || is_last {
                    break went;
                }
                self.set_guest(id, GuestState::Runs).await;
            }
            sleep(FLOWS_POLL).await;
        };
        if let Err(error) = went {
            warn!(vm = %id.vm, %error, "post-copy is not available for it");
            // Refused of one that has gone after all.
            if self.hypervisor.abort(there).await.is_ok() {
                return self.set_guest(id, GuestState::Runs).await;
            }
        }
        // It goes a moment after the word.
        let (deadline, mut news) = (Instant::now() + FLOWS_WITHIN, self.decider.news());
        loop {
            match self.hypervisor.look(there).await {
                Ok(Copy::Ahead) => {
                    let copy = convert::copy(Copy::Ahead);
                    return self.tell(Input::Looked { vm: id.vm, copy, outgoing: true });
                }
                Err(_) | Ok(Copy::Running | Copy::Switching) if Instant::now() < deadline => {
                    news.next_within(FLOWS_POLL / 10, FLOWS_POLL).await;
                }
                _ => return self.look(id.vm).await,
            }
        }
    }

    async fn set_guest(&self, id: MoveId, guest: GuestState) {
        let guest = Some(guest);
        self.set_move(SetMove { move_id: id.to_string(), guest, ..SetMove::default() }).await;
    }

    async fn set_move(&self, order: SetMove) {
        if let Ok(carrier) = self.carrier.client() {
            // A move that has ended meanwhile needs nothing set.
            let _ = carrier.set_move(order).await;
        }
    }

    async fn close(&self, id: MoveId) {
        if let Ok(carrier) = self.carrier.client() {
            // A carrier that is gone has closed it.
            let _ = carrier.close_move(&id.to_string()).await;
        }
    }
}

async fn logged(what: &str, vm: VmId, done: impl Future<Output = Result<(), HypervisorError>>) {
    match done.await {
        Ok(()) => {}
        // That is said once, and this is tried again all the time.
        Err(error @ HypervisorError::Unreachable { .. }) => {
            debug!(%vm, %error, "could not {what} it")
        }
        Err(error) => warn!(%vm, %error, "could not {what} it"),
    }
}

fn carried(channels: Vec<Channel>) -> Vec<lifeboat_carrier::Channel> {
    let carried = |Channel { name, path }| lifeboat_carrier::Channel { name, path };
    channels.into_iter().map(carried).collect()
}
