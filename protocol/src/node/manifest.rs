//! The VMs that an evacuation found to leave: how it went is held against them.
//!
//! A host whose hypervisor keeps no definitions comes back from a loss of power with nothing to move: only who
//! remembers what it had knows that something is missing. And what is started on its hosts once an evacuation
//! was ended is none of its business.
//!
//! Invariants:
//! - *named until found*: a VM that had to leave, was not moved, and that no host has any more is named for as long as
//!   its evacuation is remembered, through restarts of this daemon, until it turns up;
//! - *closed at the end*: once the evacuation was ended, nothing is added but what a host has that was not heard
//!   before.
//!
//! [`super::stock`] keeps it up to date.

use alloc::{string::String, vec::Vec};
use core::time::Duration;
use serde::{Deserialize, Serialize};

use super::Node;
use crate::{
    effects::Effects,
    evacuation::Known,
    ids::{EvacuationId, Incarnation, NodeId, VmId},
    journal::{Key, Value},
    sorted::{Map, Set},
    time::Instant,
};

/// A VM that had to leave and was not moved.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Due {
    /// Its name.
    pub name: String,
    /// The host that had it last.
    pub host: NodeId,
    /// The life of the daemon there whose hypervisor listed it; the default since that hypervisor was down, until it
    /// lists it as one that rests or waits for its turn.
    pub life: Incarnation,
    /// What had to be sent of it, bytes.
    pub bytes: u64,
    /// Whether it had more than a definition.
    pub is_live: bool,
    /// How it went from there, if it did.
    pub way: Option<Way>,
    /// If no host that was heard had it then: those that were not, and have not told of their VMs since.
    pub unheard: Vec<NodeId>,
}

/// How a VM went that was not moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Way {
    /// It runs on another host: somebody else moved it, or started it there.
    Elsewhere,
    /// Before the eyes of its host's daemon: somebody ended or removed it, or it ended by itself.
    Ended,
    /// While its host, the hypervisor or the daemon there was down.
    WithHost,
}

/// A VM that had to leave, was not moved, and is gone all the same.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gone {
    /// The VM.
    pub vm: VmId,
    /// Its name.
    pub name: String,
    /// The host that had it last.
    pub host: String,
    /// How it went.
    pub way: Option<Way>,
    /// Another evacuation that moved it, if one did.
    pub by: Option<EvacuationId>,
    /// If that is not known: whether its host is silent. Else it is looked for.
    pub is_unheard: bool,
    /// If no host that is heard has it: those that are not.
    pub unheard: Vec<String>,
}

/// What is known of the VMs of all evacuations.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct Manifests {
    /// Of each evacuation that this node has seen active, those that were not moved.
    pub(super) due: Map<EvacuationId, Map<VmId, Due>>,
    /// And the hosts that it empties of which they are known.
    pub(super) told: Map<EvacuationId, Set<NodeId>>,
    /// Since when they have not been on the hosts that they had to leave.
    pub(super) gone_since: Map<(EvacuationId, VmId), Instant>,
    /// Evacuations, each with an earlier one that moved VMs for it.
    pub(super) merged: Set<(EvacuationId, EvacuationId)>,
    pub(super) looked_at: Instant,
}

impl Manifests {
    pub(super) fn restore(&mut self, evacuation: EvacuationId, told: Vec<NodeId>) {
        self.due.entry(evacuation).or_default();
        self.told.insert(evacuation, told.into_iter().collect());
    }

    pub(super) fn restore_due(&mut self, evacuation: EvacuationId, vm: VmId, due: Due) {
        self.due.entry(evacuation).or_default().insert(vm, due);
    }

    pub(super) fn restore_merged(&mut self, evacuation: EvacuationId, into: EvacuationId) {
        self.merged.insert((evacuation, into));
    }

    /// The next look is due at once.
    pub(super) fn hurry(&mut self) {
        self.looked_at = Instant::default();
    }

    /// The hypervisor of a host does not answer: of what is missing there when it does nobody saw how it went.
    pub(super) fn went_blind(&mut self, host: NodeId, fx: &mut Effects) {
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
    pub(super) fn forget(&mut self, evacuation: EvacuationId, fx: &mut Effects) {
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

impl Node {
    /// The evacuations whose moves count as those of one: itself, and earlier ones with the same terms.
    pub(crate) fn movers(&self, evacuation: EvacuationId) -> Set<EvacuationId> {
        let merged = self.manifests.merged.iter().filter(|(one, _)| *one == evacuation);
        let now = self.evacuations.merged_into(evacuation);
        merged.map(|(_, into)| *into).chain(now).chain([evacuation]).collect()
    }

    /// The VMs that an evacuation found to leave and has not moved; `None` if this node has not seen it active.
    pub fn not_moved(&self, evacuation: EvacuationId) -> Option<Set<VmId>> {
        Some(self.all_due(evacuation)?.into_keys().collect())
    }

    fn all_due(&self, evacuation: EvacuationId) -> Option<Map<VmId, &Due>> {
        let movers = self.movers(evacuation);
        let moved = |vm| movers.iter().any(|mover| self.outcomes.contains_key(&(*mover, vm)));
        let known: Vec<_> =
            movers.iter().filter_map(|mover| self.manifests.due.get(mover)).collect();
        let all = known.iter().flat_map(|due| due.iter()).filter(|(vm, _)| !moved(**vm));
        (!known.is_empty()).then(|| all.map(|(vm, due)| (*vm, due)).collect())
    }

    /// VMs that an evacuation found to leave, did not move, and that are gone from there all the same.
    pub(crate) fn gone(&self, now: Instant, evacuation: EvacuationId) -> Vec<Gone> {
        let Some(known) = self.evacuations.get(evacuation) else { return Vec::new() };
        let name = |node| self.directory.name(node);
        let due = self.all_due(evacuation).unwrap_or_default();
        let mut listed = Set::new();
        if due.values().any(|due| due.way.is_none()) {
            let nodes = self.directory.nodes();
            let covered = nodes.filter(|(node, entry)| known.record.covers(*node, entry.site));
            let there = covered.flat_map(|(node, _)| self.inventory_of(now, node));
            listed.extend(there.map(|one| one.vm.id));
        }
        let gone = due.into_iter().filter(|(vm, due)| due.way.is_some() || !listed.contains(vm));
        gone.map(|(vm, due)| {
            let may_be_moved = due.way.is_none_or(|way| way == Way::Elsewhere);
            let moved = self.moved_since(known, vm).filter(|_| may_be_moved);
            let unheard = due.unheard.iter().map(|node| name(*node)).collect();
            Gone {
                vm,
                name: due.name.clone(),
                way: due.way.or(moved.map(|_| Way::Elsewhere)),
                by: moved.map(|(by, _)| by),
                host: name(moved.map_or(due.host, |(_, to)| to)),
                is_unheard: self.is_missed(now, due.host),
                unheard,
            }
        })
        .collect()
    }

    /// Which other evacuation has taken a VM where since this one was started, if out of the hosts that it empties.
    pub(super) fn moved_since(&self, known: &Known, vm: VmId) -> Option<(EvacuationId, NodeId)> {
        let moves = self.outcomes.iter().filter(|((_, moved), _)| *moved == vm);
        let ended = moves.filter_map(|((by, _), outcome)| {
            let started_at = self.evacuations.get(*by)?.started_at;
            let at = started_at + Duration::from_millis(outcome.end_ms);
            Some((at, *by, NodeId::of(&outcome.to)))
        });
        let (_, by, to) = ended.filter(|(at, ..)| *at > known.started_at).max()?;
        let site = self.directory.site_of(to);
        site.is_none_or(|site| !known.record.covers(to, site)).then_some((by, to))
    }

    /// What a host that has not been heard in this life of the daemon had still to move when it was: VMs and bytes.
    pub(crate) fn remembered_at(&self, evacuation: EvacuationId, node: NodeId) -> (u32, u64) {
        let due = self.all_due(evacuation).unwrap_or_default();
        let there = due.values().filter(|due| due.host == node && due.way.is_none());
        there.fold((0, 0), |(vms, bytes), due| (vms + 1, due.bytes.saturating_add(bytes)))
    }

    /// Whether that was nothing for certain.
    pub(crate) fn remembers_emptied(
        &self,
        now: Instant,
        evacuation: EvacuationId,
        node: NodeId,
    ) -> bool {
        // It may speak any moment.
        let has_just_begun = now.since(self.started_at) < self.config.dead_after;
        let movers = self.movers(evacuation);
        let mut told = movers.iter().filter_map(|mover| self.manifests.told.get(mover));
        !has_just_begun
            && told.any(|told| told.contains(&node))
            && self.remembered_at(evacuation, node).0 == 0
    }

    /// Whether it is known of every VM that an evacuation found to leave where it went.
    pub(crate) fn knows_where_all_went(&self, evacuation: EvacuationId) -> bool {
        let due = self.all_due(evacuation).unwrap_or_default();
        due.values().all(|due| due.way.is_some())
    }

    /// VMs that an evacuation found to leave and that run elsewhere, although it did not move them.
    pub(crate) fn went_elsewhere(&self, evacuation: EvacuationId) -> Set<VmId> {
        let all = self.all_due(evacuation).unwrap_or_default().into_iter();
        all.filter(|(_, due)| due.way == Some(Way::Elsewhere)).map(|(vm, _)| vm).collect()
    }
}
