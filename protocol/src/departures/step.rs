//! The transitions of a departure: what happened, and what follows from it.

use alloc::{string::String, vec::Vec};
use core::time::Duration;

use super::{Departure, GivingUp, Phase, Remedy, patience::Patience, stall::LEAST_PROGRESS_BYTES};
use crate::{
    effects::Effects,
    ids::{EvacuationId, LinkId, MoveId, NodeId},
    input::DepartureEvent,
    journal::{Decided, Key, Value},
    message::{Direct, frame::Frame},
    output::{Guest, NoticeKind, Output},
    pause::Pause,
    texts::{Cause, Handover, Transfer},
    time::{Instant, milliseconds},
    tuning::Tuning,
    units::BytesPerSec,
    vm::Vm,
    wire,
};

/// Longest pause in which what was left when it began is taken to be all.
const LONG_PAUSE: Duration = Duration::from_secs(1);
/// While a pause goes on for longer: how often what has flowed since the last word is taken to flow once more.
const GOES_ON: u64 = 4;

/// What became of a departure in a step.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Ended {
    /// It goes on.
    No,
    /// The VM has settled at its destination.
    Settled {
        /// How long the destination says that the guest stood still, if that is known.
        downtime_ms: Option<u64>,
        /// How long ago that was, in milliseconds, as the destination says.
        ago_ms: u64,
    },
    /// The attempt is over and the VM is still here.
    Failed(String),
    /// The attempt is over, and the guest with it ended while it moved, and what is left is a definition
    /// here.
    ShutDown(String),
    /// The attempt is over, and the VM with it ended while it moved, and nothing of it is anywhere.
    Vanished(String),
}

impl Departure {
    pub(super) fn key(&self) -> Key {
        Key::Departure(self.id)
    }

    pub(crate) fn persist(&self, fx: &mut Effects) {
        let (key, value) = self.entry();
        fx.persist(&key, &value);
    }

    /// What the journal says of it.
    pub(crate) fn entry(&self) -> (Key, Value) {
        (self.key(), Value::Departure(self.record()))
    }

    pub(super) fn tell(&self, fx: &mut Effects, kind: NoticeKind, text: String) {
        fx.vm_notice(kind, self.id.vm, self.evacuation, text);
    }

    /// Asks the destination for room.
    pub(crate) fn ask(&mut self, now: Instant, fx: &mut Effects) {
        let (since, preparing) = match self.phase {
            Phase::Reserving { since, preparing, .. } => (since, preparing),
            _ => (now, false),
        };
        self.phase = Phase::Reserving { asked_at: now, since, preparing };
        if self.is_restart() {
            let frame = Frame::ReserveRestart(self.id, self.evacuation, self.as_it_moves());
            return fx.out(Output::Send { to: self.to, bytes: wire::encode(&frame) });
        }
        fx.send(
            self.to,
            Direct::Reserve {
                id: self.id,
                evacuation: self.evacuation,
                vm: self.as_it_moves(),
                definition: self.definition.clone(),
            },
        );
    }

    /// The destination has heard and makes ready.
    pub(crate) fn prepares(&mut self) {
        if let Phase::Reserving { preparing, .. } = &mut self.phase {
            *preparing = true;
        }
    }

    /// The destination has answered.
    pub(crate) fn answered(
        &mut self,
        now: Instant,
        answer: Result<(), String>,
        fx: &mut Effects,
    ) -> Ended {
        if let (Phase::Reserved, Err(reason)) = (&self.phase, &answer) {
            let reason = Transfer::ReservationReleased { reason }.text();
            self.keep(now, fx);
            return Ended::Failed(reason);
        }
        if answer.is_err() && self.is_moving() && !self.is_post_copy() && self.giving_up.is_none() {
            self.abort(GivingUp::ReservationLost, fx);
        }
        if !matches!(self.phase, Phase::Reserving { .. }) {
            return Ended::No;
        }
        match answer {
            Ok(()) => {
                self.phase = Phase::Reserved;
                self.renewed_at = now;
                if !self.offline() {
                    fx.out(Output::OpenMove { id: self.id, to: self.to, link: self.link });
                }
                fx.urgent();
                Ended::No
            }
            Err(reason) => Ended::Failed(Transfer::Refused { reason: &reason }.text()),
        }
    }

    /// Starts the migration: intent first, then action.
    pub(crate) fn begin(&mut self, now: Instant, start_ms: u64, pause: Pause, fx: &mut Effects) {
        self.start_ms = start_ms.saturating_sub(self.paused_ms(now).unwrap_or(0));
        self.pause = pause;
        self.began_at = now;
        self.phase = Phase::Beginning { since: now, looked_at: now };
        self.persist(fx);
        if self.offline() {
            fx.out_after_durable(Output::Forget { id: self.id });
            fx.out_after_durable(Output::Look { vm: self.id.vm });
        } else {
            let (id, vm, to) = (self.id, self.as_it_moves(), self.to);
            let max_downtime_ms = self.pause.for_last_pages(vm.policy.max_downtime_ms);
            fx.out_after_durable(Output::BeginMove { id, vm, to, max_downtime_ms });
        }
        fx.urgent();
    }

    /// The VM, whose policy allows only what is done in this attempt.
    fn as_it_moves(&self) -> Vm {
        let mut vm = self.vm.clone();
        vm.policy.auto_converge &= self.remedy == Remedy::SlowDown;
        vm.policy.post_copy &= self.is_post_copy();
        vm
    }

    pub(super) fn tell_starts(&self, fx: &mut Effects) {
        let name = &self.vm.name;
        let text = match self.remedy == Remedy::SlowDown && self.attempts == 1 {
            true => Transfer::StartedThrottled { name }.text(),
            false => Transfer::Started { name }.text(),
        };
        self.tell(fx, NoticeKind::Vm, text);
    }

    /// Takes in what the hypervisor or the carrier reports.
    pub(crate) fn happened(
        &mut self,
        now: Instant,
        tuning: Tuning,
        event: DepartureEvent,
        fx: &mut Effects,
    ) -> Ended {
        if let DepartureEvent::Sent(bytes) = event {
            // The carrier's count shows that data flows, even if the hypervisor reports nothing.
            let before = self.progress.wire;
            self.carried(now, bytes);
            let flowed = self.progress.wire - before;
            if self.is_copying() && flowed >= LEAST_PROGRESS_BYTES {
                (self.heard_at, self.flowed_at) = (now, now);
            }
            if self.guest_is_paused() && flowed > 0 {
                // Its hypervisor does not say any more how much is left. What flows for longer than that
                // took goes on to flow.
                let is_long = self.paused_at.is_some_and(|since| now.since(since) > LONG_PAUSE);
                let more = if is_long { flowed.saturating_mul(GOES_ON) } else { 0 };
                let left = self.progress.remaining.saturating_sub(flowed);
                (self.progress.remaining, self.left_at) = (left.max(more), now);
            }
            return Ended::No;
        }
        if let DepartureEvent::Saved(bytes) = event {
            self.bytes_saved = self.bytes_saved.max(bytes);
            return Ended::No;
        }
        if let DepartureEvent::JobEnded(Err(error)) = &event {
            self.error = Some(error.clone());
        }
        self.heard_at = now;
        let open = matches!(
            self.phase,
            Phase::Beginning { .. } | Phase::Moving | Phase::Switching | Phase::Deciding { .. }
        );
        match event {
            DepartureEvent::Definition(Ok(definition))
                if self.phase == Phase::Reading && definition.len() > wire::LIMIT / 2 =>
            {
                return Ended::Failed(
                    Transfer::DefinitionTooLong { bytes: definition.len(), limit: wire::LIMIT / 2 }
                        .text(),
                );
            }
            DepartureEvent::Definition(Ok(definition)) if self.phase == Phase::Reading => {
                self.definition = Some(definition);
                self.ask(now, fx);
            }
            DepartureEvent::Definition(Err(reason)) if self.phase == Phase::Reading => {
                return Ended::Failed(Transfer::DefinitionUnreadable { reason: &reason }.text());
            }
            DepartureEvent::Begun(Ok(())) if matches!(self.phase, Phase::Beginning { .. }) => {
                self.moves(fx);
                self.tell_starts(fx);
            }
            DepartureEvent::Progress(progress) if open => {
                let before = self.progress.remaining;
                let since = now.since(self.progressed_at);
                let pass_begins = progress.pass > self.progress.pass;
                self.progressed(now, tuning, progress);
                self.foresee_pause(before, since, fx);
                self.escalate(tuning, pass_begins, fx);
            }
            DepartureEvent::GuestPaused
                if matches!(self.phase, Phase::Beginning { .. } | Phase::Moving) =>
            {
                self.phase = Phase::Switching;
                (self.paused_at, self.pause_seen) = (Some(now), true);
                self.tell_guest(Guest::Paused, fx);
                fx.urgent();
            }
            DepartureEvent::GuestResumed if open => {
                self.ran_on = true;
                self.tell_guest(Guest::Runs, fx);
                self.decide(now, Cause::ResumedAtSource.into(), fx);
            }
            DepartureEvent::SourceGone
            | DepartureEvent::ProcessExited
            | DepartureEvent::JobEnded(Ok(()))
                if open && self.vm.is_only_disks() =>
            {
                self.close_way(fx);
                self.decide(now, Cause::FileTransferEnded.into(), fx);
            }
            DepartureEvent::SourceGone if open && !self.ran_on => self.gone(now, fx),
            DepartureEvent::SourceGone if open => {
                self.decide(now, Cause::ExitedAfterResuming.into(), fx);
            }
            DepartureEvent::ProcessExited if open => {
                self.exited = true;
                if self.is_given_away() {
                    self.gone(now, fx);
                } else {
                    self.decide(now, Cause::Exited.into(), fx);
                    fx.send(self.to, Direct::Ask { id: self.id, offline: false });
                }
            }
            DepartureEvent::Begun(Err(reason)) | DepartureEvent::JobEnded(Err(reason)) if open => {
                self.decide(now, reason, fx);
            }
            DepartureEvent::JobEnded(Ok(())) if open => {
                self.decide(now, Cause::MigrationEnded.into(), fx);
            }
            DepartureEvent::CarrierClosed(reason) if open => {
                self.closed = true;
                self.decide(now, Transfer::CarrierClosed { reason: &reason }.text(), fx);
            }
            DepartureEvent::CarrierClosed(reason) | DepartureEvent::OpenFailed(reason)
                if self.phase == Phase::Reserved =>
            {
                self.keep(now, fx);
                return Ended::Failed(Transfer::CarrierClosed { reason: &reason }.text());
            }
            _ => {}
        }
        Ended::No
    }

    /// Whether its process has exited after a complete copy was made of it: one that ended or died before
    /// leaves none.
    pub(super) fn is_given_away(&self) -> bool {
        self.exited && self.complete_there && !self.ran_on
    }

    /// Opens the question of the outcome.
    pub(crate) fn decide(&mut self, now: Instant, reason: String, fx: &mut Effects) {
        let (since, there) = match &self.phase {
            Phase::Deciding { since, there, .. } => (*since, *there),
            _ => (now, None),
        };
        self.may_flow = false;
        self.phase = Phase::Deciding { since, looked_at: now, there, reason };
        fx.out(Output::Look { vm: self.id.vm });
    }

    /// The same where nobody said that the migration is over.
    pub(super) fn decide_in_silence(&mut self, now: Instant, fx: &mut Effects) {
        self.decide(now, Cause::HypervisorSilent.into(), fx);
        self.may_flow = true;
    }

    pub(super) fn destroy(&mut self, fx: &mut Effects) {
        self.decided = Decided::Destroying;
        self.persist(fx);
        fx.out_after_durable(Output::DestroySource { id: self.id });
        fx.out_after_durable(Output::Look { vm: self.id.vm });
    }

    /// Nothing of the VM can run here any more: the commit. It is told at once, since it is a fact
    /// of the world that no crash of this daemon can undo.
    pub(crate) fn gone(&mut self, now: Instant, fx: &mut Effects) {
        assert!(self.decided != Decided::Kept, "an attempt that was kept cannot be gone");
        self.decided = Decided::Gone;
        self.phase = Phase::Gone { told_at: now, since: now };
        self.tell_gone(now, fx);
        self.persist(fx);
        fx.urgent();
    }

    pub(super) fn tell_gone(&self, now: Instant, fx: &mut Effects) {
        fx.commit(self.to, self.id, self.paused_ms(now), self.runs_there());
    }

    /// How long its guest has stood still, in milliseconds, if its pause was seen to begin.
    pub(crate) fn paused_ms(&self, now: Instant) -> Option<u64> {
        let paused_at = self.paused_at.filter(|_| self.pause_seen);
        self.restart.map_or(paused_at, |it| it.down_since).map(|at| milliseconds(now.since(at)))
    }

    /// The VM stays here: what arrived there must go.
    pub(crate) fn keep(&mut self, now: Instant, fx: &mut Effects) {
        assert!(self.decided != Decided::Gone, "an attempt that is gone cannot be kept");
        if self.begun() {
            self.decided = Decided::Kept;
            self.persist(fx);
        }
        self.phase = Phase::Kept { told_at: now, since: now };
        fx.out(Output::CloseMove { id: self.id });
        fx.send_after_durable(self.to, Direct::SourceKept { id: self.id });
        fx.urgent();
    }

    /// The destination says that the VM has settled there.
    pub(crate) fn settled(
        &mut self,
        downtime_ms: Option<u64>,
        ago_ms: u64,
        fx: &mut Effects,
    ) -> Ended {
        // Of one that went ahead it may come when it was taken for broken already: it is whole all the same.
        if !self.begun() || self.decided == Decided::Kept && !self.ahead {
            self.tell(
                fx,
                NoticeKind::Alarm,
                Handover::RunsWithoutCommit { vm: &self.vm.name }.text(),
            );
            return Ended::No;
        }
        fx.erase(&self.key());
        fx.out(Output::CloseMove { id: self.id });
        fx.send_after_durable(self.to, Direct::Closed { id: self.id });
        fx.urgent();
        Ended::Settled { downtime_ms, ago_ms }
    }
}

/// A departure found in the journal when the daemon starts: the hypervisor decides what it is.
pub(crate) fn restored(
    now: Instant,
    id: MoveId,
    record: crate::journal::DepartureRecord,
    fx: &mut Effects,
) -> Departure {
    let phase = match record.decided {
        Decided::Gone => Phase::Gone { told_at: Instant::default(), since: now },
        Decided::Kept => Phase::Kept { told_at: Instant::default(), since: now },
        Decided::Open | Decided::Destroying => {
            fx.out(Output::Look { vm: id.vm });
            Phase::Deciding {
                since: now,
                looked_at: now,
                there: None,
                reason: Cause::SourceRestarted.into(),
            }
        }
    };
    Departure {
        phase,
        start_ms: record.start_ms,
        attempts: record.attempts,
        decided: record.decided,
        remedy: if record.post_copy { Remedy::PostCopy } else { Remedy::None },
        ahead: record.ahead,
        has_half: record.ahead,
        may_flow: true,
        claimed_by: record.claimed_by,
        ..Departure::new(now, id, (record.to, record.link), record.evacuation, record.vm)
    }
}

impl Departure {
    /// A first attempt that has sent nothing yet.
    pub(crate) fn new(
        now: Instant,
        id: MoveId,
        (to, link): (NodeId, LinkId),
        evacuation: EvacuationId,
        vm: Vm,
    ) -> Self {
        Self {
            id,
            to,
            link,
            evacuation,
            vm,
            phase: Phase::Reading,
            progress: Default::default(),
            start_ms: 0,
            attempts: 1,
            definition: None,
            decided: Decided::Open,
            paused_at: None,
            guest: None,
            let_go_at: None,
            pause_seen: false,
            ran_on: false,
            giving_up: None,
            error: None,
            renewed_at: now,
            heard_at: now,
            usage: Default::default(),
            bytes_saved: 0,
            meter: Default::default(),
            weight: 0,
            escalated: 0,
            patience: Patience::default(),
            on_leftovers: false,
            began_at: now,
            pass_began: now,
            rewritten: 0,
            rate: BytesPerSec(0),
            progressed_at: now,
            left_at: now,
            flows_since: None,
            slow: None,
            was_passed_over: false,
            flowed_at: now,
            limit: None,
            stall_reported: false,
            told_foreign: false,
            orphaned: false,
            yields: false,
            remedy: Remedy::None,
            ahead: false,
            closed: false,
            has_half: false,
            held: false,
            may_flow: false,
            told_waits: false,
            exited: false,
            complete_there: false,
            lost_there: false,
            pause: Pause::default(),
            claimed_by: Vec::new(),
            listed_again: 0,
            restart: None,
            awaits_seat: false,
            confirmed: None,
        }
    }
}

#[cfg(test)]
pub(super) mod tests;
