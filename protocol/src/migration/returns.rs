//! Gives a restarted VM back to its source when its destination cannot boot it.
//!
//! The destination durably gives up the commit, and says so until the source keeps the VM. The source defines the VM
//! again. From there, both ends roll back as they do before a commit.
//!
//! Invariants:
//! - only a VM whose guest has certainly not run at the destination goes back, so the source's disks are the newest;
//! - a declined arrival ignores all commits of its source, also after a restart of the daemon;
//! - the message expires like a commit, so it is void once the source could have been declared dead.

use alloc::{string::String, vec::Vec};
use core::time::Duration;

use super::{Migrations, State};
use crate::{
    arrivals::{Arrival, Phase},
    departures::step::Ended,
    effects::Effects,
    ids::{MoveId, NodeId, VmId},
    journal::{Decided, restart::Record},
    message::frame::{Declined, Frame},
    output::Output,
    sorted::{Map, Set},
    texts::Handover,
    time::Instant,
    vm::Copy,
    wire,
};

/// The first wire version whose sources take a VM back.
const FIRST_WIRE_VERSION: u8 = 15;
const REPEAT_EVERY: Duration = Duration::from_millis(900);
/// How long a source waits for the destination's permit after the last message.
const DECLINED_FOR: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Returns {
    /// The arrivals that have a [`Record::Declined`].
    declined: Set<MoveId>,
    /// The departures that were declined, each with the reason and when that was last said.
    returning: Map<MoveId, (String, Instant)>,
    repeated_at: Instant,
}

impl Returns {
    pub(super) fn reason(&self, id: MoveId) -> Option<&str> {
        self.returning.get(&id).map(|(reason, _)| reason.as_str())
    }
}

impl Migrations<'_, &mut State> {
    /// Takes a journal record, after those of all migrations.
    pub(crate) fn restore_declined(&mut self, id: MoveId) {
        self.state.returns.declined.insert(id);
        if let Some(arrival) = self.state.arrivals.by_id(id) {
            arrival.is_declined = true;
        }
    }

    /// See [`crate::Node::boot_refused`]. Without a source to go back to, the boot is repeated.
    pub(crate) fn boot_refused(
        &mut self,
        now: Instant,
        id: MoveId,
        reason: String,
        fx: &mut Effects,
    ) {
        let source = self.cluster.membership().up_peer(now, id.source);
        // The rules of release 0.2.0 would let an administrator start the VM here while it goes back.
        let can_return = !self.released.apply()
            && source.is_some_and(|it| it.heartbeat.host.hypervisor_up)
            && !self.permits.awaits_acknowledgement(id.vm, id.source)
            && self.cluster.wire_version(id.source) >= Some(FIRST_WIRE_VERSION);
        let Some(arrival) = self.state.arrivals.by_id(id) else { return };
        if arrival.boot_refused(reason, fx) && can_return {
            arrival.decline(now, fx);
            self.state.returns.declined.insert(id);
            fx.changes.push(Record::Declined(id).stored());
            self.send_declined(now, id, fx);
        }
    }

    fn send_declined(&self, now: Instant, id: MoveId, fx: &mut Effects) {
        let arrival = self.state.arrivals.get(id.vm).filter(|it| it.id == id && it.is_declined);
        // A restarted daemon first checks that no administrator has started the guest.
        let waits = arrival.filter(|it| matches!(it.phase, Phase::Complete { .. }));
        let heard = self.cluster.membership().echo_for(now, id.source);
        let Some((arrival, heard)) = waits.zip(heard) else { return };
        let reason = arrival.boot_failure.clone().unwrap_or_else(|| "see its events".into());
        let bytes = wire::encode(&Frame::Declined(Declined { id, reason, heard }));
        fx.out_after_durable(Output::Send { to: id.source, bytes });
    }

    pub(crate) fn receive_declined(
        &mut self,
        now: Instant,
        from: NodeId,
        Declined { id, reason, heard }: Declined,
    ) {
        let departure = self.state.departures.get(id.vm).filter(|it| (it.id, it.to) == (id, from));
        if departure.is_some_and(|it| it.is_restart() && it.is_gone())
            && self.is_commit_valid(now, &heard)
        {
            self.state
                .returns
                .returning
                .insert(id, (Handover::Declined { reason: &reason }.text(), now));
        }
    }

    /// This host has the permit of a committed VM again.
    pub(super) fn take_back(&mut self, vm: VmId) {
        if let Some(id) = self.state.departures.get(vm).map(|it| it.id) {
            self.state
                .returns
                .returning
                .insert(id, (Handover::TakenBack.text(), Instant::default()));
        }
    }

    /// Whether a declined VM has been taken by nobody else meanwhile.
    fn may_return(&self, id: MoveId) -> bool {
        let departure = self.state.departures.get(id.vm).filter(|it| it.id == id && it.is_gone());
        departure.is_some_and(|it| self.claimant(id.vm, it.to).is_none())
            && self.may_commit(id.vm, self.local.me)
            && self.permits.has_taken(id.vm)
    }

    fn define_again(&mut self, id: MoveId, fx: &mut Effects) {
        if self.may_return(id) {
            self.state.restarts.order_definition(id.vm);
            fx.out(Output::Look { vm: id.vm });
        }
    }

    /// The hypervisor has said what it has of a VM that is not migrating.
    pub(super) fn return_inspected(
        &mut self,
        now: Instant,
        vm: VmId,
        copy: Copy,
        fx: &mut Effects,
    ) {
        let Some(id) = self.state.departures.get(vm).map(|it| it.id) else { return };
        let is_back = copy == Copy::ShutOff && self.host.vms().contains_key(&vm);
        if !is_back || !self.may_return(id) {
            return;
        }
        let State { returns, departures, restarts, .. } = &mut *self.state;
        let Some(((reason, _), departure)) =
            returns.returning.remove(&id).zip(departures.by_id(id))
        else {
            return;
        };
        departure.decided = Decided::Open;
        departure.keep(now, fx);
        restarts.uncommit(vm, self.outbox.written() + 1, fx);
        self.departure_ended(now, vm, Ended::Failed(reason), fx);
    }

    pub(super) fn tick_returns(&mut self, now: Instant, fx: &mut Effects) {
        let State { returns, arrivals, departures, .. } = &mut *self.state;
        returns.declined.retain(|id| {
            let is_open = arrivals.by_id(*id).is_some();
            fx.changes.extend((!is_open).then(|| Record::Declined(*id).erased()));
            is_open
        });
        // While the destination has the permit, it may change its mind.
        let is_open = |id: &MoveId, at: Instant| {
            self.permits.has_permit(id.vm)
                || !self.permits.is_enabled()
                || now.since(at) < DECLINED_FOR
        };
        returns.returning.retain(|id, (_, at)| departures.by_id(*id).is_some() && is_open(id, *at));
        for id in returns.declined.iter().filter(|id| self.permits.has_permit(id.vm)) {
            let may_have_run = |one: &&mut Arrival| one.restored || self.permits.runs(id.vm);
            arrivals
                .by_id(*id)
                .filter(may_have_run)
                .into_iter()
                .for_each(|one| one.accept_again(fx));
        }
        let is_idle = returns.declined.is_empty() && returns.returning.is_empty();
        if is_idle || now.since(returns.repeated_at) < REPEAT_EVERY {
            return;
        }
        returns.repeated_at = now;
        for id in Vec::from_iter(returns.returning.keys().copied()) {
            self.define_again(id, fx);
        }
        self.state.returns.declined.iter().for_each(|id| self.send_declined(now, *id, fx));
    }
}
