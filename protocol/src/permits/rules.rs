//! The actions of the specification in `protocol/spec/`, for one VM on one host.
//!
//! Nothing else changes a record or a permit. Each action checks its precondition, and returns false without a change
//! if that does not hold. `runs` says whether the guest runs on this host, or is about to.
//!
//! This module never decides *when* to act, and knows nothing of time, messages or libvirt.

use alloc::{collections::BTreeSet, vec::Vec};

use serde::{Deserialize, Serialize};

use super::{
    record::{Entry, Fate, Generation, Member, Number, Record},
    trace::{Action, Step},
};
use crate::{
    ids::{MoveId, NodeId},
    owner_terms::Cause,
};

/// A host's part in a handover.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum Part {
    #[default]
    None,
    /// It expects the VM under this seat of its own.
    Reserved { seat: Number, is_admitted: bool, migration: Option<MoveId> },
    /// It has granted this seat to the destination.
    Offered { to: Member, seat: Number, is_acknowledged: bool },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Asks {
    /// After a boot: the hosts with a seat.
    Seats,
    /// For a takeover or an eviction: all members that are not excused.
    Members,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Poll {
    pub(super) id: Number,
    pub(super) asks: Asks,
    /// The record when it began. An answer counts only for that.
    pub(super) record: Record,
    pub(super) waits: BTreeSet<NodeId>,
    pub(super) excused: BTreeSet<NodeId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Rules {
    me: Member,
    record: Record,
    /// This host may take the VM over by itself while its seats up to this one are not closed.
    ordinary: Number,
    /// These three are void after a power cut.
    permit: bool,
    part: Part,
    /// The last seat to which it has committed the VM, while it has no permit again.
    committed: Option<(Member, Number)>,
    #[serde(skip)]
    poll: Option<Poll>,
    /// The actions since [`Self::take_steps`].
    #[serde(skip)]
    steps: Vec<Step>,
}

impl Rules {
    pub(crate) fn new(me: Member) -> Self {
        let (record, ordinary, part, steps) = Default::default();
        Self { me, record, ordinary, permit: false, part, committed: None, poll: None, steps }
    }

    /// The state of a VM that a release without permits has left.
    pub(crate) fn converted(me: Member, record: Record, is_ordinary: bool, permit: bool) -> Self {
        let ordinary = if is_ordinary { record.entry(me).seat } else { Number::default() };
        let mut rules = Self { record, ordinary, permit, ..Self::new(me) };
        rules.did(Action::Convert);
        rules
    }

    pub(super) fn record(&self) -> &Record {
        &self.record
    }

    pub(super) fn own(&self) -> Entry {
        self.record.entry(self.me)
    }

    pub(super) fn has_permit(&self) -> bool {
        self.permit
    }

    pub(super) fn part(&self) -> Part {
        self.part
    }

    pub(super) fn poll(&self) -> Option<&Poll> {
        self.poll.as_ref()
    }

    pub(super) fn committed(&self) -> Option<(Member, Number)> {
        self.committed
    }

    pub(super) fn has_ordinary_seat(&self) -> bool {
        self.own().is_seated() && self.ordinary > self.own().closed
    }

    pub(super) fn has_accepted(&self, seat: Number) -> bool {
        self.has_ordinary_seat() && self.ordinary >= seat
    }

    pub(super) fn is_sole_newest(&self) -> bool {
        self.record.sole_newest() == Some(self.me)
    }

    /// Whether it must object to every poll.
    pub(super) fn is_busy(&self, runs: bool) -> bool {
        runs || self.permit || self.poll.is_some() || matches!(self.part, Part::Reserved { .. })
    }

    /// Whether everybody that it has asked has agreed.
    pub(super) fn is_answered(&self, asks: Asks) -> bool {
        self.poll.as_ref().is_some_and(|poll| poll.asks == asks && poll.waits.is_empty())
    }

    pub(super) fn take_steps(&mut self) -> Vec<Step> {
        core::mem::take(&mut self.steps)
    }

    fn did(&mut self, action: Action) -> bool {
        let (member, record, has_permit) = (self.me, self.record.clone(), self.permit);
        self.steps.push(Step { member, action, record, has_permit });
        true
    }

    fn grant(&mut self, to: Member, seat: Number) {
        let entry = self.record.0.entry(to).or_default();
        entry.seat = entry.seat.max(seat);
    }

    /// `fate` says which of the other newest generations the new one supersedes.
    fn write_generation(
        &mut self,
        number: Number,
        cause: Option<Cause>,
        fate: impl Fn(Member) -> Option<Fate>,
    ) {
        let epoch = self.record.epoch().saturating_add(1);
        let others = Vec::from_iter(self.record.newest().filter(|(it, _)| *it != self.me));
        for (member, generation) in others {
            let entry = self.record.0.entry(member).or_default();
            entry.superseded = entry.superseded.max(fate(member).map(|it| (generation.number, it)));
        }
        let migration = match self.part {
            Part::Reserved { migration, .. } => migration,
            _ => None,
        };
        self.record.0.entry(self.me).or_default().generation =
            Some(Generation { number, epoch, cause, migration });
    }

    fn gain_permit(&mut self) {
        (self.permit, self.committed, self.poll) = (true, None, None);
        self.ordinary = self.own().seat;
    }

    // The record.

    /// Begins the record of a VM that this host has.
    pub(super) fn found(&mut self, number: Number) -> bool {
        if self.record.has_generation() || self.part != Part::None {
            return false;
        }
        self.grant(self.me, number);
        self.write_generation(number, Some(Cause::Found), |_| None);
        self.gain_permit();
        self.did(Action::Found)
    }

    pub(super) fn merge(&mut self, from: NodeId, record: &Record) -> bool {
        self.record.merge(record) && self.did(Action::Merge(from, record.clone()))
    }

    /// Grants an ordinary seat. The caller has checked that all hosts with a seat know the member.
    pub(super) fn enrol(&mut self, member: Member, seat: Number) -> bool {
        let is_free = self.permit && self.poll.is_none() && self.part == Part::None;
        if !is_free || self.record.entry(member).seat >= seat {
            return false;
        }
        self.grant(member, seat);
        self.did(Action::Enrol(member, seat))
    }

    /// Grants a seat for one takeover, which must ask this host. The caller has checked that all hosts know the member.
    pub(super) fn lend(&mut self, member: Member, seat: Number) -> bool {
        if !self.has_ordinary_seat() || self.record.entry(member).seat >= seat {
            return false;
        }
        self.grant(member, seat);
        self.did(Action::Lend(member, seat))
    }

    /// Begins to use an ordinary seat. The caller has checked that this host knows all members that the granter knew.
    pub(super) fn accept(&mut self, seat: Number) -> bool {
        let own = self.own();
        if own.seat < seat || own.closed >= seat || self.ordinary >= seat {
            return false;
        }
        self.ordinary = seat;
        self.did(Action::Accept(seat))
    }

    /// Takes a seat that nobody has granted, so that the hosts that never hear of it do not ask this one.
    /// The guarantees then rest on the operator.
    pub(super) fn assume_seat(&mut self, seat: Number) -> bool {
        self.grant(self.me, seat);
        self.did(Action::AssumeSeat(seat))
    }

    pub(super) fn leave(&mut self, runs: bool) -> bool {
        let own = self.own();
        let is_in_use = match self.part {
            Part::Reserved { seat, .. } => own.seat >= seat,
            Part::Offered { .. } => true,
            Part::None => runs || self.permit || self.poll.is_some(),
        };
        if !own.is_seated() || is_in_use {
            return false;
        }
        self.record.0.entry(self.me).or_default().closed = own.seat;
        self.did(Action::Leave)
    }

    /// Closes the seats of members that are gone, and ends the poll. The new generation keeps older copies from booting unasked.
    pub(super) fn evict(&mut self, number: Number, gone: &[Member]) -> bool {
        let is_full = self.poll.as_ref().is_some_and(|poll| poll.excused.is_empty());
        if !self.permit || !self.is_answered(Asks::Members) || !is_full {
            return false;
        }
        for member in gone {
            let entry = self.record.0.entry(*member).or_default();
            entry.closed = entry.seat;
        }
        self.write_generation(number, self.own().generation.and_then(|it| it.cause), |_| None);
        self.poll = None;
        self.did(Action::Evict(gone.to_vec()))
    }

    // Polls.

    fn begin(
        &mut self,
        id: Number,
        asks: Asks,
        waits: BTreeSet<NodeId>,
        excused: BTreeSet<NodeId>,
    ) -> bool {
        if self.poll.is_some() || self.part != Part::None || !self.own().is_seated() {
            return false;
        }
        self.poll = Some(Poll { id, asks, record: self.record.clone(), waits, excused });
        true
    }

    pub(super) fn ask_seats(&mut self, id: Number) -> bool {
        // A seat of this host's lost journal waits for ever.
        let waits = self.record.seated().filter(|it| *it != self.me).map(|it| it.host).collect();
        self.is_sole_newest()
            && self.begin(id, Asks::Seats, waits, BTreeSet::new())
            && self.did(Action::AskSeats(id))
    }

    /// `members` are the other hosts of the cluster. A host that is none of them was removed.
    pub(super) fn ask_members(
        &mut self,
        id: Number,
        members: &BTreeSet<NodeId>,
        excused: BTreeSet<NodeId>,
    ) -> bool {
        let waits = members - &excused;
        let action = Action::AskMembers { id, asked: waits.clone(), excused: excused.clone() };
        self.begin(id, Asks::Members, waits, excused) && self.did(action)
    }

    /// Whether this host agrees to a poll that began with `record`.
    pub(super) fn agree(&mut self, asker: NodeId, id: Number, record: &Record, runs: bool) -> bool {
        !self.is_busy(runs)
            && !self.record.has_news_for(record)
            && self.did(Action::Agree(asker, id))
    }

    /// Counts an agreement. After a boot, only the member that has the seat can give it.
    pub(super) fn count(&mut self, from: Member, id: Number) {
        if let Some(poll) = self.poll.as_mut().filter(|poll| poll.id == id) {
            let is_another = |it: Member| it.host == from.host && it != from;
            if poll.asks == Asks::Members || !poll.record.seated().any(is_another) {
                poll.waits.remove(&from.host);
            }
        }
    }

    pub(super) fn regain(&mut self) -> bool {
        if !self.is_answered(Asks::Seats) {
            return false;
        }
        self.gain_permit();
        self.did(Action::Regain)
    }

    pub(super) fn take_over(
        &mut self,
        number: Number,
        cause: Cause,
        fate: impl Fn(Member) -> Fate,
    ) -> bool {
        if !self.is_answered(Asks::Members) {
            return false;
        }
        // A generation that has become known since has not been judged.
        let judged = self.poll.take().map(|poll| poll.record).unwrap_or_default();
        let now = self.record.clone();
        let is_judged = |it| judged.entry(it).number() == now.entry(it).number();
        self.write_generation(number, Some(cause), |it| is_judged(it).then(|| fate(it)));
        self.record.0.entry(self.me).or_default().has_taken_over = true;
        self.gain_permit();
        self.did(Action::TakeOver)
    }

    // Handovers.

    pub(super) fn reserve(&mut self, seat: Number, migration: Option<MoveId>, runs: bool) -> bool {
        if self.is_busy(runs) || self.part != Part::None || self.own().seat >= seat {
            return false;
        }
        self.part = Part::Reserved { seat, is_admitted: false, migration };
        self.did(Action::Reserve(seat))
    }

    /// The caller has checked the same as for [`Self::enrol`].
    pub(super) fn offer(&mut self, to: Member, seat: Number) -> bool {
        let is_free = self.permit && self.poll.is_none() && self.part == Part::None;
        if !is_free || to == self.me || self.record.entry(to).seat >= seat {
            return false;
        }
        self.grant(to, seat);
        self.part = Part::Offered { to, seat, is_acknowledged: false };
        self.did(Action::Offer(to, seat))
    }

    /// The destination has durably accepted its seat. Returns whether that is news.
    pub(super) fn note_acknowledged(&mut self) -> bool {
        match &mut self.part {
            Part::Offered { is_acknowledged: known @ false, .. } => *known = true,
            _ => return false,
        }
        self.did(Action::NoteAcknowledged)
    }

    pub(super) fn commit(&mut self, runs: bool) -> bool {
        let Part::Offered { to, seat, is_acknowledged: true } = self.part else { return false };
        if !self.permit || runs {
            return false;
        }
        (self.permit, self.part, self.committed) = (false, Part::None, Some((to, seat)));
        self.did(Action::Commit(to, seat))
    }

    /// The caller has the commit for this `seat` from the host `from`.
    pub(super) fn take(
        &mut self,
        seat: Number,
        number: Number,
        from: NodeId,
        cause: Cause,
        fate: Fate,
    ) -> bool {
        if !matches!(self.part, Part::Reserved { seat: it, .. } if it == seat)
            || !self.has_accepted(seat)
        {
            return false;
        }
        self.write_generation(number, Some(cause), |it| (it.host == from).then_some(fate));
        self.part = Part::None;
        self.gain_permit();
        self.did(Action::Take(seat))
    }

    /// Lets libvirt move the guest here without a commit.
    pub(super) fn admit(&mut self, number: Number) -> bool {
        let Part::Reserved { seat, is_admitted: false, migration } = self.part else {
            return false;
        };
        if !self.has_accepted(seat) {
            return false;
        }
        self.write_generation(number, None, |_| None);
        self.part = Part::Reserved { seat, is_admitted: true, migration };
        self.did(Action::Admit)
    }

    /// The guest runs here, so its disks are the newest.
    pub(super) fn adopt(
        &mut self,
        number: Number,
        cause: Cause,
        fate: impl Fn(Member) -> Option<Fate>,
    ) -> bool {
        if matches!(self.part, Part::Offered { .. })
            || self.poll.is_some()
            || !self.own().is_seated()
        {
            return false;
        }
        self.write_generation(number, Some(cause), fate);
        self.part = Part::None;
        self.gain_permit();
        self.did(Action::Adopt)
    }

    /// The guest runs here under the sole newest generation, as it does after the libvirt hook's own poll.
    pub(super) fn keep_running(&mut self) -> bool {
        if !self.is_sole_newest() || self.part != Part::None || !self.own().is_seated() {
            return false;
        }
        self.gain_permit();
        self.did(Action::KeepRunning)
    }

    // Always safe, once no start can pass the gate.

    /// `runs`: an offer then stays, for libvirt to complete.
    pub(super) fn drop_permit(&mut self, runs: bool) -> bool {
        if !self.permit {
            return false;
        }
        self.permit = false;
        if !runs && matches!(self.part, Part::Offered { .. }) {
            self.part = Part::None;
        }
        self.did(Action::DropPermit)
    }

    /// Ends a poll, a reservation or an offer.
    pub(super) fn give_up(&mut self) -> bool {
        let had_any = self.poll.take().is_some() | (core::mem::take(&mut self.part) != Part::None);
        had_any && self.did(Action::GiveUp)
    }

    /// The host has booted since this state was stored, or its lease has lapsed.
    pub(super) fn power_cut(&mut self) {
        (self.permit, self.part, self.committed, self.poll) = (false, Part::None, None, None);
    }
}
