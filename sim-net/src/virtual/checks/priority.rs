//! VMs leave in the order of their priorities, whatever order the daemons report: a VM that could leave is not overtaken
//! for long by VMs of lower priority.
//!
//! Deadlines reorder VMs by design, so a scenario that has any is not judged. A group goes with its highest priority.

use std::collections::BTreeMap;

use lifeboat_protocol::VmId;

use super::{Check, World};
use crate::r#virtual::{SECOND, hypervisor::Guest};

/// Longer than the longest pause before a retry, and than tokens take to come back.
const LONGEST: u64 = 15 * SECOND;
/// Migrations that may start meanwhile: one that was about to, and one that nobody could know of yet.
const PASSED: u32 = 2;

/// VMs that wait and could leave.
#[derive(Debug, Default)]
pub(super) struct Memory {
    waiting: BTreeMap<VmId, Waiting>,
}

#[derive(Debug)]
struct Waiting {
    site: usize,
    priority: u8,
    since: u64,
    overtaken: u32,
}

impl World {
    /// A migration starts. A guest that is down for its restart goes first.
    pub(crate) fn note_start(&mut self, from: usize, vm: VmId) {
        if self.restarts.has_stopped(&self.hosts[from].hypervisor.guests[&vm]) {
            return;
        }
        let (site, spec) = (self.hosts[from].site, &self.vms[&vm].spec);
        let all = self.scenario.vms.iter();
        let group = all.filter(|other| other.group.is_some() && other.group == spec.group);
        let priority = group.map(|other| other.priority).fold(spec.priority, u8::max);
        for one in self.checks.priority.waiting.values_mut() {
            one.overtaken += u32::from(one.site == site && one.priority > priority);
        }
    }

    pub(super) fn check_priorities(&mut self) {
        let mut before = std::mem::take(&mut self.checks.priority.waiting);
        if self.rival.is_some()
            || !self.calm_or_faultless()
            || !self.undisturbed_for(LONGEST)
            || self.has_deadlines()
        {
            return;
        }
        for (index, host) in self.hosts.iter().enumerate() {
            let guests = host.hypervisor.guests.values().filter(|_| self.is_emptied(index));
            let due: Vec<_> = guests.filter(|guest| self.could_start(guest, index)).collect();
            for guest in due {
                let (site, priority) = (host.site, self.vms[&guest.vm.id].spec.priority);
                let new = Waiting { site, priority, since: self.now, overtaken: 0 };
                let one = before.remove(&guest.vm.id).unwrap_or(new);
                if self.now > one.since + LONGEST && one.overtaken > PASSED {
                    let (name, count) = (&guest.vm.name, one.overtaken);
                    let what =
                        format!("{name} waits, and {count} VMs of lower priority have started");
                    self.checks.object(Check::Starves, self.now, what);
                }
                self.checks.priority.waiting.insert(guest.vm.id, one);
            }
        }
    }

    fn has_deadlines(&self) -> bool {
        self.scenario.evacuations.iter().any(|one| one.deadline.is_some())
            || !self.batteries.is_empty()
            || self.scenario.hosts.iter().any(|host| host.power.is_some() && host.power_known)
    }

    /// Whether a VM waits although neither interface is taken by another migration. A busy guest does not count: by
    /// design it waits until enough of the link is free, and others use the rest meanwhile.
    fn could_start(&self, guest: &Guest, from: usize) -> bool {
        if !self.is_waiting(guest)
            || self.awaits_restart(from, guest.vm.id)
            || self.hosts[from].awake(self.now).is_none()
        {
            return false;
        }
        self.rooms_for(guest.vm.id, from).any(|to| {
            let Some(link) = self.link_of(from, to) else { return false };
            if self.follows_its_replica(guest.vm.id, from, link) {
                return false;
            }
            let capacity = self.free_capacity(link);
            let is_taken = |end: usize| {
                self.hosts[end].nic < capacity
                    && self.moves.iter().any(|one| one.from == end || one.to == end)
            };
            let rate = capacity.min(self.hosts[from].nic).min(self.hosts[to].nic);
            (guest.vm.dirty_rate as f64) < rate / 4.0 && !is_taken(from) && !is_taken(to)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{super::testing::two_hosts, *};

    #[test]
    fn daemons_that_ignore_a_priority_fail() {
        let vm = |number| format!(r#"{{ name = "vm{number}", host = "a1", memory = "256MiB" }},"#);
        let vms: String = (0..12).map(vm).collect();
        let mut world =
            two_hosts(&format!(r#"vm = [{vms} {{ name = "db", host = "a1", memory = "1GiB" }}]"#));
        // The daemons go by the hypervisor's priorities, and the check by the scenario's.
        world.vms.values_mut().last().unwrap().spec.priority = 90;
        world.fails(Check::Starves, "db waits", 60, |_| ());
    }
}
