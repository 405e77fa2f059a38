//! Asks and answers polls. Begins those that need no operator: after a boot, and to evict members that are gone.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use core::{ops::Deref, time::Duration};

use super::{
    Permits, REPEAT_EVERY, State,
    frame::{self, Answer, Author, Frame, Objection, Question, Shared},
    gossip::send,
    probe,
    record::{Member, Number},
    rules::{Asks, Part, Rules},
};
use crate::{
    effects::Effects,
    ids::{Incarnation, NodeId, VmId},
    time::Instant,
};

/// How long a host keeps away from a VM's permit after a takeover's last question.
const YIELDS_FOR: Duration = Duration::from_secs(3);

/// How far the questions of a poll are.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Asking {
    id: Number,
    asked_at: Option<Instant>,
    pub(super) objections: BTreeMap<NodeId, Objection>,
    /// The journal of each host that has agreed.
    journals: BTreeMap<NodeId, Incarnation>,
}

impl<S: Deref<Target = State>> Permits<'_, S> {
    /// The hosts that have yet to agree before this one has its permit again.
    pub(super) fn awaited(&self, vm: VmId) -> BTreeSet<NodeId> {
        let poll =
            self.stored(vm).and_then(|it| it.rules.poll()).filter(|it| it.asks == Asks::Seats);
        let seated =
            || self.record(vm).seated().filter(|it| *it != self.me()).map(|it| it.host).collect();
        poll.map_or_else(seated, |poll| poll.waits.clone())
    }

    /// Whether the record has got news since the poll began, so that nobody who has it can agree.
    pub(super) fn is_poll_outdated(&self, vm: VmId) -> bool {
        self.is(vm, |rules| {
            rules.poll().is_some_and(|poll| {
                let has_left = |it: Member| !rules.record().entry(it).is_seated();
                rules.record().has_news_for(&poll.record)
                    || poll.asks == Asks::Seats && poll.record.seated().any(has_left)
            })
        })
    }

    /// What this host's poll asks of another.
    pub(super) fn question(&self, vm: VmId, host: NodeId) -> Option<Question> {
        let stored = self.stored(vm)?;
        let poll = stored.rules.poll()?;
        let committed = stored.rules.committed().filter(|(to, _)| to.host == host);
        Some(Question {
            id: poll.id,
            shared: Shared { record: poll.record.clone(), ..stored.shared(vm) },
            excused: (poll.asks == Asks::Members).then(|| poll.excused.clone()),
            committed: committed.map(|(_, seat)| seat),
        })
    }

    fn wanted_poll(&self, now: Instant, vm: VmId) -> Option<Asks> {
        let rules = &self.stored(vm)?.rules;
        if !rules.is_sole_newest() || rules.part() != Part::None || self.state.facts.is_removed {
            return None;
        }
        if !rules.has_permit() {
            return (!self.state.yielding.contains_key(&vm) && !self.awaits_take(now, vm))
                .then_some(Asks::Seats);
        }
        // A request that is granted ends the poll. One that is refused must not, since each poll makes its host ask anew.
        let is_wanted = self.has_requests(vm) && rules.poll().is_none();
        let is_idle = !self.state.legs.contains_key(&vm) && !is_wanted;
        let can_evict = is_idle && self.others().all(|host| self.is_up(now, host));
        (can_evict && rules.record().seated().any(|it| self.is_gone(vm, it)))
            .then_some(Asks::Members)
    }

    /// What keeps this host from agreeing, apart from news.
    fn objection(&self, now: Instant, from: NodeId, question: &Question) -> Option<Objection> {
        let vm = question.shared.vm;
        // Without a record, nothing else shows that the copy here is newer than the asker's.
        let was_recovered = self.state.facts.unannounced.contains(&(vm, from))
            && self.listed(vm).is_some()
            && !self.record(vm).has_generation();
        let excused = question.excused.iter().flatten();
        let has_vm = |host: &&NodeId| self.holders(vm).any(|it| it.host == **host);
        let rules = self.stored(vm).map(|it| &it.rules);
        if let Some(host) = excused.filter(has_vm).find(|host| self.is_up(now, **host)) {
            Some(Objection::Reaches(*host))
        } else if self.is_taking_over(vm) {
            Some(Objection::TakingOver)
        } else if rules.is_some_and(|it| it.part() != Part::None) {
            Some(Objection::Migrating)
        } else if self.state.yielding.contains_key(&vm) && !self.is_closed(vm) {
            Some(Objection::NotYet)
        } else if self.runs(vm) || was_recovered || rules.is_some_and(|it| it.is_busy(false)) {
            Some(Objection::Holds)
        } else {
            self.may_start_unseen(vm).then_some(Objection::NotYet)
        }
    }
}

impl Permits<'_, &mut State> {
    pub(super) fn advance_poll(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        if self.state.yielding.get(&vm).is_some_and(|at| now.since(*at) > YIELDS_FOR) {
            self.state.yielding.remove(&vm);
        }
        if self.is_taking_over(vm) {
            return;
        }
        let (wanted, asks) =
            (self.wanted_poll(now, vm), self.stored(vm).and_then(|it| Some(it.rules.poll()?.asks)));
        if asks.is_some() && (asks != wanted || self.is_poll_outdated(vm)) {
            self.act(vm, fx, Rules::give_up);
        }
        let Some(asks) = wanted else { return };
        if self.is(vm, |rules| rules.poll().is_none()) {
            let (id, members) = (self.number(vm), self.others().collect());
            self.act(vm, fx, |rules| match asks {
                Asks::Seats => rules.ask_seats(id),
                Asks::Members => rules.ask_members(id, &members, BTreeSet::new()),
            });
        }
        if self.is(vm, |rules| rules.is_answered(Asks::Seats)) {
            self.act(vm, fx, Rules::regain);
        } else if self.is(vm, |rules| rules.is_answered(Asks::Members)) {
            // Only a host's own answer proves that it has another journal.
            let journals =
                self.state.asking.get(&vm).map(|it| it.journals.clone()).unwrap_or_default();
            let is_present =
                |it: &Member| *it == self.me() || journals.get(&it.host) == Some(&it.journal);
            let gone = Vec::from_iter(self.record(vm).seated().filter(|it| !is_present(it)));
            let number = self.number(vm);
            self.act(vm, fx, |rules| rules.evict(number, &gone));
        }
    }

    pub(super) fn send_questions(&mut self, now: Instant, fx: &mut Effects) {
        let mut questions = BTreeMap::<NodeId, Vec<Question>>::new();
        let mut all = core::mem::take(&mut self.state.asking);
        let mut open = BTreeMap::new();
        for (vm, stored) in self.state.ledger.iter() {
            let Some(poll) = stored.rules.poll() else { continue };
            let mut asking = all.remove(&vm).unwrap_or_default();
            if asking.id != poll.id {
                asking = Asking { id: poll.id, objections: asking.objections, ..Asking::default() };
            }
            if asking.asked_at.is_none_or(|at| now.since(at) >= REPEAT_EVERY) {
                for &host in
                    poll.waits.iter().filter(|it| **it != self.local.me && self.is_up(now, **it))
                {
                    questions.entry(host).or_default().extend(self.question(vm, host));
                    asking.asked_at = Some(now);
                }
            }
            open.insert(vm, asking);
        }
        self.state.asking = open;
        for (host, all) in questions {
            frame::pages(all).for_each(|page| send(host, &Frame::Questions(page), fx));
        }
    }

    /// The answers may be sent once all changes are durable.
    pub(super) fn answer(
        &mut self,
        now: Instant,
        from: NodeId,
        all: Vec<Question>,
        fx: &mut Effects,
    ) -> Vec<Frame> {
        if !self.is_ready() {
            return Vec::new();
        }
        let mut answers = Vec::new();
        for question in all {
            let (id, vm) = (question.id, question.shared.vm);
            self.merge(from, &question.shared, fx);
            self.update_note(vm, fx);
            self.make_way(now, from, &question, fx);
            let objection = self.objection(now, from, &question).or_else(|| {
                // The hook compares the records itself.
                let record =
                    if probe::is_hook(id) { self.record(vm) } else { &question.shared.record }
                        .clone();
                let agrees = self.act(vm, fx, |rules| rules.agree(from, id, &record, false));
                (!agrees).then_some(Objection::NotYet)
            });
            answers.push(Answer { id, shared: self.shared(vm), objection });
        }
        frame::pages(answers).map(|page| Frame::Answers(self.author(), page)).collect()
    }

    /// Gives up what should not stand in a poll's way.
    fn make_way(&mut self, now: Instant, from: NodeId, question: &Question, fx: &mut Effects) {
        let vm = question.shared.vm;
        if self.is_reservation_void(now, from, question) {
            self.end_reservation(vm, fx);
            // The next seat would be news, and make the takeover ask again.
            self.state.yielding.extend(question.excused.as_ref().map(|_| (vm, now)));
        }
        if question.excused.is_none()
            || self.is(vm, |rules| rules.record().has_news_for(&question.shared.record))
        {
            return;
        }
        self.yield_takeover(vm, from, fx);
        let is_idle =
            !self.has_copy(vm) && !self.state.legs.contains_key(&vm) && !self.is_taking_over(vm);
        if is_idle
            && self
                .is(vm, |rules| rules.part() == Part::None && rules.record().is_newest(self.me()))
        {
            // Nothing is left here that the permit protects.
            if self.state.yielding.insert(vm, now).is_none() {
                self.state.reviewed_at = None;
            }
            self.act(vm, fx, Rules::give_up);
            if self.is_closed(vm) && !self.runs(vm) {
                self.act(vm, fx, |rules| rules.drop_permit(false));
            }
        }
    }

    pub(super) fn take_answers(
        &mut self,
        from: NodeId,
        author: &Author,
        all: Vec<Answer>,
        fx: &mut Effects,
    ) {
        let from = Member { host: from, journal: author.journal };
        all.into_iter().for_each(|it| self.take_answer(from, author, it, fx));
    }

    fn take_answer(&mut self, from: Member, author: &Author, answer: Answer, fx: &mut Effects) {
        let (id, vm) = (answer.id, answer.shared.vm);
        self.merge(from.host, &answer.shared, fx);
        let asks_members =
            self.is(vm, |rules| rules.poll().is_some_and(|it| it.asks == Asks::Members));
        // It knows a host that this one has not asked.
        let is_ahead = asks_members && !self.knows_members_of(author);
        let Some(asking) = self.state.asking.get_mut(&vm).filter(|it| it.id == id) else { return };
        match answer.objection.or(is_ahead.then_some(Objection::NotYet)) {
            Some(objection) => _ = asking.objections.insert(from.host, objection),
            None => {
                asking.objections.remove(&from.host);
                asking.journals.insert(from.host, from.journal);
                self.act(vm, fx, |rules| rules.count(from, id));
                self.state.reviewed_at = None;
            }
        }
    }
}
