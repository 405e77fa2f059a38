//! The daemon: the protocol's state machine between its drivers.
//!
//! One loop owns the protocol and everything that it decides; drivers run beside it and speak to
//! it through channels. Nothing in the loop waits for anything but the next thing that happens.

mod act;
mod answer;
mod carrier;
mod carrier_log;
mod checks;
mod cleanup;
mod clock;
mod convert;
mod events;
mod hung;
mod infos;
mod last_pages;
pub mod measure;
mod power;
mod progress;
mod queues;
mod replace;
mod report;
mod start;
mod stopping;
mod survey;
mod watch;
mod watchdog;

#[cfg(feature = "fuzz")]
pub(crate) use {
    convert::vm as convert_vm,
    start::{directory, timers},
};

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use lifeboat_carrier::{GuestState, SetShare, Status};
use lifeboat_hypervisor::{Hypervisor, HypervisorEvent};
use lifeboat_protocol::{
    Input, LinkId, MoveId, Node, NodeId, Output,
    departures::Departure,
    input::{ArrivalEvent, DepartureEvent, LinkSample},
    message::{HeldBack, Stage},
    output::{Notice, NoticeKind},
    problem,
    time::milliseconds,
    units::BytesPerSec,
};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, error::TryRecvError};
use tracing::{info, trace};

use crate::{
    config::Config,
    control::{ControlServer, Request},
    journal::{Change, JournalState, JournalWriter},
    preflight,
    transport::{Transport, TransportEvent},
};
use act::{Endpoint, Task};
use carrier::{CarrierLink, CarrierNews, Loss, Rates};
use checks::Checks;
use cleanup::Cleanups;
use events::EventLog;
use hung::Patience;
use power::Power;
use progress::{Asked, Pause};
use queues::Queues;
use stopping::Stopping;
use watchdog::Watchdog;

pub use start::run;

/// How often a daemon that stops looks whether it still has to stay.
const LOOKS_WHETHER_OVER: std::time::Duration = std::time::Duration::from_millis(50);
/// Interval between looks for due clean-ups and destination checks.
const HOUSEKEEPING: Duration = Duration::from_millis(500);

/// The daemon's loop and what it owns.
struct Daemon {
    config: Arc<Config>,
    node: Node,
    transport: Transport,
    journal: JournalWriter,
    journal_state: JournalState,
    hypervisor: Arc<dyn Hypervisor>,
    actor: Queues<Task>,
    cleanups: Cleanups,
    checks: Checks,
    carrier: CarrierLink,
    supervisor: tokio::task::JoinHandle<()>,
    carrier_up: bool,
    /// Why it could not be started when that was last tried.
    carrier_failed: Option<String>,
    carrier_adopted: bool,
    power: Power,
    /// In what it was started otherwise than this daemon would, if it was.
    carrier_differs: Option<String>,
    /// Whether it was told to end for that.
    carrier_replaced: bool,
    patience: Patience,
    shares: BTreeMap<LinkId, tokio::sync::watch::Sender<Option<SetShare>>>,
    endpoints: BTreeMap<NodeId, Endpoint>,
    rates: Rates,
    events: EventLog,
    progress_wanted: UnboundedSender<Asked>,
    inputs: UnboundedSender<Input>,
    _control: ControlServer,
}

/// Everything that the loop waits for.
struct Sources {
    inputs: UnboundedReceiver<Input>,
    hypervisor: UnboundedReceiver<HypervisorEvent>,
    carrier: UnboundedReceiver<CarrierNews>,
    transport: tokio::sync::mpsc::Receiver<TransportEvent>,
    journal: tokio::sync::watch::Receiver<JournalState>,
    control: tokio::sync::mpsc::Receiver<Request>,
}

impl Daemon {
    async fn serve(mut self, mut sources: Sources, mut watchdog: Watchdog) {
        let mut stop = start::StopSignal::new();
        let mut stopping: Option<Stopping> = None;
        let has_preflight = self.hypervisor.preflight().is_some();
        if has_preflight {
            self.node.expect_checks();
        }
        let mut housekeeping = tokio::time::interval(HOUSEKEEPING);
        housekeeping.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            self.drain();
            if stopping.as_mut().is_some_and(|stopping| stopping.is_over(&self.node)) {
                break;
            }
            let paused = self.node.departures().all().any(Departure::guest_is_paused);
            self.patience.set(paused, self.node.has_guest_ahead());
            let deadline = clock::wake_at(self.node.next_deadline());
            tokio::select! {
                Some(input) = sources.inputs.recv() => {
                    self.handle(input);
                    // Whatever else has come meanwhile is taken in before anything is decided anew.
                    while let Ok(input) = sources.inputs.try_recv() {
                        self.handle(input);
                    }
                }
                Some(event) = sources.hypervisor.recv() => self.hypervisor_event(event),
                Some(news) = sources.carrier.recv() => self.carrier_news(news),
                event = sources.transport.recv() => match event {
                    Some(event) => self.transport_event(event),
                    None => break,
                },
                Ok(()) = sources.journal.changed() => {
                    let state = sources.journal.borrow_and_update().clone();
                    self.journal_moved(state);
                }
                Some(request) = sources.control.recv() => self.answer(request),
                () = tokio::time::sleep_until(deadline) => self.handle(Input::Wake),
                _ = housekeeping.tick(), if has_preflight => {
                    self.clean_up();
                    self.checks.start_due(&self.node);
                }
                Some(finished) = self.checks.next() => self.checks.apply(&mut self.node, finished),
                () = watchdog.shows_life() => {}
                () = stop.recv() => {
                    if stopping.is_some() {
                        break;
                    }
                    self.carrier.start_no_other();
                    self.handle(Input::Command(lifeboat_protocol::command::Command::Leave));
                    // Without systemd there is nobody to tell.
                    let _ = sd_notify::notify(&[sd_notify::NotifyState::Stopping]);
                    info!("stopping; the carrier keeps running, and migrations wait for the \
                         next daemon");
                    stopping = Some(Stopping::begin());
                }
                () = tokio::time::sleep(LOOKS_WHETHER_OVER), if stopping.is_some() => {}
            }
            match sources.hypervisor.try_recv() {
                Ok(event) => self.hypervisor_event(event),
                Err(TryRecvError::Empty | TryRecvError::Disconnected) => {}
            }
        }
        self.supervisor.abort();
        // It has nothing to tell, and ends at the next thing that it waits for.
        let _ = (&mut self.supervisor).await;
    }

    fn handle(&mut self, mut input: Input) {
        let now = clock::now();
        if let Input::Host(sample) = &mut input {
            let emptied_for = self.node.emptied_for(now);
            let mut left =
                |full| milliseconds(self.power.left(now, emptied_for, Duration::from_millis(full)));
            sample.runtime_left_ms = sample.runtime_left_ms.map(&mut left);
        }
        // Definitions hold passwords.
        let is_secret = matches!(input, Input::Departure(_, DepartureEvent::Definition(_)));
        if !is_secret && !matches!(input, Input::Received { .. } | Input::Wake) {
            trace!(?input, "protocol input");
        }
        self.node.handle(now, input);
    }

    /// Has the driver clean up after migrations that the protocol has finished with.
    fn clean_up(&mut self) {
        let Some(preflight) = self.hypervisor.preflight() else { return };
        for vm in preflight.unconcluded().into_iter().map(convert::vm_id) {
            if self.node.departures().get(vm).is_none()
                && self.node.arrivals().get(vm).is_none()
                && let Some(ticket) = self.cleanups.admit(vm)
            {
                self.actor.submit(vm, Task::Conclude(ticket));
            }
        }
    }

    fn drain(&mut self) {
        while let Some(output) = self.node.poll_output() {
            self.perform(output);
        }
    }

    fn perform(&mut self, output: Output) {
        let is_secret = matches!(output, Output::PrepareArrival { .. } | Output::Persist { .. });
        if !is_secret && !matches!(output, Output::Broadcast(_) | Output::Send { .. }) {
            trace!(?output, "protocol output");
        }
        match output {
            Output::Broadcast(bytes) => self.transport.broadcast(bytes),
            Output::Send { to, bytes } => {
                let relay = self.node.may_relay_to(clock::now(), to);
                self.transport.send_or_relay(&self.node.directory().name(to), bytes, relay);
            }
            Output::Persist { sequence, changes } => {
                let changes = changes.into_iter().map(|change| match change.value {
                    Some(value) => Change::Put { key: change.key, value },
                    None => Change::Remove { key: change.key },
                });
                self.journal.submit(sequence, changes.collect());
            }
            Output::Grant { link, rate, until } => {
                let name = self.link_name(link);
                let share =
                    SetShare { link: name, rate_bytes_per_sec: rate.0, valid_until_ns: until.0 };
                let carrier = &self.carrier;
                let sender = self.shares.entry(link).or_insert_with(|| start::shares(carrier));
                sender.send_replace(Some(share));
            }
            Output::Look { vm } => self.actor.submit(vm, Task::Look),
            Output::ReadDefinition { id } => self.actor.submit(id.vm, Task::ReadDefinition(id)),
            Output::OpenMove { id, to, link } => {
                let Some(departure) = self.node.departures().get(id.vm) else { return };
                let task = Task::Open {
                    id,
                    name: departure.vm.name.clone(),
                    to: self.endpoint(to),
                    link: self.link_name(link),
                    streams: self.node.streams(clock::now(), link),
                };
                self.actor.submit(id.vm, task);
            }
            Output::BeginMove { id, vm, to, max_downtime_ms } => {
                let (vm, to) = (Box::new(vm), self.endpoint(to));
                let rate = self.granted_rate(id);
                let task = Task::Begin { id, vm, to, rate, max_downtime_ms };
                self.actor.submit(id.vm, task);
            }
            Output::SetWeight { id, weight } => self.actor.submit(id.vm, Task::Weight(id, weight)),
            Output::SetGuest { id, guest } => self.actor.submit(id.vm, Task::Guest(id, guest)),
            Output::Escalate { id, step } => self.actor.submit(id.vm, Task::Escalate(id, step)),
            Output::AbortMove { id } => {
                let post_copy =
                    self.node.departures().get(id.vm).is_some_and(Departure::is_post_copy);
                self.actor.submit(id.vm, Task::Abort { id, post_copy });
            }
            Output::DestroySource { id } => self.actor.submit(id.vm, Task::Destroy),
            Output::ResumeSource { id } => self.actor.submit(id.vm, Task::ResumeSource),
            Output::Forget { id } => {
                let disks =
                    self.node.departures().get(id.vm).is_some_and(|one| one.vm.is_only_disks());
                self.actor.submit(id.vm, if disks { Task::ForgetMoved } else { Task::Forget });
            }
            Output::Restore { vm } => self.actor.submit(vm, Task::Restore),
            Output::PrepareArrival { id, vm, definition } => {
                let from = self.endpoint(id.source);
                let task = Task::Prepare { id, vm: Box::new(vm), definition, from };
                self.actor.submit(id.vm, task);
            }
            Output::Resume { id } => self.actor.submit(id.vm, Task::Resume(id)),
            Output::Discard { id } => self.actor.submit(id.vm, Task::Discard(id)),
            Output::CloseMove { id } => self.actor.submit(id.vm, Task::Close(id)),
            Output::Notice(notice) => self.events.add(notice),
        }
    }

    fn endpoint(&self, node: NodeId) -> Endpoint {
        self.endpoints.get(&node).cloned().expect("the protocol names only listed nodes")
    }

    fn link_name(&self, link: LinkId) -> String {
        self.node.directory().link(link).map(|entry| entry.name.clone()).unwrap_or_default()
    }

    /// The share of this host on the link of a move, in bytes per second, which the carrier divides among
    /// all moves. Without it each gets its part by weight, in the whole MiB that a hypervisor can be limited to.
    fn granted_rate(&self, id: MoveId) -> u64 {
        let now = clock::now();
        let departures = self.node.departures();
        let Some(link) = departures.get(id.vm).map(|departure| departure.link) else { return 0 };
        let tokens = self.node.usable_tokens(now, link);
        let views = self.node.links_view(now);
        let view = views.iter().find(|view| view.id == link);
        let share = view.map_or(0, |view| view.usable.share(tokens).0);
        if !self.config.hypervisor.direct {
            return share;
        }
        let sends = |one: &&Departure| {
            one.link == link && matches!(one.stage(), Some(Stage::Moving | Stage::Switching))
        };
        let weigh = |one: &Departure| u64::from(one.weight.max(1));
        let all: u64 = departures.all().filter(sends).map(weigh).sum();
        let own = departures.get(id.vm).map_or(1, weigh);
        let part = share.saturating_mul(own) / all.max(own);
        (part - part % progress::GRAIN).max(progress::GRAIN)
    }

    fn transport_event(&mut self, event: TransportEvent) {
        match event {
            TransportEvent::Received { from, bytes, .. } if preflight::is_frame(&bytes) => {
                if let Err(error) = self.checks.receive(&from, &bytes) {
                    self.notice(
                        NoticeKind::Rejected,
                        problem!(
                            MessageRejected,
                            "rejected a message from {from}: {error}; if this repeats, run \
                             `lifeboat doctor` there"
                        ),
                    );
                }
            }
            TransportEvent::Received { from, bytes, .. } => {
                self.handle(Input::Received { from: NodeId::of(&from), bytes });
            }
            TransportEvent::PeerUp(node) => info!(node, "connected"),
            TransportEvent::PeerDown(node) => info!(node, "disconnected"),
            TransportEvent::StrangerRefused { peer, address } => self.notice(
                NoticeKind::Rejected,
                problem!(
                    UnknownPeer,
                    "rejected unknown peer {peer} at {address}; if the host is yours, add \
                     its [[node]] entry"
                ),
            ),
            TransportEvent::Rejected { from, reason } => {
                self.notice(
                    NoticeKind::Rejected,
                    problem!(
                        MessageRejected,
                        "rejected a message from {from}: {reason}; if this repeats, run \
                         `lifeboat doctor` there"
                    ),
                );
            }
        }
    }

    fn notice(&mut self, kind: NoticeKind, text: String) {
        self.events.add(Notice { kind, vm: None, evacuation: None, text });
    }

    fn journal_moved(&mut self, state: JournalState) {
        if state.failed != self.journal_state.failed {
            match &state.failed {
                Some(reason) => {
                    let text = problem!(
                        JournalFailed,
                        "the journal cannot be written, retrying: {reason}; check the disk \
                         of state_dir"
                    );
                    self.notice(NoticeKind::Alarm, text);
                }
                None => self.notice(NoticeKind::Member, "the journal is writable again".into()),
            }
            self.handle(Input::Journal(state.failed.clone().map_or(Ok(()), Err)));
        }
        self.handle(Input::Durable(state.durable));
        self.journal_state = state;
    }

    fn hypervisor_event(&mut self, event: HypervisorEvent) {
        let (vm, departure, arrival) = match event {
            HypervisorEvent::Connected => return info!("the hypervisor answers"),
            HypervisorEvent::Disconnected(reason) => {
                return self.handle(Input::HypervisorDown(reason));
            }
            HypervisorEvent::Changed(vm) => {
                let vm = convert::vm_id(vm);
                self.node.check_again(vm);
                // Something unasked-for may have happened to a VM that is on its way.
                if self.node.arrivals().get(vm).is_some() {
                    self.actor.submit(vm, Task::Look);
                }
                return;
            }
            HypervisorEvent::GuestPaused(vm) => (vm, Some(DepartureEvent::GuestPaused), None),
            HypervisorEvent::GuestResumed(vm) => (vm, Some(DepartureEvent::GuestResumed), None),
            HypervisorEvent::SourceGone(vm) => (vm, Some(DepartureEvent::SourceGone), None),
            HypervisorEvent::ProcessExited(vm) => (vm, Some(DepartureEvent::ProcessExited), None),
            HypervisorEvent::JobEnded(vm, end) => (vm, Some(DepartureEvent::JobEnded(end)), None),
            HypervisorEvent::Arrived(vm) => (vm, None, Some(ArrivalEvent::Complete)),
        };
        let vm = convert::vm_id(vm);
        let leaving = self.node.departures().get(vm).map(|departure| departure.id);
        if let (Some(event), Some(id)) = (departure, leaving) {
            if matches!(
                event,
                DepartureEvent::SourceGone
                    | DepartureEvent::ProcessExited
                    | DepartureEvent::JobEnded(_)
            ) {
                self.count_last(id);
            }
            self.handle(Input::Departure(id, event));
        }
        let coming = self.node.arrivals().get(vm).map(|arrival| arrival.id);
        if let (Some(event), Some(id)) = (arrival, coming) {
            self.handle(Input::Arrival(id, event));
        }
    }

    /// Asks the carrier once more what it sent for a move whose hypervisor has handed over all that it
    /// had: the switchover takes less than the time between two counts. Nothing waits for that; the
    /// word that the guest runs at its destination takes a round trip at least.
    fn count_last(&self, id: MoveId) {
        if self.config.hypervisor.direct {
            return;
        }
        let (carrier, inputs) = (self.carrier.clone(), self.inputs.clone());
        tokio::spawn(async move {
            let Ok(client) = carrier.client() else { return };
            // A carrier that does not answer is noticed by those who need it.
            let Ok(status) = client.status().await else { return };
            let name = id.to_string();
            if let Some(one) = status.moves.iter().find(|one| one.move_id == name) {
                let sent = DepartureEvent::Sent(one.wire_sent_bytes);
                for event in [DepartureEvent::Saved(one.saved_bytes()), sent] {
                    // The loop has ended only if the daemon has.
                    let _ = inputs.send(Input::Departure(id, event));
                }
            }
        });
    }

    fn carrier_news(&mut self, news: CarrierNews) {
        match news {
            CarrierNews::Up => {
                self.carrier_up = true;
                if self.carrier_failed.take().is_some() {
                    self.handle(Input::Carrier(Ok(())));
                }
                self.carrier_adopted = false;
                (self.carrier_differs, self.carrier_replaced) = (None, false);
                for shares in self.shares.values() {
                    shares.send_modify(|_| {});
                }
            }
            CarrierNews::Down(loss) => {
                let (what, text) = loss.words();
                self.carrier_differs = None;
                let was_up = std::mem::replace(&mut self.carrier_up, false);
                if (was_up || loss == Loss::Ended) && !self.carrier_replaced {
                    self.notice(
                        NoticeKind::Failed,
                        problem!(CarrierFailed, "{text}; see `journalctl -u lifeboat`"),
                    );
                }
                let lost: Vec<MoveId> =
                    self.node.departures().all().map(|departure| departure.id).collect();
                for id in lost {
                    let event = DepartureEvent::CarrierClosed(what.into());
                    self.handle(Input::Departure(id, event));
                }
            }
            CarrierNews::NotStarted(reason) => {
                self.notice(
                    NoticeKind::Failed,
                    problem!(
                        CarrierFailed,
                        "the local carrier cannot be started ({reason}), so no VM can \
                         migrate until a retry succeeds; see `journalctl -u lifeboat`"
                    ),
                );
                self.carrier_failed = Some(reason.clone());
                self.handle(Input::Carrier(Err(reason)));
            }
            // It carried only files, and the driver notices if those did not arrive.
            CarrierNews::Closed { .. } if self.config.hypervisor.direct => {}
            CarrierNews::Closed { id, reason } => {
                let closed = self
                    .node
                    .departures()
                    .all()
                    .map(|departure| departure.id)
                    .find(|known| known.to_string() == id);
                if let Some(id) = closed {
                    self.handle(Input::Departure(id, DepartureEvent::CarrierClosed(reason)));
                }
            }
            CarrierNews::Stranger { peer, address } => self.carrier_refused(&peer, &address),
            CarrierNews::Status(status) => self.carrier_status(&status),
        }
    }

    fn carrier_refused(&mut self, peer: &str, address: &str) {
        let config = Arc::clone(&self.config);
        let listed = config.nodes.iter().find(|node| node.peer.to_string() == peer);
        match listed {
            // It was on its way when the move ended or the carrier was restarted.
            Some(node) => info!(node = node.name, "rejected an unexpected migration"),
            None => self.notice(
                NoticeKind::Rejected,
                problem!(
                    UnknownPeer,
                    "the carrier rejected unknown peer {peer} at {address}; if the host is \
                     yours, add its [[node]] entry"
                ),
            ),
        }
    }

    fn carrier_status(&mut self, status: &Status) {
        if !std::mem::replace(&mut self.carrier_adopted, true) {
            self.adopt(status);
        }
        self.watch_settings(status);
        // The carrier sees only the files of direct migrations, so its counters would mislead.
        let direct = self.config.hypervisor.direct;
        let mut samples: BTreeMap<LinkId, LinkSample> = BTreeMap::new();
        let empty = |link| LinkSample {
            link,
            sent: BytesPerSec(0),
            arrived: BytesPerSec(0),
            held_back: HeldBack::Idle,
            round_trip: None,
        };
        for link in &status.links {
            let id = LinkId::of(&link.link);
            let sample = samples.entry(id).or_insert_with(|| empty(id));
            if direct {
                continue;
            }
            let name = format!("sent {}", link.link);
            sample.sent =
                BytesPerSec(self.rates.per_second(name, status.at_ns, link.wire_sent_bytes));
            sample.held_back = convert::held_back(link.limited_by);
            let round_trip = status
                .moves
                .iter()
                .filter(|one| carrier::is_open(one.state) && one.link.as_ref() == Some(&link.link))
                .filter_map(|one| one.rtt_us)
                .min();
            sample.round_trip = round_trip.map(std::time::Duration::from_micros);
        }
        let site = self.node.directory().site_of(self.node.id());
        for peer in status.received.iter().filter(|_| !direct) {
            let from = self.endpoints.iter().find(|(_, one)| one.peer == peer.from_peer);
            let from = from.and_then(|(node, _)| self.node.directory().site_of(*node));
            let link =
                from.zip(site).and_then(|(from, to)| self.node.directory().link_between(from, to));
            let Some(link) = link else { continue };
            let name = format!("arrived {}", peer.from_peer);
            let rate = self.rates.per_second(name, status.at_ns, peer.wire_received_bytes);
            let sample = samples.entry(link).or_insert_with(|| empty(link));
            sample.arrived.0 += rate;
        }
        for sample in samples.into_values() {
            self.handle(Input::Link(sample));
        }
        let under_way = self.node.departures().all().filter(|departure| departure.begun());
        let under_way = under_way.map(|one| {
            let pause = Pause { longest_ms: one.last_pages_ms(), escalated: one.is_escalated() };
            (one.id, one.guest_is_paused(), one.is_post_copy(), pause)
        });
        for (id, is_paused, post_copy, pause) in under_way.collect::<Vec<_>>() {
            let name = id.to_string();
            let counted = status.moves.iter().find(|one| !direct && one.move_id == name);
            let wire = counted.map_or(0, |one| one.wire_sent_bytes);
            if let Some(one) = counted {
                self.handle(Input::Departure(id, DepartureEvent::Saved(one.saved_bytes())));
            }
            // The poller has ended only if the daemon has.
            if is_paused {
                // Its hypervisor may answer nothing now.
                self.handle(Input::Departure(id, DepartureEvent::Sent(wire)));
            }
            let share = self.granted_rate(id);
            // Somewhat more than the carrier takes, which holds the move back; without it this is what does.
            let most = if direct { share } else { share + share / 4 };
            let _ = self.progress_wanted.send(Asked {
                id,
                wire,
                share,
                most,
                post_copy,
                is_paused,
                pause,
            });
        }
    }

    /// A carrier that was found running: moves that the protocol knows go on, others are closed.
    fn adopt(&mut self, status: &Status) {
        let known: Vec<String> = self
            .node
            .departures()
            .all()
            .map(|departure| departure.id)
            .chain(self.node.arrivals().all().map(|arrival| arrival.id))
            .map(|id| id.to_string())
            .collect();
        let open = |id: MoveId| {
            let mut open = status.moves.iter().filter(|one| carrier::is_open(one.state));
            open.any(|one| one.move_id == id.to_string())
        };
        let begun = self.node.departures().all().filter(|one| one.begun() && one.is_post_copy());
        let lost: Vec<MoveId> = begun.map(|one| one.id).filter(|id| !open(*id)).collect();
        for id in lost {
            // Its end was told to nobody, and its hypervisor does not see it as one.
            let event =
                DepartureEvent::CarrierClosed("the carrier no longer has this migration".into());
            self.handle(Input::Departure(id, event));
        }
        for one in status.moves.iter().filter(|one| carrier::is_open(one.state)) {
            // Without its memory a guest ends, whoever has forgotten it.
            if known.contains(&one.move_id) || one.guest == GuestState::Ahead {
                info!(id = one.move_id, "adopted a migration in progress");
            } else {
                info!(id = one.move_id, "closed a migration prepared by an earlier daemon");
                let carrier = self.carrier.clone();
                let id = one.move_id.clone();
                tokio::spawn(async move {
                    if let Ok(client) = carrier.client() {
                        // If it cannot be closed, it ends by itself when nothing uses it.
                        let _ = client.close_move(&id).await;
                    }
                });
            }
        }
    }
}
