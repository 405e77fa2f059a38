//! One host's inventory, as last received.

use alloc::{sync::Arc, vec::Vec};

use crate::{
    arrivals::memory_needed,
    ids::{Incarnation, VmId},
    message::{
        InventoryVm, VmState,
        frame::{Fact, InventoryPart},
    },
    restart::{Consent, Power},
    sorted::{Map, Set},
    time::Instant,
    vm::RunState,
};

/// The last inventory received from another node.
#[derive(Debug, Clone, Default, Hash)]
pub struct KnownInventory {
    pub(crate) incarnation: Incarnation,
    pub(crate) version: u64,
    /// The received parts of that version, by number.
    pub(crate) parts: Map<u16, Arc<InventoryPart>>,
    /// All parts of the last version that was received completely.
    pub(crate) complete: Vec<Arc<InventoryPart>>,
    /// The incarnation of the daemon that sent it.
    pub(crate) complete_in: Incarnation,
    /// When the newest of it was complete here.
    pub(crate) told_at: Instant,
    /// Whether its hypervisor has been down since.
    pub(crate) is_overtaken: bool,
    /// Those of them that run there for certain.
    pub(crate) running: Set<VmId>,
    /// Those of which it has more than a definition.
    pub(crate) live: Set<VmId>,
    /// Memory that the largest of them needs elsewhere, bytes.
    pub(crate) largest: u64,
    /// Memory of all of them, bytes.
    pub(crate) memory: u64,
    /// Upper bounds of their memory that is not zero, in bytes, where that is less than all.
    pub(crate) touched: Map<VmId, u64>,
    pub(crate) consents: Map<VmId, Consent>,
    pub(crate) restarting: Set<VmId>,
    /// Each of its VMs with one that it boots after.
    pub(crate) needs: Vec<(VmId, VmId)>,
    pub(super) power: Power,
    /// VMs that have arrived here from that host, and when. An inventory written earlier may still be on its way.
    pub(super) departed: Map<VmId, Instant>,
}

impl KnownInventory {
    /// The VMs of its last complete inventory.
    pub(crate) fn vms(&self) -> impl Iterator<Item = &InventoryVm> {
        self.complete.iter().flat_map(|part| &part.vms)
    }

    /// Whether none has been complete here yet.
    pub(crate) fn is_untold(&self) -> bool {
        self.told_at == Instant::default()
    }
}

impl KnownInventory {
    /// Makes the received parts the complete inventory.
    pub(super) fn complete(&mut self, as_of: Instant) {
        self.complete = self.parts.values().cloned().collect();
        self.complete_in = self.incarnation;
        let runs = |one: &&InventoryVm| one.vm.state == RunState::Running && is_certain(one.state);
        self.departed.retain(|_, at| *at > as_of);
        let running = self.vms().filter(runs).map(|one| one.vm.id);
        self.running = running.filter(|vm| !self.departed.contains_key(vm)).collect();
        let is_live = |one: &&InventoryVm| one.vm.state != RunState::ShutOff;
        self.live = self.vms().filter(is_live).map(|one| one.vm.id).collect();
        self.largest = self.vms().map(|one| memory_needed(&one.vm)).max().unwrap_or(0);
        self.memory = self.vms().map(|one| one.vm.memory).fold(0, u64::saturating_add);
        (self.touched, self.consents, self.restarting, self.power, self.needs) = Default::default();
        for fact in self.complete.iter().flat_map(|part| &part.facts) {
            match *fact {
                Fact::Touched(vm, bytes) => _ = self.touched.insert(vm, bytes),
                Fact::Consent(vm, consent) => _ = self.consents.insert(vm, consent),
                Fact::Restarting(vm) => _ = self.restarting.insert(vm),
                Fact::Needs(vm, needed) => self.needs.push((vm, needed)),
                Fact::Power(power) => self.power = power,
                Fact::Outcome(..) | Fact::Measured(..) | Fact::Restarted(..) => {}
            }
        }
        self.told_at = as_of;
    }

    /// The name under which it lists a VM.
    pub(super) fn name_of(&self, vm: VmId) -> &str {
        self.vms().find(|one| one.vm.id == vm).map_or("", |one| one.vm.name.as_str())
    }
}

/// Whether a VM listed in this state certainly runs on that host, and is not one end of a handover.
pub(crate) fn is_certain(state: VmState) -> bool {
    match state {
        VmState::Resting
        | VmState::Queued
        | VmState::Reserved
        | VmState::Moving
        | VmState::Failed => true,
        VmState::Switching | VmState::Committing | VmState::Unknown | VmState::Arriving => false,
    }
}
