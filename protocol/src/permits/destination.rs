//! Asks for seats, takes the permit in a handover, and closes the seats that this host no longer needs.

use core::{ops::Deref, time::Duration};

use super::{
    Permits, REPEAT_EVERY, State,
    frame::{Author, Frame, Objection, Purpose, Question, Reply, Request, Verdict},
    gossip::send,
    ledger::Handover,
    migrations::Stage,
    record::{Fate, Number},
    rules::{Part, Rules},
};
use crate::{
    effects::Effects,
    ids::{NodeId, VmId},
    owner_terms::Cause,
    time::Instant,
    vm::RunState,
};

/// Time between two requests of a migration that has its seat. It may last for hours.
const RENEW_EVERY: Duration = Duration::from_secs(2);

/// A seat that this host has asked for.
#[derive(Debug, Clone, Hash)]
pub(super) struct Wish {
    pub(super) to: NodeId,
    pub(super) purpose: Purpose,
    seat: Number,
    /// When the request was last sent, and whether it said that this host is ready.
    sent: Option<(Instant, bool)>,
    /// Whether a host that knows no further member has granted it.
    pub(super) is_granted: bool,
    pub(super) is_released: bool,
    is_committed: bool,
    pub(super) objection: Option<Objection>,
}

impl Wish {
    fn new(to: NodeId, purpose: Purpose, seat: Number) -> Self {
        let (is_granted, is_released, is_committed) = Default::default();
        Self {
            to,
            purpose,
            seat,
            sent: None,
            is_granted,
            is_released,
            is_committed,
            objection: None,
        }
    }
}

impl<S: Deref<Target = State>> Permits<'_, S> {
    /// The handover that this host should be the destination of.
    fn wanted_reservation(&self, vm: VmId) -> Option<(NodeId, Purpose)> {
        if self.is_taking_over(vm) || self.is(vm, Rules::has_permit) {
            return None;
        }
        if let Some(start) = self.wanted_start(vm) {
            return Some(start);
        }
        let leg = self.state.legs.get(&vm).filter(|_| !self.is_overtaken(vm))?;
        // After a boot, the host that had taken the VM asks for its permit as any owner does.
        let has_taken = self.is_owner(vm);
        let takes = matches!(
            leg.stage,
            Stage::Receiving | Stage::Complete { .. } | Stage::Ready | Stage::Returning
        );
        (takes && !has_taken).then_some((leg.peer, leg.purpose()))
    }

    /// Whether a poll shows that this host's reservation will not get its commit.
    pub(super) fn is_reservation_void(
        &self,
        now: Instant,
        asker: NodeId,
        question: &Question,
    ) -> bool {
        let vm = question.shared.vm;
        let Some((stored, handover)) = self.stored(vm).and_then(|it| Some((it, it.handover?)))
        else {
            return false;
        };
        let Part::Reserved { seat, is_admitted, .. } = stored.rules.part() else { return false };
        let is_lost = question.excused.as_ref().is_some_and(|it| it.contains(&handover.peer))
            && !self.is_up(now, handover.peer);
        let is_given_up = asker == handover.peer
            && question.shared.record.entry(self.me()).seat >= seat
            && question.committed != Some(seat);
        match () {
            () if !stored.rules.has_accepted(seat) => true,
            // A paused copy has the guest's memory, which a recovery elsewhere would lose.
            () if is_lost => !self.is_active(vm),
            () => is_given_up && !is_admitted,
        }
    }

    /// Whether this host needs its seat although the VM is not here.
    pub(super) fn keeps_seat(&self, vm: VmId) -> bool {
        let owner = self.record(vm).sole_newest();
        self.own_note(vm).is_some_and(|it| it.is_standby)
            || self.state.facts.trusts_site_fencing
                && owner.is_some_and(|it| self.is_in_own_site(it.host))
    }

    /// The host to ask for a standby's seat.
    fn granter(&self, now: Instant, vm: VmId) -> Option<NodeId> {
        if self.record(vm).has_generation() {
            return self
                .record(vm)
                .sole_newest()
                .map(|it| it.host)
                .filter(|it| *it != self.local.me);
        }
        let lists = self.inventory.hosts().iter().filter(|(host, _)| self.is_up(now, **host));
        let state = |(host, known): (&NodeId, &crate::inventory::known::KnownInventory)| {
            known
                .vms()
                .find(|it| it.vm.id == vm)
                .map(|it| (it.vm.state == RunState::ShutOff, *host))
        };
        lists.filter_map(state).min().map(|(_, host)| host)
    }
}

impl Permits<'_, &mut State> {
    /// Declares whether this host could recover a VM.
    pub(crate) fn set_standby(&mut self, vm: VmId, is_standby: bool, fx: &mut Effects) {
        if self.own_note(vm).is_some_and(|it| it.is_standby) != is_standby {
            self.write_note(vm, fx, |note| note.is_standby = is_standby);
        }
    }

    pub(super) fn end_reservation(&mut self, vm: VmId, fx: &mut Effects) {
        if self.is(vm, |rules| matches!(rules.part(), Part::Reserved { .. })) {
            self.change(vm, fx, |stored| {
                stored.rules.give_up();
                stored.handover = None;
            });
            self.note_reservation_ended(vm);
            self.state.wishes.remove(&vm);
        }
    }

    pub(super) fn advance_reservation(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        let wanted = self.wanted_reservation(vm);
        let current = self.stored(vm).and_then(|it| it.handover).map(|it| (it.peer, it.purpose));
        if current != wanted {
            self.end_reservation(vm, fx);
        }
        let Some((peer, purpose)) = wanted else { return };
        if !self.is(vm, |rules| rules.part() != Part::None) {
            if self.may_start_unseen(vm) || self.state.yielding.contains_key(&vm) {
                return;
            }
            self.write_note(vm, fx, |_| ());
            let (seat, runs) = (self.number(vm), self.runs(vm));
            self.act(vm, fx, Rules::give_up);
            if !self.act(vm, fx, |rules| rules.reserve(seat, purpose.migration(), runs)) {
                return;
            }
            self.change(vm, fx, |stored| {
                stored.handover = Some(Handover { peer, purpose, commits_early: false })
            });
        }
        let Some(Part::Reserved { seat, .. }) = self.stored(vm).map(|it| it.rules.part()) else {
            return;
        };
        let wish = self.wish(vm, peer, purpose, seat).clone();
        // The hook must hold the VM after a boot before this host can get a generation.
        if wish.is_granted
            && self.state.facts.held.contains(&vm)
            && self.act(vm, fx, |rules| rules.accept(seat))
        {
            self.note_moved_generation(vm, peer, purpose, fx);
        }
        let is_accepted = self.is(vm, |rules| rules.has_accepted(seat));
        if is_accepted
            && purpose.needs_admission()
            && self.is(vm, |it| matches!(it.part(), Part::Reserved { is_admitted: false, .. }))
        {
            let number = self.number(vm);
            self.act(vm, fx, |rules| rules.admit(number));
        }
        let has_data = self
            .state
            .legs
            .get(&vm)
            .is_none_or(|leg| matches!(leg.stage, Stage::Ready | Stage::Returning));
        if wish.is_committed && has_data {
            return self.take(vm, seat, peer, purpose, fx);
        }
        let is_ready = is_accepted && (purpose != Purpose::ColdStart || self.has_current_disks(vm));
        let is_own = matches!(purpose, Purpose::Migration(_) | Purpose::PostCopy(_));
        self.request(
            now,
            vm,
            is_ready,
            if is_own && is_ready { RENEW_EVERY } else { REPEAT_EVERY },
            fx,
        );
    }

    fn take(&mut self, vm: VmId, seat: Number, from: NodeId, purpose: Purpose, fx: &mut Effects) {
        let number = self.number(vm);
        let (cause, fate) = match purpose {
            Purpose::ColdStart => (Cause::Observed, Fate::Moved),
            _ => (Cause::Migrated, Fate::Sent),
        };
        if self.act(vm, fx, |rules| rules.take(seat, number, from, cause, fate)) {
            self.change(vm, fx, |stored| (stored.handover, stored.is_displaced) = (None, false));
            self.state.wishes.remove(&vm);
        }
    }

    pub(super) fn wish(
        &mut self,
        vm: VmId,
        to: NodeId,
        purpose: Purpose,
        seat: Number,
    ) -> &mut Wish {
        let wish = self.state.wishes.entry(vm).or_insert_with(|| Wish::new(to, purpose, seat));
        if (wish.to, wish.purpose, wish.seat) != (to, purpose, seat) {
            *wish = Wish::new(to, purpose, seat);
        }
        wish
    }

    /// Asks `to` for a seat that belongs to no handover. Returns whether it is granted.
    pub(super) fn ask_for_seat(
        &mut self,
        now: Instant,
        vm: VmId,
        to: NodeId,
        purpose: Purpose,
        fx: &mut Effects,
    ) -> Option<Number> {
        let closed = self.record(vm).entry(self.me()).closed;
        let known = self
            .state
            .wishes
            .get(&vm)
            .filter(|it| (it.to, it.purpose) == (to, purpose) && it.seat > closed);
        let seat = known.map(|it| it.seat).unwrap_or_else(|| self.number(vm));
        if self.wish(vm, to, purpose, seat).is_granted {
            return Some(seat);
        }
        self.write_note(vm, fx, |_| ());
        self.request(now, vm, false, REPEAT_EVERY, fx);
        None
    }

    fn request(
        &mut self,
        now: Instant,
        vm: VmId,
        is_ready: bool,
        every: Duration,
        fx: &mut Effects,
    ) {
        let Some(wish) = self.state.wishes.get(&vm) else { return };
        let is_due =
            wish.sent.is_none_or(|(at, was_ready)| was_ready != is_ready || now.since(at) >= every);
        if is_due && self.is_up(now, wish.to) && !self.awaits_first_gate() {
            let request = Request {
                shared: self.shared(vm),
                seat: wish.seat,
                purpose: wish.purpose,
                is_ready,
            };
            send(wish.to, &Frame::Request(self.author(), request), fx);
            self.state.wishes.entry(vm).and_modify(|wish| wish.sent = Some((now, is_ready)));
        }
    }

    pub(super) fn take_reply(
        &mut self,
        from: NodeId,
        author: &Author,
        reply: &Reply,
        fx: &mut Effects,
    ) {
        let vm = reply.shared.vm;
        self.merge(from, &reply.shared, fx);
        let (knows_all, is_used) = (
            self.knows_members_of(author),
            reply.shared.record.entry(self.me()).seat >= reply.seat,
        );
        let Some(wish) =
            self.state.wishes.get_mut(&vm).filter(|it| (it.to, it.seat) == (from, reply.seat))
        else {
            return;
        };
        let before = (wish.is_granted, wish.is_released, wish.objection);
        match reply.verdict {
            Verdict::Refused(objection) => wish.objection = Some(objection),
            verdict => {
                wish.is_granted |= knows_all;
                wish.is_released |= verdict == Verdict::Released;
                wish.objection = None;
            }
        }
        self.state
            .reviewed_at
            .take_if(|_| before != (wish.is_granted, wish.is_released, wish.objection));
        // The source has withdrawn its offer, or lost it in a power cut. A guest that libvirt moves may still come.
        let is_admitted =
            self.is(vm, |it| matches!(it.part(), Part::Reserved { is_admitted: true, .. }));
        if matches!(reply.verdict, Verdict::Refused(_))
            && is_used
            && !is_admitted
            && !self.has_commit(vm)
        {
            self.end_reservation(vm, fx);
        }
    }

    fn has_commit(&self, vm: VmId) -> bool {
        self.state.wishes.get(&vm).is_some_and(|it| it.is_committed)
    }

    pub(super) fn take_commit(&mut self, from: NodeId, vm: VmId, seat: Number) {
        self.take_forgotten_commit(from, vm, seat);
        if let Some(wish) = self
            .state
            .wishes
            .get_mut(&vm)
            .filter(|it| (it.to, it.seat) == (from, seat) && !it.is_committed)
        {
            (wish.is_committed, self.state.reviewed_at) = (true, None);
        }
    }

    /// Gets a standby its seat, and closes a seat that has no use.
    pub(super) fn advance_seat(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        let Some(stored) = self.stored(vm) else { return };
        if stored.rules.part() != Part::None || self.is_taking_over(vm) {
            return;
        }
        if self.keeps_seat(vm) && !stored.rules.has_ordinary_seat() {
            let granter = self.granter(now, vm);
            if let Some(seat) =
                granter.and_then(|to| self.ask_for_seat(now, vm, to, Purpose::Standby, fx))
            {
                self.act(vm, fx, |rules| rules.accept(seat));
            }
            return;
        }
        self.state.wishes.remove(&vm);
        self.close_unneeded_seat(vm, fx);
    }

    pub(super) fn close_unneeded_seat(&mut self, vm: VmId, fx: &mut Effects) {
        let Some(stored) = self.stored(vm) else { return };
        // A recovery needs the seat of a copy that a migration has left, and `unfence` that of a displaced one.
        let is_needed = self.keeps_seat(vm)
            || self.is_taking_over(vm)
            || stored.rules.record().is_newest(self.me())
            || stored.is_displaced
            || self
                .state
                .legs
                .get(&vm)
                .is_some_and(|leg| leg.stage.is_incoming() && leg.stage != Stage::Void);
        let runs = self.runs(vm) && !self.is_ahead(vm);
        if !is_needed && self.act(vm, fx, |rules| rules.leave(runs)) {
            self.announce_departure(vm, fx);
        }
    }
}
