//! Compares the manifests with the inventories.
//!
//! Invariant: a VM counts as gone only after every available host has sent a newer inventory. What is known about an
//! unreachable host does not change.

use alloc::vec::Vec;
use core::{ops::Deref, time::Duration};

use super::{Manifests, State};
use crate::{
    due::{Due, Way},
    effects::Effects,
    evacuation::{self, Known},
    ids::{EvacuationId, Incarnation, NodeId, VmId},
    inventory::known::is_certain,
    journal::{Key, Value},
    message::{InventoryVm, VmState},
    sorted::{Map, Set},
    time::Instant,
    vm::RunState,
};

/// For how long a VM must not be on the hosts that it had to leave before it counts as gone from there: that it was
/// moved is known by then.
const GONE_AFTER: Duration = Duration::from_secs(5);

/// A VM as a host lists it.
struct Sight<'a> {
    node: NodeId,
    life: Incarnation,
    /// Whether that is what its host says now.
    is_heard: bool,
    one: &'a InventoryVm,
}

impl Sight<'_> {
    /// Whether there is more of it than a definition.
    fn is_live(&self) -> bool {
        self.one.vm.state != RunState::ShutOff
    }

    /// Whether it is there for certain, and not as one end of a handover.
    fn is_certain(&self) -> bool {
        is_certain(self.one.state)
    }

    /// Whether its host says now that it runs there.
    fn runs(&self) -> bool {
        self.is_heard && self.is_certain() && self.is_live()
    }

    /// Whether its hypervisor lists it, so that it is not only what a journal says to have been on its way.
    fn is_listed(&self) -> bool {
        matches!(self.one.state, VmState::Resting | VmState::Queued)
    }

    /// Whether another host has the VM itself, so that this is out of date or a definition that was left over.
    fn is_overtaken_by(&self, other: &Sight<'_>) -> bool {
        let rests = self.one.state == VmState::Resting;
        match (self.is_live(), self.is_heard) {
            (true, true) => false,
            (true, false) => other.runs(),
            // What runs elsewhere does so also where that host is silent.
            (false, true) => other.runs() || rests && other.is_live() && other.is_certain(),
            (false, false) => other.is_heard && other.is_certain(),
        }
    }
}

/// All VMs as all hosts list them, those of one VM next to each other.
struct Sights<'a>(Vec<Sight<'a>>);

impl<'a> Sights<'a> {
    fn new(mut all: Vec<Sight<'a>>) -> Self {
        all.sort_by_key(|sight| sight.one.vm.id);
        Self(all)
    }

    fn of(&self, vm: VmId) -> &[Sight<'a>] {
        let from = self.0.partition_point(|sight| sight.one.vm.id < vm);
        let all = &self.0[from..];
        &all[..all.partition_point(|sight| sight.one.vm.id == vm)]
    }

    /// Those of each VM.
    fn each(&self) -> impl Iterator<Item = (VmId, &[Sight<'a>])> {
        let same = |one: &Sight<'_>, next: &Sight<'_>| one.one.vm.id == next.one.vm.id;
        self.0.chunk_by(same).map(|seen| (seen[0].one.vm.id, seen))
    }
}

/// A host that has one that went: running, or anyhow if there was nothing but a definition.
fn found_elsewhere<'a>(due: &Due, seen: &'a [Sight<'a>]) -> Option<&'a Sight<'a>> {
    seen.iter().find(|at| at.runs() || !due.is_live && at.is_heard)
}

impl<S: Deref<Target = State>> Manifests<'_, S> {
    /// Every active evacuation has a manifest, unless it is merged into an earlier one.
    fn open_manifests(&self, manifests: &mut State, fx: &mut Effects) {
        let active = self
            .requests
            .evacuations()
            .all()
            .filter(|known| known.record.state == evacuation::State::Active);
        for evacuation in active.map(|known| known.record.id) {
            let Some(into) = self.requests.evacuations().merged_into(evacuation) else {
                manifests.due.entry(evacuation).or_default();
                continue;
            };
            if manifests.merged.insert((evacuation, into)) {
                fx.persist(&Key::Merged(evacuation, into), &Value::Merged);
            }
        }
    }

    /// Every listing of every VM.
    fn sights<'a>(&'a self, now: Instant, own: &'a [InventoryVm]) -> Sights<'a> {
        let own = own.iter().map(|one| {
            let is_heard = self.host.hypervisor_down().is_none();
            Sight { node: self.local.me, life: self.local.incarnation, is_heard, one }
        });
        let others = self.inventory.hosts().iter().flat_map(|(node, known)| {
            let (node, life) = (*node, known.complete_in);
            let is_heard = self.inventory.current_incarnation(now, node).is_some();
            known.vms().map(move |one| Sight { node, life, is_heard, one })
        });
        let told: usize = self.inventory.hosts().values().map(|known| known.live.len()).sum();
        let mut all = Vec::with_capacity(own.len() + told);
        all.extend(own.chain(others));
        Sights::new(all)
    }

    /// Where a VM is among the drained hosts, preferring the one that had it `before`.
    fn still_there<'a>(
        &self,
        known: &Known,
        sights: &'a [Sight<'a>],
        before: Option<&Due>,
    ) -> Option<&'a Sight<'a>> {
        let overtaken = |at: &Sight<'_>| {
            sights.iter().any(|other| other.node != at.node && at.is_overtaken_by(other))
        };
        // Only a host that is heard can say that one is back.
        let went = before.is_some_and(|due| due.way.is_some());
        let has_to_leave = |at: &&Sight<'_>| {
            let site = self.local.directory.site_of(at.node);
            site.is_some_and(|site| known.record.covers(at.node, site))
                && at.one.state != VmState::Arriving
                && self.requests.selects(known.record.id, at.node, &at.one.vm)
                && (at.is_heard || !went)
                && !self.is_stale_definition(known, at)
                && !overtaken(at)
        };
        let there = || sights.iter().filter(has_to_leave);
        let first = there().find(|at| before.is_some_and(|due| due.host == at.node));
        first.or_else(|| there().next())
    }

    /// Whether it is a definition that a drained host does not try to move.
    fn is_stale_definition(&self, known: &Known, at: &Sight<'_>) -> bool {
        known.record.state == evacuation::State::Active
            && (at.one.state, at.is_live()) == (VmState::Resting, false)
            && (at.node == self.local.me || self.requests.is_known_by(at.node, known.record.id))
    }

    /// Adds VMs while an evacuation is active; afterwards only those of hosts that report for the first time.
    fn add_due(
        &self,
        now: Instant,
        known: &Known,
        sights: &Sights<'_>,
        due: &mut Map<VmId, Due>,
        told: &mut Set<NodeId>,
        fx: &mut Effects,
    ) {
        let evacuation = known.record.id;
        let is_active = known.record.state == evacuation::State::Active;
        let heard = self.inventory.hosts().keys().copied().chain([self.local.me]);
        let covered = heard.filter(|node| {
            let site = self.local.directory.site_of(*node);
            site.is_some_and(|site| known.record.covers(*node, site))
        });
        let tells = covered.filter(|node| !told.contains(node));
        let new: Set<NodeId> =
            tells.filter(|node| self.inventory.current_incarnation(now, *node).is_some()).collect();
        if !new.is_empty() {
            told.extend(new.iter().copied());
            let told = told.to_vec();
            fx.persist(&Key::Manifest(evacuation), &Value::Manifest(told));
        } else if !is_active {
            return;
        }
        for (vm, seen) in sights.each() {
            if due.contains_key(&vm) || self.requests.outcomes().contains_key(&(evacuation, vm)) {
                continue;
            }
            let Some(sight) = self.still_there(known, seen, None) else { continue };
            if !is_active && !new.contains(&sight.node) {
                continue;
            }
            let one = Due {
                name: sight.one.vm.name.clone(),
                host: sight.node,
                life: sight.life,
                bytes: sight.one.vm.bytes(),
                is_live: sight.is_live(),
                way: None,
                unheard: Vec::new(),
            };
            fx.persist(&Key::Due(evacuation, vm), &Value::Due(one.clone()));
            due.insert(vm, one);
        }
    }

    /// Updates where each VM is, and removes those that were migrated.
    fn follow_due(
        &self,
        now: Instant,
        known: &Known,
        sights: &Sights<'_>,
        due: &mut Map<VmId, Due>,
        gone_since: &mut Map<(EvacuationId, VmId), Instant>,
        fx: &mut Effects,
    ) {
        let evacuation = known.record.id;
        due.retain(|vm, one| {
            let key = (evacuation, *vm);
            // A change of its policy may have taken it out of the selection.
            let is_exempt = |at: &Sight<'_>| {
                let selection = self.requests.selection(evacuation);
                at.is_heard
                    && (at.node, one.way) == (one.host, None)
                    && !self.requests.includes(selection, at.node, &at.one.vm)
            };
            if self.requests.outcomes().contains_key(&key) || sights.of(*vm).iter().any(is_exempt) {
                gone_since.remove(&key);
                fx.erase(&Key::Due(evacuation, *vm));
                return false;
            }
            // Its name and its size stay.
            let state = |one: &Due| (one.host, one.life, one.is_live, one.way, one.unheard.clone());
            let before = state(one);
            let seen = sights.of(*vm);
            one.unheard.retain(|node| self.inventory.current_incarnation(now, *node).is_none());
            if let Some(sight) = self.still_there(known, seen, Some(one)) {
                gone_since.remove(&key);
                if sight.node != one.host || sight.is_heard && sight.is_listed() {
                    (one.life, one.is_live) = (sight.life, sight.is_live());
                }
                (one.host, one.way) = (sight.node, None);
                one.unheard.clear();
            } else if found_elsewhere(one, seen).is_none() && self.may_report_later(now, one.host) {
                gone_since.remove(&key);
            } else {
                let since = *gone_since.entry(key).or_insert(now);
                if now.since(since) >= GONE_AFTER {
                    self.note_gone(now, since, known, seen, *vm, one);
                }
            }
            if state(one) != before {
                fx.persist(&Key::Due(evacuation, *vm), &Value::Due(one.clone()));
            }
            true
        });
    }

    /// Whether a host's inventory is missing and could still come.
    fn may_report_later(&self, now: Instant, node: NodeId) -> bool {
        self.inventory.current_incarnation(now, node).is_none()
            && self.local.directory.node(node).is_some()
    }

    /// Notes how a VM went that has been missing from the drained hosts `since` then.
    fn note_gone(
        &self,
        now: Instant,
        since: Instant,
        known: &Known,
        seen: &[Sight<'_>],
        vm: VmId,
        due: &mut Due,
    ) {
        if let Some(sight) = found_elsewhere(due, seen) {
            (due.host, due.way) = (sight.node, Some(Way::Elsewhere));
            due.unheard.clear();
            return;
        }
        if due.way.is_some() {
            return;
        }
        if let Some((_, to)) = self.requests.migrated_since(known, vm) {
            (due.host, due.way) = (to, Some(Way::Elsewhere));
        } else if !seen.iter().any(|at| at.is_heard && at.is_live()) {
            // A definition elsewhere is from before it ran here.
            self.note_loss(now, since, vm, due);
        }
    }

    /// Notes that no host has more of a VM than a definition.
    fn note_loss(&self, now: Instant, since: Instant, vm: VmId, due: &mut Due) {
        if self.migration.in_doubt().is_open(vm) || !self.have_all_reported(now, since) {
            return;
        }
        let same_life = self.inventory.current_incarnation(now, due.host) == Some(due.life);
        due.way = Some(if same_life { Way::Ended } else { Way::WithHost });
        let nodes = self.local.directory.nodes().map(|(node, _)| node);
        let missed = nodes.filter(|node| self.inventory.is_unavailable(now, *node));
        due.unheard = missed.collect();
    }

    /// Whether every available host has sent an inventory since then.
    fn have_all_reported(&self, now: Instant, since: Instant) -> bool {
        let mut others = self.local.directory.nodes().filter(|(node, _)| *node != self.local.me);
        others.all(|(node, _)| {
            let told = self.inventory.hosts().get(&node).is_some_and(|known| known.told_at > since);
            self.inventory.is_unavailable(now, node)
                || told && self.inventory.current_incarnation(now, node).is_some()
        })
    }
}

impl Manifests<'_, &mut State> {
    /// Adds the VMs that have to leave, and follows them. `own` is this host's inventory.
    pub(crate) fn update(&mut self, now: Instant, own: &[InventoryVm], fx: &mut Effects) {
        let mut manifests = core::mem::take(self.state);
        manifests.looked_at = now;
        self.open_manifests(&mut manifests, fx);
        if manifests.due.values().any(|due| !due.is_empty())
            || !self.requests.evacuations().active().is_empty()
        {
            let sights = self.sights(now, own);
            let State { due, told, gone_since, .. } = &mut manifests;
            for (evacuation, due) in due.iter_mut() {
                let Some(known) = self.requests.evacuations().get(*evacuation) else { continue };
                let told = told.entry(*evacuation).or_default();
                self.add_due(now, known, &sights, due, told, fx);
                self.follow_due(now, known, &sights, due, gone_since, fx);
            }
        }
        *self.state = manifests;
    }
}
