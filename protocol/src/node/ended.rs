//! VMs that ended here before they had left: their process died while they moved, or this host lost power.
//! What is left of them here is a definition, which moves like that of any VM that is shut off.
//!
//! Invariants:
//! - *not lost in the move*: such a VM is never taken for one that its operator shut off. That it ended is
//!   remembered, through restarts, until it runs again or has gone from here, and its [`Outcome`] says so;
//! - *kept first*: the hypervisor undoes what a move changed in its definition only once its attempt is
//!   decided, durably, to have left it here.
//!
//! [`Outcome`]: crate::vm::Outcome

use alloc::{string::String, vec::Vec};

use super::{Node, elsewhere::is_certain};
use crate::{
    departures::Departure,
    effects::Effects,
    ids::{EvacuationId, VmId},
    journal::{Key, Value},
    message::InventoryVm,
    output::Output,
    problem,
    time::Instant,
    vm::{Outcome, RunState, Vm},
};

/// That a VM arrived shut off although it ran, and what to do.
pub fn ended_on_its_way(name: &str, from: &str, to: &str) -> String {
    problem!(
        ArrivedShutOff,
        "{name} stopped on {from} before it could migrate and is shut off on {to}; run \
         `virsh start` there"
    )
}

impl Node {
    /// The guest of a VM has ended while it moved.
    pub(super) fn departure_shut_down(&mut self, vm: VmId, fx: &mut Effects) {
        if self.departures.get(vm).is_some_and(|departure| departure.vm.state.resumes()) {
            self.note_ended(vm, fx);
        }
    }

    /// Remembers that a VM ended here before it had left, or may have.
    pub(super) fn note_ended(&mut self, vm: VmId, fx: &mut Effects) {
        self.ended.insert(vm, false);
        fx.persist(&Key::Ended(vm), &Value::Ended);
    }

    /// Whether a VM that has settled at its destination had ended here before; forgets it.
    pub(super) fn had_ended(&mut self, departure: &Departure, fx: &mut Effects) -> bool {
        self.forget_ended(departure.id.vm, fx) && departure.vm.state == RunState::ShutOff
    }

    fn forget_ended(&mut self, vm: VmId, fx: &mut Effects) -> bool {
        let known = self.ended.remove(&vm).is_some();
        if known {
            fx.erase(&Key::Ended(vm));
        }
        known
    }

    /// The hypervisor has listed its VMs. While an attempt is open its list may be older than the end.
    pub(super) fn watch_ended(&mut self, listed: &[Vm], fx: &mut Effects) {
        let stay = self.ended.keys().copied().filter(|vm| self.departures.get(*vm).is_none());
        for vm in stay.collect::<Vec<VmId>>() {
            match listed.iter().find(|one| one.id == vm).map(|one| one.state) {
                Some(RunState::ShutOff) => {
                    if self.ended.insert(vm, true) == Some(false) {
                        fx.out_after_durable(Output::Restore { vm });
                    }
                }
                Some(RunState::Running | RunState::Paused) | None => {
                    self.forget_ended(vm, fx);
                }
            }
        }
    }

    /// VMs that an evacuation moved shut off since they had ended on their way, and that no other host
    /// than the one that they left is known to run.
    pub(crate) fn to_be_started(&self, now: Instant, mover: EvacuationId) -> Vec<Outcome> {
        let of_it = self.outcomes.iter().filter(|((evacuation, _), _)| *evacuation == mover);
        let ended = of_it.map(|(_, outcome)| outcome).filter(|outcome| outcome.ended);
        let stays = ended.filter(|outcome| {
            !self.runs_away_from(outcome) && !self.is_on_its_way(now, outcome.vm)
        });
        let last = stays.filter_map(|outcome| Some((outcome, self.last_move(mover, outcome.vm)?)));
        last.map(|(outcome, (_, last))| Outcome { to: last.to.clone(), ..outcome.clone() })
            .collect()
    }

    /// The last move of a VM that an evacuation moved. None if a later one found it running: what became of
    /// it since is said there.
    pub(super) fn last_move(
        &self,
        mover: EvacuationId,
        vm: VmId,
    ) -> Option<(EvacuationId, &Outcome)> {
        let started = |id: EvacuationId| self.evacuations.get(id).map(|known| known.started_at);
        let moves = self.outcomes.iter().filter(|((_, moved), _)| *moved == vm);
        let moves = moves.map(|((by, _), outcome)| (*by, outcome));
        let since = moves.filter(|(by, _)| *by == mover || started(*by) > started(mover));
        let since: Vec<(EvacuationId, &Outcome)> = since.collect();
        let ran_later = since.iter().any(|(by, outcome)| *by != mover && outcome.ran);
        since.into_iter().filter(|_| !ran_later).max_by_key(|(by, _)| started(*by))
    }

    /// Whether a VM is at one end of a move that is not over, as hosts say that are heard: a copy of it may wait to
    /// be resumed, which to start it elsewhere would destroy.
    pub(super) fn is_on_its_way(&self, now: Instant, vm: VmId) -> bool {
        let is_open = |one: &InventoryVm| one.vm.id == vm && !is_certain(one.state);
        let mut heard =
            self.inventories.iter().filter(|(node, _)| self.observed().is_up(now, **node));
        self.departures.get(vm).is_some()
            || self.arrivals.get(vm).is_some()
            || heard.any(|(_, known)| known.vms().any(&is_open))
    }

    /// What the host that it left says of it may be from before its end.
    fn runs_away_from(&self, outcome: &Outcome) -> bool {
        let left = |node| self.directory.name(node) == outcome.from;
        let says = |(node, known): (_, &super::KnownInventory)| {
            known.running.contains(&outcome.vm) && !left(node)
        };
        let here = self.rests_running(outcome.vm) && !left(self.me);
        here || self.inventories.iter().any(|(node, known)| says((*node, known)))
    }
}
