//! A recovery of several VMs takes each one over only when those that it boots after are ready, or have failed.

use lifeboat_protocol::{boot_order, failover::Stage};

use super::super::{
    actions::require,
    checks::Mark,
    host::Name,
    world::{Event, TICK, World},
};

impl World {
    /// `lifeboat recover --from` the owner of the VM in view, for all of its VMs that this host has a replica of.
    pub(super) fn recover_all(&mut self, host: Name) -> Option<()> {
        let owners = self[host].owners();
        require(!owners.contains(&host) && self[host].replica.is_some())?;
        require(self.confirms_silence(host) && owners.iter().all(|it| !self.talks_to(host, *it)))?;
        self.for_each_vm(|world| {
            let is_lost = world[host].owners() == owners && world[host].replica.is_some();
            world[host].strict.awaits_turn |= is_lost;
        });
        self.post(host, Event::Drive);
        Some(())
    }

    /// Returns whether such a recovery has come to the VM in view.
    pub(in super::super) fn recover_in_turn(&mut self, host: Name) -> bool {
        let is_due = self[host].strict.awaits_turn && self.may_boot_next(host);
        if is_due {
            self[host].strict.awaits_turn = false;
            self.recover_strictly(host);
        }
        is_due
    }

    /// Whether a recovery on this host waits for no other VM.
    pub(super) fn may_boot_next(&mut self, host: Name) -> bool {
        let awaited = boot_order::awaited(&self.boot_order(), self.vm());
        let waits = awaited.into_iter().any(|vm| self.with_vm(vm, |it| it.is_on_its_way(host)));
        if waits {
            self.audit.mark(Mark::BootedInOrder);
        }
        !waits
    }

    /// Whether a recovery that `host` can follow has yet to finish with the VM in view.
    fn is_on_its_way(&self, host: Name) -> bool {
        self.names().filter(|it| *it == host || self.talks_to(host, *it)).any(|it| {
            let one = &self[it];
            one.strict.awaits_turn
                || one.recovering.is_some()
                || one.runs() && one.strict.ready_at.is_some_and(|at| self.now < at)
                || self.is_due_unattended(it)
        })
    }

    fn is_due_unattended(&self, host: Name) -> bool {
        matches!(self.stage(host), Some(Stage::Ready(_))) && self.is_opted_in(host)
    }

    /// Some services take longer than a lease to answer.
    pub(in super::super) fn note_recovered_boot(&mut self, host: Name) {
        let ticks = [0, 2, 8, 20][self[host].boot as usize % 4];
        self[host].strict.ready_at = (self.vms().len() > 1).then(|| self.now + TICK * ticks);
    }
}
