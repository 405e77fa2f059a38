//! No host reports an evacuation as done while a VM that it covers has not left its first host. Pinned VMs are exempt.

use lifeboat_protocol::{codes::Code, evacuation::State};

use super::{Check, World};
use crate::r#virtual::SECOND;

impl World {
    /// Asks each evacuation's initiator and one other host, in rotation: views are expensive, and a wrong one lasts.
    pub(super) fn check_reported_done(&mut self) {
        let in_turn = (self.now / SECOND) as usize % self.hosts.len();
        for (spec, started) in self.scenario.evacuations.iter().zip(&self.evacuations) {
            let Some((id, _)) = started else { continue };
            let waits = self.vms.values().find(|vm| {
                let mut copies = self.copies_of(vm.id).map(|host| &self.hosts[host]);
                let (Some(host), None) = (copies.next(), copies.next()) else { return false };
                let names = [&host.name, &self.sites[host.site]];
                let guest = host.hypervisor.guests.get(&vm.id);
                let mut obstacles = guest.iter().flat_map(|it| &it.vm.obstacles);
                vm.began.is_none()
                    && !obstacles.any(|it| Code::of(it) == Some(Code::VmPinned))
                    && host.name == vm.spec.host
                    && host.hypervisor.place(vm.id).is_some_and(|place| place.rests())
                    && names.iter().any(|name| spec.from.contains(name))
            });
            let Some(vm) = waits else { continue };
            let asked = self.hosts.iter().enumerate();
            for (_, host) in
                asked.filter(|(at, host)| *at == in_turn || host.name == spec.initiator)
            {
                let views =
                    host.awake(self.now).map(|node| node.evacuations_view(host.local(self.now)));
                if views
                    .iter()
                    .flatten()
                    .any(|view| view.id == *id && view.state == State::Active && view.done)
                {
                    let (name, at) = (&vm.spec.name, &vm.spec.host);
                    let what = format!("{} reports success while {name} is on {at}", host.name);
                    self.checks.object(Check::Evacuated, self.now, what);
                }
            }
        }
    }
}
