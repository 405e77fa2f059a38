//! A **model** of an operator who follows the advice of daemons with permits, when a handover cannot end by itself.

use lifeboat_protocol::{
    Input, Instant, MoveId, Node, VmId,
    ownership::{Duty, Fence, Progress, RecoveryOrder, Refusal},
    vm::RunState,
};

use super::{Place, SECOND, World};
use crate::advice::Advice;

/// How long the operator tries `--declare-dead` alone.
const DECLARES_FOR: u64 = 5 * SECOND;

enum Takeover {
    Unfence { is_not_held: bool },
    Recover(RecoveryOrder),
}

impl Takeover {
    fn begin(&self, node: &mut Node, now: Instant, vm: VmId, insists: bool) -> Result<(), Refusal> {
        match self {
            Self::Unfence { is_not_held } if *is_not_held || insists => {
                node.unfence_not_held(now, vm)
            }
            Self::Unfence { .. } => node.unfence(now, vm),
            Self::Recover(order) => {
                let mut order = order.clone();
                order.is_not_held = insists;
                node.recover(now, order)
            }
        }
    }
}

impl World {
    pub(super) fn take_over_waiting_vms(&mut self) {
        for console in 0..self.hosts.len() {
            let Some(node) = self.hosts[console].awake(self.now) else { continue };
            for (id, takeover) in self.advised_takeovers(console, node) {
                let now = self.hosts[console].local(self.now);
                let Some(node) = self.hosts[console].daemon.as_mut() else { break };
                let was_refused =
                    matches!(node.recovery_progress(id.vm), Progress::Refused(Refusal::NotHeld(_)));
                let begun = match takeover.begin(node, now, id.vm, was_refused) {
                    Err(Refusal::NotHeld(_)) => takeover.begin(node, now, id.vm, true),
                    begun => begun,
                };
                match begun {
                    Ok(()) => self.mark("an operator began a takeover"),
                    Err(why) => {
                        self.tell_tracer(console, || format!("refuses to take {}: {why}", id.vm))
                    }
                }
                self.input(console, Input::Wake);
            }
        }
    }

    /// Releases the VMs that are held for hosts without power, where `status` advises that.
    pub(super) fn unfence_held_vms(&mut self) {
        if self.hosts.iter().all(|it| it.powered)
            || self.hosts.iter().any(|it| it.powered && it.daemon.is_none())
        {
            return;
        }
        for host in
            (0..self.hosts.len()).filter(|it| self.hosts[*it].journal.was_lost).collect::<Vec<_>>()
        {
            let now = self.hosts[host].local(self.now);
            let fences =
                self.hosts[host].awake(self.now).and_then(|it| it.fences(now)).unwrap_or_default();
            for (vm, _) in fences.into_iter().filter(|(_, it)| matches!(it, Fence::Held(_))) {
                let is_only_copy = self.places(vm).len() == 1 && self.home(vm) == Some(host);
                if is_only_copy
                    && self.is_advised(host, vm, Advice::Unfence)
                    && let Some(node) = self.hosts[host].daemon.as_mut()
                    && node.unfence_not_held(now, vm).is_ok()
                {
                    self.mark("an operator began a takeover");
                    self.input(host, Input::Wake);
                }
            }
        }
    }

    /// After the loss of a journal, resumes or destroys paused copies and boots VMs, as `status` advises.
    pub(super) fn end_withdrawn_handovers(&mut self) {
        if !self.hosts.iter().any(|it| it.journal.was_lost) {
            return;
        }
        self.retire_leftovers();
        // A guest that has died with its host needs a recovery instead.
        let vms = self.vms.keys().copied().filter(|vm| !self.died_with_host.contains(vm));
        for vm in Vec::from_iter(vms) {
            let places = self.places(vm);
            let Some(&(source, _)) = places.iter().find(|it| it.1 == Place::MovedAway) else {
                continue;
            };
            let (one, now) = (&self.hosts[source], self.now);
            let may_start = one.awake(now).is_some_and(|it| it.may_start(one.local(now), vm));
            let may_start = may_start && self.is_advised(source, vm, Advice::Start);
            match places.iter().find(|(host, _)| *host != source) {
                Some(&(host, Place::Arrived))
                    if self.is_advised(source, vm, Advice::Resume)
                        || self.is_left_paused(host, vm) =>
                {
                    self.mark("an operator resumed a paused copy");
                    self.boot_guest(host, vm);
                }
                Some(&(host, Place::Arrived))
                    if may_start && self.is_advised(host, vm, Advice::Destroy) =>
                {
                    self.mark("an operator destroyed a paused copy");
                    self.remove(host, vm);
                    self.boot_guest(source, vm);
                }
                // The source advises `unfence`, which the paused copy would refuse. The guest's memory is lost.
                Some(&(host, Place::Arrived))
                    if self.is_untaken(source, vm)
                        && self.is_advised(host, vm, Advice::Destroy) =>
                {
                    self.mark("an operator destroyed a paused copy");
                    self.died_with_host.insert(vm);
                    self.remove(host, vm);
                }
                None if may_start => {
                    self.mark("an operator booted a VM that was taken back");
                    self.boot_guest(source, vm);
                }
                _ => {}
            }
        }
    }

    /// Whether a source reports that its destination does not take the VM.
    fn is_untaken(&self, source: usize, vm: VmId) -> bool {
        let one = &self.hosts[source];
        one.awake(self.now).is_some_and(|node| {
            node.departures().get(vm).is_some()
                && node.stuck_view(one.local(self.now)).iter().any(|(it, _)| *it == vm)
        })
    }

    /// Does what a daemon does with the definition that an abandoned migration has left.
    fn retire_leftovers(&mut self) {
        for host in 0..self.hosts.len() {
            let now = self.hosts[host].local(self.now);
            let duties = self.hosts[host].awake(self.now).map(|it| it.duties(now));
            for (vm, duty) in duties.unwrap_or_default() {
                let place = self.hosts[host].hypervisor.place(vm);
                if duty == Duty::Retire && place == Some(Place::MovedAway) {
                    self.remove(host, vm);
                    self.hosts[host].daemon.iter_mut().for_each(|it| it.retired(now, vm));
                    self.input(host, Input::Wake);
                }
            }
        }
    }

    /// Whether `status` advises to resume a guest, and no administrator has paused it.
    fn is_left_paused(&self, host: usize, vm: VmId) -> bool {
        self.hosts[host].hypervisor.guests[&vm].vm.state != RunState::Paused
            && self.is_advised(host, vm, Advice::Resume)
    }

    /// Boots the VMs that a takeover has left shut off, where an alarm has advised that.
    pub(super) fn boot_advised_vms(&mut self) {
        for (host, vm) in self.operator.advised_boots.clone() {
            let Some(node) = self.hosts[host].awake(self.now) else { continue };
            if !node.may_start(self.hosts[host].local(self.now), vm) {
                continue;
            }
            self.operator.advised_boots.remove(&(host, vm));
            let guest = self.hosts[host].hypervisor.guests.get_mut(&vm);
            let Some(guest) = guest.filter(|it| it.place == Place::ShutOff) else { continue };
            // After a confirmed loss of its source, these disks are the newest that are left.
            if self.died_with_host.contains(&vm) {
                guest.stamp = self.vms[&vm].stamp;
            }
            self.mark("an operator booted a VM that was taken over");
            self.boot_guest(host, vm);
        }
    }

    fn advised_takeovers(&self, console: usize, node: &Node) -> Vec<(MoveId, Takeover)> {
        let is_declared = |host| {
            let from = self.operator.declares_from(self.index(host));
            from.is_some_and(|from| self.now >= from + DECLARES_FOR)
        };
        let departures = node.departures().all().filter(|one| is_declared(one.to));
        let departures = departures.map(|one| (one.id, Takeover::Unfence { is_not_held: true }));
        let arrivals = node.arrivals().all().filter_map(|one| {
            let (vm, source) = (one.id.vm, &self.hosts[self.index(one.id.source)]);
            let is_forgotten = source.journal.was_lost
                && source.awake(self.now).is_some_and(|it| it.departures().get(vm).is_none());
            if one.committed && (is_forgotten || is_declared(source.id)) {
                return Some((one.id, Takeover::Unfence { is_not_held: false }));
            }
            let is_whole = self.hosts[console].hypervisor.place(vm) == Some(Place::Arrived);
            (is_whole && is_declared(source.id)).then(|| {
                let mut order = RecoveryOrder::new(vm, &one.vm.name, &source.name);
                order.without.extend(self.hosts.iter().filter(|it| !it.powered).map(|it| it.id));
                (one.id, Takeover::Recover(order))
            })
        });
        departures.chain(arrivals).collect()
    }
}
