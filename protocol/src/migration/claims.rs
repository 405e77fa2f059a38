//! Blocks a handover while a third host reports the VM as running. That host *claims* the VM.
//!
//! Invariants:
//! - only an inventory written after the migration began makes a claim;
//! - a claim survives its host's silence and a restart of the source. It ends when that host has reported no such VM for
//!   a while, or is declared dead.

use alloc::{string::String, vec::Vec};
use core::{ops::Deref, time::Duration};

use super::{Migrations, State};
use crate::{
    effects::Effects,
    ids::{EvacuationId, NodeId, VmId},
    inventory::{
        duplicates::runs_too,
        known::{KnownInventory, is_certain},
    },
    sorted::{Map, Set},
    texts::{Blocker, list},
    time::Instant,
    vm::{RunState, Vm},
};

/// How long a host must report that it no longer has a VM. If the VM migrated on, its next host has reported it by
/// then.
const GONE_FOR: Duration = Duration::from_secs(6);

/// Hosts that claim a VM, each with the time since which it reports not having it.
pub(crate) type Claims = Map<NodeId, Option<Instant>>;

impl<S: Deref<Target = State>> Migrations<'_, S> {
    /// See [`crate::Node::held_by`].
    pub(crate) fn held_by(&self, node: NodeId) -> Vec<String> {
        let twice = self
            .inventory
            .duplicates()
            .iter()
            .filter(|(_, duplicate)| duplicate.hosts.contains(&node));
        let claimed = self.state.claims.iter().filter(|(_, claims)| claims.contains_key(&node));
        let held: Set<&VmId> = twice.map(|(vm, _)| vm).chain(claimed.map(|(vm, _)| vm)).collect();
        held.into_iter().filter_map(|vm| Some(self.host.vms().get(vm)?.name.clone())).collect()
    }

    /// A host other than `end` that claims a VM.
    pub(super) fn claimant(&self, vm: VmId, end: NodeId) -> Option<NodeId> {
        self.state.claims.get(&vm)?.keys().copied().find(|node| *node != end)
    }

    /// Whether a committed VM has since left its destination. Then it had arrived, and its claimant runs the only
    /// instance.
    pub(super) fn has_moved_on(&self, now: Instant, vm: VmId) -> bool {
        let Some(departure) = self.state.departures.get(vm).filter(|one| one.is_gone()) else {
            return false;
        };
        if self.permits.is_enabled() {
            return self.permits.has_moved_on(departure.id, departure.to);
        }
        // The times alone can mislead: a restarted host underestimates the ages of its evacuations.
        if !self.released.may_have_arrived(vm, departure.to) {
            return false;
        }
        let to = self.local.directory.name(departure.to);
        let ago = |evacuation: EvacuationId, ms: u64| {
            let age = self.requests.evacuations().get(evacuation).map(|known| known.age(now))?;
            Some(age.saturating_sub(Duration::from_millis(ms)))
        };
        let Some(began) = ago(departure.evacuation, departure.start_ms) else { return false };
        self.requests.outcomes().iter().any(|((evacuation, moved), outcome)| {
            let later = ago(*evacuation, outcome.end_ms).is_some_and(|ended| ended < began);
            *moved == vm && outcome.from == to && later
        })
    }

    pub(crate) fn running_here(&self, now: Instant) -> Set<VmId> {
        self.host.vms().keys().copied().filter(|vm| self.runs_here(now, *vm)).collect()
    }

    /// Whether a VM certainly runs on this host.
    fn runs_here(&self, now: Instant, vm: VmId) -> bool {
        let runs = self.host.vms().get(&vm).is_some_and(|vm| vm.state == RunState::Running);
        let leaves = self.state.departures.get(vm).map(|one| self.outgoing_state(now, one));
        runs && self.state.arrivals.get(vm).is_none() && leaves.is_none_or(is_certain)
    }

    /// Whether a VM runs on this host and is not migrating.
    pub(crate) fn runs_idle(&self, vm: VmId) -> bool {
        let runs = self.host.vms().get(&vm).is_some_and(|vm| vm.state == RunState::Running);
        runs && self.state.arrivals.get(vm).is_none() && self.state.departures.get(vm).is_none()
    }

    /// The names of the hosts other than `besides` that report a VM as running.
    pub(crate) fn running_beside(&self, now: Instant, vm: VmId, besides: NodeId) -> Vec<String> {
        let own = (self.local.me != besides && self.runs_here(now, vm)).then_some(self.local.me);
        let others = self.inventory.others_running(now, vm).filter(|node| *node != besides);
        others.chain(own).map(|node| self.local.directory.name(node)).collect()
    }

    /// Whether a VM here is only the definition of one that runs, or was committed, elsewhere.
    pub(crate) fn is_stale_definition(&self, vm: &Vm) -> bool {
        let elsewhere =
            self.inventory.duplicates().contains_key(&vm.id) || self.state.in_doubt.is_open(vm.id);
        vm.state == RunState::ShutOff && (elsewhere || self.is_left_over(vm.id))
    }

    /// Whether no other host's inventory blocks a VM.
    pub(crate) fn may_leave(&self, vm: &Vm) -> bool {
        !self.inventory.duplicates().contains_key(&vm.id)
            && !self.is_stale_definition(vm)
            && self.is_current(vm.id)
    }

    /// Why another instance blocks a VM, if one does.
    pub(crate) fn duplicate_reason(&self, now: Instant, vm: VmId) -> Option<String> {
        if !self.is_current(vm)
            && let Some(fence) = self.fence(now, vm)
        {
            return Some(fence.text(&self.host.vms().get(&vm)?.name));
        }
        let duplicate = self.inventory.duplicates().get(&vm)?;
        if self.state.arrivals.get(vm).is_some() || self.state.arrivals.settled.is_new(vm) {
            // The VM has just arrived, so the other hosts' inventories are older than that.
            return None;
        }
        let others: Vec<String> = duplicate
            .hosts
            .iter()
            .filter(|node| **node != self.local.me)
            .map(|node| self.local.directory.name(*node))
            .collect();
        let others = list::all(&others);
        Some(match self.host.vms().get(&vm).map(|vm| vm.state) {
            Some(RunState::Running | RunState::Paused) => runs_too(&others),
            Some(RunState::ShutOff) | None => Blocker::StaleDefinition { others: &others }.text(),
        })
    }
}

impl Migrations<'_, &mut State> {
    /// Takes claims from the newest inventories.
    pub(crate) fn note_claims(&mut self, now: Instant, fx: &mut Effects) {
        let leave = self.state.departures.all().filter(|one| one.begun());
        let leave = leave.map(|one| (one.id.vm, one.to, one.began_at));
        let come = self.state.arrivals.all().map(|one| (one.id.vm, one.id.source, one.since));
        let open: Vec<(VmId, NodeId, Instant)> = leave.chain(come).collect();
        let vms: Set<VmId> = open.iter().map(|(vm, _, _)| *vm).collect();
        self.state.claims.retain(|vm, _| vms.contains(vm));
        for (vm, end, since) in open {
            let told = self.inventory.hosts().iter().filter(|(node, known)| {
                known.told_at >= since && **node != end && known.running.contains(&vm)
            });
            let claim: Vec<NodeId> = told.map(|(node, _)| *node).collect();
            for node in claim {
                if self.state.claims.entry(vm).or_default().insert(node, None).is_none() {
                    self.save_claims(vm, fx);
                }
            }
        }
        self.end_claims(now, fx);
    }

    /// Ends the claims of hosts that have had nothing of the VM for long enough.
    pub(crate) fn end_claims(&mut self, now: Instant, fx: &mut Effects) {
        let mut ended = Vec::new();
        let mut all = core::mem::take(&mut self.state.claims);
        for (vm, claims) in all.iter_mut() {
            let before = claims.len();
            claims.retain(|node, gone_since| {
                let known = self.inventory.hosts().get(node);
                let untold = known.is_none_or(KnownInventory::is_untold);
                let has = untold || known.is_some_and(|known| known.live.contains(vm));
                if has || !self.cluster.observed().is_up(now, *node) {
                    *gone_since = None;
                    return true;
                }
                now.since(*gone_since.get_or_insert(now)) < GONE_FOR
            });
            if claims.len() < before {
                ended.push(*vm);
            }
        }
        self.state.claims = all;
        for vm in ended {
            self.save_claims(vm, fx);
        }
    }

    /// Drops the claims of a host that an operator has declared dead.
    pub(super) fn void_claims(&mut self, node: NodeId, fx: &mut Effects) {
        let vms: Vec<VmId> = self.state.claims.keys().copied().collect();
        for vm in vms {
            let claims = self.state.claims.entry(vm).or_default();
            if claims.remove(&node).is_some() {
                self.save_claims(vm, fx);
            }
        }
    }

    /// Journals a source's claims with its migration.
    fn save_claims(&mut self, vm: VmId, fx: &mut Effects) {
        let claims = self.state.claims.get(&vm);
        let nodes = claims.map(|claims| claims.keys().copied().collect()).unwrap_or_default();
        if let Some(departure) = self.state.departures.get_mut(vm) {
            departure.claimed_by = nodes;
            departure.persist(fx);
        }
    }
}
