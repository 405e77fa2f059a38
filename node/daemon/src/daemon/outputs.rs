//! Hands each output of the protocol to the driver that carries it out.

use lifeboat_carrier::SetShare;
use lifeboat_protocol::{LinkId, MoveId, Output, departures::Departure};
use tracing::trace;

use super::Daemon;
use crate::drivers::{
    clock,
    hypervisor::{GRAIN, Task},
    journal::Change,
};

impl Daemon {
    pub(super) fn drain(&mut self) {
        self.hypervisor.page_cache().follow(&self.node);
        self.standby.store_shutdowns(&self.node);
        while let Some(output) = self.node.poll_output() {
            self.perform(output);
        }
        while let Some((vm, order)) = self.node.poll_power_order() {
            self.hypervisor.submit(vm, Task::Power(order));
        }
        self.events.add_recoveries(&self.node, &self.config.name);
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
                if let Some(host) = self.peers.get(to) {
                    self.transport.send_or_relay(&host.name, bytes, relay);
                }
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
                self.carrier.set_share(link, share);
            }
            Output::Look { vm } => self.hypervisor.submit(vm, Task::Look),
            Output::ReadDefinition { id } => {
                self.hypervisor.submit(id.vm, Task::ReadDefinition(id))
            }
            Output::OpenMove { id, to, link } => {
                let Some(departure) = self.node.departures().get(id.vm) else { return };
                let task = Task::Open {
                    id,
                    name: departure.vm.name.clone(),
                    to: self.peers.endpoint(to),
                    link: self.link_name(link),
                    streams: self.node.streams(clock::now(), link),
                };
                self.hypervisor.submit(id.vm, task);
            }
            Output::BeginMove { id, vm, to, max_downtime_ms } => {
                let link = self.node.departures().get(id.vm).map(|one| one.link);
                let capacity = link.map_or(0, |link| self.node.proven_rate(link, to).0);
                let vm = Box::new(vm);
                let trusted = link.map_or(0, |link| self.node.trusted_rate(clock::now(), link).0);
                let rate = self.granted_rate(id).min(trusted.max(GRAIN));
                let task = Task::Begin { id, vm, rate, capacity, max_downtime_ms };
                self.hypervisor.submit(id.vm, task);
            }
            Output::SetWeight { id, weight } => {
                self.hypervisor.submit(id.vm, Task::Weight(id, weight))
            }
            Output::SetGuest { id, guest } => self.hypervisor.submit(id.vm, Task::Guest(id, guest)),
            Output::Escalate { id, step } => {
                self.hypervisor.submit(id.vm, Task::Escalate(id, step))
            }
            Output::AbortMove { id } => {
                let post_copy =
                    self.node.departures().get(id.vm).is_some_and(Departure::is_post_copy);
                self.hypervisor.submit(id.vm, Task::Abort { id, post_copy });
            }
            Output::DestroySource { id } => self.hypervisor.submit(id.vm, Task::Destroy),
            Output::ResumeSource { id } => self.hypervisor.submit(id.vm, Task::ResumeSource),
            Output::Forget { id } => {
                let disks =
                    self.node.departures().get(id.vm).is_some_and(|one| one.vm.is_only_disks());
                self.hypervisor.submit(id.vm, if disks { Task::ForgetMoved } else { Task::Forget });
            }
            Output::Restore { vm } => self.hypervisor.submit(vm, Task::Restore),
            Output::PrepareArrival { id, vm, definition } => {
                let from = self.peers.endpoint(id.source);
                let task = Task::Prepare { id, vm: Box::new(vm), definition, from };
                self.hypervisor.submit(id.vm, task);
            }
            Output::Resume { id } => {
                let boots = self.node.arrivals().get(id.vm).is_some_and(|it| it.boots());
                self.hypervisor
                    .submit(id.vm, if boots { Task::Boot(id) } else { Task::Resume(id) });
            }
            Output::Discard { id } => self.hypervisor.submit(id.vm, Task::Discard(id)),
            Output::CloseMove { id } => self.hypervisor.submit(id.vm, Task::Close(id)),
            Output::Notice(notice) => self.events.add(notice),
        }
    }

    fn link_name(&self, link: LinkId) -> String {
        self.node.directory().link_name(link)
    }

    /// The share of this host on the link of a move, in bytes per second, which the carrier divides among
    /// all moves.
    pub(super) fn granted_rate(&self, id: MoveId) -> u64 {
        let departure = self.node.departures().get(id.vm);
        departure.map_or(0, |it| self.node.share(clock::now(), it.link).0)
    }
}
