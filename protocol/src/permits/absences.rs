//! The promise of a host that switches itself off: it is busy with no VM until those it has told know of its return.
//!
//! That makes its excuse true in their takeovers. `protocol/spec/absences.py` has the rules and their proof.

use alloc::collections::{BTreeMap, BTreeSet};
use core::ops::Deref;

use super::{Permits, State};
use crate::{
    ids::{Incarnation, NodeId, VmId},
    time::Instant,
};

#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Absences {
    /// The hosts that may count on this one being off.
    relying: BTreeSet<NodeId>,
    /// Whether this daemon has made the promise. Only a later one can take it back.
    has_promised: bool,
    /// The daemon of each other host that has made it to this one.
    promised: BTreeMap<NodeId, Incarnation>,
}

impl State {
    pub(crate) fn promise_absence(&mut self, to: &BTreeSet<NodeId>) {
        self.absences.relying.extend(to);
        self.absences.has_promised = true;
    }

    pub(crate) fn restore_absence(&mut self, relying: BTreeSet<NodeId>) {
        self.absences.relying = relying;
    }

    /// A host knows of this daemon, or has been off since the promise.
    pub(crate) fn end_absence_for(&mut self, host: NodeId) {
        if !self.absences.has_promised && self.absences.relying.remove(&host) {
            self.review_soon();
        }
    }

    pub(crate) fn note_absence(&mut self, host: NodeId, incarnation: Incarnation) {
        let known = self.absences.promised.entry(host).or_default();
        *known = incarnation.max(*known);
    }

    /// Ends whatever the host's earlier daemons have promised or announced.
    pub(crate) fn note_incarnation(&mut self, host: NodeId, incarnation: Incarnation) {
        let known = self.incarnations.entry(host).or_default();
        *known = incarnation.max(*known);
    }
}

impl<S: Deref<Target = State>> Permits<'_, S> {
    /// Whether a host has switched off, and has promised this one to stay away from all VMs.
    pub(crate) fn is_absent(&self, now: Instant, host: NodeId) -> bool {
        let promised = self.state.absences.promised.get(&host);
        promised.is_some_and(|it| self.incarnation(host) <= Some(*it)) && !self.is_up(now, host)
    }

    /// The members that may count on this host being off.
    pub(crate) fn relying(&self) -> impl Iterator<Item = NodeId> {
        self.state.absences.relying.iter().copied().filter(|it| self.is_member(*it))
    }

    /// Whether the promise keeps this host from becoming busy with the VM. An operator's takeover can waive it.
    pub(super) fn is_bound(&self, now: Instant, vm: VmId) -> bool {
        self.relying().any(|it| !self.waived(now, vm).contains(&it))
    }
}
