//! A **model** of post-copy: the guest runs at its destination while it pulls its memory from the source.
//!
//! Until the last page has arrived, each end holds a partial copy and neither is a VM by itself. A cut or a lack of
//! tokens pauses the guest. A restart of either hypervisor daemon does not affect it. Closing the connection destroys
//! it, and both partial copies stay until a daemon removes them.

use lifeboat_protocol::{Input, MoveId, Node, VmId, input::DepartureEvent};

use super::{
    MILLISECOND, World,
    event::Event,
    hypervisor::Place,
    moves::{Move, STEP, Stage},
    nanoseconds,
    scenario::Moment,
};

/// How far a migration is with post-copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PostCopy {
    /// Nobody has asked for it.
    Off,
    /// This incarnation of the source's daemon switches to it once memory flows.
    Requested { life: u64 },
    /// The guest runs at the destination.
    Active,
}

impl Move {
    pub(crate) fn is_post_copy(&self) -> bool {
        self.post_copy == PostCopy::Active
    }

    /// Whether the guest runs at the destination and still needs memory from the source.
    pub(crate) fn is_split(&self) -> bool {
        self.is_post_copy() && !matches!(self.stage, Stage::Acknowledging { .. })
    }
}

impl World {
    /// Whether the source's daemon wants post-copy for a migration, and the hypervisor can switch to it now.
    pub(crate) fn post_copy_is_due(&self, index: usize) -> bool {
        let one = &self.moves[index];
        let source = &self.hosts[one.from];
        one.post_copy == PostCopy::Requested { life: source.life }
            && source.awake(self.now).is_some()
            && source.hypervisor.place(one.id.vm) == Some(Place::Running)
    }

    /// The guest stops at the source and runs at the destination; `left` bytes remain to be pulled.
    pub(crate) fn enter_post_copy(&mut self, index: usize, left: f64) {
        let one = &mut self.moves[index];
        (one.post_copy, one.stage, one.remaining) = (PostCopy::Active, Stage::Pulling, left);
        let (from, to, vm) = (one.from, one.to, one.id.vm);
        let pause = self.links[one.link].rtt / 2 + nanoseconds(self.timing.switchover);
        self.add_downtime(vm, pause);
        let stamp = self.hosts[from].hypervisor.guests[&vm].stamp;
        self.turn(from, vm, Place::Switching);
        self.make_partial(from, vm, stamp);
        self.make_partial(to, vm, stamp);
        self.executes(to, vm);
        self.mark("a guest entered post-copy");
        self.reached(Moment::PostCopy, from, to);
        let copy = self.hosts[from].hypervisor.look(vm, true);
        self.tell_soon(from, Input::Looked { vm, copy, outgoing: true });
    }

    fn make_partial(&mut self, host: usize, vm: VmId, stamp: u64) {
        let guest = self.hosts[host].hypervisor.guests.get_mut(&vm).expect("both ends have a copy");
        (guest.partial, guest.stamp) = (true, stamp);
    }

    fn add_downtime(&mut self, vm: VmId, nanoseconds: u64) {
        self.vms.get_mut(&vm).expect("every VM is tracked").still += nanoseconds;
    }

    pub(crate) fn has_partial(&self, host: usize, vm: VmId) -> bool {
        self.hosts[host].hypervisor.guests.get(&vm).is_some_and(|guest| guest.partial)
    }

    /// Whether a VM lives as two connected partial copies on hosts that have power.
    pub(crate) fn lives_split(&self, vm: VmId) -> bool {
        let holds = |host: usize| self.hosts[host].powered && self.has_partial(host, vm);
        let mut moves = self.moves.iter().filter(|one| one.id.vm == vm);
        moves.any(|one| one.is_split() && holds(one.from) && holds(one.to))
    }

    /// One step of a migration in post-copy. It never times out: that would destroy the guest.
    pub(crate) fn advance_post_copy(&mut self, index: usize) {
        let one = &self.moves[index];
        let (from, to, vm, stage) = (one.from, one.to, one.id.vm, one.stage);
        let half_rtt = self.links[one.link].rtt / 2;
        let connected = self.path(from, to);
        if !self.hosts[from].powered {
            return self.close_post_copy(index, "the source lost power");
        }
        if !self.has_partial(from, vm) || one.is_split() && !self.has_partial(to, vm) {
            return self.close_post_copy(index, "a daemon removed a partial copy");
        }
        if one.is_split() && (!connected || stage == Stage::Pulling && one.rate == 0.0) {
            self.add_downtime(vm, STEP);
        }
        if !connected {
            let one = &mut self.moves[index];
            one.ramp = self.links[one.link].first_window();
            return;
        }
        match stage {
            Stage::Pulling if self.moves[index].remaining < 1.0 => {
                self.moves[index].stage = Stage::Landing { at: self.now + half_rtt };
            }
            Stage::Landing { at } if self.now >= at => {
                self.moves[index].stage = Stage::Acknowledging { at: self.now + half_rtt };
                // Its policy is its own, whatever this attempt was allowed.
                let own = self.hosts[from].hypervisor.guests[&vm].vm.clone();
                self.hosts[to].hypervisor.guests.get_mut(&vm).expect("just seen").vm = own;
                self.turn(to, vm, Place::Running);
                self.mark("a guest completed post-copy");
            }
            Stage::Acknowledging { at } if self.now >= at && !self.hosts[from].hypervisor.down => {
                self.acknowledge(index);
            }
            _ => {}
        }
    }

    /// The connection of a migration in post-copy is closed for good.
    pub(crate) fn close_post_copy(&mut self, index: usize, why: &str) {
        let one = self.moves.remove(index);
        if one.is_split() {
            self.bytes_wasted += one.sent;
            self.mark("a guest died in post-copy");
            self.check_post_copy_loss(&one, why);
        } else {
            self.bytes_moved += one.sent;
        }
        self.touched.insert(one.id.vm);
        self.report_closed(one.from, one.id, why);
        self.departure(one.from, one.id, DepartureEvent::JobEnded(Err(why.into())));
    }

    /// The carrier reports this, so faults of the hypervisor do not delay it.
    fn report_closed(&mut self, host: usize, id: MoveId, why: &str) {
        let input = Box::new(Input::Departure(id, DepartureEvent::CarrierClosed(why.into())));
        self.events.push(self.now + MILLISECOND, Event::Report { host, input });
    }

    /// A restarted daemon asks its carrier about the post-copy migrations in its journal.
    pub(crate) fn report_closed_post_copies(&mut self, host: usize) {
        let departures = self.hosts[host].daemon.iter().flat_map(|node| node.departures().all());
        let begun = departures.filter(|one| one.begun() && one.is_post_copy()).map(|one| one.id);
        let closed: Vec<_> =
            begun.filter(|id| self.moves.iter().all(|one| one.id != *id)).collect();
        for id in closed {
            self.report_closed(host, id, "the carrier no longer has this migration");
        }
    }

    /// Each carrier's status shows its daemon the post-copy migrations that the daemon does not know.
    pub(crate) fn report_unknown_post_copies(&mut self) {
        let active = self.moves.iter().filter(|one| one.is_post_copy());
        for (id, from, to) in active.map(|one| (one.id, one.from, one.to)).collect::<Vec<_>>() {
            let source = &self.hosts[from];
            let lacks = |node: &Node| node.departures().get(id.vm).is_none_or(|one| one.id != id);
            if source.awake(self.now).is_some_and(lacks) {
                let (local, to) = (source.local(self.now), self.hosts[to].id);
                let node = self.hosts[from].daemon.as_mut().expect("it is awake");
                node.found_post_copy(local, id, to);
                self.input(from, Input::Wake);
            }
        }
    }

    /// A host's carrier is killed, and with it every guest that pulls memory through it.
    pub(crate) fn lose_guests_with_carrier(&mut self, host: usize) {
        let ours = self.moves.iter().filter(|one| one.from == host || one.to == host);
        self.died_with_host.extend(ours.filter(|one| one.is_split()).map(|one| one.id.vm));
    }
}
