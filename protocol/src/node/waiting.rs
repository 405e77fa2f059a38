//! VMs that run here while an evacuation empties this host, remembered through restarts: one that a power
//! cut ends while it waits for its turn is shut off when its host comes back, and looks like one that its
//! operator shut off.
//!
//! Invariant:
//! - *only what nobody saw* counts as ended: what was running when a former life of this daemon, or the
//!   hypervisor, answered last. What shuts off before the eyes of this one was shut off by somebody, or shut
//!   itself off.

use alloc::vec::Vec;

use super::Node;
use crate::{
    effects::Effects,
    ids::VmId,
    journal::{Key, Value},
    sorted::Map,
    vm::{RunState, Vm},
};

impl Node {
    /// The hypervisor has listed its VMs. One that moves is left to its departure.
    pub(super) fn watch_waiting(&mut self, listed: &[Vm], fx: &mut Effects) {
        let emptied = self.evacuations.empties(self.me, self.site);
        if !emptied && self.waiting.is_empty() {
            return;
        }
        let states: Map<VmId, RunState> = listed.iter().map(|vm| (vm.id, vm.state)).collect();
        let runs = |vm: &VmId| emptied && states.get(vm).is_some_and(|state| state.resumes());
        for vm in states.keys().copied().filter(runs) {
            if self.waiting.insert(vm, true).is_none() {
                fx.persist(&Key::Waits(vm), &Value::Waits);
            }
        }
        let known = self.waiting.iter().map(|(vm, seen)| (*vm, *seen));
        let over = known.filter(|(vm, _)| !runs(vm) && self.departures.get(*vm).is_none());
        for (vm, seen) in over.collect::<Vec<(VmId, bool)>>() {
            self.waiting.remove(&vm);
            fx.erase(&Key::Waits(vm));
            let shut_off = states.get(&vm) == Some(&RunState::ShutOff);
            if emptied && shut_off && !seen && !self.given_away.contains_key(&vm) {
                self.note_ended(vm, fx);
            }
        }
    }
}
