//! A **model** of guests that shut down and boot. A boot takes no time.

use std::collections::BTreeMap;

use lifeboat_protocol::{
    VmId,
    restart::{Consent, PowerOrder},
    vm::RunState,
};

use super::{Place, World, hypervisor::Guest, nanoseconds, scenario::Restart};

#[derive(Debug, Default)]
pub(crate) struct Restarts {
    all: BTreeMap<VmId, Restart>,
    /// The VMs that each boots after.
    after: BTreeMap<VmId, Vec<VmId>>,
    /// When each guest that is shutting down will be off.
    off_at: BTreeMap<VmId, u64>,
    /// What each host had of a VM when it last undefined it.
    undefined: BTreeMap<(usize, VmId), Guest>,
}

impl Restarts {
    pub(crate) fn consent(&self, vm: VmId) -> Option<Consent> {
        self.all.get(&vm).map(|it| it.when)
    }

    /// The VM with each that it boots after.
    pub(crate) fn needs(&self, vm: VmId) -> impl Iterator<Item = (VmId, VmId)> {
        self.after.get(&vm).into_iter().flatten().map(move |needed| (vm, *needed))
    }

    /// Whether a copy is shut off although its VM is meant to run.
    pub(crate) fn has_stopped(&self, guest: &Guest) -> bool {
        guest.place == Place::ShutOff
            && guest.vm.state == RunState::Running
            && self.all.contains_key(&guest.vm.id)
    }

    pub(super) fn note_undefined(&mut self, host: usize, guest: &Guest) {
        self.undefined.insert((host, guest.vm.id), guest.clone());
    }

    /// Whether the next boot of a VM at its destination fails.
    pub(super) fn refuses_boot(&mut self, vm: VmId) -> bool {
        let left = self.all.get_mut(&vm).map(|it| &mut it.failed_boots);
        left.filter(|it| **it > 0).map(|it| *it -= 1).is_some()
    }

    pub(crate) fn is_any_stopping_within(&self, now: u64, time: u64) -> bool {
        self.off_at.values().any(|at| *at <= now + time)
    }
}

impl World {
    pub(crate) fn allow_restart(&mut self, spec: &Restart) {
        let id = |name: &String| {
            let tracked = self.vms.values().find(|one| one.spec.name == *name);
            tracked.expect("the scenario was checked").id
        };
        self.restarts.after.insert(id(&spec.vm), spec.after.iter().map(id).collect());
        self.restarts.all.insert(id(&spec.vm), spec.clone());
    }

    pub(super) fn obey(&mut self, host: usize, vm: VmId, order: PowerOrder) {
        self.tell_tracer(host, || format!("orders {order:?} for {vm}"));
        let spec = self.restarts.all.get(&vm).filter(|it| it.when != Consent::Never);
        // A VM that was shut off all along is defined again too, if its migration is taken back.
        assert!(
            spec.is_some() || order == PowerOrder::Define,
            "no guest is restarted without consent"
        );
        let takes = spec.map_or(0, |it| nanoseconds(it.shutdown));
        let hypervisor = &self.hosts[host].hypervisor;
        match (order, hypervisor.place(vm)) {
            _ if !hypervisor.is_working(self.now) => {}
            (PowerOrder::ShutDown, Some(Place::Running)) => {
                self.restarts.off_at.entry(vm).or_insert(self.now.saturating_add(takes));
            }
            (PowerOrder::PowerOff, Some(Place::Running | Place::Paused)) => {
                self.mark("a guest was powered off for a restart");
                self.stop_guest(host, vm);
            }
            (PowerOrder::Start, Some(Place::ShutOff)) if !self.is_outgoing(host, vm) => {
                self.mark("a guest booted at its source again");
                self.boot_guest(host, vm);
            }
            (PowerOrder::Define, None) => {
                if let Some(guest) = self.restarts.undefined.remove(&(host, vm)) {
                    self.mark("a restarted VM went back to its source");
                    // After a confirmed loss of its destination, these disks are the newest that are left.
                    let is_taken_over = self.has_gates
                        && self.operator.declares_dead()
                        && self.died_with_host.contains(&vm);
                    let stamp = if is_taken_over { self.vms[&vm].stamp } else { guest.stamp };
                    self.put(host, Guest { place: Place::ShutOff, stamp, ..guest });
                }
            }
            _ => {}
        }
    }

    /// A guest goes on shutting down wherever it runs by then.
    pub(super) fn finish_shutdowns(&mut self) {
        let due = self.restarts.off_at.iter().filter(|(_, at)| **at <= self.now);
        for vm in Vec::from_iter(due.map(|(vm, _)| *vm)) {
            match self.places(vm).into_iter().find(|(_, place)| *place == Place::Running) {
                Some((host, _)) => self.stop_guest(host, vm),
                None => _ = self.restarts.off_at.remove(&vm),
            }
        }
    }

    fn stop_guest(&mut self, host: usize, vm: VmId) {
        self.restarts.off_at.remove(&vm);
        if let Some(index) = self.moves.iter().position(|one| one.id.vm == vm) {
            self.give_up(index, "the guest has shut down");
        }
        self.paused.insert(vm, self.now);
        self.turn(host, vm, Place::ShutOff);
    }

    pub(super) fn boot_guest(&mut self, host: usize, vm: VmId) {
        let stopped_at = self.paused.remove(&vm);
        self.stood_still(vm, stopped_at);
        self.turn(host, vm, Place::Running);
    }

    /// Whether a VM needs no link now, because it is to restart later or is being shut down or booted.
    pub(crate) fn awaits_restart(&self, host: usize, vm: VmId) -> bool {
        let host = &self.hosts[host];
        !self.restarts.all.is_empty()
            && host.daemon.as_ref().is_some_and(|node| match node.departures().get(vm) {
                Some(one) if one.is_restart() => one.stage().is_none(),
                _ => node.is_withheld(host.local(self.now), vm),
            })
    }
}
