//! A start that libvirt's hook has to decide.

use std::time::Duration;

use lifeboat_protocol::{
    MoveId,
    ownership::{Fence, StartKind},
    vm::Copy,
};
use lifeboat_recovery::{Job, Outcome, Request, RequestId, Value};

use super::super::{
    actions::Action,
    checks::Mark,
    host::Name,
    world::{TICK, World},
};

/// A start for which the hook asks the daemon.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) struct Asking {
    id: RequestId,
    kind: StartKind,
    /// Whether an incoming guest may come.
    pub(super) is_granted: bool,
}

impl World {
    /// `virsh start` of whatever the host has.
    pub(super) fn begin_start(&mut self, host: Name) {
        if !self.pass_gate(host) && self.ask_for_permit(host, StartKind::Cold).is_none() {
            self.refuse_start(host);
        }
    }

    /// `None` without a daemon.
    pub(super) fn ask_for_permit(&mut self, host: Name, kind: StartKind) -> Option<()> {
        let id = self.request(host, Request::Permit { vm: self.vm(), kind })?;
        self[host].strict.asking = Some(Asking { id, kind, is_granted: false });
        Some(())
    }

    pub(super) fn take_answer(&mut self, host: Name, id: RequestId, outcome: Outcome) {
        let Some(asking) = self[host].strict.asking.take_if(|it| it.id == id) else {
            return self.take_command_answer(host, id, outcome);
        };
        match (outcome, asking.kind) {
            (Ok(Value::Permit(Ok(()))), StartKind::Cold) => _ = self.pass_gate(host),
            (Ok(Value::Permit(Ok(()))), _) => {
                self[host].strict.asking = Some(Asking { is_granted: true, ..asking });
            }
            (why, kind) => {
                self.log(|_| format!("  {host:?} refuses the start: {why:?}"));
                if kind == StartKind::Cold {
                    self.refuse_start(host);
                }
            }
        }
    }

    /// Returns whether the gate is open. The lease guard may still refuse.
    fn pass_gate(&mut self, host: Name) -> bool {
        let one = &self[host];
        let passes = one.gate.allows_start() && (one.is_shut_off() || one.has_leftover());
        if passes && self.passes_guard(host) {
            let one = &mut self[host];
            (one.strict.is_starting, one.strict.has_start_mark) = (true, true);
            // In the specification, the gate's check and the start are one step.
            self.check_permit_at_start(host);
            self.note_change();
        }
        passes
    }

    fn refuse_start(&mut self, host: Name) {
        let gate = &mut self[host].gate;
        gate.is_wanted |=
            matches!(gate.published, None | Some(Some(Fence::Held(_) | Fence::Removed)));
        self.audit.mark(Mark::StartRefused);
    }

    pub(super) fn launch(&mut self, host: Name) {
        if self[host].strict.is_starting && (self[host].is_shut_off() || self[host].has_leftover())
        {
            self.run_guest(host);
        }
        self[host].strict.is_starting = false;
    }

    pub(in super::super) fn note_listed(&mut self, host: Name) {
        let one = &mut self[host].strict;
        if one.has_start_mark && !one.is_starting && self.is_list_known(host) {
            self[host].strict.has_start_mark = false;
        }
    }

    /// Whether the daemon's last list agrees with libvirt, so that the mark of a start says nothing more.
    fn is_list_known(&self, host: Name) -> bool {
        !self[host].is_active() || self.now.0.is_multiple_of(2_000_000_000) && self.is_at_rest()
    }

    pub(super) fn duration_of(&self, host: Name, job: &Job) -> Duration {
        match job {
            Job::CompareDisks { .. } => TICK * [0, 0, 8, 60][self[host].boot as usize % 4],
            _ => Duration::ZERO,
        }
    }

    /// Whether the disk here has all that the VM has written on its owner.
    pub(super) fn compare_disks(&mut self, host: Name, owner: Name) -> bool {
        let is_failover = !self.reaches(host, owner) || self[owner].daemon.is_none();
        // The disks of a lost host cannot be compared.
        let are_current =
            self.setup.shares_disks || !is_failover && self[owner].disk.is_subset(&self[host].disk);
        let neighbours = Vec::from_iter(self.others(host).filter(|it| it.site() == host.site()));
        if is_failover
            && are_current
            && neighbours.iter().any(|it| self.is_in_use(*it))
            && !self.options().is_careless
        {
            // The manager fences a host before it starts that host's VM.
            neighbours.into_iter().for_each(|it| _ = self.apply(Action::PowerCut(it)));
        }
        if let Some((from, _)) = self[owner].strict.committed_copy
            && are_current
        {
            // It has arrived in the owner's site with all its data.
            self.audit.note_arrival(from, owner);
        }
        self.audit.mark(if is_failover { Mark::FailedOver } else { Mark::MovedCold });
        are_current
    }

    /// Whether the guest has run and stopped since the daemon's first order to boot it.
    pub(in super::super) fn has_run_unseen(&mut self, host: Name, id: MoveId) -> bool {
        let booting = &mut self[host].strict.booting;
        booting.take_if(|(of, _)| *of != id);
        booting.get_or_insert((id, false)).1
    }

    pub(super) fn stop_guest(&mut self, host: Name, is_transient: bool) {
        if let Some((_, has_stopped)) = &mut self[host].strict.booting {
            *has_stopped = true;
        }
        if self[host].domain == Some(Copy::Running) {
            self.write(host);
        }
        self.rules().vm.is_defined_by_manager |= is_transient;
        self.set_domain(host, (!is_transient).then_some(Copy::ShutOff));
        self.break_migration_of(host);
        self.break_virsh_of(host);
    }
}
