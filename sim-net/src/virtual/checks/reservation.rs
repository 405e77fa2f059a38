//! What is reserved and used never exceeds a host's memory.

use lifeboat_protocol::VmId;

use super::{Check, World};

impl World {
    /// Looks at the hosts that have something of this VM.
    pub(super) fn check_reservations_for(&mut self, vm: VmId) {
        for (host, _) in self.places(vm) {
            self.check_reservations_on(host);
        }
    }

    pub(crate) fn check_reservations_on(&mut self, host: usize) {
        let one = &self.hosts[host];
        let Some(daemon) = &one.daemon else { return };
        let hypervisor = &one.hypervisor;
        let reserved: u64 =
            daemon.arrivals().all().map(|arrival| hypervisor.still_needs(arrival)).sum();
        let used = hypervisor.memory_used();
        if used + reserved > hypervisor.memory {
            let what = format!("{}: {used} bytes used, {reserved} reserved", one.name);
            self.checks.object(Check::Reservation, self.now, what);
        }
    }
}
