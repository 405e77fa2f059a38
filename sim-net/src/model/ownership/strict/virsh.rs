//! `virsh migrate`, one step at each tick. It needs no daemon at its source, and leaves autostart as it is.

use lifeboat_protocol::{ownership::StartKind, vm::Copy};

use super::super::{actions::require, checks::Mark, host::Name, world::World};

#[derive(Debug, Clone, Copy, Hash)]
pub(super) struct Virsh {
    from: Name,
    to: Name,
    undefines: bool,
    /// Whether the destination had the VM's record when the migration began.
    is_recorded: bool,
    /// What the destination had before.
    before: Option<Copy>,
    stage: Stage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Stage {
    /// The destination's hook waits for its daemon. Copying will take so many ticks.
    Asking(u8),
    Copying(u8),
    Switching,
    Complete,
    Resuming,
}

impl World {
    fn virsh(&self) -> Option<Virsh> {
        self.strict.as_ref()?.vm.virsh
    }

    pub(in super::super) fn is_moved_by_virsh(&self, from: Name) -> bool {
        self.virsh().is_some_and(|it| it.from == from)
    }

    pub(super) fn is_moved_here_by_virsh(&self, to: Name) -> bool {
        self.virsh().is_some_and(|it| it.to == to && it.stage == Stage::Resuming)
    }

    pub(super) fn is_virsh_at(&self, host: Name) -> bool {
        self.virsh().is_some_and(|it| it.from == host || it.to == host)
    }

    pub(super) fn begin_virsh(&mut self, to: Name, undefines: bool, ticks: u8) -> Option<()> {
        let from = self
            .others(to)
            .find(|it| self[*it].domain == Some(Copy::Running) && self.reaches(*it, to))?;
        let one = &self[to];
        require(self.virsh().is_none() && self.migration.is_none())?;
        let is_recorded = one.view().is_some();
        // Nothing keeps a second definition of a VM without a record from starting.
        require(is_recorded || undefines)?;
        require(
            !one.is_active()
                && one.domain != Some(Copy::Incoming)
                && one.strict.asking.is_none()
                && !one.strict.is_starting,
        )?;
        require(one.asks(|node| node.has_permits()) || one.daemon.is_none())?;
        // Without its daemon, the hook refuses a VM that has a record.
        self.ask_for_permit(to, StartKind::Incoming)?;
        let before = self[to].domain;
        self.rules().vm.virsh =
            Some(Virsh { from, to, undefines, is_recorded, before, stage: Stage::Asking(ticks) });
        Some(())
    }

    pub(super) fn advance_virsh(&mut self) {
        let Some(job @ Virsh { from, to, .. }) = self.virsh() else { return };
        if !self.reaches(from, to) || !self[from].runs() {
            return self.break_virsh_of(from);
        }
        self.note_change();
        let stage = match job.stage {
            Stage::Asking(ticks) => {
                match self[to].strict.asking.map(|it| it.is_granted) {
                    Some(false) => return,
                    Some(true) if self[to].domain == job.before => {}
                    _ => return self.break_virsh_of(from),
                }
                if !self.passes_guard(to) {
                    return self.break_virsh_of(from);
                }
                self[to].strict.asking = None;
                self.set_domain(to, Some(Copy::Incoming));
                Stage::Copying(ticks)
            }
            Stage::Copying(ticks @ 1..) => Stage::Copying(ticks - 1),
            Stage::Copying(0) => {
                self.set_domain(from, Some(Copy::Switching));
                Stage::Switching
            }
            Stage::Switching => {
                self[to].set_disk_aside();
                self[to].disk = self[from].disk.clone();
                self.set_domain(to, Some(Copy::Paused));
                Stage::Complete
            }
            Stage::Complete | Stage::Resuming => return self.complete_virsh(job),
        };
        self.rules().vm.virsh = Some(Virsh { stage, ..job });
    }

    fn complete_virsh(&mut self, job @ Virsh { from, to, undefines, is_recorded, .. }: Virsh) {
        if self[to].domain != Some(Copy::Paused) {
            return self.break_virsh_of(from);
        }
        self.rules().vm.virsh = Some(Virsh { stage: Stage::Resuming, ..job });
        self.check_libvirt_move(from, to, is_recorded);
        self.set_domain(from, (!undefines).then_some(Copy::MovedAway));
        self.note_resume(from, to);
        self.run_guest(to);
        self.rules().vm.virsh = None;
        self.audit.mark(Mark::MovedByVirsh);
    }

    /// libvirt ends the destination's guest, and resumes the source's.
    pub(super) fn break_virsh_of(&mut self, host: Name) {
        let Some(Virsh { from, to, before, stage, is_recorded, .. }) =
            self.virsh().filter(|_| self.is_virsh_at(host))
        else {
            return;
        };
        self.log(|_| "  virsh migrate fails".into());
        self.rules().vm.virsh = None;
        self[to].strict.asking = None;
        if !matches!(stage, Stage::Asking(_)) {
            let has_definition =
                before.is_some() || is_recorded && stage == Stage::Complete && !self[to].has_power;
            self.set_domain(to, has_definition.then_some(Copy::ShutOff));
        }
        if self[from].domain == Some(Copy::Switching) {
            self.run_guest(from);
        }
    }
}
