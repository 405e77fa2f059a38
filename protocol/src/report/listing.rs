//! Lists the VMs of a host with their states.

use alloc::{string::String, vec::Vec};
use core::time::Duration;

use super::Report;
use crate::{
    ids::NodeId,
    inventory::known::KnownInventory,
    message::{InventoryVm, VmState, frame::Fact},
    restart::{Consent, Power},
    time::Instant,
    vm::{RunState, Vm},
};

/// The first wire version with [`Fact::Needs`].
const NEEDS_SINCE: u8 = 15;

/// One VM of this host, as the inventory lists it.
struct Listed<'a> {
    vm: &'a Vm,
    state: VmState,
    remaining: u64,
    reasons: Vec<String>,
}

impl Report<'_> {
    pub(crate) fn own_inventory(&self, now: Instant) -> Vec<InventoryVm> {
        let mut all = Vec::new();
        self.each_listed(now, |one| {
            all.push(InventoryVm {
                vm: one.vm.clone(),
                state: one.state,
                remaining: one.remaining,
                reasons: one.reasons,
            });
            true
        });
        all
    }

    /// Visits the VMs of this host until `take` returns `false`. Returns whether it visited all.
    fn each_listed<'a>(&'a self, now: Instant, mut take: impl FnMut(Listed<'a>) -> bool) -> bool {
        let targets = self.migration.own_targets(now);
        for vm in
            self.host.vms().values().filter(|vm| self.migration.arrivals().get(vm.id).is_none())
        {
            let leaves = targets.is_some() && self.requests.moves(vm);
            let (state, remaining) = match self.migration.departures().get(vm.id) {
                Some(departure) => {
                    (self.migration.outgoing_state(now, departure), departure.remaining())
                }
                None if self.migration.is_stale_definition(vm) => (VmState::Resting, 0),
                None if leaves
                    && self
                        .migration
                        .retries()
                        .get(&vm.id)
                        .is_some_and(|one| one.not_before > now) =>
                {
                    (VmState::Failed, vm.bytes())
                }
                None if leaves => (VmState::Queued, vm.bytes()),
                None => (VmState::Resting, 0),
            };
            let mut reasons = self.scheduler.reasons_if_blocked(now, targets.as_deref(), vm);
            if !leaves {
                reasons.extend(self.migration.duplicate_reason(now, vm.id));
            }
            if let Some(departure) = self.migration.departures().get(vm.id) {
                if departure.is_gone() && vm.state == RunState::ShutOff {
                    // Every handover leaves a fenced definition for a moment, which is no problem.
                    reasons.clear();
                }
                reasons.extend(self.migration.outgoing_problems(now, departure));
            }
            if !take(Listed { vm, state, remaining, reasons }) {
                return false;
            }
        }
        for departure in self
            .migration
            .departures()
            .all()
            .filter(|one| !self.host.vms().contains_key(&one.id.vm))
        {
            let (vm, state) = (&departure.vm, self.migration.outgoing_state(now, departure));
            let remaining = departure.remaining();
            let reasons = self.migration.outgoing_problems(now, departure);
            if !take(Listed { vm, state, remaining, reasons }) {
                return false;
            }
        }
        for arrival in
            self.migration.arrivals().all().filter(|one| self.migration.lists_arrival(now, one))
        {
            let (vm, state) = (&arrival.vm, self.migration.incoming_state(now, arrival));
            let reasons = self.migration.incoming_problems(now, arrival);
            if !take(Listed { vm, state, remaining: 0, reasons }) {
                return false;
            }
        }
        for (vm, reason) in self.migration.listed_in_doubt(now) {
            let (state, reasons) = (VmState::Unknown, alloc::vec![reason]);
            if !take(Listed { vm, state, remaining: 0, reasons }) {
                return false;
            }
        }
        let new = self.migration.arrivals().settled.iter().filter(|settled| settled.is_new());
        for settled in new.filter(|settled| !self.host.vms().contains_key(&settled.id.vm)) {
            let (vm, state) = (&settled.vm, VmState::Resting);
            if !take(Listed { vm, state, remaining: 0, reasons: Vec::new() }) {
                return false;
            }
        }
        true
    }

    /// Whether anything but progress has changed since `sent`.
    pub(crate) fn differs_from(&self, now: Instant, sent: &[InventoryVm]) -> bool {
        let mut told = sent.iter();
        let same = self.each_listed(now, |one| {
            told.next().is_some_and(|told| {
                (one.vm, one.state, &one.reasons) == (&told.vm, told.state, &told.reasons)
            })
        });
        !same || told.next().is_some()
    }

    /// The newest inventory of any host.
    pub(super) fn inventory_of(&self, now: Instant, node: NodeId) -> Vec<InventoryVm> {
        if node == self.local.me {
            self.own_inventory(now)
        } else {
            let known = self.inventory.hosts().get(&node);
            let mut all: Vec<InventoryVm> =
                known.into_iter().flat_map(KnownInventory::vms).cloned().collect();
            // Heartbeats are newer than inventories.
            let heads = self.cluster.observed().peer(node).map(|peer| &peer.heartbeat.queue.head);
            for head in heads.into_iter().flatten() {
                if let Some(one) = all.iter_mut().find(|one| one.vm.id == head.vm) {
                    one.remaining = head.bytes;
                }
            }
            all
        }
    }

    /// The outcomes of migrations from this host, and of those to it whose source is unreachable or has restarted.
    /// Also their savings, and the guests' touched memory.
    pub(crate) fn facts_to_publish(&self, now: Instant) -> Vec<Fact> {
        let own = self.local.directory.name(self.local.me);
        let tells_it = |name: &str, ended_at: Instant| {
            let peer = self.cluster.observed().up_peer(now, NodeId::of(name));
            peer.is_some_and(|peer| peer.life_heard_at <= ended_at)
        };
        let told = self.requests.outcomes().iter().filter(|((evacuation, _), one)| {
            self.requests.evacuations().get(*evacuation).is_some_and(|known| {
                let ended_at = known.started_at + Duration::from_millis(one.end_ms);
                one.from == own || one.to == own && !tells_it(&one.from, ended_at)
            })
        });
        let mut all = Vec::new();
        for (&(evacuation, vm), one) in told {
            // An outcome must not overtake its figures.
            let measured = self.requests.measured(evacuation, vm);
            all.extend(measured.map(|it| Fact::Measured(evacuation, vm, it)));
            all.extend(
                self.requests
                    .restarted(evacuation, vm)
                    .map(|it| Fact::Restarted(evacuation, vm, it)),
            );
            all.push(Fact::Outcome(evacuation, one.clone()));
        }
        all.extend(self.host.vms().values().filter_map(|vm| {
            let touched = self.host.touched(vm.id).filter(|touched| *touched < vm.memory)?;
            Some(Fact::Touched(vm.id, touched))
        }));
        if !self.cluster.has_older_host() {
            all.extend(self.restart_facts());
        }
        let mut others = self.local.directory.nodes().filter(|(host, _)| *host != self.local.me);
        if !self.host.needs().is_empty()
            && others.all(|(host, _)| self.cluster.wire_version(host) >= Some(NEEDS_SINCE))
        {
            all.extend(self.host.needs().iter().map(|(vm, needed)| Fact::Needs(*vm, *needed)));
        }
        all
    }

    fn restart_facts(&self) -> impl Iterator<Item = Fact> {
        let running = self.host.vms().values().filter(|vm| vm.state.resumes());
        let consents = running.filter_map(|vm| {
            let ruled_out = self.migration.cannot_restart(vm).then_some(Consent::Never);
            Some(Fact::Consent(vm.id, ruled_out.or(self.host.consent(vm.id))?))
        });
        let restarting =
            self.migration.departures().all().filter(|one| one.restart_step().is_some());
        let power = Some(self.host.power()).filter(|it| *it != Power::default());
        consents
            .chain(restarting.map(|one| Fact::Restarting(one.id.vm)))
            .chain(power.map(Fact::Power))
    }
}
