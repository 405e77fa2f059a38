//! How a world stands: where each VM is, what waits, what is at rest.

use lifeboat_protocol::{VmId, vm::RunState};

use super::{
    MILLISECOND, SECOND, World,
    hypervisor::{Guest, Place},
    nanoseconds,
};

impl World {
    /// Where a VM is, on hosts that have power.
    pub fn places(&self, vm: VmId) -> Vec<(usize, Place)> {
        let powered = self.copies_of(vm).filter(|host| self.hosts[*host].powered);
        powered.filter_map(|host| Some((host, self.hosts[host].hypervisor.place(vm)?))).collect()
    }

    /// Hosts that have anything of a VM, with or without power.
    pub(crate) fn copies_of(&self, vm: VmId) -> impl Iterator<Item = usize> {
        self.copies.get(&vm).into_iter().flatten().copied()
    }

    /// The one host on which a VM rests in the state that its owner left it in.
    ///
    /// What is left where a journal was lost is nobody's concern any more: the hypervisor marks it
    /// as migrated, and nothing lists it.
    pub(crate) fn home(&self, vm: VmId) -> Option<usize> {
        let mut places = self.places(vm);
        places.retain(|(host, place)| {
            *place != Place::MovedAway || !self.hosts[*host].journal.was_lost
        });
        match places.as_slice() {
            [(host, place)] => {
                let guest = &self.hosts[*host].hypervisor.guests[&vm];
                let kept = *place == Place::Arrived && guest.vm.state == RunState::Paused;
                (place.rests() && !self.has_to_boot(guest) || kept).then_some(*host)
            }
            _ => None,
        }
    }

    /// Whether a restart has stopped a guest, and no journal was lost that may have been the only record of that.
    pub(crate) fn has_to_boot(&self, guest: &Guest) -> bool {
        self.restarts.has_stopped(guest) && !self.hosts.iter().any(|host| host.journal.was_lost)
    }

    /// Whether an evacuation that is not cancelled empties a host.
    pub(crate) fn is_emptied(&self, host: usize) -> bool {
        let one = &self.hosts[host];
        let site = &self.sites[one.site];
        let started = self.evacuations.iter().zip(&self.forgotten);
        self.scenario.evacuations.iter().zip(started).any(|(spec, (started, forgotten))| {
            let over = spec.cancel.is_some_and(|at| self.now >= nanoseconds(at));
            let named = spec.from.iter().any(|name| name == &one.name || name == site);
            started.is_some() && !over && !forgotten && named
        })
    }

    /// Notes when a VM that has moved rests at last where nothing is emptied.
    pub(crate) fn note_safe(&mut self, vm: VmId) {
        let safe = self.home(vm).is_some_and(|host| !self.is_emptied(host));
        let now = self.now;
        if let Some(tracked) = self.vms.get_mut(&vm).filter(|_| safe) {
            tracked.safe.get_or_insert(now);
        }
    }

    fn note_forgotten(&mut self) {
        for (evacuation, forgotten) in self.evacuations.iter().zip(&mut self.forgotten) {
            let Some((id, _)) = evacuation else { continue };
            let mut daemons = self.hosts.iter().filter_map(|host| host.daemon.as_ref());
            *forgotten |= !daemons.any(|node| node.goes_on(*id));
        }
    }

    /// Looks once a second at what is slow to change: who is safe, what waits, what is at rest.
    pub(super) fn look_around(&mut self) {
        let open = self.hosts.iter().filter_map(|host| host.daemon.as_ref()).any(|node| {
            node.departures().all().next().is_some() || node.arrivals().all().next().is_some()
        });
        let open =
            open || self.rival_has_work() || self.partial_copies_to_remove().next().is_some();
        let story_over = (self.calm_since.is_some() || self.now > self.open_from)
            && self.scenario.evacuations.iter().zip(&self.evacuations).all(|(spec, started)| {
                started.is_some()
                    && spec.cancel.is_none_or(|at| self.now > nanoseconds(at) + 10 * SECOND)
            });
        let all_joined =
            self.scenario.hosts.iter().all(|host| self.now > nanoseconds(host.start) + SECOND);
        let daemons = self.rival.is_none();
        let calm = self.calm_since.is_some_and(|since| self.now > since + SECOND);
        if daemons && (calm || self.scenario.faults.is_empty()) {
            self.note_forgotten();
        }
        let rests = !open
            && story_over
            && all_joined
            && self.moves.is_empty()
            && !self.somebody_waits()
            && !self.restarts.is_any_stopping_within(self.now, 60 * SECOND)
            && !self.awaits_rounds();
        self.rest_since = if rests { self.rest_since.or(Some(self.now)) } else { None };
        self.watch_liveness();
    }

    /// Whether a VM has still to go, or to come to rest.
    pub(crate) fn somebody_waits(&self) -> bool {
        self.vms.keys().filter(|vm| !self.died_with_host.contains(vm)).any(|vm| {
            // Where no host has room for it, nothing more will happen.
            let rests = |host| !self.is_emptied(host) || self.room_for(*vm, host).is_none();
            !self.home(*vm).is_some_and(rests)
        })
    }

    /// Everything worth knowing when a check fails.
    pub fn describe(&self) -> String {
        let mut text = format!("seed {} at {} ms\n", self.scenario.seed, self.now / MILLISECOND);
        for (index, host) in self.hosts.iter().enumerate() {
            let Some(node) = &host.daemon else {
                text += &format!("{}: powered {}, no daemon\n", host.name, host.powered);
                continue;
            };
            let now = host.local(self.now);
            let tokens: Vec<u16> =
                self.links.iter().map(|link| host.tokens(self.now, link.id)).collect();
            let issued: Vec<u16> = self.links.iter().map(|link| node.issued(link.id)).collect();
            text += &format!("{}: tokens {tokens:?}, issues {issued:?}", host.name);
            if self.is_emptied(index) {
                text += ", drained";
            }
            text += "\n";
            for departure in node.departures().all() {
                let (name, phase) = (&departure.vm.name, &departure.phase);
                text += &format!("  out {name} {phase:?} left {}\n", departure.remaining());
            }
            for arrival in node.arrivals().all() {
                let (name, phase) = (&arrival.vm.name, arrival.phase);
                text += &format!("  in {name} {phase:?} committed {}\n", arrival.committed);
            }
            for one in node.vms_view(now).iter().filter(|one| one.host == host.name) {
                let vm = &one.vm;
                let (name, state) = (&vm.vm.name, vm.vm.state);
                text += &format!("  vm {name} {state:?} {:?} {:?}\n", vm.state, vm.reasons);
            }
            for (_, why) in node.stuck_view(now) {
                text += &format!("  stuck: {why}\n");
            }
            for guest in host.hypervisor.guests.values() {
                let owners = node.owner_view(guest.vm.id).map(|it| it.owners);
                let owners = owners.map(|it| format!(", owned by {it:?}")).unwrap_or_default();
                text += &format!("  guest {} {:?}{owners}\n", guest.vm.name, guest.place);
            }
            for (at, notice) in host.notices.iter().rev().take(8).rev() {
                let at = at / MILLISECOND;
                text += &format!("  {at} ms {:?} {}\n", notice.kind, notice.text);
            }
        }
        for one in &self.moves {
            text += &format!("{one:?}\n");
        }
        text
    }
}
