//! What becomes of the copies of a VM.

use lifeboat_protocol::VmId;

use super::World;
use crate::r#virtual::hypervisor::{Guest, Place};

impl World {
    /// The content of a copy that runs on from now.
    pub(super) fn stamp(&mut self) -> u64 {
        self.next_stamp += 1;
        self.next_stamp
    }

    /// Puts a copy on a host.
    pub(crate) fn put(&mut self, host: usize, guest: Guest) {
        self.touched.insert(guest.vm.id);
        self.copies.entry(guest.vm.id).or_default().insert(host);
        self.hosts[host].hypervisor.guests.insert(guest.vm.id, guest);
        self.changed(host);
    }

    /// Removes whatever a host has of a VM.
    pub(crate) fn remove(&mut self, host: usize, vm: VmId) {
        if self.hosts[host].hypervisor.guests.remove(&vm).is_some() {
            self.copies.entry(vm).or_default().remove(&host);
            self.touched.insert(vm);
            self.changed(host);
        }
    }

    /// A copy goes over into another state; one that runs has another content from then on.
    pub(crate) fn turn(&mut self, host: usize, vm: VmId, place: Place) {
        let Some(guest) = self.hosts[host].hypervisor.guests.get_mut(&vm) else { return };
        (guest.place, guest.partial) = (place, false);
        if place == Place::Running {
            self.executes(host, vm);
        }
        self.touched.insert(vm);
        self.changed(host);
    }

    /// A copy starts to execute, and is the VM's only current content from now on.
    pub(crate) fn executes(&mut self, host: usize, vm: VmId) {
        // Of two copies that run, one is always the older: that is not what is wrong then.
        self.check_runs_twice(vm);
        let stamp = self.stamp();
        let guest = self.hosts[host].hypervisor.guests.get_mut(&vm).expect("the host has a copy");
        let tracked = self.vms.get_mut(&vm).expect("every VM is tracked");
        self.checks.resumed(self.now, &tracked.spec.name, guest.stamp, tracked.stamp);
        guest.stamp = stamp;
        tracked.stamp = stamp;
    }

    /// A VM stood still from `paused_at` until now.
    pub(crate) fn stood_still(&mut self, vm: VmId, paused_at: Option<u64>) {
        if let (Some(at), Some(tracked)) = (paused_at, self.vms.get_mut(&vm)) {
            tracked.still += self.now - at;
        }
    }
}
