//! The world itself: what stands in it, and how one event leads to the next.

mod begin;
mod copies;
mod paths;
mod story;

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use lifeboat_protocol::{Config, Directory, EvacuationId, Input, NodeId, VmId};

use super::{
    MILLISECOND, SECOND,
    batteries::Batteries,
    checks::{Checks, Violation, conservation::Holders},
    event::{Event, Events, Said, Story},
    host::Host,
    hypervisor::{Guest, Place},
    link::Link,
    moves::{self, Move},
    nanoseconds,
    network::Network,
    operator::Operator,
    replicas::Replicas,
    restarts::Restarts,
    rivals::Engine,
    scenario::{self, Scenario},
    trace_hash::TraceHash,
    triggers::Triggers,
};
use crate::random::SplitMix;

/// How often a daemon looks at its hypervisor and its host although nothing was reported, seconds: as the node does.
const LOOKS_EVERY_S: u64 = 2;
/// How long everything must be at rest before a run counts as over.
const REST: u64 = 3 * SECOND;

/// How a run ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ended {
    /// Everything that could be done is done.
    Done,
    /// The scenario's limit came first.
    Limit,
    /// A check failed.
    Violated(Violation),
}

/// What a run was made of.
#[derive(Debug, Clone, Default)]
pub struct Stats {
    /// Events that happened.
    pub events: u64,
    /// Messages sent, each receiver of a broadcast counted.
    pub messages: u64,
    /// Their bytes.
    pub message_bytes: u64,
    /// Broadcasts.
    pub broadcasts: u64,
    /// Faults by kind.
    pub faults: BTreeMap<&'static str, u64>,
    /// Situations that occurred, by name.
    pub marks: BTreeMap<&'static str, u64>,
}

/// What one host's daemon cost since the world began.
#[derive(Debug, Clone, Copy, Default)]
pub struct Load {
    /// Bytes of messages that it sent; each receiver of a broadcast counts.
    pub sent_bytes: u64,
    /// Bytes of messages that reached it.
    pub received_bytes: u64,
    /// Time that its state machine took, nanoseconds of the clock given to
    /// [`World::time_daemons`].
    pub spent_ns: u64,
}

/// What is known of a VM from outside.
#[derive(Debug, Clone)]
pub(crate) struct Tracked {
    pub(crate) id: VmId,
    pub(crate) spec: scenario::Vm,
    /// The content that its one true copy has.
    pub(crate) stamp: u64,
    /// When its last move began to flow.
    pub(crate) began: Option<u64>,
    /// When it was first at rest outside of what is evacuated.
    pub(crate) safe: Option<u64>,
    /// How long it stood still, nanoseconds.
    pub(crate) still: u64,
}

/// A simulated world.
pub struct World {
    pub(crate) now: u64,
    pub(crate) scenario: Scenario,
    pub(crate) timing: scenario::Hypervisor,
    pub(crate) sites: Vec<String>,
    pub(crate) hosts: Vec<Host>,
    pub(crate) hosts_by_id: BTreeMap<NodeId, usize>,
    pub(crate) links: Vec<Link>,
    /// Index of the link from one site to another, by their numbers.
    ways: Vec<Vec<Option<usize>>>,
    /// Hosts that may have tokens of each link.
    pub(crate) holders: Vec<Holders>,
    /// Hosts that have anything of a VM, with or without power.
    pub(super) copies: BTreeMap<VmId, BTreeSet<usize>>,
    /// The VMs whose migrations leave [gaps](super::bursts).
    pub(crate) bursty: BTreeSet<VmId>,
    /// Hosts that issue each link's tokens.
    pub(crate) receivers: Vec<Vec<usize>>,
    /// Since when each link's receivers have been connected for long enough.
    pub(crate) whole_since: Vec<Option<u64>>,
    pub(crate) network: Network,
    pub(crate) moves: Vec<Move>,
    pub(crate) replicas: Replicas,
    pub(crate) restarts: Restarts,
    pub(crate) batteries: Batteries,
    /// Whether the next step of the fluids is on its way.
    pub(crate) flows: bool,
    pub(crate) vms: BTreeMap<VmId, Tracked>,
    pub(crate) paused: BTreeMap<VmId, u64>,
    pub(crate) touched: BTreeSet<VmId>,
    pub(crate) died_with_host: BTreeSet<VmId>,
    pub(crate) evacuations: Vec<Option<(EvacuationId, u64)>>,
    /// Evacuations that nobody knows any more, since every host that knew lost its journal, or that were cancelled.
    pub(crate) forgotten: Vec<bool>,
    pub(crate) operator: Operator,
    pub(crate) triggers: Triggers,
    pub(crate) events: Events,
    pub(crate) checks: Checks,
    pub(crate) stats: Stats,
    pub(crate) bytes_moved: f64,
    pub(crate) bytes_wasted: f64,
    /// When something last went wrong, and until when it lasts.
    pub(crate) disturbed_at: u64,
    pub(crate) disturbed_until: u64,
    /// When the last call has run out of its time whose answer is lost.
    pub(crate) calls_end: u64,
    pub(crate) calm_since: Option<u64>,
    /// Where calm never comes: when the last fault is past.
    pub(super) open_from: u64,
    pub(crate) config: Config,
    /// Who decides in place of the daemons, if not they.
    pub(crate) rival: Option<Engine>,
    pub(crate) directory: Directory,
    /// Of everything that was said, and of what happened when.
    pub(crate) hash: TraceHash,
    pub(crate) random: SplitMix,
    pub(super) rest_since: Option<u64>,
    next_stamp: u64,
    /// A clock of the world outside, in nanoseconds, if daemons are timed.
    pub(super) clock_outside: Option<Box<dyn Fn() -> u64>>,
    /// From when on everything that daemons say and want is told, and to whom.
    pub(crate) tracer: Option<Tracer>,
    /// Whether a daemon that starts compares its member list with the others, as older releases do not.
    pub(super) compares_settings: bool,
    /// Outputs other than unicast messages, with their hosts, if a test records them.
    #[cfg(test)]
    pub(super) recorded: Option<Vec<(usize, lifeboat_protocol::Output)>>,
    /// Whether the daemons keep permits; see [`super::gate`].
    pub(super) has_gates: bool,
}

/// From when on something is told, and to whom.
pub(crate) type Tracer = (u64, Box<dyn FnMut(String)>);

impl World {
    /// Runs to the end.
    pub fn run(&mut self) -> Ended {
        let limit = nanoseconds(self.scenario.limit);
        self.run_until(limit)
    }

    /// Runs until everything is done, but not beyond `end` (nanoseconds of the world's time).
    pub fn run_until(&mut self, end: u64) -> Ended {
        while self.step(end) {
            if let Some(violation) = self.checks.found() {
                return Ended::Violated(violation);
            }
            if self.rest_since.is_some_and(|since| self.now - since > REST) {
                return Ended::Done;
            }
        }
        self.now = end;
        let over = end >= nanoseconds(self.scenario.limit) && self.calm_or_faultless();
        if over && self.rival.is_none() && self.had_time() {
            self.check_at_the_end();
        }
        match self.checks.found() {
            Some(violation) => Ended::Violated(violation),
            None => Ended::Limit,
        }
    }

    /// Processes the next event, unless it is later than `end`. Returns whether it did.
    pub(super) fn step(&mut self, end: u64) -> bool {
        let Some((at, event)) = self.events.pop_until(end) else { return false };
        self.now = self.now.max(at);
        self.process(event);
        true
    }

    /// Processes an event now, and checks the invariants.
    pub(super) fn process(&mut self, event: Event) {
        self.stats.events += 1;
        self.note(&event);
        self.happen(event);
        self.check();
    }

    /// Whether the fastest link could have carried everything several times since the last fault was over: a limit may
    /// also end a run that goes well.
    fn had_time(&self) -> bool {
        let bytes: u64 = self.scenario.vms.iter().map(|vm| vm.memory.0 + vm.disk.0).sum();
        let fastest = self.links.iter().map(|link| link.capacity).fold(1.0, f64::max);
        let asked = self.scenario.evacuations.iter().map(|one| nanoseconds(one.at)).max();
        let since = self.calm_since.max(asked).unwrap_or(0);
        let needed = 60.0 + 4.0 * bytes as f64 / fastest;
        self.now.saturating_sub(since) as f64 >= needed * SECOND as f64
    }

    /// Tells `tracer` everything that daemons say, hear and want from `from_ms` milliseconds on.
    pub fn trace(&mut self, from_ms: u64, tracer: impl FnMut(String) + 'static) {
        self.tracer = Some((from_ms * MILLISECOND, Box::new(tracer)));
    }

    /// Tells what a daemon does, if anybody listens.
    pub(crate) fn tell_tracer(&mut self, host: usize, what: impl FnOnce() -> String) {
        let now = self.now;
        if let Some((_, tracer)) = self.tracer.as_mut().filter(|(from, _)| now >= *from) {
            let (whole, rest) = (now / MILLISECOND, now % MILLISECOND / 1000);
            tracer(format!("{whole}.{rest:03} {} {}", self.hosts[host].name, what()));
        }
    }

    /// A hash of every event's time and of every daemon's outputs with their arguments, except the text of notices.
    pub fn hash(&self) -> u64 {
        self.hash.behaviour()
    }

    /// A hash of the text of all notices.
    pub fn prose_hash(&self) -> u64 {
        self.hash.prose()
    }

    /// Times what daemons do by a clock of the world outside, in nanoseconds. It changes nothing.
    pub fn time_daemons(&mut self, clock: impl Fn() -> u64 + 'static) {
        self.clock_outside = Some(Box::new(clock));
    }

    /// What each host's daemon cost so far.
    pub fn loads(&self) -> Vec<Load> {
        self.hosts.iter().map(|host| host.load).collect()
    }

    /// Bytes of VMs that links have carried so far.
    pub fn carried_bytes(&self) -> f64 {
        self.links.iter().map(|link| link.carried).sum()
    }

    /// Wire bytes of control traffic that links have carried so far.
    pub fn control_bytes(&self) -> f64 {
        self.links.iter().map(|link| link.queue.control_bytes()).sum()
    }

    /// The world's time, nanoseconds since its beginning.
    pub fn now(&self) -> u64 {
        self.now
    }

    /// What it was made of so far.
    pub fn stats(&self) -> &Stats {
        &self.stats
    }

    /// Counts a situation in the statistics.
    pub(crate) fn mark(&mut self, situation: &'static str) {
        *self.stats.marks.entry(situation).or_default() += 1;
    }

    fn note(&mut self, event: &Event) {
        let (what, length) = match event {
            Event::Deliver { from, to, bytes, .. } => (from << 20 | to, Some(bytes.len())),
            Event::Wake { host } | Event::Lists { host } | Event::Thaw { host } => {
                (1 << 40 | host, None)
            }
            Event::Durable { host, sequence, .. } => ((*sequence as usize) << 20 | host, None),
            Event::Report { host, .. }
            | Event::Answer { host, .. }
            | Event::Defined { host, .. } => (2 << 40 | host, None),
            Event::Flow | Event::Sample | Event::Figures | Event::Story(_) => {
                return self.hash.event(&self.now.to_ne_bytes());
            }
        };
        // In one piece: the hash is the same, and it is taken of millions of events.
        let mut piece = [0; 24];
        piece[..8].copy_from_slice(&self.now.to_ne_bytes());
        piece[8..16].copy_from_slice(&what.to_ne_bytes());
        piece[16..].copy_from_slice(&length.unwrap_or(0).to_ne_bytes());
        self.hash.event(if length.is_some() { &piece } else { &piece[..16] });
    }

    /// Hashes the views of one host after another.
    fn sample_views(&mut self) {
        const EVERY_S: u64 = 5;
        let second = self.now / SECOND;
        let host = &self.hosts[(second / EVERY_S) as usize % self.hosts.len()];
        if let Some(node) = host.awake(self.now).filter(|_| second.is_multiple_of(EVERY_S)) {
            self.hash.views(node, host.local(self.now));
        }
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Deliver { from, to, bytes, said } => {
                if self.message_way(from, to).is_some() && self.hosts[to].powered {
                    self.hosts[to].load.received_bytes += bytes.len() as u64;
                    let from = self.hosts[from].id;
                    let input = match said {
                        Some(Said::Heartbeat(heartbeat)) => Input::Heard { from, heartbeat },
                        Some(Said::Inventory(inventory)) => Input::Inventoried { from, inventory },
                        None => Input::Received { from, bytes: Rc::unwrap_or_clone(bytes) },
                    };
                    self.tell(to, input);
                }
            }
            Event::Wake { host } => {
                if self.hosts[host].wake_at == self.now {
                    self.tell(host, Input::Wake);
                }
            }
            Event::Durable { host, life, sequence } => {
                let one = &mut self.hosts[host];
                if one.life == life && one.daemon.is_some() {
                    one.journal.finish(sequence);
                    let is_full = self.now < one.journal.full_until;
                    if !is_full && std::mem::take(&mut one.journal.told_full) {
                        self.tell(host, Input::Journal(Ok(())));
                    }
                    self.tell(host, Input::Durable(sequence));
                }
            }
            Event::Report { host, input } => self.tell(host, *input),
            Event::Answer { host, life, input } => {
                if self.hosts[host].life == life {
                    self.tell(host, *input);
                }
            }
            Event::Thaw { host } => {
                if self.now >= self.hosts[host].frozen_until {
                    let waiting = std::mem::take(&mut self.hosts[host].waiting);
                    for input in waiting {
                        self.input(host, input);
                    }
                    self.input(host, Input::Wake);
                }
            }
            Event::Lists { host } => {
                self.hosts[host].change_told = true;
                self.look(host);
            }
            Event::Defined { host, vm } => self.put(host, Guest::new(*vm, Place::ShutOff, 0)),
            Event::Flow => {
                self.flow();
                self.let_rival_decide();
            }
            Event::Sample => {
                self.sample();
                self.drive_replication();
                self.finish_shutdowns();
                self.events.push(self.now + moves::SAMPLE, Event::Sample);
            }
            Event::Figures => {
                self.discharge();
                let turn = (self.now / SECOND % LOOKS_EVERY_S) as usize;
                for host in (turn..self.hosts.len()).step_by(LOOKS_EVERY_S as usize) {
                    self.look(host);
                }
                self.report_unknown_post_copies();
                self.let_rival_decide();
                self.ping();
                self.let_operator_act();
                self.look_around();
                self.sample_views();
                self.events.push(self.now + SECOND, Event::Figures);
            }
            Event::Story(story) => {
                self.go_on(story);
                match story {
                    Story::Start(host) => self.note_holder(host),
                    // Daemons die, stand still and come back, carriers die.
                    _ => (0..self.hosts.len()).for_each(|host| self.note_holder(host)),
                }
            }
        }
    }
}
