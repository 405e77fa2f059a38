//! libvirt and its driver, reduced to domains and their migrations.

use std::{mem, sync::Arc};

use lifeboat_protocol::{
    Input, MoveId, VmId,
    input::{ArrivalEvent, DepartureEvent, HostSample},
    output::Output,
    restart::PowerOrder,
    vm::{Copy, Policy, RunState, Vm},
};

use super::{
    checks::Mark,
    host::Name,
    vms::name_of,
    world::{Event, World},
};

/// A running job. The domains at its two ends show how far it is.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) struct Migration {
    id: MoveId,
    from: Name,
    to: Name,
    /// Whether the VM is shut off, so that the two daemons copy its files.
    is_transfer: bool,
}

/// The VM that an order for the hypervisor is about, if this model obeys it.
pub(super) fn vm_of(output: &Output) -> Option<VmId> {
    match output {
        Output::Look { vm } | Output::Restore { vm } => Some(*vm),
        Output::BeginMove { id, .. }
        | Output::AbortMove { id }
        | Output::ReadDefinition { id }
        | Output::DestroySource { id }
        | Output::Forget { id }
        | Output::PrepareArrival { id, .. }
        | Output::Resume { id }
        | Output::Discard { id }
        | Output::CloseMove { id } => Some(id.vm),
        _ => None,
    }
}

fn describe(vm: VmId, state: RunState) -> Vm {
    let obstacle = (state == RunState::ShutOff).then(|| "only running VMs migrate here".into());
    Vm {
        id: vm,
        name: name_of(vm).into(),
        state,
        memory: 1 << 20,
        processors: 1,
        disk: 0,
        dirty_rate: 0,
        working_set: 0,
        policy: Policy::default(),
        obstacles: obstacle.into_iter().collect(),
    }
}

impl World {
    pub(super) fn set_domain(&mut self, host: Name, domain: Option<Copy>) {
        if mem::replace(&mut self[host].domain, domain) != domain {
            self.log(|_| format!("  {host:?} is {:?}", domain.unwrap_or(Copy::Absent)));
            self.note_change();
            self.post(host, Event::List);
        }
    }

    /// Boots or resumes the guest, which writes at once.
    pub(super) fn run_guest(&mut self, host: Name) {
        self.check_start(host);
        (self[host].has_delivered, self[host].has_autostart_mark) = (false, false);
        self.set_domain(host, Some(Copy::Running));
        (self[host].autostarts, self[host].gate.is_wanted) = (true, false);
        self.write(host);
    }

    /// Lists neither an incomplete incoming guest nor one that has migrated away.
    pub(super) fn list(&mut self, host: Name) {
        let listed = self[host].vms.all().filter_map(|(vm, it)| {
            let state = match it.misreported.unwrap_or(it.domain)? {
                Copy::Running => RunState::Running,
                Copy::Paused | Copy::Switching => RunState::Paused,
                Copy::ShutOff => RunState::ShutOff,
                _ => return None,
            };
            Some(describe(vm, state))
        });
        let (listed, order) = (Vec::from_iter(listed), self.boot_order());
        let sample = HostSample {
            memory_total: 8 << 30,
            memory_free: 6 << 30,
            processors: 4,
            cpu_free_permille: 900,
            ..HostSample::default()
        };
        self.for_each_vm(|world| world.note_listed(host));
        if let Some(node) = self[host].daemon.as_mut().filter(|_| order.len() > 1) {
            let needs = listed.iter().flat_map(|vm| order[&vm.id].iter().map(|it| (vm.id, *it)));
            Arc::make_mut(node).set_boot_order(needs);
        }
        self.input(host, Input::Vms(listed));
        self.input(host, Input::Host(sample));
    }

    pub(super) fn look(&mut self, host: Name) {
        let outgoing =
            self.migration.is_some_and(|job| job.from == host) || self.is_moved_by_virsh(host);
        let copy = match self[host].domain.unwrap_or(Copy::Absent) {
            Copy::ShutOff if outgoing => Copy::Switching,
            Copy::ShutOff if self[host].has_delivered => Copy::MovedAway,
            copy => copy,
        };
        self.input(host, Input::Looked { vm: self.vm(), copy, outgoing });
    }

    pub(super) fn obey(&mut self, host: Name, order: PowerOrder) {
        match (order, self[host].domain) {
            (PowerOrder::Start, Some(Copy::ShutOff)) => _ = self.start_through_hook(host),
            (PowerOrder::ShutDown | PowerOrder::PowerOff, Some(Copy::Running)) => {
                self.write(host);
                self.owe_start();
                self.set_domain(host, Some(Copy::ShutOff));
            }
            (PowerOrder::Define, None) if self[host].has_departed => {
                self[host].has_departed = false;
                self.set_domain(host, Some(Copy::ShutOff));
                self.audit.mark(Mark::Returned);
            }
            _ => {}
        }
    }

    pub(super) fn execute(&mut self, host: Name, output: Output) {
        let one = &self[host];
        let boots = one.asks(|node| node.arrivals().get(self.vm()).is_some_and(|it| it.boots()));
        let sends_files =
            one.asks(|node| node.departures().get(self.vm()).is_some_and(|it| it.is_restart()));
        match (output, self[host].domain) {
            (Output::Look { vm }, _) => self.post(host, Event::Look(vm)),
            (Output::BeginMove { id, to, .. }, _) => {
                self.begin(id, host, Name::of(to), sends_files)
            }
            (Output::AbortMove { .. }, _) => self.break_migration_of(host),
            (Output::ReadDefinition { id }, _) => {
                self.tell_source(id, DepartureEvent::Definition(Err("it is shut off".into())));
            }
            (Output::DestroySource { .. }, Some(Copy::Running | Copy::Switching)) => {
                self.check_stop(host);
                self.set_domain(host, Some(Copy::ShutOff));
            }
            (Output::Forget { .. }, Some(Copy::MovedAway)) => {
                self.set_domain(host, None);
                self[host].has_departed = true;
            }
            (Output::Forget { .. }, Some(Copy::ShutOff))
                if sends_files && self[host].has_delivered =>
            {
                self.set_domain(host, None);
                (self[host].has_delivered, self[host].has_departed) = (false, true);
            }
            (Output::Forget { .. }, Some(Copy::ShutOff)) if sends_files => {}
            // The driver reuses disks only while libvirt says that their guest has migrated.
            (Output::Forget { .. }, Some(Copy::ShutOff)) => {
                self.check_undefine(host);
                self.set_domain(host, None);
                self[host].set_disk_aside();
            }
            (Output::Restore { .. }, Some(Copy::ShutOff)) => {
                self[host].autostarts |= mem::take(&mut self[host].has_autostart_mark);
            }
            (Output::PrepareArrival { id, .. }, Some(_)) if boots => {
                self.tell_destination(host, id, ArrivalEvent::Prepared(Err("it exists".into())));
            }
            (Output::PrepareArrival { id, .. }, _) => {
                self[host].prepared = Some(id);
                self.tell_destination(host, id, ArrivalEvent::Prepared(Ok(())));
            }
            (Output::Resume { id }, Some(Copy::Paused)) => {
                self.note_resume(Name::of(id.source), host);
                self.run_guest(host);
                self.tell_destination(host, id, ArrivalEvent::Resumed(Ok(())));
            }
            (Output::Resume { id }, _) if boots && !one.asks(|node| node.may_boot(id)) => {}
            (Output::Resume { id }, Some(Copy::ShutOff)) if boots && one.refuses_boots => {
                let (now, reason) = (self.clock(host), "it lacks a port".into());
                if self.has_run_unseen(host, id) {
                    self.tell_destination(host, id, ArrivalEvent::Resumed(Err(reason)));
                } else {
                    self.call(host, |node| node.boot_refused(now, id, reason));
                }
                self.note_change();
            }
            (Output::Resume { id }, Some(Copy::ShutOff)) if boots => {
                self.note_resume(Name::of(id.source), host);
                self.store_gate(host);
                let booted =
                    self.start_through_hook(host).then(|| self.audit.mark(Mark::Restarted));
                self.tell_destination(
                    host,
                    id,
                    ArrivalEvent::Resumed(booted.ok_or("fenced".into())),
                );
            }
            (Output::Resume { id }, _) => {
                self.tell_destination(host, id, ArrivalEvent::Resumed(Err("no guest".into())));
            }
            (Output::Discard { .. }, Some(_)) => {
                self.check_stop(host);
                self.set_domain(host, None);
                self.delete_disk(host);
                self.break_migration_of(host);
            }
            (Output::CloseMove { id }, _) => _ = self[host].prepared.take_if(|it| *it == id),
            _ => {}
        }
    }

    pub(super) fn delete_disk(&mut self, host: Name) {
        let deleted = mem::take(&mut self[host].disk);
        self[host].has_departed = false;
        self.check_deletion(host, &deleted);
    }

    fn tell_source(&mut self, id: MoveId, event: DepartureEvent) {
        self.post(Name::of(id.source), Event::Input(Input::Departure(id, event)));
    }

    fn tell_destination(&mut self, host: Name, id: MoveId, event: ArrivalEvent) {
        self.post(host, Event::Input(Input::Arrival(id, event)));
    }

    fn begin(&mut self, id: MoveId, from: Name, to: Name, is_transfer: bool) {
        let is_ready = self[to].prepared == Some(id) && self[to].domain.is_none();
        let can_go = if is_transfer { self[from].is_shut_off() } else { self[from].runs() };
        if !is_ready || !can_go || self.migration.is_some() || self.is_moved_by_virsh(from) {
            return self.tell_source(id, DepartureEvent::Begun(Err("it cannot start".into())));
        }
        if !is_transfer && !self.passes_guard(to) {
            return self.tell_source(id, DepartureEvent::Begun(Err("the hook refuses".into())));
        }
        *self.migration = Some(Migration { id, from, to, is_transfer });
        for host in [from, to] {
            (self[host].autostarts, self[host].has_autostart_mark) = (false, true);
        }
        self[to].set_disk_aside();
        self.set_domain(to, (!is_transfer).then_some(Copy::Incoming));
        self.tell_source(id, DepartureEvent::Begun(Ok(())));
    }

    pub(super) fn source_of_migration_to(&self, host: Name) -> Option<Name> {
        self.migration.filter(|job| job.to == host).map(|job| job.from)
    }

    pub(super) fn advance_migration(&mut self) {
        let Some(Migration { id, from, to, is_transfer }) = *self.migration else { return };
        match (self[from].domain, self[to].domain) {
            _ if !self.reaches(from, to) => self.break_migration_of(from),
            (Some(Copy::ShutOff), None) if is_transfer && self[to].prepared == Some(id) => {
                self[to].disk = self[from].disk.clone();
                self.set_domain(to, Some(Copy::ShutOff));
                self.post(to, Event::Look(id.vm));
            }
            (Some(Copy::ShutOff), Some(Copy::ShutOff)) if is_transfer => {
                (*self.migration, self[from].has_delivered) = (None, true);
                self.tell_source(id, DepartureEvent::JobEnded(Ok(())));
                self.note_change();
            }
            (Some(Copy::Running), Some(Copy::Incoming)) => {
                self.tell_source(id, DepartureEvent::GuestPaused);
                self.set_domain(from, Some(Copy::Switching));
            }
            (Some(Copy::Switching), Some(Copy::Incoming)) => {
                self[to].disk = self[from].disk.clone();
                self.tell_destination(to, id, ArrivalEvent::Complete);
                self.set_domain(to, Some(Copy::Paused));
            }
            (Some(Copy::Switching), Some(Copy::Paused)) => {
                *self.migration = None;
                self.tell_source(id, DepartureEvent::SourceGone);
                self.tell_source(id, DepartureEvent::JobEnded(Ok(())));
                self.set_domain(from, Some(Copy::MovedAway));
                self.owe_start();
                self.audit.mark(Mark::Migrated);
            }
            _ => self.break_migration_of(from),
        }
    }

    pub(super) fn break_transfer_of(&mut self, host: Name) {
        if self.migration.is_some_and(|job| job.is_transfer) {
            self.break_migration_of(host);
        }
    }

    /// The guest continues at its source. A complete copy stays at the destination.
    pub(super) fn break_migration_of(&mut self, host: Name) {
        let job = self.migration.take_if(|job| job.from == host || job.to == host);
        let Some(Migration { id, from, to, .. }) = job else { return };
        if self[from].domain == Some(Copy::Switching) {
            self.tell_source(id, DepartureEvent::GuestResumed);
        }
        if self[from].runs() {
            self.run_guest(from);
        }
        self.tell_source(id, DepartureEvent::JobEnded(Err("the stream broke".into())));
        if self[to].domain == Some(Copy::Incoming) {
            self.set_domain(to, None);
        }
    }
}
