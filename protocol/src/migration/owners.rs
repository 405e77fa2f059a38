//! Tells [`crate::compat::ownership`] about the open migrations, and ends those that a recovery has overtaken.

use alloc::collections::BTreeMap;
use core::ops::Deref;

use super::{Migrations, State, in_doubt::RevokeReason};
use crate::{
    arrivals::Phase,
    compat::ownership::Handover,
    effects::Effects,
    ids::{NodeId, VmId},
    journal::Key,
    output::Output,
    owner_terms::Order,
    time::Instant,
};

impl<S: Deref<Target = State>> Migrations<'_, S> {
    pub(crate) fn handovers(&self) -> BTreeMap<VmId, Handover> {
        let State { departures, arrivals, in_doubt, .. } = &*self.state;
        let revoked = in_doubt.destinations().map(|(vm, to)| (vm, Handover::Revoked { to }));
        let arrived =
            arrivals.settled().filter(|one| one.is_new()).map(|one| (one.id.vm, Handover::Arrived));
        let outgoing = departures.all().map(|one| {
            let (id, to) = (one.id, one.to);
            let handover = match (one.begun(), one.is_gone()) {
                (false, _) => Handover::Reserving { id, to },
                (true, false) => Handover::Sending { to },
                (true, true) => Handover::Committed { to, is_lost: one.lost_there },
            };
            (id.vm, handover)
        });
        let incoming = arrivals.all().map(|one| {
            let (from, is_restored, may_be_stale) =
                (one.id.source, one.restored, one.may_be_stale());
            (
                one.id.vm,
                Handover::Receiving {
                    from,
                    is_restored,
                    may_be_stale,
                    is_committed: one.committed,
                    is_disowned: one.is_disowned,
                    is_lost: one.lost && one.committed,
                },
            )
        });
        revoked.chain(arrived).chain(outgoing).chain(incoming).collect()
    }

    /// Whether a migration from `source` may be committed, and its copy resumed.
    pub(super) fn may_commit(&self, vm: VmId, source: NodeId) -> bool {
        !self.permits.state.awaits_conversion() && self.ownership.may_commit(vm, source)
    }

    /// When an incoming copy became complete, if this daemon saw that.
    pub(crate) fn copied_at(&self, vm: VmId) -> Option<Instant> {
        match self.state.arrivals.get(vm).filter(|one| !one.restored)?.phase {
            Phase::Complete { since } => Some(since),
            _ => None,
        }
    }
}

impl Migrations<'_, &mut State> {
    pub(crate) fn obey(&mut self, now: Instant, vm: VmId, order: Order, fx: &mut Effects) {
        let arrival = self.state.arrivals.get_mut(vm);
        let abandons = match (order, arrival) {
            (Order::AbandonDeparture, _) => return self.abandon_departure(vm, fx),
            (Order::RevokeDeparture, _) => return self.unfenced(vm, fx),
            (Order::TakeBack, _) => return self.take_back(vm),
            (Order::KeepDeparture, _) => return self.decide_alone(now, vm, fx),
            (_, None) => false,
            (_, Some(one)) if matches!(one.phase, Phase::Discarding { .. } | Phase::Settled) => {
                false
            }
            (Order::AbandonArrival, Some(_)) => true,
            (Order::RollBackArrival, Some(one)) => {
                one.committed = false;
                one.source_kept(now, fx);
                false
            }
            (Order::CommitArrival, Some(one)) => {
                if !one.committed {
                    one.source_declared_dead(now, fx);
                }
                false
            }
            // Its files may have writes that no other copy has.
            (Order::DiscardArrival, Some(one))
                if one.committed || matches!(one.phase, Phase::Complete { .. }) =>
            {
                one.guest_is_gone
            }
            (Order::DiscardArrival, Some(one)) => {
                one.source_kept(now, fx);
                false
            }
        };
        if let Some(id) = self.state.arrivals.get(vm).map(|one| one.id).filter(|_| abandons) {
            self.state.arrivals.remove(vm);
            fx.drop_preparation(id);
            fx.erase(&Key::Arrival(id));
            fx.out(Output::CloseMove { id });
            fx.urgent();
        }
    }

    /// An operator has taken the VM here, so its commit must not be repeated.
    pub(crate) fn unfenced(&mut self, vm: VmId, fx: &mut Effects) {
        if self.state.departures.get(vm).is_some_and(|one| one.is_gone()) {
            self.revoke(vm, RevokeReason::Unfenced, fx);
        }
        self.state.in_doubt.note_found(vm);
        self.forget_stale_definition(vm, fx);
    }

    fn abandon_departure(&mut self, vm: VmId, fx: &mut Effects) {
        self.state.in_doubt.note_found(vm);
        if let Some(id) = self.state.departures.remove(vm).map(|one| one.id) {
            self.withdraw(id, fx);
            fx.erase(&Key::Departure(id));
            fx.out(Output::CloseMove { id });
            fx.urgent();
        }
    }
}
