//! Every VM that can leave leaves: at the end none rests on a living host that is being emptied
//! while a host that it may go to has room for it.

use lifeboat_protocol::{VmId, arrivals::memory_needed, vm::RunState};

use super::{Check, World};
use crate::r#virtual::{
    Place,
    hypervisor::{Guest, Hypervisor},
};

impl World {
    pub(super) fn check_leaves(&mut self) {
        let vms: Vec<VmId> = self.vms.keys().copied().collect();
        for vm in vms {
            if self.died_with_host.contains(&vm) {
                continue;
            }
            let Some(home) = self.home(vm) else {
                self.check_has_a_home(vm);
                continue;
            };
            if self.hosts[home].daemon.is_none() || !self.is_emptied(home) {
                continue;
            }
            if let Some(host) = self.room_for(vm, home).filter(|_| !self.awaits_removal(vm)) {
                let name = &self.vms[&vm].spec.name;
                let (home, host) = (&self.hosts[home].name, &self.hosts[host].name);
                let what = format!("{name} is still on {home} although {host} has enough memory");
                self.checks.object(Check::Leaves, self.now, what);
            }
        }
    }

    /// A VM that rests nowhere waits for the word of a host that is dead: nobody can know more.
    fn check_has_a_home(&mut self, vm: VmId) {
        let waits = self.hosts.iter().filter_map(|host| host.daemon.as_ref()).any(|node| {
            let silent = |source| {
                self.hosts_by_id.get(&source).is_some_and(|index| !self.hosts[*index].powered)
            };
            node.arrivals().get(vm).is_some_and(|arrival| silent(arrival.id.source))
                || node.departures().get(vm).is_some_and(|departure| silent(departure.to))
        });
        // Where both ends lost their journals, nobody is left who could know. What one of them has that lost its
        // own may be a definition that a move left there, or a copy that cannot be told from a VM that somebody paused.
        let places = self.places(vm);
        let lost = |host: usize| self.hosts[host].journal.was_lost;
        let forgotten = places.iter().all(|(host, _)| lost(*host));
        let may_be_left = |place: &Place| matches!(place, Place::ShutOff | Place::Arrived);
        let left_over = |(host, place): &&(usize, Place)| may_be_left(place) && lost(*host);
        let mut others = places.iter().filter(|place| !left_over(place));
        let was_paused = |host: usize| {
            let guest = self.hosts[host].hypervisor.guests.get(&vm);
            guest.is_some_and(|guest| guest.vm.state == RunState::Paused)
        };
        let rests = |(host, place): &(usize, Place)| match place {
            Place::ShutOff => !self.has_to_boot(&self.hosts[*host].hypervisor.guests[&vm]),
            Place::Paused => true,
            Place::Arrived => was_paused(*host),
            _ => false,
        };
        let is_one = others.next().is_some_and(rests) && others.next().is_none();
        // A guest that nobody wants away any more, or that nobody can take, is well where it runs.
        let runs = |(host, place): &(usize, Place)| {
            let stays = !self.is_emptied(*host) || self.room_for(vm, *host).is_none();
            *place == Place::Running && stays
        };
        if !waits && !forgotten && !is_one && !places.iter().any(runs) {
            let what = format!("{} ends at {places:?}", self.vms[&vm].spec.name);
            self.checks.object(Check::Leaves, self.now, what);
        }
    }

    /// A living host to which an evacuation of `home` may take a VM, with room for it. A host that has
    /// a guest of that id and has lost its journal takes none: it cannot tell a copy that was left
    /// behind from a VM that somebody paused, and gives neither up.
    pub(crate) fn room_for(&self, vm: VmId, home: usize) -> Option<usize> {
        self.rooms_for(vm, home).next()
    }

    /// All such hosts.
    pub(super) fn rooms_for(&self, vm: VmId, home: usize) -> impl Iterator<Item = usize> {
        let guest = self.hosts[home].hypervisor.guests.get(&vm);
        let needed = guest.map(|guest| memory_needed(&guest.vm));
        // What has come of this very VM needs no room besides.
        let used = move |hypervisor: &Hypervisor| {
            let here = hypervisor.guests.get(&vm).map_or(0, Guest::memory);
            hypervisor.memory_used() - here
        };
        let sites = self.destinations_of(home);
        (0..self.hosts.len()).filter(move |index| {
            let to = &self.hosts[*index];
            let hypervisor = &to.hypervisor;
            sites.contains(&&self.sites[to.site])
                && self.link_of(home, *index).is_some()
                && to.awake(self.now).is_some()
                && !hypervisor.down
                && !self.is_emptied(*index)
                && !(to.journal.was_lost && hypervisor.guests.contains_key(&vm))
                && needed.is_some_and(|needed| used(hypervisor) + needed <= hypervisor.memory)
        })
    }

    /// The sites to which the VMs of a host may go, as long as nobody cancels that.
    pub(crate) fn destinations_of(&self, home: usize) -> Vec<&String> {
        let from = &self.hosts[home];
        let named = |name: &String| *name == from.name || *name == self.sites[from.site];
        let all = self.scenario.evacuations.iter().zip(&self.evacuations);
        let movers = all.filter(|(_, asked_for)| asked_for.is_some()).map(|(spec, _)| spec);
        let movers = movers.filter(|spec| spec.cancel.is_none());
        let movers = movers.filter(|spec| spec.from.iter().any(named));
        movers.flat_map(|spec| &spec.to).collect()
    }
}
