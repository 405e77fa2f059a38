//! What [`crate::migration`] tells this component, and the questions that it asks.
//!
//! A migration moves the data. Only the permit decides when it may begin, when the guest may resume, and when the
//! source may clean up. While this component is idle, every answer allows the migration.

use alloc::{collections::BTreeMap, vec::Vec};
use core::ops::Deref;

use super::{
    Permits, State,
    frame::{Objection, Purpose},
    ledger::Stored,
    record::{Entry, Fate, Generation, Member},
    rules::Part,
};
use crate::{
    effects::Effects,
    ids::{MoveId, NodeId, VmId},
    owner_terms::{Cause, Order, Refusal, texts},
    time::Instant,
    vm::RunState,
};

/// This host's end of a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Leg {
    pub(crate) id: MoveId,
    pub(crate) peer: NodeId,
    pub(crate) stage: Stage,
    /// Whether a guest is paused for the handover.
    pub(crate) is_live: bool,
    pub(crate) is_post_copy: bool,
    /// Whether the guest has gone ahead in post-copy. What the hypervisor still lists here will never execute.
    pub(crate) is_ahead: bool,
    /// Whether it is an arrival that an earlier daemon has begun.
    pub(crate) is_restored: bool,
    /// Whether it is an arrival that has its commit.
    pub(crate) is_committed: bool,
    /// Whether the other end is reachable, and has no record of it.
    pub(crate) is_forgotten: bool,
    /// Whether the VM is shut off on shared storage, so that only its definition travels.
    pub(crate) is_only_definition: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Stage {
    /// At the source, until it is decided.
    Sending,
    /// Nothing of the VM can run at the source, and the destination has all of it.
    Gone,
    /// The same, but the destination has lost its guest.
    Lost,
    /// The same, but the destination gives the VM back.
    Returning,
    /// At the destination.
    Receiving,
    /// The copy is complete. `may_be_stale`: the source may have resumed its guest since.
    Complete { may_be_stale: bool },
    /// The copy is complete, and the source is gone.
    Ready,
    /// The copy will not be started: it is lost, or its source has kept the VM or revoked its commit.
    Void,
    /// Its boot was refused.
    Declined,
}

impl Stage {
    pub(super) fn is_incoming(self) -> bool {
        !matches!(self, Self::Sending | Self::Gone | Self::Lost | Self::Returning)
    }
}

impl Leg {
    pub(super) fn purpose(&self) -> Purpose {
        match self.stage {
            Stage::Returning | Stage::Declined => Purpose::Return(self.id),
            _ if self.is_post_copy => Purpose::PostCopy(self.id),
            _ => Purpose::Migration(self.id),
        }
    }

    /// Whether this end is to give the permit to the other.
    pub(super) fn gives(&self) -> bool {
        matches!(self.stage, Stage::Sending | Stage::Gone | Stage::Lost | Stage::Declined)
    }
}

impl State {
    /// Of two migrations of one VM, the one that has a seat comes first.
    pub(crate) fn set_legs(&mut self, all: Vec<Leg>) {
        let is_seated = |leg: &&Leg| {
            self.ledger.get(leg.id.vm).and_then(|it| it.migration).is_some_and(|it| it.0 == leg.id)
        };
        let legs = all.iter().chain(all.iter().filter(is_seated)).map(|leg| (leg.id.vm, *leg));
        let legs = BTreeMap::from_iter(legs);
        self.reviewed_at.take_if(|_| legs != self.legs);
        self.legs = legs;
    }
}

impl<S: Deref<Target = State>> Permits<'_, S> {
    /// Whether the destination has its seat, so that the migration may begin.
    ///
    /// # Errors
    /// Why it will not get one.
    pub(crate) fn may_begin(&self, now: Instant, id: MoveId, to: NodeId) -> Result<bool, Refusal> {
        if !self.is_enabled() {
            return Ok(true);
        }
        let handover = self.stored(id.vm).and_then(|it| Some((it.handover?, &it.rules)));
        if let Some((handover, rules)) = handover
            && let Part::Offered { is_acknowledged, .. } = rules.part()
        {
            if let Some(host) = self.unlisted_by(now, id.vm, to).filter(|_| !is_acknowledged) {
                return Err(Refusal::UnlistedMember(self.host_name(id.vm, host)));
            }
            let is_released = match handover.purpose {
                Purpose::Migration(it) => it == id,
                Purpose::PostCopy(it) => it == id && !rules.has_permit(),
                _ => false,
            };
            return Ok(is_acknowledged
                && is_released
                && self.is_closed(id.vm)
                && self.is_durable());
        }
        self.withholds_seat(now, id.vm, to).map_or(Ok(false), Err)
    }

    /// Why `to` gets no seat for as long as a third host is unreachable.
    pub(crate) fn withholds_seat(&self, now: Instant, vm: VmId, to: NodeId) -> Option<Refusal> {
        let host = self.unaware_of(vm, to, false).filter(|host| !self.is_up(now, *host))?;
        Some(Refusal::Unacknowledged(self.host_name(vm, host)))
    }

    /// Whether `to` may hear that the guest is gone from here. Until it has converted, that alone lets it resume its copy.
    pub(crate) fn may_report_gone(&self, vm: VmId, to: NodeId) -> bool {
        !self.has_permit(vm) || self.state.ledger.has_acknowledged(to, self.local.me)
    }

    /// Whether the copy of this migration has become the VM's newest.
    pub(crate) fn has_received(&self, id: MoveId) -> bool {
        self.record(id.vm).newest().any(|(it, generation)| {
            it == self.me() && generation.migration == Some(id) && generation.cause.is_some()
        })
    }

    /// Whether the copy of this migration has had the permit, and has not handed it on.
    pub(crate) fn may_have_run(&self, id: MoveId) -> bool {
        let own = self.record(id.vm).entry(self.me());
        let is_its = |it: Generation| it.cause.is_some() && it.migration == Some(id);
        own.generation.is_some_and(is_its) && own.fate() != Some(Fate::Sent)
    }

    /// Whether this host durably has the permit, so that the copy of a migration may run or be defined again.
    pub(crate) fn has_taken(&self, vm: VmId) -> bool {
        let is_taken = self.stored(vm).is_some_and(|it| {
            it.rules.has_permit() && it.rules.part() == Part::None && it.recovering.is_none()
        });
        !self.is_enabled() || is_taken && self.is_durable()
    }

    /// Whether this host has taken the VM from a migration whose record it has lost.
    pub(crate) fn has_adopted_copy(&self, vm: VmId) -> bool {
        let is_adopted = self.listed(vm).is_some_and(|it| it.committed_by.is_some());
        !self.is_enabled() || is_adopted && self.has_taken(vm)
    }

    /// Whether the source of this host's arrival has lost its journal, or the part of it that has the migration.
    /// A source that knows of the migration says that it has a copy until the handover is over.
    pub(crate) fn has_source_lost_permit(&self, vm: VmId) -> bool {
        let (source, notes) = (self.stored(vm).and_then(|it| it.migration), self.notes(vm));
        let has_forgotten =
            |it| notes.is_replaced(it) || notes.of(it).is_some_and(|it| !it.has_copy);
        source.is_some_and(|(_, it, _)| has_forgotten(it)) && !self.has_permit(vm)
    }

    pub(crate) fn has_permit(&self, vm: VmId) -> bool {
        self.stored(vm).is_some_and(|it| it.rules.has_permit())
    }

    /// Whether the destination has taken the VM from this host, and will not have to ask it after a boot.
    pub(crate) fn has_handed_over(&self, vm: VmId) -> bool {
        let is_known = self.state.offers.get(&vm).is_some_and(|it| it.is_departure_known);
        // After the loss of a journal, the destination has adopted the guest instead.
        let own = self.record(vm).entry(self.me());
        let is_moved = matches!(own.fate(), Some(Fate::Sent | Fate::Moved));
        let has_left = !own.is_seated() && matches!(own.fate(), None | Some(Fate::Moved));
        !self.is_enabled() || has_left || is_moved && (is_known || self.keeps_seat(vm))
    }

    pub(crate) fn is_sent(&self, vm: VmId) -> bool {
        self.record(vm).entry(self.me()).fate() == Some(Fate::Sent)
    }

    /// The migration that last took the VM from this host, if the host has lost its journal since.
    /// Its number is lost too, so it gets 0, which no attempt has.
    pub(crate) fn forgotten_departure(&self, vm: VmId) -> Option<MoveId> {
        let me = self.me();
        let own = self.record(vm).0.iter().filter(|(member, _)| member.host == me.host);
        let (member, latest) = own.max_by_key(|(_, it)| it.generation.map(|it| it.epoch))?;
        let is_sent = *member != me && latest.fate() == Some(Fate::Sent) && self.is_left_over(vm);
        is_sent.then_some(MoveId { vm, source: me.host, incarnation: member.journal, attempt: 0 })
    }

    pub(crate) fn forgotten_departures(&self) -> impl Iterator<Item = MoveId> {
        self.state.ledger.iter().filter_map(|(vm, _)| self.forgotten_departure(vm))
    }

    /// Whether the guest at `to` is no evidence that this migration has arrived. It may come from a replica.
    pub(crate) fn is_bypassed(&self, id: MoveId, to: NodeId) -> bool {
        self.record(id.vm).has_bypassed(id, to)
    }

    /// Whether `to` has taken the VM from this host, and has handed it on.
    pub(crate) fn has_moved_on(&self, id: MoveId, to: NodeId) -> bool {
        let vm = id.vm;
        let moved_in = |it: &Entry| {
            let is_moved = matches!(it.fate(), Some(Fate::Sent | Fate::Moved));
            it.generation.filter(|_| is_moved).map(|it| it.epoch)
        };
        let mut theirs = self.record(vm).0.iter().filter(|(it, _)| it.host == to);
        let own = moved_in(&self.record(vm).entry(self.me()));
        own.is_some() && theirs.any(|(_, it)| moved_in(it) > own) && !self.is_bypassed(id, to)
    }

    /// Whether the VM's newest generation here rests on an operator's confirmation.
    pub(crate) fn has_taken_over(&self, vm: VmId) -> bool {
        let mut newest = self.record(vm).newest();
        newest.any(|(it, generation)| {
            it == self.me() && generation.cause.is_some_and(Cause::is_forced)
        })
    }

    /// Whether the copy here is the VM's current one, so that it may be migrated, replicated and described to others.
    pub(crate) fn is_current(&self, vm: VmId) -> bool {
        let Some(stored) = self.stored(vm).filter(|it| it.rules.record().has_generation()) else {
            return !self.is_enabled() || !self.is_exposed(vm);
        };
        let is_offered = matches!(stored.rules.part(), Part::Offered { .. });
        is_offered
            || stored.rules.has_permit()
                && stored.rules.is_sole_newest()
                && stored.recovering.is_none()
    }

    /// Whether the copy here may be about to get the permit, so that it must stay as it is.
    pub(crate) fn may_become_newest(&self, vm: VmId) -> bool {
        self.is_starting(vm) || self.is(vm, |it| matches!(it.part(), Part::Reserved { .. }))
    }

    /// Whether this host has a newest generation, and more than an admitted guest.
    pub(super) fn is_owner(&self, vm: VmId) -> bool {
        self.record(vm).newest().any(|(it, its)| it == self.me() && its.cause.is_some())
    }

    pub(crate) fn is_newest_here(&self, vm: VmId) -> bool {
        self.record(vm).is_newest(self.me())
    }

    /// Whether the copy here is only what the VM has left behind.
    pub(crate) fn is_left_over(&self, vm: VmId) -> bool {
        let record = self.record(vm);
        // The newest generation may be that of a journal which this host has lost.
        record.has_generation() && record.newest().all(|(it, _)| it.host != self.local.me)
    }

    /// Whether the VM's files here may have writes that its owner lacks.
    pub(crate) fn may_have_diverged(&self, vm: VmId) -> bool {
        // After a power cut the departure would be open again, and a takeover would count on these files.
        let may_reopen = self.is_sent(vm) && !self.is_durable();
        may_reopen
            || self.stored(vm).is_some_and(|it| it.is_displaced)
            || self.is(vm, |rules| {
                let is_in_use = rules.has_permit() && self.listed(vm).is_some();
                rules.record().is_newest(self.me()) && !is_in_use
            })
    }

    /// Whether the VM has gone on without this host's migration: no newest generation is the one that it moves, or one
    /// that it has brought.
    pub(super) fn is_overtaken(&self, vm: VmId) -> bool {
        self.stored(vm).and_then(|it| it.migration).is_some_and(|(id, source, moved)| {
            let mut newest = self.record(vm).newest();
            !newest.any(|(it, generation)| {
                (it, generation.number) == (source, moved) || generation.migration == Some(id)
            })
        })
    }

    /// Whether the source refuses this host's arrival, and the VM runs on from a takeover. The record alone cannot show
    /// that, if the arrival has no seat or the takeover is older than it.
    fn is_disowned(&self, vm: VmId) -> bool {
        let (record, wish) = (self.record(vm), self.state.wishes.get(&vm));
        let refused = wish.filter(|it| it.purpose.migration().is_some());
        let Some((source, objection)) = refused.and_then(|it| Some((it.to, it.objection?))) else {
            return false;
        };
        let is_unseated = self.stored(vm).is_some_and(|it| it.migration.is_none());
        record.newest().any(|(it, generation)| {
            generation.cause.is_some_and(Cause::is_forced)
                && match it.host == source {
                    true => objection == Objection::Holds,
                    false => is_unseated && record.entry(it).has_taken_over,
                }
        })
    }

    /// Whether the guest here is the paused copy of an incoming migration.
    pub(super) fn is_waiting_copy(&self, vm: VmId) -> bool {
        self.state.legs.get(&vm).is_some_and(|leg| leg.stage.is_incoming())
            && self.listed(vm).is_some_and(|it| it.state == RunState::Paused)
    }

    /// Whether a paused copy waits for a commit, although the VM has gone on elsewhere.
    pub(super) fn has_void_guest(&self, vm: VmId) -> bool {
        self.is_waiting_copy(vm)
            && (self.is_overtaken(vm) || self.is_disowned(vm))
            && !self.has_permit(vm)
            && !self.record(vm).is_newest(self.me())
    }

    /// What the record means for this host's migration of the VM.
    pub(super) fn order(&self, vm: VmId) -> Option<Order> {
        let (leg, stored) = (self.state.legs.get(&vm)?, self.stored(vm)?);
        if leg.stage.is_incoming() {
            // An abandoned copy stays for the sake of its writes, and a mere definition has none.
            let is_useless =
                leg.is_only_definition && !leg.is_committed && !stored.rules.has_permit();
            match self.order_arrival(vm, leg, stored).or_else(|| self.order_orphan(vm, leg))? {
                Order::AbandonArrival if is_useless => Some(Order::RollBackArrival),
                order => Some(order),
            }
        } else {
            self.order_departure(vm, leg, stored).or_else(|| self.order_orphan(vm, leg))
        }
    }

    /// Ends a migration that its other end has forgotten, or that an operator cannot take over because a third host has
    /// the VM. No disk is removed. If the copy here may be the VM's last, `status` advises `unfence` instead.
    fn order_orphan(&self, vm: VmId, leg: &Leg) -> Option<Order> {
        let is_refused = self.state.refusals.get(&vm).is_some_and(|(id, _)| *id == leg.id)
            && self.holders(vm).any(|it| it != self.me() && it.host != leg.peer);
        if !leg.is_forgotten && !is_refused {
            return None;
        }
        let is_elsewhere = !self.is_newest_here(vm) && self.holders(vm).next().is_some();
        match leg.stage.is_incoming() {
            false => self.is_left_over(vm).then_some(Order::AbandonDeparture),
            true if is_elsewhere && self.is_active(vm) => Some(Order::WithholdArrival),
            true if is_elsewhere || self.listed(vm).is_none() => Some(Order::AbandonArrival),
            true => self.has_permit(vm).then_some(Order::CommitArrival),
        }
    }

    fn order_departure(&self, vm: VmId, leg: &Leg, stored: &Stored) -> Option<Order> {
        // A destination keeps its seat for as long as it has the migration.
        let is_given_up = stored.rules.has_permit()
            && (!self.is_member(leg.peer)
                || stored.migration.is_some()
                    && self.record(vm).seated().all(|it| it.host != leg.peer));
        let (record, own) = (stored.rules.record(), stored.rules.own());
        // A migration that began before the conversion has no seat. A converted takeover is older than it.
        let is_forced = |(_, it): (Member, Generation)| it.cause.is_some_and(Cause::is_forced);
        let is_taken = own.fate() >= Some(Fate::Displaced)
            || own.generation.is_none() && record.newest().any(is_forced)
            || own.has_taken_over && self.has_taken_over(vm) && leg.stage != Stage::Sending;
        let is_over = self.is_overtaken(vm)
            || is_given_up && leg.stage != Stage::Sending
            || stored.migration.is_none() && is_taken;
        let is_there = record.newest().any(|(it, _)| it.host == leg.peer && !self.is_gone(vm, it))
            && !self.is_bypassed(leg.id, leg.peer);
        let is_peer_lost =
            own.fate().is_some() && !is_there && !self.has_moved_on(leg.id, leg.peer);
        let is_defined_there =
            stored.notes.0.get(&leg.peer).is_some_and(|it| it.has_copy) && self.is_member(leg.peer);
        match (stored.rules.has_permit(), leg.stage) {
            _ if stored.recovering.is_some() => Some(Order::AbandonDeparture),
            (_, Stage::Sending) if (is_given_up || !self.is_member(leg.peer)) && !is_over => {
                Some(Order::KeepDeparture)
            }
            (_, Stage::Sending) => (is_over && !self.runs(vm)).then_some(Order::AbandonDeparture),
            (true, Stage::Returning) => None,
            // Its disks are complete, and an administrator may have resumed the guest there.
            (true, Stage::Lost) if !is_over && is_defined_there => None,
            (true, stage) if is_over || stage == Stage::Lost => {
                Some(if leg.is_live { Order::RevokeDeparture } else { Order::TakeBack })
            }
            // It defines the VM again once it has the permit.
            _ if record.is_newest(self.me()) => None,
            _ if is_peer_lost => Some(Order::AbandonDeparture),
            // A destination that has had the VM still confirms that.
            (_, Stage::Gone) if self.is_sent(vm) => None,
            _ => is_over.then_some(Order::AbandonDeparture),
        }
    }

    /// Whether an arrival has no seat and will get none, so that whatever is here is not the VM's newest copy.
    fn is_never_seated(&self, vm: VmId, leg: &Leg, stored: &Stored) -> bool {
        let (record, wish) = (stored.rules.record(), self.state.wishes.get(&vm));
        let is_removed = !self.is_member(leg.peer);
        // A source that only waits for an acknowledgement still wants the migration.
        let objection = wish.filter(|it| it.to == leg.peer).and_then(|it| it.objection);
        let is_refused =
            is_removed || objection.is_some_and(|it| !matches!(it, Objection::Unacknowledged(_)));
        let has_gone_on = record.newest().any(|(it, generation)| {
            it.host != leg.peer || is_refused && generation.cause.is_some_and(Cause::is_forced)
        }) && !record.is_newest(self.me());
        stored.migration.is_none()
            && match leg.stage {
                // The owner reserves no seat.
                Stage::Receiving if stored.rules.has_permit() => !leg.is_post_copy,
                Stage::Receiving => is_refused && (has_gone_on || leg.is_restored || is_removed),
                _ if self.is_active(vm) => false,
                Stage::Void => has_gone_on || self.listed(vm).is_none(),
                // The list may lack a guest that has just arrived, and this host's record its source.
                // A restarted daemon can take an older definition for the complete copy.
                Stage::Complete { .. } => {
                    (has_gone_on || is_refused && leg.is_restored) && !leg.is_live
                }
                // Its commit is older than the conversion, and so than any takeover since.
                Stage::Ready if record.newest().any(|(it, _)| record.entry(it).has_taken_over) => {
                    has_gone_on
                }
                _ => is_refused && has_gone_on,
            }
    }

    fn order_arrival(&self, vm: VmId, leg: &Leg, stored: &Stored) -> Option<Order> {
        let (record, is_listed) = (stored.rules.record(), self.listed(vm).is_some());
        if stored.recovering.is_some() {
            let order = if is_listed { Order::AbandonArrival } else { Order::DiscardArrival };
            return (!self.is_active(vm)).then_some(order);
        }
        let is_disowned = matches!(leg.stage, Stage::Complete { .. })
            && !self.is_active(vm)
            && !record.is_newest(self.me())
            && self.is_disowned(vm);
        if is_disowned || self.is_never_seated(vm, leg, stored) {
            return Some(Order::AbandonArrival);
        }
        let has_no_source = stored.migration.is_some_and(|(_, source, _)| self.is_gone(vm, source));
        // Its guest has ended, and nobody is left to commit it or to take it back.
        let is_orphaned = has_no_source && leg.is_restored && !leg.is_committed;
        if is_orphaned && leg.stage == Stage::Receiving && is_listed && !self.is_active(vm) {
            return Some(Order::AbandonArrival);
        }
        // A migration that began before the conversion has no seat, so its generation cannot be overtaken.
        let is_taken_unseated = stored.migration.is_none()
            && matches!(leg.stage, Stage::Complete { .. })
            && self.is_active(vm)
            && self.has_taken_over(vm);
        let is_due = leg.stage == Stage::Declined && has_no_source || is_taken_unseated;
        if is_due && stored.rules.has_permit() {
            return Some(Order::CommitArrival);
        }
        if !self.is_overtaken(vm)
            || stored.rules.record().is_newest(self.me()) && !stored.rules.has_permit()
        {
            return None;
        }
        let own = stored.rules.own();
        let is_handed_on = matches!(own.fate(), Some(Fate::Sent | Fate::Moved));
        let may_have_run = own.generation.is_some_and(|it| {
            it.cause.is_some() && (it.migration == Some(leg.id) || !is_handed_on)
        });
        // Otherwise the source's disks have gone on, with all that the copy here has.
        let may_have_writes = may_have_run
            || record.newest().any(|(_, it)| it.cause.is_some_and(Cause::is_forced))
            || record
                .0
                .iter()
                .any(|(it, entry)| it.host == leg.peer && entry.fate() >= Some(Fate::Displaced));
        let has_source_gone_on = stored
            .migration
            .is_some_and(|(_, source, moved)| record.entry(source).number() > moved);
        let awaits_inspection =
            leg.stage == Stage::Receiving && leg.is_restored && leg.is_committed;
        Some(match () {
            () if !is_listed => Order::DiscardArrival,
            () if stored.rules.has_permit() && has_source_gone_on && !self.is_active(vm) => {
                Order::AbandonArrival
            }
            () if stored.rules.has_permit() && leg.stage == Stage::Ready => return None,
            // A restarted daemon has yet to hear from its hypervisor that the copy is complete.
            () if stored.rules.has_permit() && awaits_inspection => return None,
            () if stored.rules.has_permit() && matches!(leg.stage, Stage::Receiving) => {
                Order::AbandonArrival
            }
            () if stored.rules.has_permit() => Order::CommitArrival,
            () if may_have_writes && self.has_void_guest(vm) => return None,
            () if may_have_writes => Order::AbandonArrival,
            () => Order::RollBackArrival,
        })
    }
}

impl Permits<'_, &mut State> {
    /// Remembers which generation a migration moves: the newest that `source` has.
    pub(super) fn note_moved_generation(
        &mut self,
        vm: VmId,
        source: NodeId,
        purpose: Purpose,
        fx: &mut Effects,
    ) {
        let newest = self.record(vm).newest().find(|(it, _)| it.host == source);
        let known = self.stored(vm).and_then(|it| it.migration).map(|(id, ..)| id);
        if let Some((id, (member, generation))) =
            purpose.migration().filter(|id| Some(*id) != known).zip(newest)
        {
            self.change(vm, fx, |stored| stored.migration = Some((id, member, generation.number)));
        }
    }

    /// This is journalled with the end of the migration, so that the gate opens only once that is durable.
    pub(super) fn forget_closed_migration(&mut self, vm: VmId, fx: &mut Effects) {
        let known = self.stored(vm).and_then(|it| it.migration).map(|(id, ..)| id);
        if known.is_some() && known != self.state.legs.get(&vm).map(|leg| leg.id) {
            // A source that has revoked its commit may end the arrival before the record does.
            let record = self.record(vm);
            let is_displaced = known.is_some_and(|id| id.source != self.local.me)
                && self.listed(vm).is_some()
                && self.is_overtaken(vm)
                && !record.is_newest(self.me())
                && record.newest().any(|(_, it)| it.cause.is_some_and(Cause::is_forced));
            self.change(vm, fx, |stored| {
                (stored.migration, stored.is_displaced) =
                    (None, stored.is_displaced || is_displaced);
            });
        }
    }

    /// The copy of an abandoned migration may have the VM's last writes, so it is kept like a displaced one.
    pub(crate) fn abandoned(&mut self, vm: VmId, fx: &mut Effects) {
        let is_empty = self.stored(vm).is_some_and(|it| it.migration.is_none())
            && self.state.legs.get(&vm).is_some_and(|leg| leg.stage.is_incoming());
        if !self.record(vm).is_newest(self.me()) && !is_empty {
            self.change(vm, fx, |stored| stored.is_displaced = true);
        }
        let declined = self.state.legs.get(&vm).filter(|leg| leg.stage == Stage::Declined);
        if let Some(leg) = declined.filter(|_| self.has_permit(vm) && !self.is_taking_over(vm)) {
            let text = texts::not_booted(&self.name(vm), &self.host_name(vm, leg.peer));
            texts::alarm(vm, text, fx);
        }
    }
}
