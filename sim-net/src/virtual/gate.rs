//! A **model** of the driver's gate, for scenarios whose daemons keep permits.
//!
//! The gate follows the daemon at once. Its races, and starts by anything but Lifeboat, are the ownership model's.

use lifeboat_protocol::{
    Instant, Node, VmId,
    ownership::{Exposed, Facts},
    vm::Vm,
};

use super::hypervisor::{Guest, Hypervisor, Place};

/// One host's gate. It outlives the daemon and its journal.
#[derive(Debug, Default)]
pub(crate) struct Gate {
    facts: Facts,
}

impl Gate {
    /// Informs a daemon that has just started. The VMs that the gate holds and that it does not know are exposed.
    pub(super) fn open(&mut self, node: &mut Node, now: Instant, hypervisor: &Hypervisor) {
        let unknown = self.facts.held.iter().filter(|vm| node.owner_view(**vm).is_none());
        if let Exposed::Named(names) = &mut self.facts.exposed {
            names.extend(unknown.filter_map(|vm| Some(hypervisor.guests.get(vm)?.vm.name.clone())));
        }
        self.facts.converts = true;
        self.facts.closed.clear();
        node.track_owners(now, self.facts.clone());
    }

    /// Reports that the gate says what the node wants it to.
    pub(super) fn follow(&mut self, node: &mut Node, now: Instant) {
        let Some(fences) = node.fences(now) else { return };
        let (closed, held) = (fences.into_iter().map(|(vm, _)| vm).collect(), node.guarded_vms());
        if self.facts.closed != closed || self.facts.held != held {
            (self.facts.closed, self.facts.gated, self.facts.held) = (closed, held.clone(), held);
            node.track_owners(now, self.facts.clone());
        }
    }
}

/// The libvirt driver lists a guest only once all its memory has arrived.
pub(super) fn hide_incoming(hypervisor: &Hypervisor, list: &mut Vec<Vm>) {
    list.retain(|vm| hypervisor.place(vm.id) != Some(Place::Incoming));
}

/// The memory of each of those guests. The driver's figures lack it too, because the node mostly has it reserved.
pub(super) fn hidden_memory(hypervisor: &Hypervisor) -> Vec<(VmId, u64)> {
    let incoming = hypervisor.guests.iter().filter(|(_, it)| it.place == Place::Incoming);
    incoming.map(|(vm, it)| (*vm, Guest::memory(it))).collect()
}
