//! What happens to VMs and their migrations without a daemon's order.

use lifeboat_protocol::{
    MoveId, VmId,
    input::DepartureEvent,
    vm::{RunState, Vm},
};
use lifeboat_units::{ByteSize, Rate};

use super::Cluster;
use crate::r#virtual::{
    hypervisor::{Guest, Place},
    scenario::{self, End, VmState},
};

impl Cluster {
    /// Adds a running VM. They are named `vm1`, `vm2`, ...
    pub(crate) fn add_vm(&mut self, host: usize, memory: u64, dirty_rate: u64) -> VmId {
        self.add_vm_as(host, memory, dirty_rate, RunState::Running)
    }

    pub(crate) fn add_vm_as(
        &mut self,
        host: usize,
        memory: u64,
        dirty_rate: u64,
        state: RunState,
    ) -> VmId {
        let name = format!("vm{}", self.vms.len() + 1);
        let spec = scenario::Vm {
            dirty_rate: Rate::from_bytes_per_sec(dirty_rate),
            state: match state {
                RunState::Running => VmState::Running,
                RunState::Paused => VmState::Paused,
                RunState::ShutOff => VmState::ShutOff,
            },
            ..scenario::Vm::sized(&name, &self.hosts[host].name, ByteSize(memory))
        };
        self.scenario.vms.push(spec.clone());
        let vm = self.place_vm(spec, false);
        self.changed(host);
        self.vms.push(vm);
        vm
    }

    /// Edits the description of a VM that is not migrating.
    pub(crate) fn edit(&mut self, vm: VmId, edit: impl FnOnce(&mut Vm)) {
        let host = self.home(vm).expect("the VM is on one host");
        let number = self.vms.iter().position(|one| *one == vm).expect("the VM was added");
        let world = &mut self.world;
        let guest = world.hosts[host].hypervisor.guests.get_mut(&vm).expect("its home has it");
        edit(&mut guest.vm);
        // The checks read the scenario.
        let spec = &mut world.scenario.vms[number];
        (spec.priority, spec.group) = (guest.vm.policy.priority, guest.vm.policy.group.clone());
        spec.disk = ByteSize(guest.vm.disk);
        world.vms.get_mut(&vm).expect("every VM is tracked").spec = spec.clone();
        world.changed(host);
    }

    pub(crate) fn prioritise(&mut self, vm: VmId, priority: u8) {
        self.edit(vm, |vm| vm.policy.priority = priority);
    }

    /// Defines a VM on a host, or boots it there from its disk. Replaces what the host had of it.
    pub(crate) fn define(&mut self, host: usize, vm: &Vm, place: Place) {
        self.disturb();
        self.put(host, Guest::new(vm.clone(), Place::ShutOff, 0));
        self.turn(host, vm.id, Place::ShutOff, place);
    }

    /// Changes the state of a copy, which must be in the state `from`.
    #[track_caller]
    pub(crate) fn turn(&mut self, host: usize, vm: VmId, from: Place, to: Place) {
        let newest = self.world.vms[&vm].stamp;
        let guest = self.hosts[host].hypervisor.guests.get_mut(&vm).expect("the host has a copy");
        assert_eq!(guest.place, from);
        if from == Place::ShutOff {
            // A guest that boots has no memory that could be stale.
            guest.stamp = newest;
        }
        guest.vm.state = match to {
            Place::Running => RunState::Running,
            Place::ShutOff => RunState::ShutOff,
            _ => RunState::Paused,
        };
        self.world.turn(host, vm, to);
    }

    /// The process of a VM dies. Its definition stays.
    pub(crate) fn kill_process(&mut self, host: usize, vm: VmId) {
        // Idle time counts from a fault.
        self.disturbed_at = self.now;
        let place = self.hosts[host].hypervisor.place(vm).expect("the host has a copy");
        self.turn(host, vm, place, Place::ShutOff);
        let Some(index) = self.migration_of(vm) else { return };
        let (one, why) = (self.moves[index].clone(), "its process was killed");
        if one.is_post_copy() {
            // Only the hypervisor reports it, and the destination keeps its partial copy.
            self.moves.remove(index);
            self.died_with_host.insert(vm);
            return self.departure(host, one.id, DepartureEvent::JobEnded(Err(why.into())));
        }
        if one.paused() {
            self.departure(host, one.id, DepartureEvent::ProcessExited);
        }
        self.give_up(index, why);
    }

    /// An operator destroys and undefines a VM on the source of its migration.
    pub(crate) fn end_by_hand(&mut self, host: usize, vm: VmId) {
        self.died_with_host.insert(vm);
        self.remove(host, vm);
        self.fail(vm, "the VM was destroyed");
    }

    /// The hypervisor ends a VM's migration with an error.
    pub(crate) fn fail(&mut self, vm: VmId, error: &str) {
        self.disturb();
        let index = self.migration_of(vm).expect("the VM migrates");
        self.give_up(index, error);
    }

    /// An operator aborts a migration at the hypervisor.
    pub(crate) fn abort(&mut self, id: MoveId) {
        self.world.abort(self.world.index(id.source), id.vm);
    }

    /// The process at one end of a VM's migration hangs, or continues with `None`.
    pub(crate) fn hang(&mut self, vm: VmId, end: Option<End>) {
        self.disturb();
        if let Some(index) = self.migration_of(vm) {
            self.moves[index].hung = end;
        }
    }

    /// A migrating guest stops dirtying memory.
    pub(crate) fn stop_dirtying(&mut self, vm: VmId) {
        let index = self.migration_of(vm).expect("the VM migrates");
        self.moves[index].vm.dirty_rate = 0;
    }

    fn migration_of(&self, vm: VmId) -> Option<usize> {
        self.moves.iter().position(|one| one.id.vm == vm)
    }
}
