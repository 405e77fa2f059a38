//! All that migrations have to do with the rules of release 0.2.0, in [`crate::compat::ownership`].
//!
//! It tells them about the open migrations, asks them, and ends the migrations that a recovery has overtaken.

use alloc::collections::BTreeMap;
use core::ops::Deref;

use super::{Migrations, State, in_doubt::RevokeReason};
pub(super) use crate::compat::ownership::Leftover;
use crate::{
    arrivals::Phase,
    compat::ownership::{Handover, Ownership},
    effects::Effects,
    ids::{MoveId, NodeId, VmId},
    journal::Key,
    output::Output,
    owner_terms::{Fence, Order},
    time::Instant,
};

/// Those rules. On a host with permits they have no record, and object to nothing.
pub(crate) struct Released<'a>(Ownership<'a>);

impl<'a> From<Ownership<'a>> for Released<'a> {
    fn from(rules: Ownership<'a>) -> Self {
        Self(rules)
    }
}

/// Passes on the questions that permits answer in another place, or not at all.
macro_rules! questions {
    ($(fn $name:ident($($argument:ident: $type:ty),*) -> $answer:ty;)+) => {
        $(pub(super) fn $name(&self, $($argument: $type),*) -> $answer {
            self.0.$name($($argument),*)
        })+
    };
}

impl Released<'_> {
    questions! {
        fn is_ready() -> bool;
        fn is_guarded(vm: VmId) -> bool;
        fn is_handed_over(id: MoveId, to: NodeId) -> bool;
        fn is_unfenced_on(vm: VmId, host: NodeId) -> Option<bool>;
        fn awaits_first_boot(vm: VmId) -> bool;
        fn has_own_instance(vm: VmId) -> bool;
        fn has_passed_by(vm: VmId, source: NodeId, destination: NodeId) -> bool;
        fn may_have_arrived(vm: VmId, to: NodeId) -> bool;
        fn may_have_diverged(vm: VmId) -> bool;
        fn may_have_stopped_copy(vm: VmId) -> bool;
        fn was_taken_from(vm: VmId, source: NodeId) -> bool;
    }

    /// Whether this host keeps its records by them.
    pub(super) fn apply(&self) -> bool {
        self.0.boot().is_some()
    }

    pub(super) fn is_leftover_unknown(&self, now: Instant, id: MoveId) -> bool {
        self.0.leftover(now, id) == Leftover::Unknown
    }
}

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
        !self.permits.state.awaits_conversion() && self.released.0.may_commit(vm, source)
    }

    /// Whether Lifeboat itself may boot the VM here.
    pub(super) fn may_start(&self, now: Instant, vm: VmId) -> bool {
        !self.permits.state.awaits_conversion()
            && (!self.released.apply() || self.released.0.may_start(now, vm))
            && self.permits.may_start(now, vm)
    }

    /// Why the VM must not start here.
    pub(super) fn fence(&self, now: Instant, vm: VmId) -> Option<Fence> {
        self.released.0.fence(now, vm).or_else(|| self.permits.fence(vm))
    }

    /// Whether the copy here is the VM's current one.
    pub(super) fn is_current(&self, vm: VmId) -> bool {
        !self.permits.state.awaits_conversion()
            && self.released.0.is_current(vm)
            && self.permits.is_current(vm)
    }

    /// Whether the copy here is only what the VM has left behind.
    pub(super) fn is_left_over(&self, vm: VmId) -> bool {
        self.released.0.is_left_over(vm) || self.permits.is_left_over(vm)
    }

    /// Whether the definition that a migration has left here may be removed.
    pub(super) fn leftover(&self, now: Instant, id: MoveId) -> Leftover {
        match (self.permits.is_newest_here(id.vm), self.permits.has_permit(id.vm)) {
            (true, true) => Leftover::Last,
            (true, false) => Leftover::Unknown,
            (false, _) if self.permits.may_become_newest(id.vm) => Leftover::Unknown,
            (false, _) => self.released.0.leftover(now, id),
        }
    }

    /// Identifies this boot of the host, if it keeps ownership records.
    pub(super) fn boot(&self) -> Option<u64> {
        self.released.0.boot().or(self.permits.boot())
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
            (Order::RevokeDeparture, _) => return self.revoke_with_permit(vm, fx),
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
            (Order::WithholdArrival, Some(one)) => {
                one.source_withholds(fx);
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
        if abandons && let Some(one) = self.state.arrivals.get(vm) {
            let id = one.id;
            // Another host has taken it over or back. That may fail, or an operator may prefer the copy here.
            let may_stay_off = one.is_declined || one.committed && !self.permits.has_permit(vm);
            if may_stay_off && (one.boots || one.vm.state.resumes()) {
                self.note_stopped(vm, fx);
            }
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
