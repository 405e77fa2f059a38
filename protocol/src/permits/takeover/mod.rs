//! The one way to get a VM's permit without its holder: poll all members that are not excused, and journal a generation.
//!
//! `recover`, `unfence`, `resolve`, `--declare-dead` and a manager's failover differ only in whom they excuse.

mod checks;
mod recovery;

use alloc::{boxed::Box, collections::BTreeSet, vec::Vec};
use core::{ops::Deref, time::Duration};

use super::{
    Permits, State,
    frame::{Objection, Purpose},
    ledger::Recovering,
    migrations::Stage,
    record::{Fate, Generation, Member},
    rules::{Asks, Part, Rules},
};
use crate::{
    effects::{Effects, Event},
    ids::{NodeId, VmId},
    owner_terms::{Cause, Progress, Recovery, RecoveryOrder, Refusal},
    time::Instant,
};

/// Time for all hosts to answer, and to notice the loss.
const AGREED_WITHIN: Duration = Duration::from_secs(60);
/// How long one host is asked for a seat, before the next is.
const LENDS_WITHIN: Duration = Duration::from_secs(4);
/// How long a VM is held with [`crate::ownership::Facts::starts_without_peers`].
const GIVES_UP_AFTER: Duration = Duration::from_secs(30);

/// What the operator has confirmed.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Terms {
    /// These hosts are off. They may have had the VM.
    lost: BTreeSet<NodeId>,
    /// These hosts neither run nor take the VM.
    without: BTreeSet<NodeId>,
    /// Nothing will start the VM on a host that does not know of this one.
    is_not_held: bool,
    /// The VM runs on no other host, whether this one knows that host or not.
    runs_nowhere: bool,
    /// Nobody has confirmed anything. A lost host is excused only while there is evidence for that.
    needs_evidence: bool,
}

#[derive(Debug, Clone, Hash)]
pub(super) struct Takeover {
    cause: Cause,
    terms: Terms,
    /// The recovery, whether the VM is to boot, and whether it shares its disks with a migration's source.
    recovery: Option<(Recovery, bool, bool)>,
    /// What reports say of a migration's copy that is resumed without its commit. Its source may have run on.
    uncommitted: Option<Recovery>,
    /// Whether no operator waits for it.
    is_automatic: bool,
    since: Instant,
    /// The host that has lent a seat.
    lender: Option<NodeId>,
    /// Whether it has taken a seat that nobody granted. A further one would be news, and restart a rival's poll.
    has_assumed_seat: bool,
}

#[derive(Debug, Clone, Hash)]
pub(super) enum Attempt {
    Polling(Box<Takeover>),
    /// A recovery has its generation.
    Defining,
    /// Nothing more will be defined after this list of the hypervisor.
    Ended(u64),
    Refused(Refusal),
}

impl Terms {
    fn of(order: &RecoveryOrder) -> Self {
        Self {
            lost: order.lost.clone(),
            without: order.without.clone(),
            is_not_held: order.is_not_held,
            ..Self::default()
        }
    }
}

impl<S: Deref<Target = State>> Permits<'_, S> {
    pub(super) fn is_taking_over(&self, vm: VmId) -> bool {
        matches!(self.state.attempts.get(&vm), Some(Attempt::Polling(_)))
            || self.stored(vm).is_some_and(|it| it.recovering.is_some())
    }

    pub(crate) fn can_take_over(&self) -> bool {
        self.is_ready() && self.host.journal_fault_text().is_none()
    }

    fn polling(&self, vm: VmId) -> Option<&Takeover> {
        match self.state.attempts.get(&vm)? {
            Attempt::Polling(takeover) => Some(takeover),
            _ => None,
        }
    }

    pub(crate) fn progress(&self, vm: VmId) -> Progress {
        let is_clear = !self.state.legs.contains_key(&vm) && self.listed(vm).is_none();
        match self.state.attempts.get(&vm) {
            Some(Attempt::Refused(why)) => Progress::Refused(why.clone()),
            Some(Attempt::Defining) if is_clear && self.is_durable() => Progress::Define,
            Some(_) => Progress::Waiting,
            None if !self.is_durable() => Progress::Waiting,
            None if self.record(vm).is_newest(self.me()) => Progress::Owned,
            None => Progress::Refused(Refusal::NotHere),
        }
    }

    /// Whether the VM is shut off here, and its only rival is a post-copy migration that has left nothing at its
    /// destination. No other migration of Lifeboat admits a guest. Both ends share the disks, so these are the newest.
    fn has_lost_post_copy(&self, vm: VmId) -> bool {
        let (me, record) = (self.me(), self.record(vm));
        let mut rivals = record.newest().filter(|(it, _)| *it != me).peekable();
        let is_lost = |(it, generation): (Member, Generation)| {
            generation.cause.is_none()
                && generation.migration.is_some_and(|id| id.source == me.host)
                && self.notes(vm).of(it).is_some_and(|note| !note.has_copy)
        };
        let is_own = record.is_newest(me)
            && record.entry(me).generation.is_some_and(|it| it.cause.is_some());
        is_own && !self.is_active(vm) && rivals.peek().is_some() && rivals.all(is_lost)
    }

    /// A takeover that excuses nobody, or only as the configuration confirms.
    fn automatic(&self, now: Instant, vm: VmId) -> Option<Terms> {
        let (me, record, notes) = (self.me(), self.record(vm), self.notes(vm));
        let rivals = || record.newest().map(|(it, _)| it).filter(|it| *it != me);
        let is_replaced = |it: Member| self.is_gone(vm, it) && self.is_member(it.host);
        let is_held = record.sole_newest() == Some(me) && !self.is(vm, Rules::has_permit);
        if self.state.facts.is_removed || self.is(vm, |it| it.part() != Part::None) {
            return None;
        }
        if is_held
            && self.state.facts.starts_without_peers
            && !self.leases.concerns(vm)
            && self.leases.settings().active(vm).is_none()
            && now.since(self.local.started_at) >= GIVES_UP_AFTER
            && !self.may_have_left(vm)
        {
            return Some(Terms { without: self.silent(now), ..Terms::default() });
        }
        let is_due = if is_held {
            // Such a seat never agrees after a boot.
            record.seated().any(is_replaced)
        } else if self.listed(vm).is_none() || self.state.legs.contains_key(&vm) {
            false
        } else if self.has_lost_post_copy(vm) {
            true
        } else if record.is_newest(me) {
            // The other side of a conflict has been undefined. Its disks may be newer, so only an operator starts this one.
            let is_undefined = |it| {
                !notes.has_copy(it)
                    && record.entry(it).generation.is_some_and(|it| it.cause.is_some())
            };
            self.is_active(vm)
                && rivals().next().is_some()
                && rivals().all(is_undefined)
                && record.entry(me).generation.is_some_and(|it| it.cause.is_some())
        } else if self.stored(vm).is_some_and(|it| it.is_displaced)
            && record.entry(me).generation.is_some()
        {
            let is_latest = record.0.values().all(|it| {
                let epoch = |it: &super::record::Entry| it.generation.map(|it| it.epoch);
                it.fate().is_none() || epoch(it) <= epoch(&record.entry(me))
            });
            is_latest && rivals().all(|it| notes.of(it).is_some_and(|note| note.is_abandoned))
        } else {
            self.is_exposed(vm) && !self.may_be_leaving(vm) && rivals().all(|it| it.host == me.host)
        };
        // A removed host cannot be asked, so only an operator may start the VM without it.
        let has_all = self.is_active(vm) || record.seated().all(|it| self.is_member(it.host));
        let can_ask = has_all && self.silent(now).is_empty();
        (is_due && can_ask).then(Terms::default)
    }
}

impl Permits<'_, &mut State> {
    fn begin_takeover(
        &mut self,
        now: Instant,
        vm: VmId,
        cause: Cause,
        terms: Terms,
    ) -> Result<&mut Takeover, Refusal> {
        if !self.can_take_over() {
            return Err(Refusal::NotReady);
        }
        let is_automatic =
            matches!(self.state.attempts.get(&vm), Some(Attempt::Polling(it)) if it.is_automatic);
        if self.is_taking_over(vm) && !is_automatic {
            return Err(Refusal::Recovering(self.host_name(vm, self.local.me)));
        }
        // The guest may have left since it was listed.
        if let Some(handover) = self.stored(vm).and_then(|it| it.handover)
            && handover.purpose == Purpose::Incoming
            && self.is_active(vm)
        {
            return Err(Refusal::Migrating(self.host_name(vm, handover.peer)));
        }
        self.check(now, vm, &terms, Some(self.me()))?;
        let takeover = Takeover {
            cause,
            terms,
            recovery: None,
            uncommitted: None,
            is_automatic: false,
            since: now,
            lender: None,
            has_assumed_seat: false,
        };
        self.state.reviewed_at = None;
        self.state.refusals.remove(&vm);
        self.state.attempts.insert(vm, Attempt::Polling(Box::new(takeover)));
        match self.state.attempts.get_mut(&vm) {
            Some(Attempt::Polling(takeover)) => Ok(takeover),
            _ => Err(Refusal::NotReady),
        }
    }

    /// A takeover waits for a lease no longer than for an answer.
    pub(super) fn await_lease(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        let is_over = |it: &Takeover| it.is_automatic || now.since(it.since) >= AGREED_WITHIN;
        if self.polling(vm).is_some_and(is_over) {
            self.refuse(vm, Refusal::NoLease, fx);
        }
    }

    /// An operator has confirmed that the VM runs on no unreachable host.
    pub(crate) fn unfence(
        &mut self,
        now: Instant,
        vm: VmId,
        is_not_held: bool,
    ) -> Result<(), Refusal> {
        if !self.is_ready() {
            return Err(Refusal::NotReady);
        }
        // The hypervisor does not list the definition that a migration has left behind.
        if !self.has_copy(vm) && self.record(vm).entry(self.me()).generation.is_none() {
            return Err(Refusal::NotHere);
        }
        // A migration that began before the conversion may have no record, and so no fence.
        let leg = self.state.legs.get(&vm);
        let is_in_doubt = leg.is_some_and(|it| {
            it.is_forgotten || it.stage == Stage::Gone && !self.is_up(now, it.peer)
        });
        if self.fence(vm).is_none() && !is_in_doubt {
            return Err(Refusal::NotFenced);
        }
        let name = |host| self.host_name(vm, host);
        // Before the source is gone, the disks here may be incomplete.
        if leg.is_some_and(|it| match it.stage {
            Stage::Ready | Stage::Declined => false,
            Stage::Complete { may_be_stale: false } if it.is_forgotten => false,
            stage => stage.is_incoming() && !self.is_owner(vm),
        }) {
            return Err(Refusal::Migrating(name(self.local.me)));
        }
        // Only a decided migration can define the VM here again.
        if self.listed(vm).is_none()
            && let Some(leg) = self.state.legs.get(&vm).filter(|it| it.stage == Stage::Sending)
        {
            return Err(Refusal::Migrating(name(leg.peer)));
        }
        let holders = || self.holders(vm).filter(|it| *it != self.me()).map(|it| it.host);
        if let Some(host) =
            holders().find(|host| self.is_up(now, *host)).or(self.running_on(now, vm).next())
        {
            return Err(Refusal::Elsewhere(name(host)));
        }
        let terms = Terms {
            lost: holders().collect(),
            without: self.silent(now),
            is_not_held,
            runs_nowhere: true,
            needs_evidence: false,
        };
        self.begin_takeover(now, vm, Cause::Unfenced, terms).map(drop)
    }

    /// An operator has confirmed that a host, or its whole site, is off. Takes the VMs whose handovers wait for it.
    pub(crate) fn declared_dead(
        &mut self,
        now: Instant,
        dead: NodeId,
        whole_site: bool,
        uncommitted: &[Recovery],
        fx: &mut Effects,
    ) {
        let site = self.local.directory.site_of(dead).filter(|_| whole_site);
        let lost =
            self.others().filter(|it| site.is_some() && self.local.directory.site_of(*it) == site);
        let terms = Terms { lost: lost.chain([dead]).collect(), ..Terms::default() };
        let waits = |stage| {
            matches!(
                stage,
                Stage::Gone
                    | Stage::Lost
                    | Stage::Returning
                    | Stage::Complete { .. }
                    | Stage::Ready
                    | Stage::Declined
            )
        };
        let legs = self.state.legs.iter().filter(|(_, leg)| leg.peer == dead && waits(leg.stage));
        for vm in Vec::from_iter(legs.map(|(vm, _)| *vm)) {
            let is_done = self.state.legs.get(&vm).is_some_and(|it| match it.stage {
                // A destination that has the permit and the commit needs nothing more.
                Stage::Ready => self.has_permit(vm),
                Stage::Gone => self.has_moved_on(it.id, dead),
                _ => false,
            });
            if is_done {
                continue;
            }
            match self.begin_takeover(now, vm, Cause::Unfenced, terms.clone()) {
                Ok(it) => it.uncommitted = uncommitted.iter().find(|it| it.vm == vm).cloned(),
                Err(why) => self.report_refusal(vm, &why, fx),
            }
        }
    }

    /// The manager of this site starts the VM here, and so has fenced the site's unreachable hosts.
    pub(super) fn fail_over(&mut self, now: Instant, vm: VmId) -> Result<(), Refusal> {
        let lost = self.silent(now).into_iter().filter(|host| self.is_in_own_site(*host)).collect();
        self.begin_takeover(now, vm, Cause::Observed, Terms { lost, ..Terms::default() }).map(drop)
    }

    /// An operator has chosen this host's instance of a VM with several. It excuses all others, which then stop.
    pub(crate) fn keep(&mut self, now: Instant, vm: VmId, fx: &mut Effects) -> Result<(), Refusal> {
        if !self.is_ready() {
            return Err(Refusal::NotReady);
        }
        if !self.is_leased(now, vm) {
            return Err(Refusal::NoLease);
        }
        if self.state.facts.is_removed {
            return Err(Refusal::Removed);
        }
        if !self.record(vm).is_newest(self.me()) || self.record(vm).newest().count() < 2 {
            return Err(Refusal::NoConflict);
        }
        self.check_compatible(vm)?;
        if !self.has_copy(vm) {
            return Err(Refusal::NotHere);
        }
        if self.is(vm, |rules| rules.part() != Part::None) {
            return Err(Refusal::Migrating(self.host_name(vm, self.local.me)));
        }
        let runs = self.runs(vm);
        if !runs && !self.is_closed(vm) {
            return Err(Refusal::NotReady);
        }
        let (number, members) = (self.number(vm), BTreeSet::from_iter(self.others()));
        // An instance that the operator cannot have seen is not stopped. It becomes a new conflict.
        let seen = BTreeSet::from_iter(self.owners(vm).map(|(it, _)| it));
        let fate = |it| if seen.contains(&it) { Fate::Rejected } else { Fate::Displaced };
        self.state.attempts.remove(&vm);
        self.act(vm, fx, |rules| {
            rules.give_up();
            rules.ask_members(number, &members, members.clone());
            rules.take_over(number, Cause::Chosen, fate);
            // If it is shut off, it starts only when the others have stopped.
            !runs && rules.drop_permit(false)
        });
        self.expect_start(vm, fx);
        Ok(())
    }

    /// Of two takeovers at once, that of the lower host continues.
    pub(super) fn yield_takeover(&mut self, vm: VmId, to: NodeId, fx: &mut Effects) {
        if matches!(self.state.attempts.get(&vm), Some(Attempt::Polling(_))) && to < self.local.me {
            self.refuse(vm, Refusal::Recovering(self.host_name(vm, to)), fx);
        }
    }

    fn refuse(&mut self, vm: VmId, why: Refusal, fx: &mut Effects) {
        if self.is(vm, |rules| rules.poll().is_some()) {
            self.act(vm, fx, Rules::give_up);
        }
        if matches!(self.state.attempts.get(&vm), Some(Attempt::Polling(it)) if !it.is_automatic) {
            self.report_refusal(vm, &why, fx);
        }
        self.state.attempts.insert(vm, Attempt::Refused(why));
        self.state.reviewed_at = None;
    }

    pub(super) fn advance_takeover(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        if !self.is_taking_over(vm)
            && let Some(terms) = self.automatic(now, vm)
        {
            let own = self.record(vm).entry(self.me()).generation.and_then(|it| it.cause);
            let cause = own.filter(|_| terms.without.is_empty()).unwrap_or(Cause::Unfenced);
            let cause = if self.record(vm).has_generation() { cause } else { Cause::Found };
            _ = self.begin_takeover(now, vm, cause, terms).map(|it| it.is_automatic = true);
        }
        if let Some(Attempt::Polling(takeover)) = self.state.attempts.get(&vm).cloned() {
            let is_obsolete = takeover.is_automatic && self.automatic(now, vm).is_none();
            match if is_obsolete {
                Err(Refusal::NotFenced)
            } else {
                self.poll_members(now, vm, takeover, fx)
            } {
                Ok(()) => {}
                Err(why) => self.refuse(vm, why, fx),
            }
        }
        self.advance_recovery(vm, fx);
    }

    fn poll_members(
        &mut self,
        now: Instant,
        vm: VmId,
        mut takeover: Box<Takeover>,
        fx: &mut Effects,
    ) -> Result<(), Refusal> {
        self.check(now, vm, &takeover.terms, Some(self.me()))?;
        let (excused, waited) = (self.excused(now, vm, &takeover.terms), now.since(takeover.since));
        let is_other_poll = |rules: &Rules| {
            rules.poll().is_some_and(|it| it.asks != Asks::Members || it.excused != excused)
        };
        if self.is(vm, |rules| rules.part() != Part::None || is_other_poll(rules))
            || self.is_poll_outdated(vm)
        {
            self.end_handover(vm, fx);
            // The lender's next answer shows which hosts in the record were removed before the next poll.
            takeover.lender = None;
            self.state.wishes.remove(&vm);
            self.state.attempts.insert(vm, Attempt::Polling(takeover.clone()));
        }
        let has_lender = takeover.lender.is_some_and(|host| !excused.contains(&host));
        let is_seated =
            self.is(vm, |it| it.has_ordinary_seat() || it.own().is_seated() && has_lender);
        if !is_seated && !self.is(vm, |it| it.poll().is_some()) {
            let lenders =
                Vec::from_iter(self.witnesses(vm, &excused).filter(|it| *it != self.me()));
            let turn = (waited.as_millis() / LENDS_WITHIN.as_millis()) as usize;
            if let Some(lender) = lenders.get(turn) {
                takeover.lender = self
                    .ask_for_seat(now, vm, lender.host, Purpose::Borrow, fx)
                    .map(|_| lender.host);
                if takeover.lender.is_none() {
                    return Ok(());
                }
                self.state.attempts.insert(vm, Attempt::Polling(takeover.clone()));
            } else {
                let absent =
                    self.record(vm).seated().map(|it| it.host).find(|it| !self.is_member(*it));
                if let Some(host) =
                    excused.first().copied().or(absent).filter(|_| !takeover.terms.is_not_held)
                {
                    return Err(Refusal::NotHeld(self.host_name(vm, host)));
                }
                if !takeover.has_assumed_seat || !self.is(vm, |it| it.own().is_seated()) {
                    let seat = self.number(vm);
                    self.act(vm, fx, |rules| rules.assume_seat(seat));
                    takeover.has_assumed_seat = true;
                    self.state.attempts.insert(vm, Attempt::Polling(takeover.clone()));
                }
            }
        }
        if self.is(vm, |rules| rules.poll().is_none()) {
            let (id, members) = (self.number(vm), self.others().collect());
            self.act(vm, fx, |rules| rules.ask_members(id, &members, excused));
        }
        if self.is(vm, |rules| rules.is_answered(Asks::Members))
            && self.state.facts.held.contains(&vm)
        {
            self.take_over(vm, *takeover, fx);
        } else if waited >= AGREED_WITHIN {
            let waits = self.stored(vm).and_then(|it| it.rules.poll()?.waits.first().copied());
            let objection = |host| self.state.asking.get(&vm)?.objections.get(&host).copied();
            return Err(waits.map_or(Refusal::NotReady, |host| {
                self.refusal(vm, host, objection(host).unwrap_or(Objection::NotYet))
            }));
        }
        Ok(())
    }

    fn take_over(&mut self, vm: VmId, takeover: Takeover, fx: &mut Effects) {
        // A manager's definitions are its own business.
        let fate = if takeover.cause == Cause::Observed { Fate::Moved } else { Fate::Displaced };
        // A recovery has its own note of the boot.
        let is_ordered = takeover.cause == Cause::Unfenced && !takeover.is_automatic;
        let number = self.number(vm);
        match takeover.recovery {
            Some(_) => self.state.attempts.insert(vm, Attempt::Defining),
            None => self.state.attempts.remove(&vm),
        };
        let stage = self.state.legs.get(&vm).map(|it| it.stage);
        let may_be_stale = stage == Some(Stage::Complete { may_be_stale: true });
        self.change(vm, fx, |stored| {
            stored.rules.take_over(number, takeover.cause, |_| fate);
            let epoch = stored.rules.record().epoch();
            stored.recovering = takeover.recovery.map(|(it, boots, shares_disks)| Recovering {
                recovery: Recovery { epoch, ..it },
                boots,
                has_stale_guest: may_be_stale && shares_disks,
            });
            stored.is_displaced = false;
        });
        let epoch = self.record(vm).epoch();
        self.write_note(vm, fx, |note| {
            note.is_abandoned = false;
            takeover.uncommitted.into_iter().for_each(|it| note.add(Recovery { epoch, ..it }));
        });
        if is_ordered {
            self.expect_start(vm, fx);
        }
    }

    /// An operator takes a VM over to run it. Wherever it was stopped, `status` reports it here until it does.
    fn expect_start(&self, vm: VmId, fx: &mut Effects) {
        if !self.is_active(vm) {
            fx.emit(Event::TakenOverShutOff(vm));
        }
    }
}
