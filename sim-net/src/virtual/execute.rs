//! Doing what a daemon wants done.

use std::rc::Rc;

use lifeboat_protocol::{
    Input, NodeId, Output,
    input::{ArrivalEvent, DepartureEvent},
    message::Message,
    wire,
};

use super::{
    MILLISECOND, World,
    carrier::Right,
    event::{Event, Said},
    hears::said,
    hypervisor::{Guest, Place},
    moves::Move,
    nanoseconds,
    scenario::End,
};

/// The error of a write to a full disk.
pub(super) const DISK_FULL: &str = "the disk is full";
/// Time until a write is on disk.
const WRITE: u64 = MILLISECOND;
/// The most that it takes on a slow disk.
const SLOW_WRITE: u64 = 500 * MILLISECOND;
/// Time until a hypervisor has answered a question.
const LOOK: u64 = 2 * MILLISECOND;
/// Time until a guest has been resumed.
const RESUME: u64 = 5 * MILLISECOND;

impl World {
    pub(crate) fn execute(&mut self, host: usize, output: Output) {
        self.tell_tracer(host, || match &output {
            Output::Broadcast(bytes) => format!("broadcasts {}", said(bytes)),
            Output::Send { to, bytes } => format!("sends to {to:?} {}", said(bytes)),
            other => format!("outputs {other:?}"),
        });
        #[cfg(test)]
        if let Some(all) = self.recorded.as_mut().filter(|_| !matches!(output, Output::Send { .. }))
        {
            all.push((host, output.clone()));
        }
        self.hash.output(host, &output);
        self.checks.before(&self.hosts[host], &output, self.now);
        match output {
            Output::Broadcast(bytes) => {
                let bytes = Rc::new(bytes);
                self.stats.broadcasts += 1;
                self.network.keep(host, None, &bytes);
                let said = match wire::decode(&bytes) {
                    Ok(Message::Heartbeat(heartbeat)) => Some(Said::Heartbeat(heartbeat.into())),
                    Ok(Message::Inventory(inventory)) => Some(Said::Inventory(inventory.into())),
                    _ => None,
                };
                for to in (0..self.hosts.len()).filter(|to| *to != host) {
                    self.send(host, to, &bytes, said.as_ref());
                }
            }
            Output::Send { to, bytes } => {
                let bytes = Rc::new(bytes);
                let to = self.index(to);
                self.network.keep(host, Some(to), &bytes);
                self.send(host, to, &bytes, None);
            }
            Output::Persist { sequence, changes } => {
                let one = &mut self.hosts[host];
                let is_slow = self.now < one.journal.slow_until;
                let takes = if is_slow { self.random.below(SLOW_WRITE) } else { 0 } + WRITE;
                let soon = (self.now + takes).max(one.journal.busy_until);
                one.journal.busy_until = soon;
                let at = soon.max(one.journal.full_until);
                let life = one.life;
                if at > soon {
                    one.journal.told_full = true;
                    let input = Box::new(Input::Journal(Err(DISK_FULL.into())));
                    self.events.push(soon, Event::Answer { host, life, input });
                }
                one.journal.begin(sequence, changes);
                self.events.push(at, Event::Durable { host, life, sequence });
            }
            Output::Grant { link, rate, until } => {
                let life = self.hosts[host].life;
                let right = Right { rate: rate.0 as f64, until, tokens: 0, life };
                self.hosts[host].carrier.rights.insert(link, right);
                self.note_holder(host);
            }
            Output::Look { vm } => self.inspect(host, vm),
            Output::ReadDefinition { id } => {
                if !self.hosts[host].hypervisor.down {
                    let event = DepartureEvent::Definition(Ok("<domain/>".into()));
                    self.answer(host, LOOK, Input::Departure(id, event));
                }
            }
            Output::OpenMove { .. } | Output::SetGuest { .. } => {}
            Output::Restore { vm } => {
                if !self.hosts[host].hypervisor.down && self.has_partial(host, vm) {
                    self.turn(host, vm, Place::ShutOff);
                }
            }
            Output::BeginMove { id, vm, to, max_downtime_ms } => {
                let to = self.index(to);
                self.begin(host, id, vm, to, max_downtime_ms);
            }
            Output::SetWeight { id, weight } => self.set_weight(id, weight),
            Output::Escalate { id, step } => self.escalate(id, step),
            Output::AbortMove { id } => self.abort(host, id.vm),
            Output::DestroySource { id } => self.destroy_source(host, id.vm),
            Output::ResumeSource { id } => {
                if !self.hosts[host].hypervisor.down && self.run_on(host, id.vm) {
                    self.departure(host, id, DepartureEvent::GuestResumed);
                }
            }
            Output::Forget { id } => self.forget(host, id.vm),
            Output::PrepareArrival { id, vm, definition } => {
                let hypervisor = &mut self.hosts[host].hypervisor;
                if self.now < hypervisor.stalls_until {
                    if definition.is_some() {
                        let defined = Event::Defined { host, vm: Box::new(vm) };
                        self.events.push(hypervisor.stalls_until, defined);
                    }
                    return self.preparation_times_out(host, id);
                }
                let is_here = vm.is_only_disks() && hypervisor.place(vm.id) == Some(Place::ShutOff);
                let ready = self.now >= hypervisor.refuses_until && !hypervisor.down && !is_here;
                let answer = if ready {
                    hypervisor.prepared.insert(vm.id, id);
                    if vm.is_only_disks() {
                        self.forget(host, vm.id);
                    } else if definition.is_some() {
                        self.put(host, Guest::new(vm, Place::ShutOff, 0));
                    }
                    Ok(())
                } else {
                    Err("the hypervisor refuses".to_string())
                };
                let event = ArrivalEvent::Prepared(answer);
                self.answer(host, nanoseconds(self.timing.prepare), Input::Arrival(id, event));
            }
            Output::Resume { id } => {
                let hypervisor = &self.hosts[host].hypervisor;
                let arrived = hypervisor.place(id.vm) == Some(Place::Arrived);
                let arrival =
                    self.hosts[host].daemon.as_ref().and_then(|it| it.arrivals().get(id.vm));
                let boots = arrival.is_some_and(|it| it.boots())
                    && hypervisor.place(id.vm) == Some(Place::ShutOff);
                let (is_down, local) = (hypervisor.down, self.hosts[host].local(self.now));
                if let Some(node) = self.hosts[host].daemon.as_mut().filter(|_| boots) {
                    if !node.may_boot(id) {
                        return;
                    }
                    if !is_down && self.restarts.refuses_boot(id.vm) {
                        return node.boot_refused(local, id, "the hypervisor refuses".into());
                    }
                }
                let done = if is_down {
                    Err("the hypervisor does not answer".to_string())
                } else if boots {
                    self.mark("a guest restarted at its destination");
                    self.boot_guest(host, id.vm);
                    Ok(())
                } else if arrived {
                    let paused_at = self.paused.remove(&id.vm);
                    self.stood_still(id.vm, paused_at);
                    self.turn(host, id.vm, Place::Running);
                    Ok(())
                } else {
                    Err("there is nothing to resume".to_string())
                };
                let event = ArrivalEvent::Resumed(done);
                self.answer(host, RESUME, Input::Arrival(id, event));
            }
            Output::Discard { id } => {
                if self.hosts[host].hypervisor.is_working(self.now) {
                    self.remove(host, id.vm);
                }
            }
            Output::CloseMove { id } => {
                let closes = |one: &Move| {
                    one.from == host && one.hung != Some(End::Source)
                        || one.to == host && one.is_split()
                };
                if let Some(index) = self.moves.iter().position(|one| one.id == id && closes(one)) {
                    self.give_up(index, "its carrier closed it");
                }
                let prepared = &mut self.hosts[host].hypervisor.prepared;
                if prepared.get(&id.vm) == Some(&id) {
                    prepared.remove(&id.vm);
                }
            }
            Output::Notice(notice) => self.notice(host, notice),
        }
    }

    /// The hypervisor tells the daemon what it has of a VM.
    pub(super) fn inspect(&mut self, host: usize, vm: lifeboat_protocol::VmId) {
        if self.hosts[host].hypervisor.is_working(self.now) {
            let outgoing = self.is_outgoing(host, vm);
            let copy = self.hosts[host].hypervisor.look(vm, outgoing);
            self.answer(host, LOOK, Input::Looked { vm, copy, outgoing });
        }
    }

    fn forget(&mut self, host: usize, vm: lifeboat_protocol::VmId) {
        let place = self.hosts[host].hypervisor.place(vm);
        let is_partial = place == Some(Place::Switching) && self.has_partial(host, vm);
        if (is_partial || matches!(place, Some(Place::MovedAway | Place::ShutOff)))
            && !self.is_outgoing(host, vm)
        {
            self.restarts.note_undefined(host, &self.hosts[host].hypervisor.guests[&vm]);
            self.remove(host, vm);
        }
    }

    fn destroy_source(&mut self, host: usize, vm: lifeboat_protocol::VmId) {
        let hypervisor = &self.hosts[host].hypervisor;
        if hypervisor.down {
            return;
        }
        if matches!(hypervisor.place(vm), Some(Place::Switching | Place::Running)) {
            self.turn(host, vm, Place::MovedAway);
        }
    }

    /// `said`: what the bytes say, if that is known.
    fn send(&mut self, from: usize, to: usize, bytes: &Rc<Vec<u8>>, said: Option<&Said>) {
        self.stats.messages += 1;
        self.stats.message_bytes += bytes.len() as u64;
        self.hosts[from].load.sent_bytes += bytes.len() as u64;
        let Some(way) = self.message_way(from, to) else { return };
        let Some(waits) = self.queue_message(from, to, bytes.len()) else {
            return self.mark("a full link dropped a message");
        };
        for copy in self.network.send(self.now, from, to, waits + way, bytes).into_iter().flatten()
        {
            let is_whole = Rc::ptr_eq(&copy.bytes, bytes);
            let said = said.filter(|_| is_whole).cloned();
            let deliver = Event::Deliver { from, to, bytes: copy.bytes, said };
            self.events.push(self.now + copy.delay, deliver);
        }
    }

    pub(crate) fn index(&self, id: NodeId) -> usize {
        self.hosts_by_id[&id]
    }
}
