//! The VMs of a world, and their boot order.
//!
//! One VM is *in view*. Commands and checks speak of that one, and whatever strikes a whole host visits each in turn.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Deref, DerefMut},
};

use lifeboat_protocol::{VmId, vm::Copy};

use super::{host::Name, world::World};

/// A world has the first few of these. Each boots after the next.
pub(super) const VMS: [VmId; 3] = [VmId([7; 16]), VmId([8; 16]), VmId([9; 16])];

fn index_of(vm: VmId) -> usize {
    VMS.iter().position(|it| *it == vm).expect("a VM of this world")
}

pub(super) fn name_of(vm: VmId) -> &'static str {
    ["vm", "app", "db"][index_of(vm)]
}

/// One value for each VM. It dereferences to that of the VM in view.
#[derive(Debug, Clone, Hash)]
pub(super) struct PerVm<T> {
    values: Vec<T>,
    in_view: usize,
}

impl<T: Default> Default for PerVm<T> {
    fn default() -> Self {
        Self { values: vec![T::default()], in_view: 0 }
    }
}

impl<T: Default> PerVm<T> {
    pub(super) fn turn_to(&mut self, vm: VmId) {
        self.in_view = index_of(vm);
        self.values.resize_with(self.values.len().max(self.in_view + 1), T::default);
    }
}

impl<T> PerVm<T> {
    pub(super) fn in_view(&self) -> VmId {
        VMS[self.in_view]
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (VmId, &T)> {
        VMS.into_iter().zip(&self.values)
    }

    pub(super) fn all_mut(&mut self) -> impl Iterator<Item = (VmId, &mut T)> {
        VMS.into_iter().zip(&mut self.values)
    }

    /// The VMs whose value passes a test.
    pub(super) fn those(&self, test: impl Fn(&T) -> bool) -> impl Iterator<Item = VmId> {
        self.all().filter(move |(_, it)| test(it)).map(|(vm, _)| vm)
    }
}

impl<T> Deref for PerVm<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.values[self.in_view]
    }
}

impl<T> DerefMut for PerVm<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.values[self.in_view]
    }
}

impl World {
    /// The VM in view.
    pub(super) fn vm(&self) -> VmId {
        self.migration.in_view()
    }

    pub(super) fn vms(&self) -> &'static [VmId] {
        &VMS[..self.migration.all().count()]
    }

    /// Defines the next VM on a host that has no power yet.
    pub(super) fn add_vm(&mut self, host: Name) {
        self.with_vm(VMS[self.vms().len()], |world| world.define_with_autostart(host));
    }

    pub(super) fn define_with_autostart(&mut self, host: Name) {
        (self[host].domain, self[host].autostarts) = (Some(Copy::ShutOff), true);
    }

    /// Each VM, with those that it boots after.
    pub(super) fn boot_order(&self) -> BTreeMap<VmId, BTreeSet<VmId>> {
        let next = |vm: VmId| self.vms().get(index_of(vm) + 1).copied();
        self.vms().iter().map(|vm| (*vm, next(*vm).into_iter().collect())).collect()
    }

    pub(super) fn turn_to(&mut self, vm: VmId) {
        if vm != self.vm() {
            self.migration.turn_to(vm);
            self.audit.turn_to(vm);
            self.names().for_each(|host| self[host].vms.turn_to(vm));
            self.strict.iter_mut().for_each(|it| it.turn_to(vm));
        }
    }

    pub(super) fn with_vm<T>(&mut self, vm: VmId, act: impl FnOnce(&mut Self) -> T) -> T {
        let before = self.vm();
        self.turn_to(vm);
        let result = act(self);
        self.turn_to(before);
        result
    }

    pub(super) fn for_each_vm(&mut self, mut act: impl FnMut(&mut Self)) {
        self.vms().iter().for_each(|vm| self.with_vm(*vm, &mut act));
    }

    /// The VMs for which `act` returns true.
    pub(super) fn vms_where(&mut self, mut act: impl FnMut(&mut Self) -> bool) -> Vec<VmId> {
        self.vms().iter().copied().filter(|vm| self.with_vm(*vm, &mut act)).collect()
    }

    /// Stops at the first VM for which `act` returns true.
    pub(super) fn any_vm(&mut self, mut act: impl FnMut(&mut Self) -> bool) -> bool {
        self.vms().iter().any(|vm| self.with_vm(*vm, &mut act))
    }
}
