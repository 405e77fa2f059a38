//! What this node says of itself, and when.

use alloc::{string::String, vec::Vec};
use core::time::Duration;

use super::{KnownInventory, Node, heard::INVENTORY_PART};
use crate::{
    departures::Departure,
    effects::Effects,
    ids::{EvacuationId, LinkId, NodeId},
    message::{HostReport, Inventory, InventoryVm, LinkReport, VmState},
    planted::Bug,
    time::Instant,
    tokens::Table,
    vm::{Outcome, Vm},
    wire,
};

/// Most outcomes in one message: with the longest names they take half of it.
const OUTCOMES_PER_PART: usize = 40;
/// Most reasons told of one VM: there is one for each host that cannot take it.
const REASONS_TOLD: usize = 8;

/// One VM of this host, as the inventory lists it.
struct Listed<'a> {
    vm: &'a Vm,
    state: VmState,
    remaining: u64,
    reasons: Vec<String>,
}

impl Node {
    /// Says that this daemon stops. It may not wake again, so no spacing holds that back.
    pub(super) fn say_goodbye(&mut self, fx: &mut Effects) {
        self.leaving = true;
        self.audience.forget_spacing();
        self.replication.hurry();
        fx.urgent();
    }

    /// Whether the others are told that this daemon stops: not before it has seen its own switchovers through,
    /// since nobody grants tokens to a node that has left.
    pub(super) fn has_left(&self) -> bool {
        self.leaving && !self.departures.all().any(Departure::switches_over)
    }

    /// This host, as it reports itself.
    pub(crate) fn host_report(&self) -> HostReport {
        let covered = self.is_emptied() && !self.config.planted(Bug::ArrivesWhileEvacuated);
        let hindrance = self.hindrance().map(|(hindrance, _)| hindrance);
        let able = self.hypervisor_down.is_none() && hindrance.is_none();
        HostReport {
            memory_total: self.host.memory_total,
            memory_free: match self.config.planted(Bug::BeyondFreeMemory) {
                true => self.host.memory_total,
                false => self.host.memory_free.saturating_sub(self.arrivals.reserved()),
            },
            processors: self.host.processors,
            cpu_free_permille: self.host.cpu_free_permille,
            runtime_left_ms: self.host.runtime_left_ms,
            nic_sent: self.host.nic_sent,
            nic_received: self.host.nic_received,
            nic_speed: self.host.nic_speed,
            hypervisor_up: self.hypervisor_down.is_none(),
            takes_arrivals: !covered && !self.leaving && able,
            hindrance,
        }
    }

    pub(super) fn tables(&self) -> Vec<Table> {
        self.issuers.values().map(|issuer| issuer.table()).cloned().collect()
    }

    pub(crate) fn own_link_reports(&self, now: Instant) -> Vec<LinkReport> {
        self.samples
            .all(now)
            .map(|sample| LinkReport {
                link: sample.link,
                sent: sample.sent,
                arrived: sample.arrived,
                held_back: self.held_back(now, &sample),
                tokens: self.usable_tokens(now, sample.link),
            })
            .collect()
    }

    /// Tokens of a link that this node may use now.
    pub fn usable_tokens(&self, now: Instant, link: LinkId) -> u16 {
        self.holders.get(&link).map_or(0, |holder| holder.usable(now))
    }

    /// The parts of a new version of the inventory, or nothing if the last one still holds.
    pub(super) fn changed_inventory(&mut self, now: Instant) -> Vec<Inventory> {
        let is_current = self.inventory_version > 0
            && !self.inventory_changed(now)
            && self.outcomes_told(now) == self.outcomes_sent;
        if is_current { Vec::new() } else { self.next_inventory(now) }
    }

    fn next_inventory(&mut self, now: Instant) -> Vec<Inventory> {
        let mut vms = self.inventory(now);
        if self.config.planted(Bug::EndlessInventory) {
            vms.extend(self.inventory_sent.iter().cloned());
        }
        self.inventory_version += 1;
        let mut outcomes = self.outcomes_told(now);
        self.outcomes_sent.clone_from(&outcomes);
        let mut parts = match self.config.planted(Bug::EndlessInventory) {
            true => alloc::vec![vms.clone()],
            false => parts_of(&vms),
        };
        let more = outcomes.len().div_ceil(OUTCOMES_PER_PART).saturating_sub(parts.len());
        parts.extend((0..more).map(|_| Vec::new()));
        let count = u16::try_from(parts.len()).unwrap_or(u16::MAX);
        self.inventory_sent = vms;
        let part = |(part, vms)| {
            let rest = outcomes.split_off(outcomes.len().min(OUTCOMES_PER_PART));
            Inventory {
                incarnation: self.incarnation,
                version: self.inventory_version,
                part,
                parts: count,
                vms,
                outcomes: core::mem::replace(&mut outcomes, rest),
            }
        };
        (0..count).zip(parts).map(part).collect()
    }

    /// How the moves from here ended; and how those to here did whose source is silent, or has begun a new life since and
    /// may have lost what it knew.
    fn outcomes_told(&self, now: Instant) -> Vec<(EvacuationId, Outcome)> {
        let own = self.directory.name(self.me);
        let tells_it = |name: &str, ended_at: Instant| {
            let peer = self.observed().up_peer(now, NodeId::of(name));
            peer.is_some_and(|peer| peer.life_heard_at <= ended_at)
        };
        let told = self.outcomes.iter().filter(|((evacuation, _), one)| {
            self.evacuations.get(*evacuation).is_some_and(|known| {
                let ended_at = known.started_at + Duration::from_millis(one.end_ms);
                one.from == own || one.to == own && !tells_it(&one.from, ended_at)
            })
        });
        told.map(|((evacuation, _), one)| (*evacuation, one.clone())).collect()
    }

    /// All VMs of this host with their states.
    pub(crate) fn inventory(&self, now: Instant) -> Vec<InventoryVm> {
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

    /// Goes through all VMs of this host until told to stop. Returns whether it came to the end.
    fn each_listed<'a>(&'a self, now: Instant, mut take: impl FnMut(Listed<'a>) -> bool) -> bool {
        let targets = self.own_targets(now);
        let leaves = targets.is_some();
        for vm in self.vms.values().filter(|vm| self.arrivals.get(vm.id).is_none()) {
            let (state, remaining) = match self.departures.get(vm.id) {
                Some(departure) => (self.shown_departure(now, departure), departure.remaining()),
                None if self.is_left_over(vm) => (VmState::Resting, 0),
                None if leaves
                    && self.setbacks.get(&vm.id).is_some_and(|one| one.not_before > now) =>
                {
                    (VmState::Failed, vm.bytes())
                }
                None if leaves => (VmState::Queued, vm.bytes()),
                None => (VmState::Resting, 0),
            };
            let mut reasons = self.reasons_given(now, targets.as_deref(), vm);
            if targets.is_none() {
                reasons.extend(self.why_not_alone(vm.id));
            }
            if let Some(departure) = self.departures.get(vm.id) {
                reasons.extend(self.doubts_of_departure(now, departure));
            }
            if !take(Listed { vm, state, remaining, reasons }) {
                return false;
            }
        }
        for departure in self.departures.all().filter(|one| !self.vms.contains_key(&one.id.vm)) {
            let (vm, state) = (&departure.vm, self.shown_departure(now, departure));
            let remaining = departure.remaining();
            let reasons = self.doubts_of_departure(now, departure);
            if !take(Listed { vm, state, remaining, reasons }) {
                return false;
            }
        }
        for arrival in self.arrivals.all().filter(|one| self.lists_arrival(now, one)) {
            let (vm, state) = (&arrival.vm, self.shown_arrival(now, arrival));
            let reasons = self.doubts_of_arrival(now, arrival);
            if !take(Listed { vm, state, remaining: 0, reasons }) {
                return false;
            }
        }
        for (vm, reason) in self.stranded_listed(now) {
            let (state, reasons) = (VmState::Unknown, alloc::vec![reason]);
            if !take(Listed { vm, state, remaining: 0, reasons }) {
                return false;
            }
        }
        let new = self.arrivals.settled.iter().filter(|settled| settled.is_new());
        for settled in new.filter(|settled| !self.vms.contains_key(&settled.id.vm)) {
            let (vm, state) = (&settled.vm, VmState::Resting);
            if !take(Listed { vm, state, remaining: 0, reasons: Vec::new() }) {
                return false;
            }
        }
        true
    }

    /// Whether anything but progress has changed since the inventory was last told.
    fn inventory_changed(&self, now: Instant) -> bool {
        let mut told = self.inventory_sent.iter();
        let same = self.each_listed(now, |one| {
            told.next().is_some_and(|told| {
                (one.vm, one.state, &one.reasons) == (&told.vm, told.state, &told.reasons)
            })
        });
        !same || told.next().is_some()
    }

    /// The inventory of a node, as this one last heard it.
    pub(crate) fn inventory_of(&self, now: Instant, node: NodeId) -> Vec<InventoryVm> {
        if node == self.me {
            self.inventory(now)
        } else {
            let known = self.inventories.get(&node);
            let mut all: Vec<InventoryVm> =
                known.into_iter().flat_map(KnownInventory::vms).cloned().collect();
            // Heartbeats are newer than inventories.
            let heads = self.observed().peer(node).map(|peer| &peer.heartbeat.queue.head);
            for head in heads.into_iter().flatten() {
                if let Some(one) = all.iter_mut().find(|one| one.vm.id == head.vm) {
                    one.remaining = head.bytes;
                }
            }
            all
        }
    }
}

/// The inventory in parts that each fit a message, at least one.
fn parts_of(vms: &[InventoryVm]) -> Vec<Vec<InventoryVm>> {
    let mut parts: Vec<Vec<InventoryVm>> = alloc::vec![Vec::new()];
    let mut bytes = 0;
    for vm in vms {
        let mut vm = vm.clone();
        if vm.reasons.len() > REASONS_TOLD {
            let more = vm.reasons.len() - REASONS_TOLD;
            vm.reasons.truncate(REASONS_TOLD);
            vm.reasons.push(alloc::format!("and {more} more"));
        }
        let length = wire::encode(&vm).len();
        bytes += length;
        match parts.last_mut() {
            Some(part) if part.len() < INVENTORY_PART && bytes <= wire::LIMIT / 2 => part.push(vm),
            _ => {
                bytes = length;
                parts.push(alloc::vec![vm]);
            }
        }
    }
    parts
}
