//! The gate's files, and a start that libvirt's hook has to decide.

use lifeboat_protocol::{
    MoveId,
    ownership::{Fence, Probe, Progress, StartKind},
    vm::Copy,
};

use super::super::{
    checks::Mark,
    host::{Name, VM},
    world::{Event, World},
};

/// What the daemon has read from the node, to write it to the gate.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Decisions {
    fence: Option<Fence>,
    is_guarded: bool,
    probe: Option<Probe>,
    /// Whether it has the VM's record, under the rules with permits.
    has_record: bool,
}

impl Decisions {
    fn facts(&self) -> (bool, bool) {
        (self.fence.is_some(), self.is_guarded && self.probe.is_none())
    }
}

impl World {
    /// Reads the decisions, or writes those that were read. A fault can strike in between.
    pub(in super::super) fn write_gate(&mut self, host: Name) -> bool {
        if let Some(decisions) = self[host].strict.writing.take() {
            if self[host].gate.published.as_ref() != Some(&decisions.fence) {
                self.log(|_| format!("  {host:?} publishes the fence {:?}", decisions.fence));
            }
            (self[host].strict.reported, self[host].strict.gate_has_record) =
                (decisions.facts(), decisions.has_record);
            let gate = &mut self[host].gate;
            (gate.published, gate.is_guarded, gate.probe) =
                (Some(decisions.fence), decisions.is_guarded, decisions.probe);
            self.report_facts(host);
            return true;
        }
        let (one, now) = (&self[host], self.clock(host));
        let Some((node, mut fences)) =
            one.daemon.as_deref().and_then(|node| Some((node, node.fences(now)?)))
        else {
            return false;
        };
        let fence = fences.pop().map(|(_, fence)| fence);
        let decisions = Decisions {
            fence,
            is_guarded: node.guarded_vms().contains(&VM),
            probe: node.probe(VM),
            has_record: node.has_permits() && node.owner_view(VM).is_some(),
        };
        let gate = &one.gate;
        let is_written = gate.published.as_ref() == Some(&decisions.fence)
            && (gate.is_guarded, &gate.probe) == (decisions.is_guarded, &decisions.probe);
        if is_written
            && one.strict.gate_has_record == decisions.has_record
            && one.strict.reported == decisions.facts()
        {
            return false;
        }
        let ((was_closed, was_held), (is_closed, is_held)) =
            (one.strict.reported, decisions.facts());
        self[host].strict.reported = (was_closed && is_closed, was_held && is_held);
        self[host].strict.writing = Some(decisions);
        self.report_facts(host);
        true
    }

    /// `virsh start` of whatever the host has.
    pub(super) fn begin_start(&mut self, host: Name) {
        if self.pass_gate(host) {
            return;
        }
        let now = self.clock(host);
        match self.call(host, |node| node.request_start(now, VM, StartKind::Cold)) {
            Some(Ok(())) => {
                (self[host].strict.asking, self[host].strict.comparing) =
                    (Some(StartKind::Cold), None)
            }
            _ => self.refuse_start(host),
        }
        self.post(host, Event::Drive);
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
            self.report_facts(host);
        }
    }

    /// Whether the daemon's last list agrees with libvirt, so that the mark of a start says nothing more.
    fn is_list_known(&self, host: Name) -> bool {
        !self[host].is_active() || self.now.0.is_multiple_of(2_000_000_000) && self.is_at_rest()
    }

    pub(super) fn continue_comparison(&mut self, host: Name) {
        let (Some((are_current, ticks)), now) = (self[host].strict.comparing, self.clock(host))
        else {
            return;
        };
        let is_wanted = self.call(host, |node| node.comparing_disks(now, VM)) == Some(true);
        self[host].strict.comparing = is_wanted.then_some((are_current, ticks.saturating_sub(1)));
        self.note_change();
    }

    /// Answers the hook that waits for the daemon. Returns whether something has happened.
    pub(in super::super) fn continue_start(&mut self, host: Name) -> bool {
        let one = &self[host];
        let (Some(kind @ StartKind::Cold), Some(node)) = (one.strict.asking, &one.daemon) else {
            return false;
        };
        match node.start_progress(VM, kind) {
            Progress::CompareDisks(owner) => {
                let (owner, now) = (Name::parse(&owner), self.clock(host));
                let is_failover = !self.reaches(host, owner) || self[owner].daemon.is_none();
                // The disks of a lost host cannot be compared.
                let are_current = self.setup.shares_disks
                    || !is_failover && self[owner].disk.is_subset(&self[host].disk);
                let ticks = [0, 0, 8, 60][self[host].boot as usize % 4];
                let comparing = self[host].strict.comparing.get_or_insert((are_current, ticks));
                let (are_current, 0) = *comparing else { return false };
                self[host].strict.comparing = None;
                if is_failover
                    && are_current
                    && self
                        .names()
                        .any(|it| it.site() == host.site() && it != host && self.is_in_use(it))
                    && !self.options().is_careless
                {
                    // The manager fences a host before it starts that host's VM.
                    self.names()
                        .filter(|it| it.site() == host.site() && *it != host)
                        .for_each(|it| _ = self.apply(super::super::actions::Action::PowerCut(it)));
                }
                if let Some((from, _)) = self[owner].strict.committed_copy
                    && are_current
                {
                    // It has arrived in the owner's site with all its data.
                    self.audit.note_arrival(from, owner);
                }
                self.call(host, |node| node.disks_compared(now, VM, are_current));
                self.audit.mark(if is_failover { Mark::FailedOver } else { Mark::MovedCold });
            }
            Progress::Owned if self[host].gate.allows_start() => {
                self[host].strict.asking = None;
                self.pass_gate(host);
            }
            Progress::Refused(why) => {
                self.log(|_| format!("  {host:?} refuses the start: {why:?}"));
                self[host].strict.asking = None;
                self.refuse_start(host);
            }
            _ => return false,
        }
        true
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
        self.rules().is_defined_by_manager |= is_transient;
        self.set_domain(host, (!is_transient).then_some(Copy::ShutOff));
        self.break_migration_of(host);
        self.break_virsh_of(host);
    }
}
