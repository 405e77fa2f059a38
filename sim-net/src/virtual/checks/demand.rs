//! What the VMs on drained hosts could send, judged from hypervisors, interfaces and links alone.
//!
//! Nothing here asks a daemon for its estimate, order or choice of destination.

use std::collections::BTreeMap;

use lifeboat_protocol::{arrivals::memory_needed, vm::Vm};

use super::World;
use crate::r#virtual::{Place, SECOND, hypervisor::Guest, nanoseconds};

/// Round trips that a migration takes besides sending: reservation, setup, slow start and handover.
const OVERHEAD_ROUND_TRIPS: f64 = 20.0;
/// Seconds besides those, for the scheduler to notice that the previous migration has ended.
const OVERHEAD_SECONDS: f64 = 1.0;

/// Part of a link from which on it counts as used by other migrations.
const IN_USE: f64 = 0.02;
/// A guest converges at this multiple of its dirty rate.
const CONVERGES: f64 = 1.2;

/// A VM that could use a link.
struct Sender {
    from: usize,
    /// Its destination, or the slowest one that it might get.
    to: usize,
    /// What it reaches alone, bytes per second.
    rate: f64,
}

impl World {
    /// What a link has for migrations, bytes per second.
    pub(super) fn free_capacity(&self, link: usize) -> f64 {
        let (line, spec) = (&self.links[link], &self.scenario.links[link]);
        // Production would back off, but the daemons yield to it by design.
        let free = line.reach(line.capacity).min(line.capacity - line.production);
        let ceiling = spec.ceiling.map_or(f64::INFINITY, |rate| rate.bytes_per_sec() as f64);
        let usable = free.min(ceiling) * (1.0 - f64::from(spec.reserve_permille) / 1000.0);
        (usable - line.queue.control_rate()).max(0.0)
    }

    /// A rate that any reasonable scheduler could reach on a link now, bytes per second.
    pub(super) fn reachable_rate(&self, link: usize) -> f64 {
        let senders = self.senders(link);
        let through = |end: fn(&Sender) -> usize| {
            let mut by_host = BTreeMap::new();
            for sender in &senders {
                *by_host.entry(end(sender)).or_insert(0.0) += sender.rate;
            }
            by_host
                .into_iter()
                .map(|(host, rate)| self.free_interface(host, link).min(rate))
                .sum::<f64>()
        };
        self.free_capacity(link).min(through(|one| one.from)).min(through(|one| one.to))
    }

    /// What migrations over other links leave of a host's interface, bytes per second.
    fn free_interface(&self, host: usize, link: usize) -> f64 {
        let others = self.moves.iter().filter(|one| one.link != link);
        let others = others.filter(|one| one.from == host || one.to == host);
        (self.hosts[host].nic - others.map(|one| one.rate).sum::<f64>()).max(0.0)
    }

    /// The migrations that flow over a link, and the fastest VM that waits: concurrency is the scheduler's choice.
    fn senders(&self, link: usize) -> Vec<Sender> {
        let flowing = self.moves.iter().filter(|one| {
            let is_wanted = self.works(one.from) && self.is_emptied(one.from);
            one.link == link && one.flows() && self.path(one.from, one.to) && is_wanted
        });
        let flowing = flowing
            .map(|one| self.sender(link, one.from, one.to, self.bytes_to(&one.vm, one.to) as u64));
        let sources =
            (0..self.hosts.len()).filter(|host| self.works(*host) && self.is_emptied(*host));
        let waiting = sources.flat_map(|from| {
            let guests = self.hosts[from].hypervisor.guests.values();
            guests.filter_map(move |guest| self.waiting_sender(link, from, guest))
        });
        flowing.chain(waiting.max_by(|one, other| one.rate.total_cmp(&other.rate))).collect()
    }

    fn works(&self, host: usize) -> bool {
        self.hosts[host].awake(self.now).is_some() && !self.hosts[host].hypervisor.down
    }

    /// Whether a VM rests on a host and does not migrate.
    pub(super) fn is_waiting(&self, guest: &Guest) -> bool {
        guest.place.rests() && self.moves.iter().all(|one| one.id.vm != guest.vm.id)
    }

    fn waiting_sender(&self, link: usize, from: usize, guest: &Guest) -> Option<Sender> {
        if !self.is_waiting(guest)
            || self.awaits_restart(from, guest.vm.id)
            || self.awaits_operator(from, guest.vm.id)
            || self.follows_its_group(guest, from, link)
            || self.follows_its_replica(guest.vm.id, from, link)
        {
            return None;
        }
        // A guest that could not converge on what the others leave does better to wait for them.
        let in_use: f64 =
            self.moves.iter().filter(|one| one.link == link).map(|one| one.rate).sum();
        let capacity = self.free_capacity(link);
        if in_use > capacity * IN_USE && guest.vm.dirty_rate as f64 * CONVERGES > capacity - in_use
        {
            return None;
        }
        let spec = &self.vms[&guest.vm.id].spec;
        let is_off = guest.place == Place::ShutOff;
        let bytes = if is_off { spec.disk.0 } else { guest.vm.bytes() };
        let destinations = self.rooms_for(guest.vm.id, from);
        let behind = destinations.filter(|to| {
            self.link_of(from, *to) == Some(link) && self.fits_beside_reservations(&guest.vm, *to)
        });
        let to =
            behind.min_by(|one, other| self.hosts[*one].nic.total_cmp(&self.hosts[*other].nic))?;
        let replica = self.replicas.all.iter().find(|one| one.vm == guest.vm.id);
        let bytes = replica.map_or(bytes, |one| {
            bytes.saturating_sub(guest.vm.bytes() - self.bytes_to(&guest.vm, one.at) as u64)
        });
        Some(self.sender(link, from, to, bytes))
    }

    fn fits_beside_reservations(&self, vm: &Vm, to: usize) -> bool {
        let hypervisor = &self.hosts[to].hypervisor;
        let arrivals = self.hosts[to].daemon.iter().flat_map(|node| node.arrivals().all());
        let reserved: u64 =
            arrivals.filter(|one| one.id.vm != vm.id).map(|one| hypervisor.still_needs(one)).sum();
        reserved == 0
            || hypervisor.memory_used() + reserved + memory_needed(vm) <= hypervisor.memory
    }

    fn sender(&self, link: usize, from: usize, to: usize, bytes: u64) -> Sender {
        let line = &self.links[link];
        let limits = [self.hosts[from].nic, self.hosts[to].nic, line.most_of_one_move()];
        let rate = limits.into_iter().fold(self.free_capacity(link), f64::min).max(1.0);
        let timing = [self.timing.prepare, self.timing.setup, self.timing.switchover];
        let fixed = timing.map(nanoseconds).iter().sum::<u64>() as f64;
        let overhead = (fixed + OVERHEAD_ROUND_TRIPS * line.rtt as f64) / SECOND as f64;
        let seconds = bytes as f64 / rate + overhead + OVERHEAD_SECONDS;
        Sender { from, to, rate: bytes as f64 / seconds }
    }
}
