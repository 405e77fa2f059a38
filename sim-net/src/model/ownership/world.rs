//! The hosts, the clock and the queue of events.
//!
//! A *step* runs events until one changes a journal, a gate, a domain or the stage of a recovery. Time passes only
//! while the queue is empty.

use std::{
    collections::VecDeque,
    mem,
    ops::{Index, IndexMut},
    sync::Arc,
    time::Duration,
};

use lifeboat_protocol::{
    Input, Instant, Node, VmId,
    codes::Code,
    journal::{self, Change, Key},
    membership::Liveness,
    output::{Notice, NoticeKind, Output},
    view::NodeView,
};

use super::{
    checks::Audit,
    host::{Host, Name},
    hypervisor::{Migration, vm_of},
    network::{Delivery, Network, is_ownership},
    planted::Planted,
    strict::{Driver, Strict},
    vms::{PerVm, name_of},
};

pub(super) const TICK: Duration = Duration::from_millis(500);
/// Without a change for so long, the world is at rest.
const RESTS_AFTER: Duration = Duration::from_secs(6);
/// The same so long after an action, since a migration may be retried for ever.
const RETRIES_FOR: Duration = Duration::from_secs(30);
/// More events between two ticks are a livelock.
const MOST_EVENTS: u32 = 5_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Setup {
    pub(super) hosts: usize,
    /// How many hosts of other sites protect the VM.
    pub(super) standbys: usize,
    pub(super) shares_disks: bool,
}

/// Something that is about to happen on a host.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Event {
    Message(Name, Vec<u8>),
    Sync(u64, Vec<Change>),
    Input(Input),
    Look(VmId),
    List,
    Drive,
}

#[derive(Debug, Clone, Hash)]
pub(super) struct World {
    pub(super) setup: Setup,
    pub(super) planted: Option<Planted>,
    pub(super) now: Instant,
    pub(super) network: Network,
    pub(super) migration: PerVm<Option<Migration>>,
    pub(super) audit: Audit,
    /// `None` in a world of the released rules.
    pub(super) strict: Option<Box<Strict>>,
    /// The id of the last evacuation.
    pub(super) evacuations: u64,
    hosts: Vec<Host>,
    queue: VecDeque<(Name, Event)>,
    delayed: Vec<(Name, Event)>,
    events_since_tick: u32,
    serial: u64,
    has_changed: bool,
    changed_at: Instant,
    acted_at: Instant,
    /// `None` unless the run is traced.
    pub(super) trace: Option<Vec<String>>,
}

impl Index<Name> for World {
    type Output = Host;

    fn index(&self, host: Name) -> &Host {
        &self.hosts[host as usize]
    }
}

impl IndexMut<Name> for World {
    fn index_mut(&mut self, host: Name) -> &mut Host {
        &mut self.hosts[host as usize]
    }
}

impl World {
    /// The VM runs on a1, and its standby hosts have had a round.
    pub(super) fn new(setup: Setup, planted: Option<Planted>) -> Self {
        let mut world = Self::without_power(setup, planted);
        world.begin_running();
        world
    }

    pub(super) fn without_power(setup: Setup, planted: Option<Planted>) -> Self {
        let now = Instant(1_000_000_000_000);
        let mut world = Self {
            setup,
            planted,
            now,
            network: Network::default(),
            migration: PerVm::default(),
            audit: Audit::default(),
            strict: None,
            evacuations: 0,
            hosts: vec![Host::default(); setup.hosts],
            queue: VecDeque::new(),
            delayed: Vec::new(),
            events_since_tick: 0,
            serial: 0,
            has_changed: false,
            changed_at: now,
            acted_at: now,
            trace: None,
        };
        world.define_with_autostart(Name::A1);
        world
    }

    pub(super) fn begin_running(&mut self) {
        Vec::from_iter(self.members()).into_iter().for_each(|host| self.boot(host));
        self.settle();
    }

    pub(super) fn names(&self) -> impl Iterator<Item = Name> + use<> {
        Name::ALL.into_iter().take(self.setup.hosts)
    }

    pub(super) fn others(&self, host: Name) -> impl Iterator<Item = Name> + use<> {
        self.names().filter(move |other| *other != host)
    }

    pub(super) fn members(&self) -> impl Iterator<Item = Name> {
        self.names().filter(|host| !self[*host].is_removed && !self[*host].member.is_outside)
    }

    pub(super) fn reaches(&self, one: Name, other: Name) -> bool {
        self.delivers(one, other) && self.delivers(other, one)
    }

    pub(super) fn delivers(&self, from: Name, to: Name) -> bool {
        let takes_part = |host: Name| self[host].has_power && !self[host].is_removed;
        takes_part(from) && takes_part(to) && self.network.leads(from, to)
    }

    /// A number that rises with each call, for boots and incarnations.
    pub(super) fn serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    pub(super) fn log(&mut self, line: impl FnOnce(&Self) -> String) {
        if let Some(mut trace) = self.trace.take() {
            let vm = if self.vms().len() > 1 { name_of(self.vm()) } else { "" };
            trace.push(format!("{:.1} {vm:3} {}", self.now.0 as f64 / 1e9, line(self)));
            self.trace = Some(trace);
        }
    }

    /// Ends the current step.
    pub(super) fn note_change(&mut self) {
        (self.has_changed, self.changed_at) = (true, self.now);
    }

    pub(super) fn note_action(&mut self) {
        (self.acted_at, self.changed_at) = (self.now, self.now);
    }

    pub(super) fn is_at_rest(&self) -> bool {
        self.now.since(self.changed_at) >= RESTS_AFTER && self.are_losses_noticed()
            || self.now.since(self.acted_at) >= RETRIES_FOR
    }

    fn are_losses_noticed(&self) -> bool {
        let overlooks = |host: Name, peer: &NodeView| {
            let other = Name::parse(&peer.name);
            matches!(peer.liveness, Liveness::Alive | Liveness::Suspected)
                && (!self.reaches(host, other) || self[other].member.is_daemon_stopped)
        };
        !self.members().any(|host| {
            self[host]
                .asks(|node| node.nodes_view(self.clock(host)).iter().any(|it| overlooks(host, it)))
        })
    }

    pub(super) fn step(&mut self) {
        self.has_changed = false;
        while !self.has_changed {
            match self.queue.pop_front() {
                Some((host, event)) => self.run(host, event),
                None if self.is_at_rest() => break,
                None if let Some(vm) = self.migrating_vm() => {
                    self.with_vm(vm, Self::advance_migration);
                }
                None => self.tick(),
            }
        }
        self.check_reports();
    }

    fn migrating_vm(&self) -> Option<VmId> {
        self.migration.those(Option::is_some).next()
    }

    pub(super) fn settle(&mut self) {
        while !self.is_at_rest() {
            self.step();
        }
    }

    /// Runs for so long, whether anything changes or not.
    pub(super) fn pass(&mut self, duration: Duration) {
        self.pass_until(duration, |_| false);
    }

    pub(super) fn pass_until(&mut self, duration: Duration, is_done: impl Fn(&Self) -> bool) {
        let end = self.now + duration;
        while self.audit.broken().is_none() && !is_done(self) {
            match self.queue.pop_front() {
                Some((host, event)) => self.run(host, event),
                None if let Some(vm) = self.migrating_vm() => {
                    self.with_vm(vm, Self::advance_migration);
                }
                None if self.now >= end => break,
                None => self.tick(),
            }
        }
        self.check_reports();
    }

    /// Runs for so long, while a migration makes no progress. Otherwise one takes no time.
    #[cfg(test)]
    pub(super) fn prolong_migration(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.now < end {
            match self.queue.pop_front() {
                Some((host, event)) => self.run(host, event),
                None => self.tick(),
            }
        }
    }

    fn tick(&mut self) {
        (self.now, self.events_since_tick) = (self.now + TICK, 0);
        self.network.tick();
        let lists = self.now.0.is_multiple_of(2_000_000_000);
        self.tick_strict();
        for host in self.names() {
            let now = self.clock(host);
            if self[host].has_power
                && self[host].daemon.is_none()
                && !self[host].member.is_daemon_stopped
                && !self.is_hung(host)
            {
                self.start_daemon(host);
            }
            self.call(host, |node| {
                let is_due = node.next_deadline() <= now;
                node.skip_to(now);
                if is_due {
                    node.handle(now, Input::Wake);
                }
            });
            self.post(host, if lists { Event::List } else { Event::Drive });
        }
        self.queue.extend(mem::take(&mut self.delayed));
    }

    /// Queues an event for a host's daemon, if one runs.
    pub(super) fn post(&mut self, host: Name, event: Event) {
        let entry = (host, event);
        if self[host].daemon.is_some() && !self.queue.contains(&entry) {
            self.queue.push_back(entry);
        }
    }

    pub(super) fn is_list_due(&self, host: Name) -> bool {
        self.queue.contains(&(host, Event::List))
    }

    /// Loses what a daemon has yet to write, send or receive.
    pub(super) fn drop_events(&mut self, host: Name) {
        self.queue.retain(|(to, event)| {
            *to != host && !matches!(event, Event::Message(from, _) if *from == host)
        });
    }

    fn run(&mut self, host: Name, event: Event) {
        self.events_since_tick += 1;
        assert!(self.events_since_tick < MOST_EVENTS, "the hosts never stop exchanging messages");
        match event {
            Event::Message(from, _) if !self.delivers(from, host) => {}
            event if self.is_hung(host) => self.defer(host, event),
            Event::Message(from, bytes) if self[host].is_probing() => {
                self.for_each_vm(|world| world.answer_probe(host, from, &bytes));
            }
            Event::Message(from, bytes) => {
                self.note_message(host, &bytes);
                self.input(host, Input::Received { from: from.id(), bytes });
            }
            Event::Sync(sequence, changes) => self.sync(host, sequence, changes),
            Event::Input(input) => self.input(host, input),
            Event::Look(vm) => self.with_vm(vm, |world| world.look(host)),
            Event::List => self.list(host),
            Event::Drive => self.drive(host),
        }
    }

    fn sync(&mut self, host: Name, sequence: u64, changes: Vec<Change>) {
        for Change { key, value } in changes {
            let read = value.as_ref().map(|value| journal::read(&key, value));
            if is_ownership(&key) {
                let own = self.vms().iter().find(|vm| key.ends_with(&vm.0));
                for vm in own.map_or(self.vms(), std::slice::from_ref) {
                    self.with_vm(*vm, |world| {
                        world.note_record_stored(host);
                        world.log(|world| format!("  {host:?} stores {}", world.describe(host)));
                    });
                }
                self.note_change();
            } else if matches!(read, Some(Ok((Key::Departure(_) | Key::Arrival(_), _)))) {
                self.note_change();
            }
            let journal = Arc::make_mut(&mut self[host].journal);
            match value {
                Some(value) => journal.insert(key, value),
                None => journal.remove(&key),
            };
        }
        self[host].member.durable = sequence;
        self.for_each_vm(|world| world.check_steps(host));
        self.input(host, Input::Durable(sequence));
    }

    pub(super) fn describe(&self, host: Name) -> String {
        let Some(view) = self[host].view() else { return "no record".into() };
        let text = format!(
            "epoch {}, owners {:?}, displaced {:?}, awaited {:?}",
            view.epoch, view.owners, view.displaced, view.awaited
        );
        text.replace('"', "")
    }

    pub(super) fn input(&mut self, host: Name, input: Input) {
        let now = self.clock(host);
        self.call(host, |node| node.handle(now, input));
        self.post(host, Event::Drive);
    }

    /// Calls a host's node, if it runs, and executes the outputs.
    pub(super) fn call<T>(&mut self, host: Name, call: impl FnOnce(&mut Node) -> T) -> Option<T> {
        self.call_both(host, |node, _| call(node))
    }

    /// The same with the driver of its recoveries, which only a strict world has.
    pub(super) fn call_both<T>(
        &mut self,
        host: Name,
        call: impl FnOnce(&mut Node, Option<&mut Driver>) -> T,
    ) -> Option<T> {
        if self.is_hung(host) {
            return None;
        }
        let one = &mut self[host];
        let node = Arc::make_mut(one.daemon.as_mut()?);
        let result = call(node, one.member.driver.as_mut());
        let orders = Vec::from_iter(std::iter::from_fn(|| node.poll_power_order()));
        let outputs = Vec::from_iter(std::iter::from_fn(|| node.poll_output()));
        let steps = node.take_ownership_steps();
        self.take_steps(host, steps);
        for output in outputs {
            match output {
                Output::Send { to, bytes } => self.send(host, Name::of(to), bytes),
                Output::Broadcast(bytes) => {
                    self.others(host).for_each(|to| self.send(host, to, bytes.clone()));
                }
                Output::Persist { sequence, changes } => {
                    self.post(host, Event::Sync(sequence, changes));
                }
                Output::Notice(Notice { vm: Some(vm), kind, text, .. }) => {
                    self.with_vm(vm, |world| {
                        world[host].has_alarmed |=
                            kind == NoticeKind::Alarm && Code::of(&text) == Some(Code::VmConflict);
                        world.log(|_| format!("  {host:?} logs: {text}"));
                    });
                }
                Output::Notice(notice) if notice.kind == NoticeKind::Rejected => {
                    self.log(|_| format!("  {host:?} logs: {}", notice.text));
                }
                other if let Some(vm) = vm_of(&other) => {
                    self.with_vm(vm, |world| world.execute(host, other));
                }
                _ => {}
            }
        }
        for (vm, order) in orders {
            self.with_vm(vm, |world| world.obey(host, order));
        }
        Some(result)
    }

    pub(super) fn send(&mut self, from: Name, to: Name, mut bytes: Vec<u8>) {
        let delivery = self.network.carry(from, to, &mut bytes);
        let entry = (to, Event::Message(from, bytes));
        if matches!(delivery, Delivery::Late | Delivery::Twice) {
            self.delayed.push(entry.clone());
        }
        if matches!(delivery, Delivery::Now | Delivery::Twice) {
            self.queue.push_back(entry);
        }
    }
}
