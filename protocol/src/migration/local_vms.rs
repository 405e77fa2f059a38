//! Reconciles the hypervisor's list of VMs with the migrations.
//!
//! Invariants:
//! - a VM that stopped during its migration, or while nobody watched a drained host, is never taken for one that its
//!   operator shut off. That is remembered until it runs again or leaves, and its outcome records it;
//! - the hypervisor undoes a migration's changes to a definition only after the rollback is durable.

use alloc::{string::String, vec::Vec};
use core::time::Duration;

use super::{Migrations, State, in_doubt::RevokeReason, owners::Leftover, starts::attempt_policy};
use crate::{
    departures::Departure,
    effects::Effects,
    ids::{MoveId, VmId},
    journal::{Key, Value},
    output::Output,
    sorted::Map,
    texts::Transfer,
    time::Instant,
    vm::{Copy, RunState, Vm},
};

/// How many consecutive hypervisor lists must show a departed VM as running. A single list may predate its migration.
const LISTED_AGAIN: u8 = 2;

/// Time between two requests to remove stale definitions.
const CLEAR_EVERY: Duration = Duration::from_secs(5);

/// The message that a running VM arrived shut off, and what to do.
pub fn ended_on_its_way(name: &str, from: &str, to: &str) -> String {
    Transfer::ArrivedStopped { name, from, to }.text()
}

impl Migrations<'_, &mut State> {
    /// Takes the hypervisor's list, and returns the VMs of this host.
    pub(crate) fn reconcile(
        &mut self,
        now: Instant,
        vms: Vec<Vm>,
        fx: &mut Effects,
    ) -> Map<VmId, Vm> {
        self.watch_queued(&vms, fx);
        self.watch_stopped(&vms, fx);

        let mut again_here = alloc::vec::Vec::new();
        let mut here = Vec::with_capacity(vms.len());
        let mut turned = alloc::vec::Vec::new();
        for mut vm in vms {
            if vm.state != RunState::ShutOff {
                self.forget_stale_definition(vm.id, fx);
            } else if self.state.stale_definitions.contains_key(&vm.id) {
                // A stale definition is not a VM of this host.
                continue;
            }
            if let Some(departure) = self.state.departures.get_mut(vm.id) {
                let again = departure.is_gone() && vm.state == RunState::Running;
                departure.listed_again = if again { departure.listed_again + 1 } else { 0 };
                if departure.listed_again >= LISTED_AGAIN {
                    again_here.push(vm.id);
                }
                let live = |state| state != RunState::ShutOff;
                let policy = attempt_policy(&vm, self.state.retries.get(&vm.id));
                if departure.begun() && live(vm.state) && live(departure.vm.state) {
                    // The destination checks may find its disks to be shared only after it has started.
                    if vm.disk == 0 {
                        departure.vm.disk = 0;
                    }
                    departure.allow_post_copy_next(policy.post_copy);
                }
                if departure.is_restart() {
                    // It counts as running, like a guest in its switchover.
                    if departure.restart_step().is_some() {
                        vm.state = RunState::Running;
                    }
                    turned.extend((vm.is_pinned() && !departure.begun()).then_some(vm.id));
                } else if departure.begun() || !live(departure.vm.state) {
                    // A guest that is paused for its switchover still counts as running.
                    vm.state = departure.vm.state;
                } else if vm.state != departure.vm.state
                    || policy != departure.vm.policy
                    || vm.is_pinned()
                {
                    // The reservation was made for another run state or policy.
                    turned.push(vm.id);
                }
            }
            here.push((vm.id, vm));
        }
        let here: Map<VmId, Vm> = here.into_iter().collect();
        for vm in turned {
            self.release(now, vm, fx);
        }
        for vm in again_here {
            self.revoke(vm, RevokeReason::StartedHere, fx);
        }
        // A VM that has left is no longer listed here, even before its migration is completed.
        let departures = &self.state.departures;
        self.state.retries.retain(|vm, _| here.contains_key(vm) || departures.get(*vm).is_some());
        here
    }

    pub(crate) fn hypervisor_stopped(&mut self) {
        self.state.ran_while_queued.values_mut().for_each(|seen| *seen = false);
    }

    /// Journals which VMs run on a drained host, and notices those that stopped unobserved.
    fn watch_queued(&mut self, listed: &[Vm], fx: &mut Effects) {
        let emptied = self.requests.is_source();
        if !emptied && self.state.ran_while_queued.is_empty() {
            return;
        }
        let leaving = listed.iter().filter(|vm| self.requests.moves(vm));
        let states: Map<VmId, RunState> = leaving.map(|vm| (vm.id, vm.state)).collect();
        let runs = |vm: &VmId| emptied && states.get(vm).is_some_and(|state| state.resumes());
        for vm in states.keys().copied().filter(runs) {
            if self.state.ran_while_queued.insert(vm, true).is_none() {
                fx.persist(&Key::Waits(vm), &Value::Waits);
            }
        }
        let known = self.state.ran_while_queued.iter().map(|(vm, seen)| (*vm, *seen));
        let over = known.filter(|(vm, _)| !runs(vm) && self.state.departures.get(*vm).is_none());
        for (vm, seen) in over.collect::<Vec<(VmId, bool)>>() {
            self.state.ran_while_queued.remove(&vm);
            fx.erase(&Key::Waits(vm));
            let shut_off = states.get(&vm) == Some(&RunState::ShutOff);
            if emptied && shut_off && !seen && !self.state.stale_definitions.contains_key(&vm) {
                self.note_stopped(vm, fx);
            }
        }
    }

    /// Restores or forgets stopped VMs. While an attempt is open, the list may be older than the stop.
    fn watch_stopped(&mut self, listed: &[Vm], fx: &mut Effects) {
        let stay = self
            .state
            .stopped
            .keys()
            .copied()
            .filter(|vm| self.state.departures.get(*vm).is_none());
        for vm in stay.collect::<Vec<VmId>>() {
            match listed.iter().find(|one| one.id == vm).map(|one| one.state) {
                Some(RunState::ShutOff) if !self.permits.is_current(vm) => {}
                Some(RunState::ShutOff) => {
                    if self.state.stopped.insert(vm, true) == Some(false) {
                        fx.out_after_durable(Output::Restore { vm });
                    }
                }
                Some(RunState::Running | RunState::Paused) | None => {
                    self.forget_stopped(vm, fx);
                }
            }
        }
    }

    /// A guest has stopped during its migration.
    pub(super) fn departure_shut_down(&mut self, vm: VmId, fx: &mut Effects) {
        if self.state.departures.get(vm).is_some_and(|departure| departure.vm.state.resumes()) {
            self.note_stopped(vm, fx);
        }
    }

    /// Remembers that a VM is off here, although it should run.
    pub(crate) fn note_stopped(&mut self, vm: VmId, fx: &mut Effects) {
        self.state.stopped.insert(vm, false);
        fx.persist(&Key::Ended(vm), &Value::Ended);
    }

    /// Whether an arrived VM had stopped here before. Forgets that.
    pub(super) fn had_stopped(&mut self, departure: &Departure, fx: &mut Effects) -> bool {
        self.forget_stopped(departure.id.vm, fx)
            && departure.vm.state == RunState::ShutOff
            && !departure.is_restart()
    }

    fn forget_stopped(&mut self, vm: VmId, fx: &mut Effects) -> bool {
        let known = self.state.stopped.remove(&vm).is_some();
        if known {
            fx.erase(&Key::Ended(vm));
        }
        known
    }

    /// The definition of a VM that runs elsewhere must be removed here.
    pub(super) fn note_stale_definition(&mut self, id: MoveId, fx: &mut Effects) {
        self.state.stale_definitions.insert(id.vm, id);
        fx.persist(&Key::Remains(id), &Value::Remains);
        fx.out(Output::Look { vm: id.vm });
    }

    /// The definition is gone, or the VM is back.
    pub(super) fn forget_stale_definition(&mut self, vm: VmId, fx: &mut Effects) {
        if let Some(id) = self.state.stale_definitions.remove(&vm) {
            fx.erase(&Key::Remains(id));
        }
    }

    /// A host that has lost its journal learns from the ownership record that a migration has left a definition.
    pub(super) fn find_stale_definition(&mut self, vm: VmId, copy: Copy, fx: &mut Effects) {
        let Some(id) = self.permits.forgotten_departure(vm) else { return };
        let is_idle =
            self.state.departures.get(vm).is_none() && self.state.arrivals.get(vm).is_none();
        if self.state.inspected_departures.insert(id) && is_idle && copy == Copy::MovedAway {
            self.note_stale_definition(id, fx);
        }
    }

    /// Repeats the removal. The hypervisor may not have answered, and somebody could start the definition.
    pub(crate) fn clear_stale_definitions(&mut self, now: Instant, fx: &mut Effects) {
        if now.since(self.state.stale_cleared_at) < CLEAR_EVERY {
            return;
        }
        self.state.stale_cleared_at = now;
        for id in self.permits.forgotten_departures() {
            if !self.state.inspected_departures.contains(&id) {
                fx.out(Output::Look { vm: id.vm });
            }
        }
        for id in self.state.stale_definitions.values().copied().collect::<Vec<_>>() {
            match self.leftover(now, id) {
                Leftover::Outdated => fx.out(Output::Forget { id }),
                Leftover::Last => self.forget_stale_definition(id.vm, fx),
                Leftover::Unknown => {}
            }
            fx.out(Output::Look { vm: id.vm });
        }
    }
}
