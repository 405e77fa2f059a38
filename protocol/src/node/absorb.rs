//! Taking in what happened.

use alloc::{format, sync::Arc, vec::Vec};
use core::time::Duration;

use super::{NOT_ANSWERED_YET, Node, news::are_news, stranded::Stranding};
use crate::{
    cluster,
    command::Command,
    effects::Effects,
    evacuation::{Evacuations, Record, State},
    ids::{NodeId, VmId},
    input::Input,
    journal::Key,
    message::Message,
    output::NoticeKind,
    problem,
    time::Instant,
    tuning::{Constant, Name},
    vm::{RunState, Vm},
    wire,
};

/// How long a start takes is a mean in which the newest counts for one of so many. With fewer one hiccup
/// of a hypervisor lets the next VM begin too early; with more a hypervisor that has become slow leaves the
/// link idle at each start.
pub(crate) const SETUPS_IN_MEAN: Constant<u32> = Name::SetupsInMean.of(4);
/// How often in a row the hypervisor must list a VM as running that is gone: one list may be older than that.
const LISTED_AGAIN: u8 = 2;

impl Node {
    pub(super) fn absorb(&mut self, now: Instant, input: Input, fx: &mut Effects) {
        match input {
            Input::Wake => {}
            Input::Received { from, bytes } => self.received(now, from, &bytes, fx),
            Input::Heard { from, heartbeat } if self.is_other(from) => {
                self.heard_every(now, from, heartbeat, Duration::ZERO, fx);
            }
            Input::Inventoried { from, inventory } if self.is_other(from) => {
                self.inventoried(now, from, inventory, fx);
            }
            Input::Heard { from, .. } | Input::Inventoried { from, .. } => {
                self.reject_stranger(from, fx);
            }
            Input::Durable(sequence) => self.durable(now, sequence, fx),
            Input::Journal(taken) => self.journal_told(now, taken, fx),
            Input::Carrier(started) => {
                self.carrier_failed = started.err();
                fx.urgent();
                if self.carrier_failed.is_some() {
                    self.give_back_departures(fx);
                }
            }
            Input::Command(command) => self.command(now, command, fx),
            Input::Host(sample) => {
                self.news |= are_news(&self.host, &sample);
                self.host = sample;
                self.arrivals.count(now, &self.vms);
            }
            Input::Vms(vms) => self.listed(now, vms, fx),
            Input::HypervisorDown(reason) => {
                let before = self.hypervisor_down.as_deref();
                if before.is_none_or(|before| before == NOT_ANSWERED_YET) {
                    fx.notice(
                        NoticeKind::Failed,
                        problem!(
                            HypervisorDown,
                            "the local hypervisor does not answer ({reason}); run \
                             `lifeboat doctor`"
                        ),
                    );
                }
                self.hypervisor_down = Some(reason);
                self.waiting.values_mut().for_each(|seen| *seen = false);
                self.manifests.went_blind(self.me, fx);
                self.give_back_departures(fx);
            }
            Input::Link(sample) => {
                self.samples.take_in(now, sample);
            }
            Input::Looked { vm, copy, outgoing } => self.looked(now, vm, copy, outgoing, fx),
            Input::Departure(id, event) => {
                if let Some(departure) = self.departures.by_id(id) {
                    let known = departure.setup().is_some();
                    let ended = departure.happened(now, self.config.tuning(), event, fx);
                    if let Some(setup) = departure.setup().filter(|_| !known) {
                        let many = self.config.tuning().of(SETUPS_IN_MEAN);
                        let mean = |before: Duration| (before * (many - 1) + setup) / many;
                        self.setup = Some(self.setup.map_or(setup, mean));
                    }
                    self.departure_ended(now, id.vm, ended, fx);
                }
            }
            Input::Arrival(id, event) => {
                if let Some(arrival) = self.arrivals.by_id(id)
                    && arrival.happened(now, event, fx)
                {
                    self.arrivals.remove(id.vm);
                }
            }
        }
    }

    fn listed(&mut self, now: Instant, vms: Vec<Vm>, fx: &mut Effects) {
        self.news |= self.hypervisor_down.take().is_some();
        self.listed_in.insert(self.me, self.incarnation);
        self.inventories_changed = true;
        self.watch_waiting(&vms, fx);
        self.watch_ended(&vms, fx);
        let before = core::mem::take(&mut self.vms);
        let mut again_here = alloc::vec::Vec::new();
        let mut here = Vec::with_capacity(vms.len());
        let mut turned = alloc::vec::Vec::new();
        for mut vm in vms {
            if vm.state != RunState::ShutOff {
                self.nothing_remains(vm.id, fx);
            } else if self.given_away.contains_key(&vm.id) {
                // Remains of a VM that runs elsewhere are not a VM of this host.
                continue;
            }
            if let Some(departure) = self.departures.get_mut(vm.id) {
                let again = departure.is_gone() && vm.state == RunState::Running;
                departure.listed_again = if again { departure.listed_again + 1 } else { 0 };
                if departure.listed_again >= LISTED_AGAIN {
                    again_here.push(vm.id);
                }
                let live = |state| state != RunState::ShutOff;
                if departure.begun() || !live(vm.state) || !live(departure.vm.state) {
                    // A guest that is paused for its switchover is still one that runs.
                    vm.state = departure.vm.state;
                } else if vm.state != departure.vm.state {
                    // Its destination was told how it is to be there.
                    turned.push(vm.id);
                }
            }
            here.push((vm.id, vm));
        }
        self.vms = here.into_iter().collect();
        self.news |= self.vms != before;
        for vm in turned {
            self.give_room_back(now, vm, fx);
        }
        for vm in again_here {
            self.strand(vm, Stranding::StartedHere, fx);
        }
        // One that has left and is not settled yet is listed here no more.
        let (vms, departures) = (&self.vms, &self.departures);
        self.setbacks.retain(|vm, _| vms.contains_key(vm) || departures.get(*vm).is_some());
    }

    /// The hypervisor has forgotten a VM that was given away, or it is one of this host again.
    pub(super) fn nothing_remains(&mut self, vm: VmId, fx: &mut Effects) {
        if let Some(id) = self.given_away.remove(&vm) {
            fx.erase(&Key::Remains(id));
        }
    }

    pub(super) fn reject(&self, from: NodeId, why: &str, fx: &mut Effects) {
        let name = self.directory.name(from);
        fx.notice(
            NoticeKind::Rejected,
            problem!(
                MessageRejected,
                "rejected a message from {name}: {why}; if this repeats, run `lifeboat doctor` \
             there"
            ),
        );
    }

    /// Whether a node is listed, and not this one.
    fn is_other(&self, node: NodeId) -> bool {
        self.directory.node(node).is_some() && node != self.me
    }

    fn reject_stranger(&self, from: NodeId, fx: &mut Effects) {
        self.reject(from, "the sender is not another listed node", fx);
    }

    fn received(&mut self, now: Instant, from: NodeId, bytes: &[u8], fx: &mut Effects) {
        if !self.is_other(from) {
            return self.reject_stranger(from, fx);
        }
        if cluster::is_batch(bytes) {
            return self.received_batch(now, from, bytes, fx);
        }
        match wire::decode::<Message>(bytes) {
            Err(error) => self.reject(from, &format!("{error}"), fx),
            Ok(Message::Heartbeat(heartbeat)) => {
                self.heard_every(now, from, heartbeat, Duration::ZERO, fx);
            }
            Ok(Message::Inventory(inventory)) => {
                self.inventoried(now, from, Arc::new(inventory), fx);
            }
            Ok(Message::Direct(direct)) => {
                self.news = true;
                self.direct(now, from, direct, fx);
            }
            Ok(Message::Addressed(said)) => self.heard_addressed(now, from, said, fx),
        }
    }

    fn command(&mut self, now: Instant, command: Command, fx: &mut Effects) {
        match command {
            Command::Evacuate { id, from_sites, from_hosts, to, deadline_ms } => {
                let refusals = Evacuations::refusals(
                    &self.directory,
                    &from_sites,
                    &from_hosts,
                    &to,
                    deadline_ms,
                );
                if let Some(reason) = refusals.first() {
                    return fx.notice(NoticeKind::Rejected, problem!(Usage, "{reason}"));
                }
                let record = Record {
                    id,
                    initiator: self.me,
                    from_sites,
                    from_hosts,
                    to,
                    age_ms: 0,
                    deadline_ms,
                    state: State::Active,
                };
                self.tell_all_stewards(now);
                self.learn_evacuation(now, &record, fx);
            }
            Command::Cancel { id, abort } => {
                let Some(known) = self.evacuations.get(id) else {
                    return fx.notice(
                        NoticeKind::Rejected,
                        problem!(Usage, "there is no evacuation {id}; see `lifeboat status --all`"),
                    );
                };
                let state = if abort { State::Aborted } else { State::Cancelled };
                let record = Record { state, ..known.record.clone() };
                self.tell_all_stewards(now);
                self.learn_evacuation(now, &record, fx);
            }
            Command::DeclareDead { node, whole_site } => {
                match self.declaration_refused(now, node, whole_site) {
                    Some(reason) => fx.notice(NoticeKind::Rejected, reason),
                    None => self.declared_dead(now, node, fx),
                }
            }
            Command::Leave => self.say_goodbye(fx),
        }
    }
}
