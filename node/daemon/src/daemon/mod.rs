//! The daemon: the protocol's state machine between its drivers.
//!
//! One loop owns the protocol and everything that it decides; drivers run beside it and speak to
//! it through channels. Nothing in the loop waits for anything but the next thing that happens.

mod agreement;
mod answer;
mod checks;
mod commands;
mod dispatcher;
mod estimates;
mod events;
mod host_shutdown;
mod housekeeping;
mod ids;
mod incompatible;
mod infos;
mod membership;
mod outage;
mod outputs;
mod records;
mod reply;
mod report;
mod reports;
mod route;
mod services;
mod standby;
mod start;
mod steering;
mod stopping;
mod survey;
mod watchdog;

pub(crate) use start::{directory, timers};

use std::sync::Arc;

use lifeboat_carrier::{Status, Usage};
use lifeboat_hypervisor::HypervisorEvent;
use lifeboat_protocol::{
    Input, MoveId, Node, NodeId,
    input::{ArrivalEvent, DepartureEvent},
    message::{Direct, Message},
    output::{Notice, NoticeKind},
    savings::Savings,
    wire,
};
use tokio::sync::mpsc::UnboundedReceiver;
use tracing::{info, trace};

use crate::{
    config::{Config, HypervisorKind},
    control::{ControlServer, Request},
    drivers::{
        background::{self, Background},
        carrier::{self, Carrier, CarrierNews},
        clock,
        decider::Calls,
        host::touched_memory,
        hypervisor::{Asked, HypervisorDriver, Pause, Task, convert},
        journal::{JournalState, JournalWriter},
        requests,
        transport::{Transport, TransportEvent},
    },
    problem,
};
use checks::Checks;
use events::EventLog;
use host_shutdown::HostShutdown;
use housekeeping::Housekeeping;
use membership::{Membership, News, Peers};
use services::Services;
use standby::Standby;
use stopping::Stopping;
use watchdog::Watchdog;

pub use start::run;

/// How often a daemon that stops looks whether it still has to stay.
const LOOKS_WHETHER_OVER: std::time::Duration = std::time::Duration::from_millis(50);

/// The daemon's loop and what it owns.
struct Daemon {
    config: Arc<Config>,
    node: Node,
    transport: Transport,
    journal: JournalWriter,
    journal_state: JournalState,
    hypervisor: HypervisorDriver,
    carrier: Carrier,
    checks: Checks,
    standby: Standby,
    calls: Calls,
    housekeeping: Housekeeping,
    services: Services,
    unreadable: records::Unreadable,
    membership: Membership,
    peers: Peers,
    events: EventLog,
    estimates: estimates::Estimates,
    host_shutdown: Option<HostShutdown>,
    commands: commands::Commands,
    _control: ControlServer,
}

/// Everything that the loop waits for.
struct Sources {
    background: Background,
    reports: reports::Reports,
    carrier: carrier::Inbox,
    transport: tokio::sync::mpsc::Receiver<TransportEvent>,
    journal: tokio::sync::watch::Receiver<JournalState>,
    control: tokio::sync::mpsc::Receiver<Request>,
    /// From the read-only socket.
    queries: Option<tokio::sync::mpsc::Receiver<Request>>,
    membership: UnboundedReceiver<News>,
}

impl Daemon {
    /// Fails when a task or a thread that it depends on has ended.
    async fn serve(mut self, mut sources: Sources, mut watchdog: Watchdog) -> anyhow::Result<()> {
        let mut stop = start::StopSignal::new()?;
        let mut stopping: Option<Stopping> = None;
        if self.hypervisor.has_preflight() {
            self.node.expect_checks();
        }
        let mut touched = match self.config.hypervisor.kind {
            HypervisorKind::Libvirt { .. } => Some(touched_memory::watch(&mut sources.background)),
            HypervisorKind::Embedded { .. } => None,
        };
        let result = loop {
            if stopping.is_none() && self.follow_host_shutdown() {
                stopping = Some(self.leave());
            }
            self.keep_house();
            self.calls.handle(&mut self.node, lifeboat_recovery::Event::Turn);
            self.drain();
            self.calls.review(&self.node);
            if stopping.as_mut().is_some_and(|stopping| stopping.is_over(&self.node)) {
                break Ok(());
            }
            self.carrier.follow(&self.node);
            self.membership.set_permits(self.node.has_permits());
            let deadline = clock::wake_at(self.node.next_deadline());
            let turn_at = self.calls.next_deadline().map(clock::wake_at);
            tokio::select! {
                failure = sources.background.failure() => break Err(failure),
                Some(batch) = sources.reports.next() => self.take_reports(batch),
                Some(all) = sources.carrier.next() => all.iter().for_each(|it| self.carrier_news(it)),
                event = sources.transport.recv() => match event {
                    Some(event) => self.transport_event(event),
                    None => break Err(background::ended("transport")),
                },
                changed = sources.journal.changed() => {
                    if changed.is_err() {
                        break Err(background::ended("journal"));
                    }
                    let state = sources.journal.borrow_and_update().clone();
                    self.journal_moved(state);
                }
                news = sources.membership.recv() => match news {
                    Some(news) => self.membership_news(news),
                    None => break Err(background::ended("membership")),
                },
                request = sources.control.recv() => {
                    let Some(request) = request else { break Err(background::ended("control socket")) };
                    // A client that was told of a change must find it applied.
                    while let Ok(news) = sources.membership.try_recv() {
                        self.membership_news(news);
                    }
                    self.answer(request, true);
                }
                Some(request) = async { Some(sources.queries.as_mut()?.recv().await) } => match request {
                    Some(request) => self.answer(request, false),
                    None => break Err(background::ended("read-only socket")),
                },
                Some(command) = self.commands.next_reported() => self.events.add_command(command),
                () = tokio::time::sleep_until(deadline) => self.handle(Input::Wake),
                () = tokio::time::sleep_until(turn_at.unwrap_or(deadline)), if turn_at.is_some() => {}
                Some(call) = self.calls.next() => self.calls.apply(&mut self.node, call),
                () = self.housekeeping.next() => {}
                Some(touched) = async { touched.as_mut()?.recv().await } => {
                    self.node.set_touched_memory(touched);
                }
                Some(finished) = self.checks.next() => {
                    if self.checks.apply(&mut self.node, finished) {
                        self.calls.announce();
                    }
                }
                Some(event) = self.standby.next() => {
                    if let Some(notice) = self.standby.apply(&mut self.node, event) {
                        self.events.add(notice);
                    }
                }
                Some(notice) = self.services.next_notice() => self.events.add(notice),
                () = watchdog.shows_life() => {}
                () = stop.recv() => {
                    if stopping.is_some() {
                        break Ok(());
                    }
                    if !self.delays_stop().await {
                        stopping = Some(self.leave());
                    }
                }
                () = tokio::time::sleep(LOOKS_WHETHER_OVER), if stopping.is_some() || self.host_shutdown.is_some() => {}
            }
            // Heartbeats and commits do not wait their turn among the other sources.
            for _ in 0..sources.transport.len() {
                sources
                    .transport
                    .try_recv()
                    .into_iter()
                    .for_each(|event| self.transport_event(event));
            }
            if let Some(batch) = sources.reports.waiting_event() {
                self.take_reports(batch);
            }
            sources.carrier.waiting().iter().for_each(|it| self.carrier_news(it));
            // Nor do the journal and the gate: each step of a handover waits for them, and is repeated meanwhile.
            if sources.journal.has_changed().unwrap_or(false) {
                let state = sources.journal.borrow_and_update().clone();
                self.journal_moved(state);
            }
            self.drain();
            self.calls.apply_waiting(&mut self.node);
            self.standby.store_shutdowns(&self.node);
        };
        self.carrier.start_no_other();
        self.standby.stop().await;
        drop(sources.background);
        self.checks.flush(&self.node).await;
        result
    }

    fn take_reports(&mut self, reports::Batch { inputs, event }: reports::Batch) {
        inputs.into_iter().for_each(|input| self.handle(input));
        event.into_iter().for_each(|event| self.hypervisor_event(event));
    }

    fn leave(&mut self) -> Stopping {
        self.carrier.start_no_other();
        self.standby.suspend_operations();
        self.handle(Input::Command(lifeboat_protocol::command::Command::Leave));
        // Without systemd there is nobody to tell.
        let _ = sd_notify::notify(&[sd_notify::NotifyState::Stopping]);
        info!("stopping; the carrier keeps running, and migrations wait for the next daemon");
        Stopping::begin()
    }

    /// Going on battery starts a round of every protected VM.
    fn note_power(&mut self) {
        let before = self.node.power_of(self.node.id());
        let power = self.services.power(before, self.config.host.runtime);
        if power.on_battery && !before.on_battery {
            self.standby.request_rounds();
            self.calls.announce();
        }
        self.node.set_power(power);
        self.node.set_battery(clock::now(), self.services.battery());
        if self.host_shutdown.is_none() {
            self.services.review_switch_off(clock::now(), &self.node);
        }
    }

    fn membership_news(&mut self, news: News) {
        self.calls.announce();
        match news {
            News::Notice(kind, text) => self.notice(kind, text),
            News::Rules(settings, trust) => {
                self.hypervisor.set_settings(*settings);
                self.commands.set_trust(trust);
            }
            News::Standing(standing) => {
                self.membership.set_standing(standing);
                let is_removed = self.membership.is_removed();
                self.calls.change_facts(&mut self.node, |facts| facts.is_removed = is_removed);
            }
            News::Config(config, directory) => {
                self.drain();
                self.peers = Peers::new(&config);
                self.transport.set_peers(self.peers.for_transport());
                agreement::apply(&mut self.node, &mut self.checks, &config, directory);
                self.standby.configure(&mut self.node, &mut self.calls, &config);
                self.services.reconfigure(&config);
                self.carrier.reconfigure(&config);
                self.hypervisor.reconfigure(&config);
                self.config = config;
                self.abort_to_former_members();
            }
        }
    }

    /// Such a migration can never be committed. One in its switchover or in post-copy is left to the protocol.
    fn abort_to_former_members(&mut self) {
        for one in self.node.departures().all() {
            let runs_here = one.begun() && !one.guest_is_paused() && !one.is_post_copy();
            if runs_here && self.peers.get(one.to).is_none() {
                self.hypervisor.submit(one.id.vm, Task::Abort { id: one.id, post_copy: false });
            }
        }
    }

    fn handle(&mut self, mut input: Input) {
        let now = clock::now();
        if self.housekeeping.is_news(&input, &self.node) {
            self.calls.announce();
        }
        match input {
            Input::Vms(ref vms) => {
                self.standby.note_vms(vms);
                self.node.set_incoming(self.hypervisor.incoming());
                self.node.set_consents(self.hypervisor.consents());
                self.node.set_boot_order(self.hypervisor.boot_order());
            }
            Input::Host(_) | Input::HypervisorDown(_) => self.note_power(),
            _ => {}
        }
        if let Input::Host(sample) = &mut input {
            let emptied_for = self.node.emptied_for(now);
            sample.runtime_left_ms = match self.host_shutdown {
                Some(_) => Some(0),
                None => self.services.runtime_left_ms(now, emptied_for, sample.runtime_left_ms),
            };
            self.hypervisor.page_cache().charge(&self.node, now, sample);
        }
        // Definitions hold passwords.
        let is_secret = matches!(input, Input::Departure(_, DepartureEvent::Definition(_)));
        if !is_secret && !matches!(input, Input::Received { .. } | Input::Wake) {
            trace!(?input, "protocol input");
        }
        self.node.handle(now, input);
    }

    /// The message that closes a migration waits for the final counters, which go into its outcome.
    /// The guest already runs at its destination, so this adds no downtime.
    fn receive(&mut self, from: NodeId, bytes: Vec<u8>) {
        let is_open = |id: MoveId| {
            self.node.departures().get(id.vm).is_some_and(|it| it.id == id && it.to == from)
        };
        let (message, input) = (wire::decode(&bytes), Input::Received { from, bytes });
        match message {
            Ok(Message::Direct(Direct::Settled { id, .. })) if is_open(id) => {
                self.carrier.count_last(id, Some(input));
            }
            _ => self.handle(input),
        }
    }

    fn transport_event(&mut self, event: TransportEvent) {
        match event {
            TransportEvent::Received { from, bytes, .. } if requests::is_frame(&bytes) => {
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
                self.receive(NodeId::of(&from), bytes);
            }
            TransportEvent::PeerUp(node) => {
                info!(node, "connected");
                if let Some(host) = self.peers.get(NodeId::of(&node)) {
                    self.membership.connected(host.peer);
                }
            }
            TransportEvent::PeerDown(node) => info!(node, "disconnected"),
            TransportEvent::StrangerRefused { peer, address } => {
                if let Some(text) = self.membership.refused(&peer, &address) {
                    self.notice(NoticeKind::Rejected, text);
                }
            }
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

    fn notice(&mut self, kind: NoticeKind, text: impl Into<String>) {
        let text = text.into();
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
                None => self.notice(NoticeKind::Member, "the journal is writable again"),
            }
            self.handle(Input::Journal(state.failed.clone().map_or(Ok(()), Err)));
        }
        self.handle(Input::Durable(state.durable));
        self.journal_state = state;
    }

    fn hypervisor_event(&mut self, event: HypervisorEvent) {
        self.calls.announce();
        let (vm, departure, arrival) = match event {
            HypervisorEvent::Connected => return info!("the hypervisor answers"),
            HypervisorEvent::Disconnected(reason) => {
                return self.handle(Input::HypervisorDown(reason));
            }
            HypervisorEvent::Changed(vm) => {
                let vm = convert::vm_id(vm);
                self.node.check_again(vm);
                // Something unasked-for may have happened to a VM that is on its way.
                if self.node.arrivals().get(vm).is_some()
                    || self.node.is_restarting(self.node.id(), vm)
                {
                    self.hypervisor.submit(vm, Task::Look);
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
            if matches!(event, DepartureEvent::JobEnded(_)) {
                self.carrier.count_last(id, None);
            }
            self.handle(Input::Departure(id, event));
        }
        let coming = self.node.arrivals().get(vm).map(|arrival| arrival.id);
        if let (Some(event), Some(id)) = (arrival, coming) {
            self.handle(Input::Arrival(id, event));
        }
    }

    fn carrier_news(&mut self, news: &CarrierNews) {
        for event in self.carrier.handle(news, &self.node) {
            match event {
                carrier::Event::Input(input) => self.handle(input),
                carrier::Event::Notice(kind, text) => self.notice(kind, text),
                carrier::Event::UnknownPeer { peer, text } => {
                    self.membership.rejected_unknown(&peer, &text);
                    self.notice(NoticeKind::Rejected, text);
                }
                carrier::Event::PostCopy(id, to) => self.node.found_post_copy(clock::now(), id, to),
            }
        }
        match news {
            CarrierNews::Status(status, usage) => self.poll_progress(status, usage),
            CarrierNews::LastCount(id, status, usage) => {
                if let Some(wire) = self.count(*id, status, usage) {
                    self.handle(Input::Departure(*id, DepartureEvent::Sent(wire)));
                }
            }
            _ => {}
        }
    }

    /// Passes on what the carrier has saved in a migration, and returns its wire bytes. `None` if it does not carry it.
    fn count(&mut self, id: MoveId, status: &Status, usage: &Usage) -> Option<u64> {
        let name = id.to_string();
        let counted = status.moves.iter().find(|one| one.move_id == name)?;
        if let Some(it) = usage.savings.get(&name) {
            let savings = Savings::new(it.zero_bytes, it.deduplicated_bytes, it.compressed_bytes);
            self.node.count_savings(id, savings);
        }
        self.handle(Input::Departure(id, DepartureEvent::Saved(counted.saved_bytes())));
        Some(counted.wire_sent_bytes)
    }

    /// Passes on the carrier's counters for each outgoing migration, and asks the hypervisor for its own.
    fn poll_progress(&mut self, status: &Status, usage: &Usage) {
        let under_way = self.node.departures().all().filter(|departure| departure.begun());
        let under_way = under_way.map(|one| {
            let pause = Pause { longest_ms: one.last_pages_ms(), escalated: one.is_escalated() };
            (one.id, one.guest_is_paused(), one.is_post_copy(), pause)
        });
        for (id, is_paused, post_copy, pause) in under_way.collect::<Vec<_>>() {
            let wire = self.count(id, status, usage).unwrap_or(0);
            if is_paused {
                // Its hypervisor may answer nothing now.
                self.handle(Input::Departure(id, DepartureEvent::Sent(wire)));
            }
            let share = self.granted_rate(id);
            // Somewhat more than the carrier takes, which holds the move back.
            let most = share + share / 4;
            self.hypervisor.ask_progress(Asked {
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
}
