//! The transitions of an arrival: what happened, and what follows from it.

use super::{Arrival, Phase};
use alloc::string::String;
use core::time::Duration;

use crate::{
    config::Config,
    directory::Directory,
    effects::Effects,
    ids::{EvacuationId, MoveId},
    input::ArrivalEvent,
    journal::{ArrivalRecord, Key, Stood, Value, restart::Record},
    message::Direct,
    output::{NoticeKind, Output},
    planted::Bug,
    texts::{Handover, Refusal, Transfer},
    time::{Instant, milliseconds},
    vm::{Copy, RunState, Vm},
};

/// Time between two questions to a source whose copy waits here.
const ASK_EVERY: Duration = Duration::from_millis(700);
/// How soon whoever still wants its room has renewed it, although a word or two may be lost; others may have given it up,
/// or never have asked for it but in a message that came again, so they are asked.
const RENEWED_WITHIN: Duration = Duration::from_secs(5);
/// How long a restarted daemon waits for a source that is heard to confirm its commit.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(30);
/// How long it waits for the source to be heard.
const HEARD_WITHIN: Duration = Duration::from_secs(5);
/// Time between two attempts to boot a restarted VM.
const BOOT_EVERY: Duration = Duration::from_secs(5);
/// Refused boots after which a VM goes back. One may be due to a passing shortage.
const MOST_REFUSALS: u8 = 2;

impl Arrival {
    /// Whether a complete copy of a guest is here and does not run yet.
    pub(crate) fn waits_complete(&self) -> bool {
        matches!(self.phase, Phase::Complete { .. } | Phase::Resuming { .. }) && !self.offline()
    }

    /// What a source asks for.
    pub(crate) fn asked_for(
        now: Instant,
        id: MoveId,
        evacuation: EvacuationId,
        vm: Vm,
        definition: Option<String>,
    ) -> Self {
        Self {
            id,
            evacuation,
            vm,
            phase: Phase::Preparing,
            committed: false,
            counted: false,
            restored: false,
            is_forced: false,
            is_disowned: false,
            confirmed: false,
            withheld: false,
            told_withheld: false,
            since: now,
            definition,
            renewed_at: now,
            asked_at: now,
            paused_ms: None,
            committed_at: None,
            downtime_ms: None,
            lost: false,
            absent_since: None,
            told_waiting: false,
            superseded: false,
            source_has_ended: false,
            seen: false,
            guest_is_gone: false,
            doubt: None,
            boots: false,
            booted_at: None,
            is_booting: false,
            boot_failure: None,
            refusals: Some(0),
            is_declined: false,
            resumed_at: None,
        }
    }

    fn key(&self) -> Key {
        Key::Arrival(self.id)
    }

    pub(super) fn persist(&self, fx: &mut Effects) {
        let (key, value) = self.entry();
        fx.persist(&key, &value);
    }

    /// What the journal says of it.
    pub(crate) fn entry(&self) -> (Key, Value) {
        let record = ArrivalRecord {
            evacuation: self.evacuation,
            vm: self.vm.clone(),
            committed: self.committed,
            definition: self.definition.clone(),
            settled: (self.phase == Phase::Settled)
                .then_some(Stood { downtime_ms: self.downtime_ms }),
        };
        (self.key(), Value::Arrival(record))
    }

    fn tell(&self, fx: &mut Effects, kind: NoticeKind, text: String) {
        fx.vm_notice(kind, self.id.vm, self.evacuation, text);
    }

    pub(super) fn offline(&self) -> bool {
        self.vm.state == RunState::ShutOff
    }

    /// Whether a complete copy has waited so long that people should know.
    pub fn waits_for_word(&self, now: Instant) -> bool {
        matches!(self.phase, Phase::Complete { since } if now.since(since).as_secs() >= 3)
    }

    /// Whether it is complete and committed, and nothing but a reason outside it keeps it from running.
    pub(crate) fn is_ready(&self) -> bool {
        self.committed && matches!(self.phase, Phase::Complete { .. })
    }

    /// Whether its source should confirm a commit that is known from a former life only: a person may
    /// have said since that this host is dead.
    pub(crate) fn wants_confirmation(&self, now: Instant, source_up: bool) -> bool {
        let patience = if source_up { CONFIRMED_WITHIN } else { HEARD_WITHIN };
        self.restored && !self.confirmed && now.since(self.since) < patience
    }

    /// Whether anything of it is here, or ought to be. Until then there is only room for it.
    pub(crate) fn has_come(&self) -> bool {
        let only_room = matches!(self.phase, Phase::Preparing | Phase::Expected);
        !only_room || self.seen || self.committed
    }

    /// The source still wants the room.
    pub(crate) fn renewed(&mut self, now: Instant) {
        self.renewed_at = now;
    }

    /// Takes in what hypervisor or carrier report. Returns whether the arrival is over.
    pub(crate) fn happened(&mut self, now: Instant, event: ArrivalEvent, fx: &mut Effects) -> bool {
        let id = self.id;
        match event {
            ArrivalEvent::Prepared(Ok(())) if self.phase == Phase::Preparing => {
                self.ready(now, fx);
            }
            ArrivalEvent::Prepared(Err(reason)) if self.phase == Phase::Preparing => {
                self.refuse(reason, fx);
                return true;
            }
            ArrivalEvent::PreparationUnknown(reason) if self.phase == Phase::Preparing => {
                self.doubt = Some(reason);
                self.asked_at = now;
                fx.out(Output::Look { vm: id.vm });
            }
            // Disks are complete when the hypervisor has let go of them.
            ArrivalEvent::Complete if self.offline() => fx.out(Output::Look { vm: id.vm }),
            ArrivalEvent::Complete if matches!(self.phase, Phase::Expected) => {
                self.complete(now, fx);
            }
            ArrivalEvent::Resumed(Ok(())) if matches!(self.phase, Phase::Resuming { .. }) => {
                self.settle(now, fx);
            }
            ArrivalEvent::Resumed(Err(reason)) => {
                self.refusals = None;
                self.cannot_resume(reason, fx);
            }
            _ => {}
        }
        false
    }

    fn cannot_resume(&mut self, reason: String, fx: &mut Effects) {
        let text = Handover::CannotResume { vm: &self.vm.name, reason: &reason }.text();
        self.tell(fx, NoticeKind::Failed, text);
        self.is_booting = false;
        self.boot_failure = Some(reason).filter(|_| self.boots);
    }

    /// A boot has failed before the guest ran. Returns whether the VM should go back to its source.
    pub(crate) fn boot_refused(&mut self, reason: String, fx: &mut Effects) -> bool {
        self.refusals = self.refusals.map(|it| it.saturating_add(1));
        self.cannot_resume(reason, fx);
        self.may_boot() && !self.is_forced && self.refusals >= Some(MOST_REFUSALS)
    }

    /// Whether an order to boot it still holds.
    pub(crate) fn may_boot(&self) -> bool {
        let waits = matches!(self.phase, Phase::Complete { .. } | Phase::Resuming { .. });
        self.boots && self.committed && waits
    }

    /// Gives up the commit. The copy waits as it did before, until the source keeps the VM.
    pub(crate) fn decline(&mut self, now: Instant, fx: &mut Effects) {
        (self.committed, self.is_declined) = (false, true);
        self.phase = Phase::Complete { since: now };
        self.persist(fx);
        fx.urgent();
    }

    /// Its guest may have run here after all, and its source cannot have it back.
    pub(crate) fn accept_again(&mut self, fx: &mut Effects) {
        if self.end_decline(fx) {
            (self.committed, self.refusals) = (true, None);
            self.persist(fx);
        }
    }

    fn end_decline(&mut self, fx: &mut Effects) -> bool {
        let was_declined = core::mem::take(&mut self.is_declined);
        fx.changes.extend(was_declined.then(|| Record::Declined(self.id).erased()));
        was_declined
    }

    /// All is ready for it; a definition is here already.
    fn ready(&mut self, now: Instant, fx: &mut Effects) {
        let id = self.id;
        self.phase = if self.vm.is_only_definition() {
            Phase::Complete { since: now }
        } else {
            Phase::Expected
        };
        fx.send(id.source, Direct::Reserved { id, answer: Ok(()) });
        fx.urgent();
    }

    /// It cannot come, and nothing of it is here.
    fn refuse(&self, reason: String, fx: &mut Effects) {
        let id = self.id;
        fx.send(id.source, Direct::Reserved { id, answer: Err(reason) });
        fx.out(Output::CloseMove { id });
        fx.erase(&self.key());
    }

    fn complete(&mut self, now: Instant, fx: &mut Effects) {
        self.phase = Phase::Complete { since: now };
        self.asked_at = now;
        let copy = if self.offline() { Copy::ShutOff } else { Copy::Paused };
        fx.send(self.id.source, Direct::DestinationHas { id: self.id, copy });
    }

    /// The commit: the source's copy is gone.
    pub(crate) fn source_gone(&mut self, now: Instant, paused_ms: Option<u64>, fx: &mut Effects) {
        if matches!(self.phase, Phase::Discarding { .. }) {
            self.tell(
                fx,
                NoticeKind::Alarm,
                Handover::RolledBackAndCommitted { vm: &self.vm.name }.text(),
            );
            return;
        }
        if self.is_declined {
            return;
        }
        self.confirmed = true;
        if self.committed_at.is_none() {
            (self.committed_at, self.paused_ms) = (Some(now), paused_ms);
        }
        if !core::mem::replace(&mut self.committed, true) {
            self.persist(fx);
        }
        if self.phase == Phase::Expected {
            fx.out(Output::Look { vm: self.id.vm });
        }
    }

    /// The source's copy is gone, but a person has said there that this host is dead.
    pub(crate) fn source_withholds(&mut self, fx: &mut Effects) {
        let waits =
            matches!(self.phase, Phase::Preparing | Phase::Expected | Phase::Complete { .. });
        if !waits || self.withheld {
            return;
        }
        self.withheld = true;
        if core::mem::take(&mut self.committed) {
            self.persist(fx);
        }
        fx.out(Output::Look { vm: self.id.vm });
    }

    /// Says once that only a person can resume it.
    fn tell_withheld(&mut self, fx: &mut Effects) {
        if !core::mem::replace(&mut self.told_withheld, true) {
            let text = Handover::HeldAfterRevocation { vm: &self.vm.name }.text();
            self.tell(fx, NoticeKind::Unknown, text);
        }
    }

    /// Runs it, or leaves it at rest if it is not to run.
    pub(crate) fn run(&mut self, now: Instant, fx: &mut Effects) {
        if self.boots {
            self.phase = Phase::Resuming { asked_at: now };
            if self.booted_at.is_none_or(|at| now.since(at) >= BOOT_EVERY) {
                (self.booted_at, self.is_booting) = (Some(now), true);
                fx.out_after_durable(Output::Resume { id: self.id });
            }
        } else if self.vm.state.resumes() {
            self.phase = Phase::Resuming { asked_at: now };
            fx.out(Output::Resume { id: self.id });
        } else {
            self.settle(now, fx);
        }
    }

    /// How long the guest has stood still, in milliseconds, if it runs from now on. Of one that a former
    /// life of this daemon began with, only if this life has seen it complete and not running.
    fn stood_still_ms(&self, now: Instant) -> Option<u64> {
        let seen = !self.restored || matches!(self.phase, Phase::Resuming { .. });
        let (at, before_ms) = self.committed_at.zip(self.paused_ms)?;
        let known = seen && self.vm.state.resumes();
        known.then(|| before_ms.saturating_add(milliseconds(now.since(at))))
    }

    /// Whether nobody has renewed the reservation for too long.
    fn expired(&self, now: Instant, config: &Config) -> bool {
        !config.planted(Bug::ReservationForEver) && now.since(self.renewed_at) > config.reservation
    }

    /// The guest of one that comes by post-copy executes here before all of it has come, and is its source's until
    /// then.
    fn follows(&mut self, now: Instant, copy: Copy, config: &Config, fx: &mut Effects) {
        // The source clears up behind a whole one first, unless it cannot.
        let is_whole = self.committed
            || matches!(copy, Copy::Running | Copy::Paused)
                && (self.source_has_ended || self.expired(now, config));
        if is_whole {
            self.settle(now, fx);
        } else if self.source_has_ended {
            self.discard(now, fx);
        }
    }

    /// Whether no guest or disk is here although one comes: a hypervisor may keep the definition of one that ended.
    pub(crate) fn has_no_guest(&self, copy: Copy) -> bool {
        copy == Copy::Absent && !self.vm.is_only_definition()
            || matches!(copy, Copy::ShutOff | Copy::MovedAway) && !self.offline()
    }

    fn settle(&mut self, now: Instant, fx: &mut Effects) {
        let id = self.id;
        if self.boots {
            self.vm.state = RunState::Running;
        }
        self.downtime_ms = self.stood_still_ms(self.resumed_at.unwrap_or(now));
        self.phase = Phase::Settled;
        self.persist(fx);
        fx.out(Output::CloseMove { id });
        // The source forgets the migration on this message, and cannot repeat its commit afterwards.
        let settled = Direct::Settled { id, downtime_ms: self.downtime_ms, ago_ms: 0 };
        fx.send_after_durable(id.source, settled);
        self.tell(fx, NoticeKind::Vm, Transfer::ArrivedHere { vm: &self.vm.name }.text());
        fx.urgent();
    }

    /// The VM stays at its source. A copy that was committed is never given up.
    pub(crate) fn source_kept(&mut self, now: Instant, fx: &mut Effects) {
        if self.committed {
            self.tell(
                fx,
                NoticeKind::Alarm,
                Handover::RolledBackAfterCommit { vm: &self.vm.name }.text(),
            );
            return;
        }
        if self.vm.policy.post_copy && self.phase == Phase::Expected {
            // It may have become whole a moment ago.
            self.source_has_ended = true;
            fx.out(Output::Look { vm: self.id.vm });
            return;
        }
        self.discard(now, fx);
    }

    fn discard(&mut self, now: Instant, fx: &mut Effects) {
        self.phase = Phase::Discarding { asked_at: now };
        fx.drop_preparation(self.id);
        fx.out(Output::CloseMove { id: self.id });
        fx.out(Output::Discard { id: self.id });
        fx.out(Output::Look { vm: self.id.vm });
    }

    /// The hypervisor here has said what it really has. Returns whether the arrival is over.
    pub(crate) fn looked(
        &mut self,
        now: Instant,
        copy: Copy,
        has_permit: bool,
        config: &Config,
        fx: &mut Effects,
    ) -> bool {
        let id = self.id;
        self.seen = copy != Copy::Absent;
        self.guest_is_gone = self.has_no_guest(copy);
        let is_absent = self.committed && self.guest_is_gone;
        self.absent_since = is_absent.then(|| self.absent_since.unwrap_or(now));
        // A hypervisor that has hung may first deliver answers from before the migration began.
        let may_be_outdated = self.phase == Phase::Expected
            && self.absent_since.is_some_and(|since| now.since(since) < ASK_EVERY / 2);
        if self.phase == Phase::Preparing
            && let Some(reason) = self.doubt.take()
        {
            let defined = self.vm.is_only_definition() && copy == Copy::ShutOff;
            match defined {
                true => self.ready(now, fx),
                false => self.refuse(reason, fx),
            }
            return !defined;
        }
        if self.vm.policy.post_copy && self.phase == Phase::Expected {
            if copy.is_here() {
                if has_permit || !matches!(copy, Copy::Running | Copy::Paused) {
                    self.follows(now, copy, config, fx);
                }
                return false;
            } else if self.source_has_ended && !self.committed {
                self.discard(now, fx);
                return false;
            }
        }
        match (self.phase, copy) {
            (Phase::Discarding { .. }, Copy::Absent) => {
                fx.erase(&self.key());
                fx.send_after_durable(id.source, Direct::Discarded { id });
                return true;
            }
            // Its definition comes after its disks.
            (Phase::Expected, Copy::ShutOff) if self.offline() => self.complete(now, fx),
            (Phase::Expected, Copy::Paused) => self.complete(now, fx),
            // The guest's generation comes first.
            (Phase::Expected | Phase::Complete { .. }, Copy::Running) if !has_permit => {}
            (Phase::Expected | Phase::Complete { .. } | Phase::Resuming { .. }, Copy::Running) => {
                if !self.vm.policy.post_copy && !self.committed && (self.withheld || !self.restored)
                {
                    self.tell(
                        fx,
                        NoticeKind::Alarm,
                        Handover::ResumedByHand { vm: &self.vm.name }.text(),
                    );
                }
                self.settle(now, fx);
            }
            (Phase::Resuming { .. }, Copy::Paused) if self.committed => self.run(now, fx),
            // Whatever could forbid the boot is checked again.
            (Phase::Resuming { .. }, Copy::ShutOff) if self.boots => {
                self.phase = Phase::Complete { since: now }
            }
            (Phase::Preparing | Phase::Expected | Phase::Complete { .. }, _)
                if self.withheld && self.has_no_guest(copy) =>
            {
                fx.drop_preparation(id);
                fx.out(Output::CloseMove { id });
                fx.erase(&self.key());
                fx.send_after_durable(id.source, Direct::Discarded { id });
                return true;
            }
            (Phase::Complete { .. }, Copy::ShutOff)
                if self.offline() && self.committed && !self.boots && has_permit =>
            {
                self.settle(now, fx);
            }
            // Nobody was told that it is ready, so that nothing can have come: what is here was made ready.
            (Phase::Preparing, Copy::ShutOff) if !self.committed && self.expired(now, config) => {
                self.source_kept(now, fx);
            }
            (Phase::Expected | Phase::Preparing, Copy::Absent | Copy::MovedAway)
                if !self.committed && (self.superseded || self.expired(now, config)) =>
            {
                fx.drop_preparation(id);
                fx.out(Output::CloseMove { id });
                fx.erase(&self.key());
                return true;
            }
            (Phase::Complete { .. }, Copy::Paused) if self.withheld => self.tell_withheld(fx),
            // It was ended by hand, or its hypervisor lost it.
            (Phase::Complete { .. }, _) if !self.committed && self.has_no_guest(copy) => {
                fx.send(id.source, Direct::DestinationHas { id, copy: Copy::Absent });
            }
            (phase, _)
                if phase != Phase::Settled
                    && self.committed
                    && self.has_no_guest(copy)
                    && !may_be_outdated
                    && !self.lost =>
            {
                self.lost = true;
                self.tell(
                    fx,
                    NoticeKind::Alarm,
                    Handover::MissingAfterCommit { vm: &self.vm.name }.text(),
                );
                fx.send(id.source, Direct::DestinationHas { id, copy: Copy::Absent });
            }
            _ => {}
        }
        false
    }

    /// Time has passed.
    pub(crate) fn tick(
        &mut self,
        now: Instant,
        config: &Config,
        directory: &Directory,
        fx: &mut Effects,
    ) {
        let (id, offline) = (self.id, self.offline());
        if matches!(self.phase, Phase::Complete { .. }) && config.planted(Bug::ResumesWithoutCommit)
        {
            self.run(now, fx);
        }
        match &mut self.phase {
            Phase::Complete { since } => {
                let since = *since;
                if now.since(self.asked_at) >= ASK_EVERY {
                    self.asked_at = now;
                    fx.send(id.source, Direct::Ask { id, offline });
                    fx.out(Output::Look { vm: id.vm });
                }
                if now.since(since).as_secs() >= 10
                    && !self.told_waiting
                    && !self.committed
                    && !self.withheld
                {
                    self.told_waiting = true;
                    let source = directory.name(id.source);
                    self.tell(
                        fx,
                        NoticeKind::Unknown,
                        Handover::HeldUntilCommit { vm: &self.vm.name, source: &source }.text(),
                    );
                }
            }
            Phase::Preparing if self.doubt.is_some() && now.since(self.asked_at) >= ASK_EVERY => {
                self.asked_at = now;
                fx.out(Output::Look { vm: id.vm });
            }
            Phase::Expected | Phase::Preparing
                if !self.committed
                    && now.since(self.renewed_at) > RENEWED_WITHIN
                    && now.since(self.asked_at) >= ASK_EVERY =>
            {
                self.asked_at = now;
                fx.out(Output::Look { vm: id.vm });
                fx.send(id.source, Direct::Ask { id, offline });
            }
            Phase::Expected if self.committed && now.since(self.asked_at) >= ASK_EVERY => {
                self.asked_at = now;
                fx.out(Output::Look { vm: id.vm });
            }
            Phase::Resuming { asked_at } if now.since(*asked_at) >= ASK_EVERY => {
                *asked_at = now;
                fx.out(Output::Look { vm: id.vm });
            }
            Phase::Discarding { asked_at } if now.since(*asked_at) >= ASK_EVERY => {
                *asked_at = now;
                fx.out(Output::Discard { id });
                fx.out(Output::Look { vm: id.vm });
            }
            _ => {}
        }
    }

    /// Whether this is a complete copy of a running guest that its source may have resumed since.
    pub(crate) fn may_be_stale(&self) -> bool {
        let is_here = matches!(self.phase, Phase::Complete { .. }) && !self.guest_is_gone;
        is_here && !self.committed && self.vm.state.resumes()
    }

    /// The operator gave his word that the source is dead.
    pub(crate) fn source_declared_dead(&mut self, now: Instant, fx: &mut Effects) {
        if matches!(self.phase, Phase::Complete { .. }) {
            (self.withheld, self.is_forced) = (false, self.is_forced || !self.committed);
            self.end_decline(fx);
            self.source_gone(now, None, fx);
        } else if self.vm.policy.post_copy {
            let text = Handover::SourceDeclaredDead { vm: &self.vm.name }.text();
            self.tell(fx, NoticeKind::Alarm, text);
            self.source_kept(now, fx);
        }
    }

    /// Whether no guest has come. Beside another definition of the VM, such a reservation does not expire.
    pub(crate) fn is_empty_reservation(&self) -> bool {
        self.phase == Phase::Expected && !self.committed && self.guest_is_gone
    }

    /// An arrival found in the journal when the daemon starts: the hypervisor decides what it is.
    pub(crate) fn restored(
        now: Instant,
        id: MoveId,
        record: ArrivalRecord,
        fx: &mut Effects,
    ) -> Self {
        fx.out(Output::Look { vm: id.vm });
        let (phase, doubt) = match (record.vm.is_only_definition(), record.committed) {
            (false, _) => (Phase::Expected, None),
            (true, true) => (Phase::Complete { since: now }, None),
            // The former life may have died before its definition was here.
            (true, false) => (Phase::Preparing, Some(Refusal::DaemonRestarted.into())),
        };
        Self {
            phase,
            doubt,
            committed: record.committed,
            restored: true,
            refusals: None,
            ..Self::asked_for(now, id, record.evacuation, record.vm, record.definition)
        }
    }
}

#[cfg(test)]
mod tests;
