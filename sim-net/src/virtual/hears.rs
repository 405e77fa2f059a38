//! What a daemon hears, when, and what it makes of it.

use lifeboat_protocol::{
    Input, MoveId, Node,
    input::{ArrivalEvent, HostSample},
    message::{Heartbeat, Message},
    output::{Notice, NoticeKind},
    units::BytesPerSec,
    wire,
};

use super::{MILLISECOND, SECOND, World, event::Event};

/// Time after which a daemon gives a call up that its hypervisor has not answered: the node's for quick ones.
const CALL_ENDS: u64 = 5 * SECOND;
/// Notices of each host that are kept.
const NOTICES_KEPT: usize = 20;
/// Inputs at one moment of one host after which it counts as spinning.
const SPINS: u32 = 10_000;
/// How long after a change it looks: as the node gathers news.
const GATHERS_CHANGES: u64 = 60 * MILLISECOND;

impl World {
    /// Something on the host reports after a millisecond, unless that is lost or hangs.
    pub(crate) fn tell_soon(&mut self, host: usize, input: Input) {
        let hypervisor = &self.hosts[host].hypervisor;
        let from_hypervisor = !matches!(input, Input::Link(_));
        if from_hypervisor && self.now < hypervisor.reports_lost_until {
            *self.stats.marks.entry("a report was lost").or_default() += 1;
            return;
        }
        let at = self.now + MILLISECOND;
        let at = if from_hypervisor { at.max(hypervisor.hangs_until) } else { at };
        self.events.push(at, Event::Report { host, input: Box::new(input) });
    }

    /// The hypervisor answers a question of this life of the daemon.
    pub(crate) fn answer(&mut self, host: usize, after: u64, input: Input) {
        let one = &self.hosts[host];
        let (life, at) = (one.life, (self.now + after).max(one.hypervisor.hangs_until));
        let (is_lost, ends) = (self.now < one.hypervisor.reports_lost_until, self.now + CALL_ENDS);
        match input {
            Input::Arrival(id, ArrivalEvent::Prepared(_)) if is_lost || at > ends => {
                self.preparation_times_out(host, id);
            }
            _ if is_lost => {}
            input => self.events.push(at, Event::Answer { host, life, input: Box::new(input) }),
        }
    }

    /// The call that prepares an incoming migration gets no answer.
    pub(super) fn preparation_times_out(&mut self, host: usize, id: MoveId) {
        let (life, ends) = (self.hosts[host].life, self.now + CALL_ENDS);
        let why = "it has not answered in time".to_string();
        let input = Input::Arrival(id, ArrivalEvent::PreparationUnknown(why));
        self.calls_end = self.calls_end.max(ends);
        self.events.push(ends, Event::Answer { host, life, input: Box::new(input) });
    }

    /// The hypervisor's list has changed.
    pub(crate) fn changed(&mut self, host: usize) {
        if std::mem::replace(&mut self.hosts[host].change_told, false) {
            let at = (self.now + GATHERS_CHANGES).max(self.hosts[host].hypervisor.hangs_until);
            self.events.push(at, Event::Lists { host });
        }
    }

    /// A daemon looks at its hypervisor and its host: the figures come after the list, so that they hold all that is on it.
    pub(super) fn look(&mut self, host: usize) {
        let one = &self.hosts[host];
        let answers = one.powered && !one.hypervisor.down && self.now >= one.hypervisor.hangs_until;
        if one.daemon.is_none() || !answers {
            return;
        }
        let hidden = self.has_gates.then(|| super::gate::hidden_memory(&one.hypervisor));
        let hidden = hidden.unwrap_or_default();
        let used = one.hypervisor.memory_used() - hidden.iter().map(|it| it.1).sum::<u64>();
        let left = |(at, known): (u64, bool)| known.then(|| at.saturating_sub(self.now));
        let own_runtime_ms = one.power_ends.and_then(left).map(|left| left / MILLISECOND);
        let sample = HostSample {
            memory_total: one.hypervisor.memory,
            memory_free: one.hypervisor.memory.saturating_sub(used),
            processors: 16,
            cpu_free_permille: 800,
            nic_speed: BytesPerSec(one.nic as u64),
            runtime_left_ms: own_runtime_ms.or(self.batteries.runtime_ms(self.now, host)),
            ..HostSample::default()
        };
        let mut list = one.hypervisor.list();
        if self.has_gates {
            super::gate::hide_incoming(&one.hypervisor, &mut list);
        }
        list.iter_mut().for_each(|vm| vm.disk = self.listed_disk(vm));
        if let Some(node) = &mut self.hosts[host].daemon {
            node.set_incoming(hidden);
            node.set_boot_order(list.iter().flat_map(|vm| self.restarts.needs(vm.id)));
            node.set_consents(
                list.iter().filter_map(|vm| Some((vm.id, self.restarts.consent(vm.id)?))),
            );
        }
        self.tell(host, Input::Vms(list));
        self.tell(host, Input::Host(sample));
        self.read_ups(host);
    }

    /// Tells a daemon, now or when it wakes up.
    pub(crate) fn tell(&mut self, host: usize, input: Input) {
        let now = self.now;
        let one = &mut self.hosts[host];
        if one.daemon.is_none() {
            return;
        }
        let (slow_until, by) = one.slow;
        if now < one.frozen_until {
            one.waiting.push_back(input);
        } else if now < slow_until && one.waiting.is_empty() {
            one.waiting.push_back(input);
            one.frozen_until = now + by;
            self.events.push(now + by, Event::Thaw { host });
        } else {
            self.input(host, input);
        }
    }

    pub(super) fn input(&mut self, host: usize, input: Input) {
        let now = self.now;
        let one = &mut self.hosts[host];
        let local = one.local(now);
        let Some(node) = one.daemon.as_mut() else { return };
        let heard = self.tracer.is_some().then(|| heard(&input)).flatten();
        let began = self.clock_outside.as_ref().map(|clock| clock());
        node.handle(local, input);
        if self.has_gates {
            one.gate.follow(node, local);
        }
        let deadline = node.next_deadline();
        if let Some((clock, began)) = self.clock_outside.as_ref().zip(began) {
            one.load.spent_ns += clock().saturating_sub(began);
        }
        assert!(deadline > local, "{}: the deadline {deadline:?} is not after {local:?}", one.name);
        one.handled_here = if one.handled_at == now { one.handled_here + 1 } else { 0 };
        one.handled_at = now;
        assert!(one.handled_here < SPINS, "{} spins", one.name);
        let at = one.clock.when(deadline);
        if one.wake_at != at {
            one.wake_at = at;
            self.events.push(at, Event::Wake { host });
        }
        if let Some(heard) = heard {
            let tokens: Vec<u16> =
                self.links.iter().map(|l| self.hosts[host].tokens(now, l.id)).collect();
            self.tell_tracer(host, || format!("receives {heard}; has {tokens:?}"));
        }
        while let Some(output) = self.hosts[host].daemon.as_mut().and_then(Node::poll_output) {
            self.execute(host, output);
        }
        while let Some((vm, order)) =
            self.hosts[host].daemon.as_mut().and_then(Node::poll_power_order)
        {
            self.obey(host, vm, order);
        }
        self.hosts[host].count_tokens(now);
        self.note_holder(host);
    }

    pub(crate) fn notice(&mut self, host: usize, notice: Notice) {
        self.check_duplicate_alarm(host, &notice);
        self.checks.note_refusal(host, &notice);
        self.operator.read(host, &notice);
        let mark = match notice.kind {
            NoticeKind::Rejected => "a message or command was refused",
            NoticeKind::Failed => "a move failed",
            NoticeKind::Unknown => "whereabouts were unknown",
            NoticeKind::Alarm => "an alarm was raised",
            _ => "something was told",
        };
        *self.stats.marks.entry(mark).or_default() += 1;
        let notices = &mut self.hosts[host].notices;
        if notices.len() == NOTICES_KEPT {
            notices.pop_front();
        }
        notices.push_back((self.now, notice));
    }
}

/// An input worth telling, in words.
fn heard(input: &Input) -> Option<String> {
    match input {
        Input::Wake | Input::Vms(_) | Input::Host(_) | Input::Durable(_) => None,
        Input::Received { bytes, .. } => Some(said(bytes)),
        Input::Heard { heartbeat, .. } => Some(in_words(heartbeat)),
        Input::Inventoried { inventory, .. } => Some(format!("inventory {}", inventory.version)),
        other => Some(format!("{other:?}")),
    }
}

/// A message in words.
pub(crate) fn said(bytes: &[u8]) -> String {
    match wire::decode::<Message>(bytes) {
        Ok(Message::Heartbeat(one)) => in_words(&one),
        Ok(Message::Addressed(one)) => format!("{one:?}"),
        Ok(Message::Inventory(one)) => format!("inventory {}", one.version),
        Ok(Message::Direct(direct)) => format!("{direct:?}"),
        Err(wire::DecodeError::Version(Some(tag))) => {
            format!("frame {tag:#x}, {} bytes", bytes.len())
        }
        Err(error) => format!("nonsense: {error}"),
    }
}

fn in_words(one: &Heartbeat) -> String {
    let heads: Vec<_> =
        one.queue.head.iter().map(|vm| (vm.vm.0[15], vm.stage, vm.bytes >> 20)).collect();
    let tables: Vec<_> =
        one.tables.iter().map(|t| (t.version, t.slices.count_ones(), &t.entries)).collect();
    let accepted: Vec<_> = one.accepted.iter().map(|a| (a.issuer, a.version, &a.handed)).collect();
    let capacities: Vec<_> =
        one.capacities.iter().map(|c| (c.capacity.0, c.epoch, c.width)).collect();
    format!(
        "heartbeat {} capacities {capacities:?} tables {tables:?} accepted {accepted:?} links {:?} queue {heads:?}",
        one.number, one.links
    )
}
