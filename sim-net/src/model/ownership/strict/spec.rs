//! `protocol/spec/` as a checker: the state of all hosts, with whole sets of events, and each action's precondition.
//!
//! It shares no code with the node. After each step, the node's compact record must mean the same as the events here.
//! The one difference from the specification is that a member's later seat or generation stands for its earlier ones.

use std::collections::{BTreeMap, BTreeSet};

use lifeboat_protocol::ownership::Fence;
use lifeboat_protocol::ownership::trace::{Action, Member, Number, Record, Step};

use super::super::{
    checks::{Mark, Rule},
    host::Name,
    world::World,
};
use crate::model::handover::mark;

type Event = (Member, Number);
type Events = BTreeSet<Event>;

fn covers(events: &Events, (member, number): Event) -> bool {
    events.range((member, number)..).next().is_some_and(|(it, _)| *it == member)
}

/// The latest event of each member.
fn latest(events: &Events) -> impl Iterator<Item = Event> {
    BTreeMap::from_iter(events.iter().copied()).into_iter()
}

/// What one host knows.
#[derive(Debug, Clone, Default, Hash)]
struct View {
    seats: Events,
    closed: Events,
    generations: Events,
    superseded: Events,
}

impl View {
    fn of(record: &Record) -> Self {
        let mut view = Self::default();
        for (member, number, is_open) in record.seats() {
            view.seats.insert((member, number));
            view.closed.extend((!is_open).then_some((member, number)));
        }
        for (member, number, is_newest) in record.generations() {
            view.generations.insert((member, number));
            view.superseded.extend((!is_newest).then_some((member, number)));
        }
        view
    }

    fn merge(&mut self, other: &Self) {
        self.seats.extend(&other.seats);
        self.closed.extend(&other.closed);
        self.generations.extend(&other.generations);
        self.superseded.extend(&other.superseded);
    }

    fn open(&self) -> Events {
        latest(&self.seats).filter(|it| !covers(&self.closed, *it)).collect()
    }

    fn newest(&self) -> Events {
        latest(&self.generations).filter(|it| !covers(&self.superseded, *it)).collect()
    }

    fn has_news_for(&self, other: &Self) -> bool {
        self.seats.iter().any(|it| !covers(&other.seats, *it))
            || self.generations.iter().any(|it| !covers(&other.generations, *it))
    }
}

#[derive(Debug, Clone, Hash)]
struct Poll {
    /// `None` for the hook's.
    id: Option<Number>,
    asks_seats: bool,
    view: View,
    waits: BTreeSet<Member>,
    asked: BTreeSet<Name>,
    is_full: bool,
}

#[derive(Debug, Clone, Default, Hash)]
struct Host {
    /// `None` until its first step.
    member: Option<Member>,
    view: View,
    accepted: BTreeSet<Number>,
    permit: bool,
    /// Whether that is the hook's, which ends with its guest unless the daemon has taken it up.
    is_probed: bool,
    poll: Option<Poll>,
    reserved: Option<Number>,
    is_admitted: bool,
    offer: Option<Event>,
    /// The offer that it has committed, which a restarted daemon may not know.
    last_commit: Option<Event>,
    /// Its last seat that nobody has granted.
    assumed: Option<Number>,
    /// Its lease has lapsed, and its daemon has yet to hear of that.
    is_unaware: bool,
}

#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Spec {
    lingering: BTreeMap<Name, Host>,
    hosts: BTreeMap<Name, Host>,
    /// What each host knew whenever its record was this one.
    views: BTreeMap<(Name, u64), View>,
    reserved: Events,
    /// The lender of each lent seat.
    lent: BTreeMap<Event, Name>,
    committed: Events,
    /// The host that last received or took the VM.
    pub(super) last: Option<Name>,
    pub(super) is_misled: bool,
}

impl Spec {
    fn host(&mut self, host: Name) -> &mut Host {
        self.hosts.entry(host).or_default()
    }

    pub(super) fn end_poll(&mut self, host: Name) {
        self.host(host).poll = None;
    }

    pub(super) fn power_cut(&mut self, host: Name) {
        let one = self.host(host);
        (one.is_probed, one.is_unaware) = (false, false);
        (one.permit, one.poll, one.reserved, one.is_admitted, one.offer, one.last_commit) =
            Default::default();
    }

    /// A power cut for the VM. Until the daemon hears of it, it may only learn and give up.
    pub(super) fn lapse(&mut self, host: Name) {
        self.power_cut(host);
        self.host(host).is_unaware = true;
    }

    pub(super) fn is_unaware(&self, host: Name) -> bool {
        self.hosts.get(&host).is_some_and(|it| it.is_unaware)
    }

    /// The host has kept its permit, although an operator has excused it.
    pub(super) fn undo_lapse(&mut self, host: Name) {
        let one = self.host(host);
        one.permit |= std::mem::take(&mut one.is_unaware);
    }

    /// The host's guest outlives a lapse. The host takes no step meanwhile, so what libvirt still does with that
    /// guest counts as done before the lapse.
    pub(super) fn linger(&mut self, host: Name) {
        let before = self.host(host).clone();
        self.lingering.entry(host).or_insert(before);
    }

    pub(super) fn end_lingering(&mut self, host: Name) {
        self.lingering.remove(&host);
    }

    fn for_libvirt(&mut self, host: Name) -> Host {
        self.lingering.get(&host).cloned().unwrap_or_else(|| self.host(host).clone())
    }

    /// Whether a host knows this generation, or a later one of its member.
    pub(super) fn knows(&self, host: Name, generation: Event) -> bool {
        self.hosts.get(&host).is_some_and(|it| covers(&it.view.generations, generation))
    }

    /// The host has lost its journal.
    pub(super) fn destroy(&mut self, host: Name) {
        self.hosts.remove(&host);
        self.last.take_if(|it| *it == host);
    }

    /// After a healing, the guarantees hold again.
    pub(super) fn trust_again(&mut self, owner: Name) {
        (self.is_misled, self.last) =
            (false, self.hosts.get(&owner).filter(|it| it.permit).map(|_| owner));
    }

    pub(super) fn has_permit(&self, host: Name) -> bool {
        self.hosts.get(&host).is_some_and(|it| it.permit)
    }

    /// A reservation counts once its seat is accepted, since an excuse cannot be about one that has no offer.
    pub(super) fn is_busy(&self, host: Name) -> bool {
        self.hosts.get(&host).is_some_and(|it| {
            it.permit
                || it.poll.is_some()
                || it.reserved.is_some_and(|seat| it.accepted.contains(&seat))
        })
    }

    /// Whether a host knows that the VM has gone on without its copy.
    pub(super) fn is_superseded(&self, host: Name) -> bool {
        let one = self.hosts.get(&host);
        one.is_none_or(|it| it.view.newest().iter().all(|(member, _)| Some(*member) != it.member))
    }

    pub(super) fn has_open_seat(&self, host: Name) -> bool {
        self.hosts
            .get(&host)
            .is_some_and(|it| it.view.open().iter().any(|(member, _)| Some(*member) == it.member))
    }
}

fn need(condition: bool, what: &'static str) -> Result<(), &'static str> {
    if condition { Ok(()) } else { Err(what) }
}

impl World {
    pub(super) fn spec(&mut self) -> &mut Spec {
        &mut self.rules().spec
    }

    /// Whether the guest executes on a host, or has passed its gate.
    fn holds_guest(&self, host: Name) -> bool {
        self[host].runs() || self[host].strict.is_starting
    }

    pub(super) fn check_step(&mut self, host: Name, step: &Step) {
        self.log(|_| match &step.action {
            Action::Merge(from, _) => format!("    {host:?} merges from {:?}", Name::of(*from)),
            action => {
                format!("    {host:?} {action:?}").replace("Incarnation", "").replace("Number", "")
            }
        });
        if step.action == Action::TakeOver {
            self.check_takeover(host, step);
        }
        let mut one = std::mem::take(self.spec().host(host));
        one.member = Some(step.member);
        if step.has_permit {
            one.is_probed = false;
        } else if one.is_probed && !self.holds_guest(host) {
            (one.permit, one.is_probed) = (false, false);
        }
        let result = self.apply_step(host, &mut one, step).and_then(|()| {
            let theirs = View::of(&step.record);
            let is_commit = matches!(step.action, Action::Commit(..));
            need(is_commit || theirs.open() == one.view.open(), "its open seats differ")?;
            need(
                is_commit || theirs.newest() == one.view.newest(),
                "its newest generations differ",
            )?;
            let is_passive = matches!(step.action, Action::Merge(..) | Action::Agree(..))
                || matches!(step.action, Action::GiveUp | Action::DropPermit | Action::Leave);
            need(!one.is_unaware || is_passive, "its lease has lapsed")?;
            let has_permit = one.permit || one.last_commit.is_some() || one.is_unaware;
            need(!step.has_permit || has_permit, "it has no permit")
        });
        if !matches!(step.action, Action::Commit(..)) {
            self.spec().views.insert((host, mark(&step.record)), one.view.clone());
        }
        let is_stale = one.permit && self.spec().last.is_some_and(|last| last != host);
        *self.spec().host(host) = one;
        if let Err(why) = result {
            self.fail(
                Rule::FollowsSpecification,
                format!("{host:?} {}: {why}", name(&step.action)),
            );
        } else if is_stale && !self.is_misled() && !self[host].is_removed {
            self.fail(Rule::NoOutdatedStart, format!("{host:?} has the permit"));
        }
    }

    fn apply_step(&mut self, host: Name, one: &mut Host, step: &Step) -> Result<(), &'static str> {
        let (me, runs) = (step.member, self.holds_guest(host));
        let seat = one.view.open().into_iter().find(|(it, _)| *it == me).map(|(_, seat)| seat);
        let is_ordinary =
            seat.is_some() && one.accepted.iter().any(|it| !covers(&one.view.closed, (me, *it)));
        let is_free = one.poll.is_none() && one.offer.is_none() && one.reserved.is_none();
        let is_answered = |asks_seats| {
            one.poll.as_ref().is_some_and(|it| {
                it.asks_seats == asks_seats && it.waits.is_empty() && it.asked.is_empty()
            })
        };
        match &step.action {
            Action::Convert => {
                one.view = View::of(&step.record);
                one.view.superseded.extend(step.record.superseded());
                one.permit = step.has_permit;
                // The released rules are not specified, so this trusts the node that its seat is an ordinary one.
                one.accepted.extend(
                    one.view.open().into_iter().filter(|(it, _)| *it == me).map(|(_, seat)| seat),
                );
                self.spec().last = step.has_permit.then_some(host).or(self.spec().last);
                self.audit.mark(Mark::Converted);
            }
            Action::Found => {
                if !self[host].is_active() && self.others(host).any(|it| self[it].runs()) {
                    self.mislead("libvirt has moved the guest just before its record began");
                }
                need(
                    self.spec().hosts.values().all(|it| it.view.generations.is_empty())
                        || self.is_misled(),
                    "the VM has a record",
                )?;
                one.view
                    .seats
                    .extend(View::of(&step.record).seats.into_iter().filter(|(it, _)| *it == me));
                self.gain(host, one, step);
            }
            Action::Merge(from, record) => {
                let sent = self.spec().views.get(&(Name::of(*from), mark(record)));
                one.view.merge(sent.ok_or("no host had that record")?);
            }
            Action::Enrol(member, number) => {
                need(one.permit && is_free, "it needs the permit, and no poll or offer")?;
                self.check_known(host, one, *member, step.record.has_takeover())?;
                one.view.seats.insert((*member, *number));
            }
            Action::Lend(member, number) => {
                need(is_ordinary, "it needs an ordinary seat")?;
                self.check_known(host, one, *member, true)?;
                one.view.seats.insert((*member, *number));
                self.spec().lent.insert((*member, *number), host);
            }
            Action::Accept(number) => {
                need(covers(&one.view.seats, (me, *number)), "the seat was not granted")?;
                need(!self.spec().lent.contains_key(&(me, *number)), "the seat was only lent")?;
                one.accepted.insert(*number);
            }
            Action::AssumeSeat(number) => {
                one.view.seats.insert((me, *number));
                one.assumed = Some(*number);
            }
            Action::Leave => {
                let seat = seat.ok_or("it has no seat")?;
                // A displaced owner gives its permit up at once, without waiting for its gate.
                let is_starting = self.is_misled() && !self[host].runs();
                let is_busy = runs && !is_starting || one.permit || one.poll.is_some();
                need(
                    !is_busy && one.reserved != Some(seat) || one.reserved > Some(seat),
                    "it uses the seat",
                )?;
                one.view.closed.insert((me, seat));
            }
            Action::Evict(gone) => {
                need(
                    one.permit
                        && is_answered(false)
                        && one.poll.take().is_some_and(|it| it.is_full),
                    "not all have agreed",
                )?;
                need(
                    gone.iter().all(|it| self.is_gone(*it) || it.host == me.host && *it != me),
                    "a member is not gone",
                )?;
                one.view
                    .closed
                    .extend(one.view.open().into_iter().filter(|(it, _)| gone.contains(it)));
                self.gain(host, one, step);
            }
            Action::AskSeats(id) => {
                need(is_free && seat.is_some(), "it needs a seat, and no poll or handover")?;
                need(
                    one.view.newest().iter().map(|(it, _)| *it).eq([me]),
                    "it is not the sole newest",
                )?;
                one.poll = Some(one.ask_seats(Some(*id)));
            }
            Action::AskMembers { id, asked, excused } => {
                let [asked, excused] = [asked, excused]
                    .map(|it| BTreeSet::from_iter(it.iter().copied().map(Name::of)));
                need(is_free && seat.is_some(), "it needs a seat, and no poll or handover")?;
                let mut lenders = one
                    .view
                    .seats
                    .iter()
                    .filter(|(it, _)| *it == me)
                    .filter_map(|it| self.strict.as_ref()?.spec.lent.get(it));
                if !is_ordinary && !lenders.any(|it| asked.contains(it)) {
                    need(one.assumed.is_some(), "it does not ask its lender")?;
                    self.judge_assumed_seat(host, &asked);
                }
                self.judge_excuses(host, &asked, &excused);
                let (view, is_full) = (one.view.clone(), excused.is_empty());
                one.poll = Some(Poll {
                    id: Some(*id),
                    asks_seats: false,
                    view,
                    waits: BTreeSet::new(),
                    asked,
                    is_full,
                });
            }
            Action::Agree(asker, id) => {
                let is_busy = runs || one.permit || one.poll.is_some() || one.reserved.is_some();
                need(!is_busy, "it is busy")?;
                let poll = self.spec().host(Name::of(*asker)).poll.as_mut();
                // The hook compares the records itself.
                if let Some(poll) =
                    poll.filter(|it| it.id.map_or(!one.view.has_news_for(&it.view), |it| it == *id))
                {
                    need(!one.view.has_news_for(&poll.view), "it has news")?;
                    poll.waits.remove(&me);
                    poll.asked.remove(&host);
                }
            }
            Action::Regain => {
                need(is_answered(true), "not all have agreed")?;
                (one.poll, one.permit, one.last_commit) = (None, true, None);
                one.accepted.extend(seat);
            }
            Action::TakeOver => {
                need(is_answered(false), "not all have agreed")?;
                self.gain(host, one, step);
                if std::mem::take(&mut self[host].strict.is_ordered) {
                    self.rules().vm.newest.clear();
                }
            }
            Action::Reserve(number) => {
                need(is_free && !one.permit && !runs, "it is busy")?;
                need(self.spec().reserved.insert((me, *number)), "the seat was reserved before")?;
                one.reserved = Some(*number);
            }
            Action::Offer(member, number) => {
                need(one.permit && is_free, "it needs the permit, and no poll or offer")?;
                need(
                    self.spec().reserved.contains(&(*member, *number)),
                    "the seat is not reserved",
                )?;
                self.check_known(host, one, *member, step.record.has_takeover())?;
                one.view.seats.insert((*member, *number));
                one.offer = Some((*member, *number));
            }
            Action::NoteAcknowledged => {}
            Action::Commit(member, number) if one.last_commit == Some((*member, *number)) => {}
            Action::Commit(member, number) => {
                need(
                    one.permit && one.offer == Some((*member, *number)) && !runs,
                    "it needs the permit and the offer, and no guest",
                )?;
                let to = self.spec().host(Name::of(member.host));
                need(
                    to.member != Some(*member) || to.accepted.contains(number),
                    "the seat is not accepted",
                )?;
                (one.permit, one.last_commit) = (false, one.offer.take());
                self.spec().committed.insert((*member, *number));
                let disk = self[host].disk.clone();
                self[Name::of(member.host)].strict.committed_copy = Some((host, disk));
            }
            Action::Take(number) => {
                need(one.reserved == Some(*number), "it has no reservation")?;
                need(self.spec().committed.contains(&(me, *number)), "there is no commit")?;
                self.gain(host, one, step);
            }
            Action::Admit => {
                need(
                    one.reserved.is_some_and(|it| one.accepted.contains(&it)),
                    "it has no accepted seat",
                )?;
                one.write_generation(step);
                one.is_admitted = true;
            }
            Action::Adopt => {
                // The guest may have stopped while the step waited for the journal.
                let was_moved = self.spec().last == Some(host);
                need(runs || was_moved || self.is_misled(), "no guest runs")?;
                need(one.offer.is_none() && one.poll.is_none(), "it has a poll or an offer")?;
                self.gain(host, one, step);
                // The guest has started under the released rules, so no host has given its permit up for it.
                if self.options().is_rolling
                    && self.others(host).any(|it| self.spec().has_permit(it))
                {
                    self.spec().last = None;
                }
            }
            Action::KeepRunning => {
                need(
                    one.permit || self.is_misled() || self.options().is_upgraded,
                    "it has no permit",
                )?;
                (one.permit, one.poll) = (true, None);
            }
            Action::DropPermit => {
                need(
                    !self[host].gate.allows_start()
                        || self.is_misled()
                        || self.options().is_upgraded,
                    "its gate is open",
                )?;
                one.permit = false;
                one.offer.take_if(|_| !runs);
            }
            Action::GiveUp => {
                (one.poll, one.reserved, one.is_admitted, one.offer) = Default::default()
            }
            _ => return Err("the specification has no such action"),
        }
        Ok(())
    }

    fn gain(&mut self, host: Name, one: &mut Host, step: &Step) {
        one.write_generation(step);
        (one.poll, one.reserved, one.is_admitted, one.last_commit) = Default::default();
        one.permit = true;
        one.accepted.extend(
            one.view.open().into_iter().filter(|(it, _)| *it == step.member).map(|(_, seat)| seat),
        );
        self.spec().last = Some(host);
    }

    fn is_gone(&mut self, member: Member) -> bool {
        let host = Name::of(member.host);
        self[host].is_removed || self.spec().host(host).member != Some(member)
    }

    /// Whether a host's record has an open seat of a journal that is lost.
    pub(super) fn knows_lost_seat(&self, host: Name) -> bool {
        let Some(spec) = self.strict.as_ref().map(|it| &it.spec) else { return false };
        let member = |host| spec.hosts.get(&Name::of(host)).and_then(|it| it.member);
        let seats = spec.hosts.get(&host).map(|it| it.view.open()).unwrap_or_default();
        seats.into_iter().any(|(it, _)| member(it.host) != Some(it))
    }

    /// Every host that could take the VM over must know the member that gets a seat.
    fn check_known(
        &mut self,
        granter: Name,
        one: &Host,
        member: Member,
        by_all: bool,
    ) -> Result<(), &'static str> {
        let seated =
            Vec::from_iter(one.view.open().into_iter().filter(|(it, _)| !self.is_gone(*it)));
        let known = self[granter].member.members().filter(|_| by_all);
        let mut hosts = seated.iter().map(|(it, _)| Name::of(it.host)).chain(known);
        let knows = |host: Name| self[host].member.joined.contains(&Name::of(member.host));
        need(hosts.all(|it| knows(it) || self[it].is_removed), "a host does not know the member")
    }

    /// An excuse says that a host is not busy. A removed host is excused by its removal.
    fn judge_excuses(&mut self, host: Name, asked: &BTreeSet<Name>, excused: &BTreeSet<Name>) {
        let is_excused =
            |it: &Name| excused.contains(it) || self[*it].is_removed && !asked.contains(it);
        for other in Vec::from_iter(self.others(host).filter(is_excused)) {
            self.judge_waiver(host, other);
            if self.has_lapsed(other) {
                self.note_excused_by_lapse(host, other);
            } else if self.is_in_use(other)
                || self.is_left_behind(other) && self[other].recovering.is_some()
            {
                if self.has_waived_falsely(other) {
                    continue;
                }
                return self.note_false_excuse(host, "an excused host is busy");
            }
        }
    }

    /// Whether a host's conversion is durable.
    pub(super) fn has_converted(&mut self, host: Name) -> bool {
        self.spec().host(host).member.is_some()
    }

    pub(super) fn is_in_use(&self, host: Name) -> bool {
        let is_busy = self.strict.as_ref().is_some_and(|it| it.spec.is_busy(host));
        let has_old_poll = self[host].asks(|node| !node.has_permits())
            && matches!(self[host].gate.published, Some(Some(Fence::Held(_))));
        is_busy
            || has_old_poll
            || self[host].strict.is_confirmed
            || self.holds_guest(host)
            || self[host].gate.published == Some(None) && self[host].domain.is_some()
    }

    /// `--not-held` says that nothing will start the VM on a silent host that has not converted.
    pub(super) fn judge_unconverted(&mut self, silent: &[Name]) {
        let is_upgraded = self.options().is_upgraded;
        for host in silent.iter().filter(|_| is_upgraded) {
            if self.spec().host(*host).member.is_none() && self.could_start_unasked(*host) {
                self.mislead("an unconverted host could start the VM");
            }
        }
    }

    /// `--not-held` says that nothing will start the VM on a host that is not asked.
    fn judge_assumed_seat(&mut self, host: Name, asked: &BTreeSet<Name>) {
        if self.others(host).any(|it| !asked.contains(&it) && self.could_start_unasked(it)) {
            self.note_false_excuse(host, "a host could start the VM");
        }
    }

    pub(super) fn could_start_unasked(&self, host: Name) -> bool {
        let has_seat = self.strict.as_ref().is_some_and(|it| it.spec.has_open_seat(host));
        if self[host].is_removed {
            self[host].domain.is_some()
        } else {
            // Under the released rules, an owner needs no seat to start a VM that is defined again.
            let gate = &self[host].gate;
            let is_open = self.is_left_behind(host) && gate.is_guarded && gate.allows_start();
            has_seat || is_open || self[host].domain.is_some()
        }
    }

    pub(in super::super) fn note_probe(&mut self, host: Name) {
        if let Some(one) =
            self.strict.as_mut().map(|it| it.spec.host(host)).filter(|it| it.member.is_some())
        {
            one.poll = Some(one.ask_seats(None));
        }
    }

    /// The hook's poll has succeeded.
    pub(in super::super) fn note_probed(&mut self, host: Name) {
        let Some(one) = self.strict.as_mut().map(|it| it.spec.host(host)) else { return };
        let Some(poll) = one.poll.take() else { return };
        (one.permit, one.is_probed) = (true, true);
        let is_newest = poll.view.newest().iter().map(|(it, _)| *it).eq(one.member);
        if !(is_newest && poll.waits.is_empty() || self.is_misled() || self.options().is_upgraded) {
            self.fail(
                Rule::FollowsSpecification,
                format!("the hook of {host:?} has not asked all seats"),
            );
        }
    }

    pub(super) fn check_permit_at_start(&mut self, host: Name) {
        let is_new = self.options().is_upgraded;
        let one = self.spec().host(host);
        let is_exempt = one.view.generations.is_empty() || is_new && one.member.is_none();
        if !one.permit
            && !is_exempt
            && !self.is_moved_here_by_virsh(host)
            && !self.is_misled()
            && !is_new
        {
            self.fail(Rule::FollowsSpecification, format!("{host:?} starts without a permit"));
        }
    }

    /// libvirt has moved the guest.
    pub(super) fn check_libvirt_move(&mut self, from: Name, to: Name, is_recorded: bool) {
        if !is_recorded
            && self.spec().hosts.values().all(|it| it.view.generations.is_empty())
            && !self.options().is_upgraded
        {
            return;
        } else if !is_recorded {
            self.mislead("libvirt moves the guest to a host that lacks its record");
        }
        let (source, destination) = (self.spec().for_libvirt(from), self.spec().for_libvirt(to));
        let is_admitted =
            destination.is_admitted && source.offer == destination.member.zip(destination.reserved);
        if (source.permit || !is_admitted) && !self.is_misled() {
            self.fail(
                Rule::FollowsSpecification,
                format!("libvirt moves the guest from {from:?} to {to:?} unadmitted"),
            );
        }
        self.spec().host(from).offer = None;
        self.spec().last = Some(to);
    }
}

impl Host {
    fn ask_seats(&self, id: Option<Number>) -> Poll {
        let waits = self
            .view
            .open()
            .into_iter()
            .map(|(it, _)| it)
            .filter(|it| Some(*it) != self.member)
            .collect();
        Poll {
            id,
            asks_seats: true,
            view: self.view.clone(),
            waits,
            asked: BTreeSet::new(),
            is_full: false,
        }
    }

    /// What the new generation supersedes is the action's parameter, and must be known.
    fn write_generation(&mut self, step: &Step) {
        let after = View::of(&step.record);
        let superseded = self.view.newest().into_iter().filter(|it| after.superseded.contains(it));
        self.view.superseded.extend(Vec::from_iter(superseded));
        self.view
            .generations
            .extend(after.generations.into_iter().filter(|(it, _)| *it == step.member));
    }
}

fn name(action: &Action) -> String {
    format!("{action:?}").chars().take_while(char::is_ascii_alphabetic).collect()
}
