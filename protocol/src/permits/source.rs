//! Grants seats, and gives the permit away: the source's half of every handover.

use alloc::vec::Vec;
use core::{ops::Deref, time::Duration};

use super::{
    Permits, REPEAT_EVERY, State,
    frame::{self, Frame, Objection, Purpose, Reply, Request, Shared, Verdict},
    gossip::{send, send_records},
    ledger::Handover,
    migrations::Stage,
    record::{Fate, Member, Number},
    rules::{Part, Rules},
};
use crate::{
    effects::Effects,
    ids::{NodeId, VmId},
    output::Output,
    owner_terms::Cause,
    time::Instant,
    vm::Copy,
};

/// How long a request stands without being repeated.
const REQUEST_LIFE: Duration = Duration::from_secs(3);
/// libvirt shows the job of a migration by then, or its destination's hook no longer lets the guest in.
pub(super) const BEGINS_WITHIN: Duration = Duration::from_secs(15);
/// How long a commit may take to come back as the destination's generation, before the source asks what has happened.
const TAKEN_WITHIN: Duration = Duration::from_secs(2);
/// How long a destination may take to hear of a host that has just joined.
const LISTED_WITHIN: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Hash)]
pub(super) struct Pending {
    from: Member,
    seat: Number,
    purpose: Purpose,
    is_ready: bool,
    at: Instant,
}

/// What this daemon knows of the last offer.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Offer {
    /// Whether an earlier daemon made it, and may have committed without journalling that.
    is_restored: bool,
    since: Instant,
    /// When the destination last repeated its request.
    renewed_at: Instant,
    committed_at: Option<Instant>,
    repeated_at: Option<Instant>,
    /// Whether the hypervisor has shown the guest running, and no migration of it.
    has_stayed: bool,
    /// Whether the destination knows that this host has closed its seat.
    pub(super) is_departure_known: bool,
}

impl<S: Deref<Target = State>> Permits<'_, S> {
    pub(super) fn has_requests(&self, vm: VmId) -> bool {
        self.state.pending.range((vm, NodeId(0))..=(vm, NodeId(u64::MAX))).next().is_some()
    }

    /// Whether this host has just committed the VM.
    pub(super) fn awaits_take(&self, now: Instant, vm: VmId) -> bool {
        let committed_at = self.state.offers.get(&vm).and_then(|it| it.committed_at);
        committed_at.is_some_and(|at| now.since(at) < TAKEN_WITHIN)
    }

    /// A member that the destination of a lasting offer does not know. It accepts no seat until it does, and the
    /// migrations behind this one would wait too.
    pub(super) fn unlisted_by(&self, now: Instant, vm: VmId, to: NodeId) -> Option<NodeId> {
        self.state.offers.get(&vm).filter(|it| now.since(it.since) >= LISTED_WITHIN)?;
        self.others().find(|host| !self.state.ledger.has_acknowledged(to, *host))
    }

    /// Whether the hypervisor's list may still show a guest that this daemon has let go.
    pub(super) fn may_have_left(&self, vm: VmId) -> bool {
        self.state.offers.contains_key(&vm) || self.state.legs.contains_key(&vm)
    }

    /// Whether an earlier daemon has left an offer, and the gate may still be open. Ending it may drop the permit.
    pub(super) fn has_unguarded_offer(&self, vm: VmId) -> bool {
        let has_guest = || self.runs(vm) && self.is_active(vm);
        self.stored(vm).and_then(|it| it.handover).is_some_and(|it| it.commits_early)
            && self.state.offers.get(&vm).is_none_or(|it| it.is_restored)
            && !has_guest()
            && !self.is_closed(vm)
    }

    /// Whether this host may begin the record of a VM that has none.
    fn may_found(&self, now: Instant, vm: VmId) -> bool {
        !self.record(vm).has_generation()
            && self.has_copy(vm)
            && !self.is_exposed(vm)
            && (self.is_active(vm) || self.running_on(now, vm).next().is_none())
    }

    /// Whether this host's own state calls for the handover that another one asks for.
    fn objects_to(&self, vm: VmId, from: NodeId, purpose: Purpose) -> Option<Objection> {
        let leg = self.state.legs.get(&vm);
        match purpose {
            Purpose::Standby | Purpose::Borrow => None,
            Purpose::ColdStart | Purpose::Incoming if leg.is_some() => Some(Objection::Migrating),
            Purpose::ColdStart => {
                (self.runs(vm) || !self.is_in_own_site(from)).then_some(Objection::Holds)
            }
            Purpose::Incoming => (!self.is_active(vm)).then_some(Objection::NotYet),
            // The migration is over for good.
            Purpose::Migration(_) | Purpose::PostCopy(_) if leg.is_none() && self.runs(vm) => {
                Some(Objection::Holds)
            }
            Purpose::Migration(_) | Purpose::PostCopy(_) | Purpose::Return(_) => {
                let is_wanted = leg
                    .is_some_and(|it| it.gives() && (it.peer, it.purpose()) == (from, purpose))
                    && !self.is_overtaken(vm);
                (!is_wanted).then_some(Objection::NotYet)
            }
        }
    }
}

impl Permits<'_, &mut State> {
    pub(super) fn take_request(
        &mut self,
        now: Instant,
        from: Member,
        request: Request,
        fx: &mut Effects,
    ) {
        let Request { shared, seat, purpose, is_ready } = request;
        self.merge(from.host, &shared, fx);
        let known = self.state.pending.get(&(shared.vm, from.host));
        if known.is_none_or(|it| it.from != from || it.seat <= seat) {
            self.state
                .pending
                .insert((shared.vm, from.host), Pending { from, seat, purpose, is_ready, at: now });
            self.state.reviewed_at = None;
        }
    }

    pub(super) fn serve_requests(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        let all = self.state.pending.range((vm, NodeId(0))..=(vm, NodeId(u64::MAX)));
        for request in Vec::from_iter(all.map(|(_, it)| it.clone())) {
            let verdict = self.serve(now, vm, &request, fx);
            if verdict.is_some() || now.since(request.at) > REQUEST_LIFE {
                self.state.pending.remove(&(vm, request.from.host));
            }
            if let Some(verdict) = verdict {
                self.update_note(vm, fx);
                let reply = Reply { shared: self.shared(vm), seat: request.seat, verdict };
                send(request.from.host, &Frame::Reply(self.author(), reply), fx);
            }
        }
    }

    /// `None` while the request has to wait for the gate.
    fn serve(
        &mut self,
        now: Instant,
        vm: VmId,
        request: &Pending,
        fx: &mut Effects,
    ) -> Option<Verdict> {
        let Pending { from, seat, purpose, .. } = *request;
        let part = self.stored(vm).map_or(Part::None, |it| it.rules.part());
        if let Part::Offered { to, seat: offered, .. } = part {
            if (to, offered) == (from, seat) {
                return self.renew_offer(now, vm, request.is_ready, fx);
            }
            if to.host == from.host && (to != from || offered < seat) && purpose != Purpose::Standby
            {
                // The destination has given up the reservation that the offer was for.
                self.withdraw_offer(vm, fx);
            }
        }
        if self.is(vm, |rules| rules.committed() == Some((from, seat))) {
            send(from.host, &Frame::Commit(vm, seat), fx);
            return Some(Verdict::Released);
        }
        let entry = self.record(vm).entry(from);
        let may_grant = match purpose {
            Purpose::Borrow => self.is(vm, Rules::has_ordinary_seat),
            _ => {
                // A later seat without a generation is that of a takeover.
                self.may_found(now, vm) && entry.seat <= seat
                    || self.is(vm, |it| it.has_permit() && it.is_sole_newest())
            }
        };
        let is_busy = self.is(vm, |it| it.part() != Part::None) && purpose != Purpose::Borrow;
        let unaware = self.unaware_of(vm, from.host, purpose == Purpose::Borrow);
        let objection = (!may_grant || entry.closed >= seat)
            .then_some(Objection::NotYet)
            .or(is_busy.then_some(Objection::Migrating))
            .or((self.is_taking_over(vm) && purpose != Purpose::Borrow)
                .then_some(Objection::TakingOver))
            .or(self.objects_to(vm, from.host, purpose))
            .or(unaware.map(Objection::Unacknowledged));
        if let Some(objection) = objection {
            return Some(Verdict::Refused(objection));
        }
        if !self.state.facts.held.contains(&vm) {
            return None;
        }
        if !self.record(vm).has_generation() {
            let number = self.number(vm);
            self.act(vm, fx, |rules| rules.found(number));
        }
        let is_granted = match purpose {
            Purpose::Standby => {
                self.act(vm, fx, Rules::give_up);
                self.act(vm, fx, |rules| rules.enrol(from, seat)) || entry.seat == seat
            }
            Purpose::Borrow => {
                self.act(vm, fx, |rules| rules.lend(from, seat)) || entry.seat == seat
            }
            _ => self.offer(now, vm, request, fx),
        };
        // A seat can be offered only once, so the requester needs another.
        Some(if is_granted { Verdict::Granted } else { Verdict::Refused(Objection::NotYet) })
    }

    fn offer(&mut self, now: Instant, vm: VmId, request: &Pending, fx: &mut Effects) -> bool {
        let Pending { from, seat, purpose, .. } = *request;
        let is_live = self.state.legs.get(&vm).is_some_and(|leg| leg.is_live);
        let is_offered = self.act(vm, fx, |rules| {
            rules.give_up();
            rules.offer(from, seat)
        });
        if is_offered {
            let commits_early = is_live && matches!(purpose, Purpose::Migration(_));
            self.change(vm, fx, |stored| {
                stored.handover = Some(Handover { peer: from.host, purpose, commits_early })
            });
            self.note_moved_generation(vm, self.local.me, purpose, fx);
            self.state.offers.insert(vm, Offer { since: now, renewed_at: now, ..Offer::default() });
        }
        is_offered
    }

    fn renew_offer(
        &mut self,
        now: Instant,
        vm: VmId,
        is_ready: bool,
        fx: &mut Effects,
    ) -> Option<Verdict> {
        self.state.offers.entry(vm).and_modify(|offer| offer.renewed_at = now);
        if is_ready {
            self.act(vm, fx, Rules::note_acknowledged);
        }
        self.advance_offer(now, vm, fx);
        let stored = self.stored(vm)?;
        let is_released = match stored.handover.map(|it| it.purpose) {
            Some(Purpose::ColdStart) => self.is_closed(vm) && !self.runs(vm),
            Some(_) => !stored.rules.has_permit(),
            None => stored.rules.committed().is_some(),
        };
        Some(if is_released { Verdict::Released } else { Verdict::Granted })
    }

    /// The hypervisor has said what it has of a VM.
    pub(crate) fn inspected(&mut self, now: Instant, vm: VmId, copy: Copy, outgoing: bool) {
        if let Some(offer) = self.state.offers.get_mut(&vm) {
            let is_here = matches!(copy, Copy::Running | Copy::Paused) && !outgoing;
            offer.has_stayed = is_here && now.since(offer.since) >= BEGINS_WITHIN;
        }
        self.note_incoming(now, vm, copy);
        self.note_outgoing(now, vm, copy, outgoing);
    }

    /// Takes a record from a host that may be the destination of this one's last handover.
    pub(super) fn note_departure_known(&mut self, from: NodeId, shared: &Shared) {
        let (own, is_peer) = (
            shared.record.entry(self.me()),
            self.state.legs.get(&shared.vm).is_some_and(|it| it.peer == from),
        );
        if is_peer && !own.is_seated() && own.seat == self.record(shared.vm).entry(self.me()).seat {
            self.state.offers.entry(shared.vm).or_default().is_departure_known = true;
        }
    }

    pub(super) fn advance_offer(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        let Some(stored) = self.stored(vm) else { return };
        let (Part::Offered { to, seat, is_acknowledged }, Some(handover)) =
            (stored.rules.part(), stored.handover)
        else {
            return self.follow_commit(now, vm, fx);
        };
        let restored =
            || Offer { is_restored: true, since: now, renewed_at: now, ..Offer::default() };
        let offer = self.state.offers.entry(vm).or_insert_with(restored).clone();
        let leg = self
            .state
            .legs
            .get(&vm)
            .filter(|it| it.gives() && it.purpose() == handover.purpose)
            .copied();
        let (runs, theirs) = (self.runs(vm), self.record(vm).entry(to));
        let is_over = match handover.purpose {
            _ if theirs.closed >= seat || self.record(vm).entry(self.me()).fate().is_some() => true,
            Purpose::ColdStart => runs || now.since(offer.renewed_at) > REQUEST_LIFE,
            Purpose::Incoming => !runs || offer.has_stayed,
            _ => leg.is_none(),
        };
        if is_over {
            return self.withdraw_offer(vm, fx);
        }
        if handover.purpose == Purpose::Incoming && self.is_repetition_due(now, vm) {
            fx.out(Output::Look { vm });
        }
        if !is_acknowledged || !self.is_closed(vm) {
            return;
        }
        if handover.purpose.needs_admission() {
            self.act(vm, fx, |rules| rules.drop_permit(runs));
        } else if leg.is_none_or(|it| it.stage != Stage::Sending)
            && self.act(vm, fx, |rules| rules.commit(runs))
        {
            let commit =
                Output::Send { to: to.host, bytes: frame::encode(&Frame::Commit(vm, seat)) };
            if handover.commits_early {
                self.state.trace.last_mut().into_iter().for_each(|(write, ..)| *write = 0);
                fx.out(commit);
            } else {
                fx.out_after_durable(commit);
            }
            self.change(vm, fx, |stored| stored.handover = None);
            self.state
                .offers
                .insert(vm, Offer { committed_at: Some(now), repeated_at: Some(now), ..offer });
        }
    }

    fn is_repetition_due(&mut self, now: Instant, vm: VmId) -> bool {
        let offer = self.state.offers.entry(vm).or_default();
        let is_due = offer.repeated_at.is_none_or(|at| now.since(at) >= REPEAT_EVERY);
        if is_due {
            offer.repeated_at = Some(now);
        }
        is_due
    }

    /// Repeats the commit until the destination has taken the VM, and then the closing of this host's seat.
    pub(super) fn follow_commit(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        let leg = self.state.legs.get(&vm).filter(|it| !it.stage.is_incoming()).copied();
        let committed = self.stored(vm).and_then(|it| it.rules.committed());
        if let Some((to, seat)) = committed.filter(|_| self.record(vm).is_newest(self.me())) {
            if self.is_up(now, to.host) && self.is_repetition_due(now, vm) {
                send(to.host, &Frame::Commit(vm, seat), fx);
            }
        } else if let Some(leg) = leg.filter(|_| self.is_sent(vm) && !self.has_handed_over(vm)) {
            let has_left = self.is(vm, |rules| !rules.own().is_seated());
            if has_left && self.is_up(now, leg.peer) && self.is_repetition_due(now, vm) {
                send_records(leg.peer, [self.shared(vm)].into(), true, fx);
            }
        } else if leg.is_none() && (!self.is_active(vm) || self.is(vm, Rules::has_permit)) {
            self.state.offers.remove(&vm);
        }
    }

    /// Tells the destination at once that this host has closed its seat.
    pub(super) fn announce_departure(&mut self, vm: VmId, fx: &mut Effects) {
        if let Some(leg) = self.state.legs.get(&vm).filter(|_| self.is_sent(vm)) {
            send_records(leg.peer, [self.shared(vm)].into(), true, fx);
        }
    }

    /// Ends whatever poll, reservation or offer this host has.
    pub(super) fn end_handover(&mut self, vm: VmId, fx: &mut Effects) {
        self.end_reservation(vm, fx);
        self.withdraw_offer(vm, fx);
        self.act(vm, fx, Rules::give_up);
    }

    fn withdraw_offer(&mut self, vm: VmId, fx: &mut Effects) {
        let Some(handover) = self.stored(vm).and_then(|it| it.handover) else { return };
        let is_restored = self.state.offers.get(&vm).is_none_or(|it| it.is_restored);
        let runs = self.runs(vm) && self.is_active(vm);
        // A guest that is still here shows that no commit was sent, because the gate has been closed since the offer.
        let may_have_committed = is_restored && handover.commits_early && !runs;
        self.change(vm, fx, |stored| {
            if may_have_committed {
                stored.rules.drop_permit(false);
            }
            stored.rules.give_up();
            stored.handover = None;
        });
        let has_stayed = runs && !self.is_ahead(vm) && self.record(vm).is_newest(self.me());
        if has_stayed && handover.purpose.needs_admission() && !self.is(vm, Rules::has_permit) {
            let admitted = self.record(vm).newest().filter(|(_, it)| it.cause.is_none());
            let admitted = Vec::from_iter(admitted.map(|(it, _)| it));
            let cause = self.record(vm).entry(self.me()).generation.and_then(|it| it.cause);
            self.adopt(
                vm,
                cause.unwrap_or(Cause::Observed),
                |it| admitted.contains(&it).then_some(Fate::Moved),
                fx,
            );
        }
    }
}
