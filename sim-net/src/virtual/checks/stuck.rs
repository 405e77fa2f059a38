//! No VM is stuck silently: `status` names a command for one that Lifeboat keeps off, paused or from migrating.

use std::collections::BTreeMap;

use lifeboat_protocol::{VmId, vm::RunState};

use super::{Check, World};
use crate::{
    advice::{self, Advice, NAMED_WITHIN},
    r#virtual::Place,
};

#[derive(Debug, Default)]
pub(super) struct Memory {
    /// Since when each VM has been hindered without any advice.
    hindered: BTreeMap<VmId, u64>,
    /// When `status` last advised to remove a host for each VM's sake. It does not say so during an attempt.
    removals: BTreeMap<VmId, u64>,
}

impl World {
    /// Whether `status` on a host names this command for a VM.
    pub(crate) fn is_advised(&self, host: usize, vm: VmId, command: Advice) -> bool {
        let one = &self.hosts[host];
        // The hypervisor does not list a guest that has migrated away.
        let is_here = one.hypervisor.guests.get(&vm).is_some_and(|it| it.place != Place::MovedAway);
        let named = |node| advice::named(node, one.local(self.now), vm, is_here);
        one.awake(self.now).is_some_and(|node| named(node).contains(&command))
    }

    /// Whether a VM cannot migrate until an operator confirms what a dead host cannot, and `status` says so.
    pub(super) fn awaits_operator(&self, host: usize, vm: VmId) -> bool {
        self.hosts[host].journal.was_lost
            && self.hosts.iter().any(|it| !it.powered)
            && self.is_emptied(host)
            && [Advice::Unfence, Advice::Remove].into_iter().any(|it| self.is_advised(host, vm, it))
    }

    /// The model's operator unfences VMs, but removes no host.
    pub(super) fn awaits_removal(&self, vm: VmId) -> bool {
        let at = self.checks.stuck.removals.get(&vm);
        at.is_some_and(|at| self.now - at < NAMED_WITHIN.as_nanos() as u64)
    }

    fn note_removals(&mut self) {
        for (host, one) in self.hosts.iter().enumerate().filter(|(_, it)| it.journal.was_lost) {
            for &vm in one.hypervisor.guests.keys() {
                if self.awaits_operator(host, vm) && self.is_advised(host, vm, Advice::Remove) {
                    self.checks.stuck.removals.insert(vm, self.now);
                }
            }
        }
    }

    fn is_hindered(&self, host: usize, vm: VmId, place: Place) -> bool {
        let one = &self.hosts[host];
        one.awake(self.now).is_some_and(|node| match place {
            _ if one.hypervisor.down || !node.has_permits() => false,
            Place::Arrived => one.hypervisor.guests[&vm].vm.state != RunState::Paused,
            Place::Incoming | Place::Switching | Place::MovedAway => false,
            // It waits for an operator, and not for its turn.
            _ => self.is_emptied(host) && self.home(vm) == Some(host) && !node.has_current_copy(vm),
        })
    }

    pub(super) fn check_not_stuck(&mut self) {
        let before = std::mem::take(&mut self.checks.stuck.hindered);
        if !self.has_gates || !self.undisturbed_for(0) {
            return;
        }
        self.note_removals();
        let hosts = self.hosts.iter().enumerate();
        let guests =
            hosts.flat_map(|(host, it)| it.hypervisor.guests.iter().map(move |it| (host, it)));
        let hindered =
            guests.filter(|(host, (vm, guest))| self.is_hindered(*host, **vm, guest.place));
        for (host, vm) in Vec::from_iter(hindered.map(|(host, (vm, _))| (host, *vm))) {
            let since = *before.get(&vm).unwrap_or(&self.now);
            self.checks.stuck.hindered.insert(vm, since);
            let is_named = |host| Advice::ALL.into_iter().any(|it| self.is_advised(host, vm, it));
            if self.now - since < NAMED_WITHIN.as_nanos() as u64 {
                continue;
            }
            if (0..self.hosts.len()).any(is_named) {
                self.checks.stuck.hindered.remove(&vm);
            } else {
                let one = &self.hosts[host];
                let shown =
                    one.daemon.as_ref().map(|it| advice::shown(it, one.local(self.now), vm, true));
                let what = format!(
                    "{} is stuck silently on {}: {shown:?}",
                    self.vms[&vm].spec.name, one.name
                );
                self.checks.object(Check::Leaves, self.now, what);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{super::testing::two_hosts, *};

    #[test]
    fn a_vm_that_is_paused_without_advice_is_found() {
        let mut world = two_hosts(
            r#"permits = true
            vm = [{ name = "web", host = "b1", memory = "1GiB" }]"#,
        );
        world.run_to(|it| it.now > 2 * crate::r#virtual::SECOND);
        let vm = *world.vms.keys().next().unwrap();
        world.turn(1, vm, Place::Arrived);
        world.fails(Check::Leaves, "web is stuck silently on b1", 70, |_| {});
    }
}
