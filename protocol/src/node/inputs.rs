//! Routes the driver's inputs to the components.

use alloc::{string::String, sync::Arc};

use super::Node;
use crate::{
    command::Command,
    effects::Effects,
    evacuation::{Record, State},
    input::Input,
    output::NoticeKind,
    plan::Terms,
    selection::Selection,
    texts::{Rejection, Status},
    time::Instant,
};

/// Whether an input mostly repeats known state, or only carries measurements.
pub(super) fn is_routine(input: &Input) -> bool {
    let is_message =
        matches!(input, Input::Received { .. } | Input::Heard { .. } | Input::Inventoried { .. });
    is_message
        || matches!(input, Input::Host(_) | Input::Vms(_) | Input::Link(_) | Input::Durable(_))
}

impl Node {
    /// Returns whether the input may change whom this host sends heartbeats to.
    pub(super) fn absorb(&mut self, now: Instant, input: Input, fx: &mut Effects) -> bool {
        let mut changes_peers = !matches!(input, Input::Wake);
        match input {
            Input::Wake => {}
            Input::Received { from, .. }
            | Input::Heard { from, .. }
            | Input::Inventoried { from, .. }
                if from == self.local.me || self.local.directory.node(from).is_none() =>
            {
                self.local.reject(from, Rejection::UnknownSender, fx);
            }
            Input::Received { from, bytes } => changes_peers = self.received(now, from, &bytes, fx),
            Input::Heard { from, heartbeat } => {
                self.unaddressed(now, from, Arc::unwrap_or_clone(heartbeat), fx);
            }
            Input::Inventoried { from, inventory } => {
                let part = Arc::new(Arc::unwrap_or_clone(inventory).into());
                self.inventory_part(now, from, &part, fx)
            }
            Input::Durable(sequence) => {
                if self.outbox.durable(now, sequence) {
                    fx.notice(NoticeKind::Member, "the journal is writable again".into());
                    self.journal_state(now, None, fx);
                }
            }
            Input::Journal(taken) => {
                self.outbox.journal_answered(now, taken.is_err());
                self.journal_state(now, taken.err(), fx);
            }
            Input::Carrier(started) => {
                let has_failed = started.is_err();
                self.host.set_carrier_fault(started.err());
                fx.urgent();
                if has_failed {
                    self.migration_mut().release_all(fx);
                }
            }
            Input::Command(command) => self.command(now, command, fx),
            Input::Host(sample) => {
                fx.reschedule_if(self.host.set_sample(sample));
                self.migration_mut().count_memory(now);
            }
            Input::Vms(vms) => {
                let (me, incarnation) = (self.local.me, self.local.incarnation);
                self.inventory_mut().hypervisor_is_up(me, incarnation);
                self.inventory_mut().mark_changed();
                self.ownership.set_vms(&vms);
                self.permits.set_vms(&vms);
                let vms = self.migration_mut().reconcile(now, vms, fx);
                fx.reschedule_if(self.host.set_vms(vms));
                self.review_owners(now, fx);
            }
            Input::HypervisorDown(reason) => {
                self.host.hypervisor_failed(reason, fx);
                self.migration_mut().hypervisor_stopped();
                self.manifest.hypervisor_is_down(self.local.me, fx);
                self.migration_mut().release_all(fx);
            }
            Input::Link(sample) => self.bandwidth_mut().take_sample(now, sample),
            Input::Looked { vm, copy, outgoing } => {
                self.permits_mut().inspected(now, vm, copy, outgoing);
                self.migration_mut().inspected(now, vm, copy, outgoing, fx)
            }
            Input::Departure(id, event) => {
                self.migration_mut().departure_happened(now, id, event, fx)
            }
            Input::Arrival(id, event) => self.migration_mut().arrival_happened(now, id, event, fx),
        }
        changes_peers
    }

    /// While the journal takes no writes, nothing can start here. What has not started is released at once.
    pub(super) fn journal_state(&mut self, now: Instant, fault: Option<String>, fx: &mut Effects) {
        self.host.set_journal_fault(fault);
        fx.urgent();
        if let Some(reason) = self.host.journal_fault_text() {
            self.migration_mut().release_all(fx);
            self.migration_mut().refuse_arrivals(&reason, fx);
            self.apply(now, fx);
        }
    }

    fn command(&mut self, now: Instant, command: Command, fx: &mut Effects) {
        match command {
            Command::Evacuate { id, from_sites, from_hosts, to, deadline_ms } => {
                let terms = Terms { from_sites, from_hosts, to, deadline_ms };
                self.start_evacuation(now, id, terms, Selection::All, fx);
            }
            Command::Cancel { id, abort } => {
                let Some(known) = self.requests.evacuations().get(id) else {
                    return fx
                        .notice(NoticeKind::Rejected, Status::UnknownEvacuation { id }.text());
                };
                let state = if abort { State::Aborted } else { State::Cancelled };
                let record = Record { state, ..known.record.clone() };
                self.cluster.announce(now);
                self.requests.merge(now, &record, fx);
            }
            Command::DeclareDead { node, whole_site } => {
                match self.migration().declaration_refused(now, node, whole_site) {
                    Some(reason) => fx.notice(NoticeKind::Rejected, reason),
                    None if let Err(why) = self.check_converted() => {
                        fx.notice(NoticeKind::Rejected, alloc::format!("{why}"))
                    }
                    None => {
                        let copies = self.recoveries_of_copies(now, node);
                        self.inventory_mut().forget_dead(node);
                        self.end_absence_for_dead(node, whole_site);
                        self.permits_mut().declared_dead(now, node, whole_site, &copies, fx);
                        self.migration_mut().declared_dead(now, node, fx);
                    }
                }
            }
            Command::Leave => {
                self.host.stop();
                self.cluster.hurry_last();
                fx.urgent();
            }
        }
    }
}
