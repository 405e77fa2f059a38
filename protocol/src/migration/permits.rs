//! Tells [`crate::permits`] about the open migrations, and waits for it where they need a permit.

use alloc::vec::Vec;
use core::ops::Deref;

use super::{Migrations, State};
use crate::{
    arrivals::{self, Arrival},
    departures::{self, Departure, step::Ended},
    effects::Effects,
    ids::VmId,
    permits::{Leg, Stage},
    time::{Instant, milliseconds},
    vm::RunState,
};

impl<S: Deref<Target = State>> Migrations<'_, S> {
    pub(crate) fn legs(&self) -> Vec<Leg> {
        let outgoing = self.state.departures.all().filter_map(|one| self.outgoing_leg(one));
        let incoming = self.state.arrivals.all().map(|one| self.incoming_leg(one));
        outgoing.chain(incoming).collect()
    }

    fn outgoing_leg(&self, one: &Departure) -> Option<Leg> {
        let stage = match one.phase {
            departures::Phase::Reading => return None,
            // What went ahead may still execute.
            departures::Phase::Kept { .. } if !one.ahead && !one.has_half => return None,
            _ if self.state.returns.reason(one.id).is_some() => Stage::Returning,
            departures::Phase::Gone { .. } if one.lost_there => Stage::Lost,
            departures::Phase::Gone { .. } => Stage::Gone,
            _ => Stage::Sending,
        };
        let is_live = one.vm.state != RunState::ShutOff;
        let (peer, is_post_copy) = (one.to, one.is_post_copy());
        let is_ahead = one.ahead || one.has_half;
        Some(Leg {
            id: one.id,
            peer,
            stage,
            is_live,
            is_post_copy,
            is_ahead,
            is_restored: false,
            is_committed: false,
            is_forgotten: self.state.forgotten.has(one.id),
            is_only_definition: one.vm.is_only_definition(),
        })
    }

    fn incoming_leg(&self, one: &Arrival) -> Leg {
        let is_defined = self.host.vms().contains_key(&one.id.vm);
        let stage = match one.phase {
            arrivals::Phase::Discarding { .. } => Stage::Void,
            // An administrator may have started it while no daemon watched.
            _ if one.is_declined && one.restored => Stage::Void,
            _ if one.is_declined => Stage::Declined,
            _ if one.withheld || one.lost && !is_defined => Stage::Void,
            arrivals::Phase::Preparing | arrivals::Phase::Expected if !one.lost => Stage::Receiving,
            _ if one.committed => Stage::Ready,
            _ => Stage::Complete { may_be_stale: one.may_be_stale() },
        };
        let is_live = one.vm.state != RunState::ShutOff && !one.guest_is_gone;
        Leg {
            id: one.id,
            peer: one.id.source,
            stage,
            is_live,
            is_post_copy: one.vm.policy.post_copy,
            is_ahead: false,
            is_restored: one.restored,
            is_committed: one.committed,
            is_forgotten: self.state.forgotten.has(one.id),
            is_only_definition: one.vm.is_only_definition(),
        }
    }

    /// Whether a guest that has just arrived may run, although the hypervisor has yet to list it so.
    pub(crate) fn is_resuming(&self) -> bool {
        let resumes = |one: &Arrival| match one.phase {
            arrivals::Phase::Resuming { .. } if one.lost && one.guest_is_gone => false,
            arrivals::Phase::Resuming { .. } => one.is_booting || one.vm.state.resumes(),
            _ => one.phase == arrivals::Phase::Settled,
        };
        self.state.arrivals.all().any(resumes)
            || self.state.arrivals.settled().any(|it| it.is_new())
    }
}

impl Migrations<'_, &mut State> {
    /// Takes up the destination's reservation once it has its seat, without waiting for the next repetition.
    pub(super) fn accept_if_seated(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        let Some(one) = self.state.departures.get_mut(vm).filter(|one| one.awaits_seat) else {
            return;
        };
        if self.permits.may_begin(now, one.id, one.to) == Ok(true) {
            one.awaits_seat = false;
            one.answered(now, Ok(()), fx);
        }
    }

    /// Completes a departure that its destination has confirmed, once the permit has followed. Returns whether it has.
    pub(super) fn close_if_handed_over(
        &mut self,
        now: Instant,
        vm: VmId,
        fx: &mut Effects,
    ) -> bool {
        let confirmed = self.state.departures.get(vm).and_then(|one| one.confirmed);
        let Some((downtime_ms, ago_ms, at)) =
            confirmed.filter(|_| self.permits.has_handed_over(vm))
        else {
            return false;
        };
        let ago_ms = ago_ms.saturating_add(milliseconds(now.since(at)));
        let ended = self.state.departures.get_mut(vm).map(|one| {
            one.confirmed = None;
            one.settled(downtime_ms, ago_ms, fx)
        });
        self.departure_ended(now, vm, ended.unwrap_or(Ended::No), fx);
        self.state.departures.get(vm).is_none()
    }
}
