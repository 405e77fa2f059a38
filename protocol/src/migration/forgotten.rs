//! Notices the migrations whose other end is reachable, and has no record of them. No message would ever end those.

use core::{ops::Deref, time::Duration};

use super::{Migrations, State};
use crate::{
    arrivals::Phase,
    ids::{MoveId, NodeId},
    message::VmState,
    sorted::Map,
    time::Instant,
};

/// Leaves time for a late inventory, and for a host without a record to answer from what its hypervisor has.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Forgotten {
    /// Since when the other end has not listed each migration.
    unlisted: Map<MoveId, Instant>,
    reviewed_at: Instant,
}

impl Forgotten {
    pub(super) fn has(&self, id: MoveId) -> bool {
        self.unlisted.get(&id).is_some_and(|at| self.reviewed_at.since(*at) >= FORGOTTEN_AFTER)
    }
}

impl<S: Deref<Target = State>> Migrations<'_, S> {
    /// Whether the current inventory of `peer` shows no migration of the VM.
    fn is_unlisted(&self, now: Instant, id: MoveId, peer: NodeId) -> bool {
        let is_idle = |it| matches!(it, VmState::Resting | VmState::Queued | VmState::Failed);
        let current = self.inventory.current_incarnation(now, peer);
        current
            .and_then(|_| self.inventory.hosts().get(&peer))
            .is_some_and(|known| known.vms().all(|it| it.vm.id != id.vm || is_idle(it.state)))
    }
}

impl Migrations<'_, &mut State> {
    pub(super) fn tick_forgotten(&mut self, now: Instant) {
        let State { departures, arrivals, forgotten, .. } = &*self.state;
        let sent = departures.all().filter(|it| it.is_gone() && it.confirmed.is_none());
        let copies =
            arrivals.all().filter(|it| it.lost || matches!(it.phase, Phase::Complete { .. }));
        let waiting = sent.map(|it| (it.id, it.to)).chain(copies.map(|it| (it.id, it.id.source)));
        let unlisted = waiting.filter(|(id, peer)| self.is_unlisted(now, *id, *peer));
        let since = |id| forgotten.unlisted.get(&id).copied().unwrap_or(now);
        let unlisted = unlisted.map(|(id, _)| (id, since(id))).collect();
        self.state.forgotten = Forgotten { unlisted, reviewed_at: now };
    }
}
