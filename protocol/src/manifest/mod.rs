//! The VMs that each evacuation has to move, against which its result is judged.
//!
//! A host with transient VMs returns from a power loss with nothing to move. Only a record shows what is missing.
//!
//! Invariants:
//! - a VM that had to leave, was not migrated and is on no host is reported until it turns up or its evacuation is
//!   forgotten, also after a restart;
//! - after an evacuation has ended, only the VMs of hosts that had never reported are added.

mod recovered;
pub(crate) mod tracking;

use alloc::vec::Vec;
use core::{ops::Deref, time::Duration};

use crate::{
    due::{Due, Way},
    effects::Effects,
    evacuation::Known,
    host::Host,
    ids::{EvacuationId, Incarnation, NodeId, VmId},
    inventory::Inventories,
    journal::{Key, Value},
    local::Local,
    migration::Migrations,
    requests::Requests,
    sorted::{Map, Set},
    time::Instant,
};

/// Time between two looks.
const LOOKS_EVERY: Duration = Duration::from_secs(1);

/// What is known of the VMs of all evacuations.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct State {
    /// Of each evacuation that this node has seen active, those that were not moved.
    due: Map<EvacuationId, Map<VmId, Due>>,
    /// And the hosts that it empties of which they are known.
    told: Map<EvacuationId, Set<NodeId>>,
    /// Since when they have not been on the hosts that they had to leave.
    gone_since: Map<(EvacuationId, VmId), Instant>,
    /// Evacuations, each with an earlier one that moved VMs for it.
    merged: Set<(EvacuationId, EvacuationId)>,
    looked_at: Instant,
}

impl State {
    /// Takes a journal record. Returns whether it is well formed.
    pub(crate) fn restore(&mut self, entry: (Key, Value)) -> bool {
        match entry {
            (Key::Due(evacuation, vm), Value::Due(due)) => {
                self.due.entry(evacuation).or_default().insert(vm, due);
            }
            (Key::Manifest(evacuation), Value::Manifest(hosts)) => {
                self.due.entry(evacuation).or_default();
                self.told.insert(evacuation, hosts.into_iter().collect());
            }
            (Key::Merged(evacuation, into), Value::Merged) => {
                self.merged.insert((evacuation, into));
            }
            _ => return false,
        }
        true
    }

    pub(crate) fn is_update_due(&self, now: Instant) -> bool {
        now.since(self.looked_at) >= LOOKS_EVERY
    }

    /// The next look is due at once.
    pub(crate) fn hurry(&mut self) {
        self.looked_at = Instant::default();
    }

    /// The hypervisor of a host does not answer: of what is missing there when it does nobody saw how it went.
    pub(crate) fn hypervisor_is_down(&mut self, host: NodeId, fx: &mut Effects) {
        for (evacuation, all) in self.due.iter_mut() {
            let seen = |due: &Due| {
                due.host == host && due.way.is_none() && due.life != Incarnation::default()
            };
            for (vm, due) in all.iter_mut().filter(|(_, due)| seen(due)) {
                due.life = Incarnation::default();
                fx.persist(&Key::Due(*evacuation, *vm), &Value::Due(due.clone()));
            }
        }
    }

    /// An evacuation is not remembered any more.
    pub(crate) fn forget(&mut self, evacuation: EvacuationId, fx: &mut Effects) {
        if let Some(due) = self.due.remove(&evacuation) {
            fx.erase(&Key::Manifest(evacuation));
            due.into_keys().for_each(|vm| fx.erase(&Key::Due(evacuation, vm)));
        }
        self.told.remove(&evacuation);
        self.gone_since.retain(|(of, _), _| *of != evacuation);
        self.merged.retain(|(one, into)| {
            let remembered = *one != evacuation && *into != evacuation;
            if !remembered {
                fx.erase(&Key::Merged(*one, *into));
            }
            remembered
        });
    }
}

/// [`State`] with the components that it reads.
pub(crate) struct Manifests<'a, S = &'a State> {
    pub(crate) state: S,
    pub(crate) local: &'a Local,
    pub(crate) host: &'a Host,
    pub(crate) requests: &'a Requests,
    pub(crate) inventory: Inventories<'a>,
    pub(crate) migration: Migrations<'a>,
}

impl<S: Deref<Target = State>> Manifests<'_, S> {
    /// An evacuation, and the earlier ones with the same terms whose migrations count for it.
    pub(crate) fn merged_with(&self, evacuation: EvacuationId) -> Set<EvacuationId> {
        let merged = self.state.merged.iter().filter(|(one, _)| *one == evacuation);
        let now = self.requests.evacuations().merged_into(evacuation);
        merged.map(|(_, into)| *into).chain(now).chain([evacuation]).collect()
    }

    /// See [`crate::Node::not_moved`].
    pub(crate) fn not_moved(&self, evacuation: EvacuationId) -> Option<Set<VmId>> {
        Some(self.all_due(evacuation)?.into_keys().collect())
    }

    pub(crate) fn all_due(&self, evacuation: EvacuationId) -> Option<Map<VmId, &Due>> {
        let movers = self.merged_with(evacuation);
        let moved =
            |vm| movers.iter().any(|mover| self.requests.outcomes().contains_key(&(*mover, vm)));
        let known: Vec<_> = movers.iter().filter_map(|mover| self.state.due.get(mover)).collect();
        let all = known
            .iter()
            .flat_map(|due| due.iter())
            .filter(|(vm, _)| !moved(**vm) && !self.is_recovered(&movers, **vm));
        (!known.is_empty()).then(|| all.map(|(vm, due)| (*vm, due)).collect())
    }

    /// Whether an evacuation that started after this one had to move a VM, and has not migrated it.
    pub(crate) fn is_due_after(&self, earlier: &Known, vm: VmId) -> bool {
        let mut later =
            self.requests.evacuations().all().filter(|it| it.started_at > earlier.started_at);
        later.any(|it| self.state.due.get(&it.record.id).is_some_and(|due| due.contains_key(&vm)))
    }

    /// The VMs and bytes that a host still had to move when it last reported.
    pub(crate) fn left_at(&self, evacuation: EvacuationId, node: NodeId) -> (u32, u64) {
        let due = self.all_due(evacuation).unwrap_or_default();
        let there = due.values().filter(|due| due.host == node && due.way.is_none());
        there.fold((0, 0), |(vms, bytes), due| (vms + 1, due.bytes.saturating_add(bytes)))
    }

    /// Whether that was certainly nothing.
    pub(crate) fn was_empty(&self, now: Instant, evacuation: EvacuationId, node: NodeId) -> bool {
        // It may speak any moment.
        let has_just_begun = now.since(self.local.started_at) < self.local.config.dead_after;
        let movers = self.merged_with(evacuation);
        let mut told = movers.iter().filter_map(|mover| self.state.told.get(mover));
        !has_just_begun
            && told.any(|told| told.contains(&node))
            && self.left_at(evacuation, node).0 == 0
    }

    /// Whether the fate of every VM of an evacuation is known.
    pub(crate) fn is_accounted_for(&self, evacuation: EvacuationId) -> bool {
        let due = self.all_due(evacuation).unwrap_or_default();
        due.values().all(|due| due.way.is_some())
    }

    /// The VMs of an evacuation that run elsewhere, although it did not move them.
    pub(crate) fn went_elsewhere(&self, evacuation: EvacuationId) -> Set<VmId> {
        let all = self.all_due(evacuation).unwrap_or_default().into_iter();
        all.filter(|(_, due)| due.way == Some(Way::Elsewhere)).map(|(vm, _)| vm).collect()
    }
}
