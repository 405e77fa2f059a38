//! What follows for a departure from time that passes: it is renewed, escalated, looked at or given up.

use alloc::string::String;
use core::time::Duration;

use super::{Departure, GivingUp, Phase, Remedy, step::Ended};
use crate::{
    config::Config,
    effects::Effects,
    message::Direct,
    output::{Escalation, NoticeKind, Output},
    pause::FIRST_PAUSE_MS,
    planted::Bug,
    texts::{Cause, Transfer},
    time::Instant,
    tuning::Tuning,
    units::BytesPerSec,
};

/// How often a reservation in use is renewed.
const RENEW_EVERY: Duration = Duration::from_secs(2);
/// How long a destination may take to answer before another one is tried.
const RESERVE_WITHIN: Duration = Duration::from_millis(2500);
/// The same in round trips: the transport may have to open connection and substream first.
const RESERVE_ROUND_TRIPS: u32 = 6;
/// The same of a destination that says that it makes ready: a loaded hypervisor takes seconds. With the
/// time for a second try this stays below the ten seconds for which a link may be idle.
const PREPARE_WITHIN: Duration = Duration::from_secs(7);
/// How long the hypervisor may take to start a migration before it is looked at.
const BEGIN_WITHIN: Duration = Duration::from_secs(30);
/// How long nothing may be heard of a migration before the hypervisor is asked what became of it: what
/// it reported may have been lost with the connection to it.
const SILENT_FOR: Duration = Duration::from_secs(5);
/// Time between two looks while an outcome is open.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// How long a move of which nothing is heard is given tokens: a hypervisor that hangs for longer must not
/// keep them from others for ever.
pub(super) const MAY_FLOW_FOR: Duration = Duration::from_secs(60);
/// How long operators are not warned of such a migration, if its guest is paused.
const UNREPORTED_PAUSE: Duration = Duration::from_secs(10);
/// How long an undecided migration without tokens keeps its streams. Most outcomes are known by then.
const STARVED_FOR: Duration = Duration::from_secs(2);
/// How long a destination that does not answer is told that the VM stays here. After that it will
/// ask by itself, and is answered from what the hypervisor shows.
const TELL_KEPT_FOR: Duration = Duration::from_secs(5);

impl Departure {
    /// Time has passed. `destination_up`: it is heard; `destination_lost`: it is unreachable, and not
    /// worth waiting for. `round_trip`: to it.
    pub(crate) fn tick(
        &mut self,
        now: Instant,
        config: &Config,
        destination_up: bool,
        destination_lost: bool,
        round_trip: Duration,
        fx: &mut Effects,
    ) -> Ended {
        let offline = self.offline();
        match &mut self.phase {
            Phase::Reading if now.since(self.renewed_at) >= LOOK_EVERY => {
                self.renewed_at = now;
                fx.out(match offline {
                    true => Output::ReadDefinition { id: self.id },
                    false => Output::Look { vm: self.id.vm },
                });
            }
            Phase::Reserving { asked_at, since, preparing } => {
                let (within, why) = match preparing {
                    // An overloaded destination would otherwise never be ready in time.
                    true => (
                        PREPARE_WITHIN * self.attempts.saturating_sub(1).clamp(1, 8),
                        Cause::PreparationTimedOut,
                    ),
                    false => (RESERVE_WITHIN, Cause::ReservationTimedOut),
                };
                if destination_lost
                    || now.since(*since) > within.max(round_trip * RESERVE_ROUND_TRIPS)
                {
                    let id = self.id;
                    fx.send(self.to, Direct::SourceKept { id });
                    return Ended::Failed(why.into());
                }
                if now.since(*asked_at) >= config.resend {
                    self.ask(now, fx);
                }
            }
            Phase::Beginning { since, .. } if now.since(*since) > BEGIN_WITHIN => {
                self.decide(now, Cause::StartUnconfirmed.into(), fx);
            }
            // Its word that it began may have been lost: until it is known the move has no tokens.
            Phase::Beginning { looked_at, .. }
                if !offline && now.since(*looked_at) > SILENT_FOR =>
            {
                *looked_at = now;
                fx.out(Output::Look { vm: self.id.vm });
            }
            Phase::Moving | Phase::Switching
                if now.since(self.heard_at) > SILENT_FOR
                    && config.planted(Bug::LostReplyIsFailure) =>
            {
                self.keep(now, fx);
                return Ended::Failed(Cause::HypervisorSilent.into());
            }
            Phase::Moving | Phase::Switching if now.since(self.heard_at) > SILENT_FOR => {
                self.heard_at = now;
                self.decide_in_silence(now, fx);
            }
            Phase::Deciding { since, looked_at, .. } if now.since(*looked_at) >= LOOK_EVERY => {
                *looked_at = now;
                self.may_flow &= now.since(*since) < MAY_FLOW_FOR;
                fx.out(Output::Look { vm: self.id.vm });
                fx.send(self.to, Direct::Ask { id: self.id, offline });
            }
            Phase::Gone { .. } if config.planted(Bug::CommitToldOnce) => {}
            Phase::Gone { told_at, .. } if now.since(*told_at) >= config.resend => {
                *told_at = now;
                self.tell_gone(now, fx);
            }
            Phase::Kept { told_at, since } if now.since(*told_at) >= config.resend => {
                let for_long = now.since(*since) > TELL_KEPT_FOR || !destination_up;
                // What is there of one that went ahead may still execute: it has to end first.
                if for_long && !self.ahead && !self.has_half {
                    fx.erase(&self.key());
                    return Ended::Failed(String::new());
                }
                *told_at = now;
                fx.send(self.to, Direct::SourceKept { id: self.id });
                self.end_half(fx);
            }
            _ => {}
        }
        self.close_starved_streams(now, fx);
        self.give_up_on_lost(now, destination_lost, fx);
        self.give_up_on_long_pause(now, fx);
        let renews = matches!(
            self.phase,
            Phase::Reserved | Phase::Beginning { .. } | Phase::Moving | Phase::Switching
        );
        // A migration can go on while its hypervisor is too busy to report on it.
        if (renews || self.is_copying()) && now.since(self.renewed_at) >= RENEW_EVERY {
            self.renewed_at = now;
            fx.send(self.to, Direct::Renew { id: self.id });
        }
        Ended::No
    }

    /// Whether it probably goes on, although its hypervisor has not reported on it for a while.
    pub(crate) fn is_unreported(&self, now: Instant) -> bool {
        let Phase::Deciding { since, .. } = self.phase else { return false };
        let is_paused_long = self.paused_at.is_some() && now.since(since) >= UNREPORTED_PAUSE;
        self.may_flow && !self.is_post_copy() && !is_paused_long
    }

    /// A guest that is paused for a destination that has fallen silent runs on here, if it is not too late:
    /// only the daemon there can resume it.
    pub(crate) fn give_up_on_silent(&mut self, fx: &mut Effects) {
        if self.phase == Phase::Switching && self.giving_up.is_none() {
            self.abort(GivingUp::Silence, fx);
        }
    }

    /// QEMU cannot cancel a disk mirror while its writes wait in the carrier, and libvirt reports nothing until it has.
    /// Without tokens those writes would wait for ever; closing the streams fails them.
    fn close_starved_streams(&mut self, now: Instant, fx: &mut Effects) {
        let Phase::Deciding { since, .. } = self.phase else { return };
        let is_starved = self.stage().is_none() && now.since(since) >= STARVED_FOR;
        if is_starved && !self.offline() && !self.is_post_copy() && !self.closed {
            self.closed = true;
            self.close_way(fx);
        }
    }

    fn give_up_on_lost(&mut self, now: Instant, lost: bool, fx: &mut Effects) {
        if !lost || self.giving_up.is_some() {
            return;
        }
        match self.phase {
            Phase::Reserved => {
                self.giving_up = Some(GivingUp::Silence);
                self.keep(now, fx);
            }
            Phase::Beginning { .. } | Phase::Moving => self.abort(GivingUp::Silence, fx),
            _ => {}
        }
    }

    /// Gives the migration up; what really happened shows in the events that follow.
    pub(crate) fn abort(&mut self, why: GivingUp, fx: &mut Effects) {
        if !self.has_no_way_back(why, fx) {
            self.giving_up = Some(why);
            fx.out(Output::AbortMove { id: self.id });
        }
    }

    /// Goes one step further for a guest that does not converge, within its policy: a longer pause; an attempt in
    /// which it is slowed down; one by post-copy; a pause until all is sent.
    pub(super) fn escalate(&mut self, tuning: Tuning, pass_begins: bool, fx: &mut Effects) {
        // A longer pause is allowed as early as ever.
        let slows = self.remedy == Remedy::SlowDown && self.escalated > 0;
        // One that is to be slowed down may do so by itself, step by step. A link that sags for a moment shows nothing.
        let flows_for = self.flows_since.map(|since| self.progressed_at.since(since));
        let mean = flows_for.map(|time| BytesPerSec::measured(self.progress.sent, time));
        let outruns = self.remedy == Remedy::None
            && mean.is_some_and(|mean| self.progress.dirty_rate >= mean.0.max(1));
        let is_over = self.patience.is_over(tuning, self.progress.pass, slows, outruns);
        let goes_on =
            self.phase != Phase::Moving || self.is_post_copy() || self.giving_up.is_some();
        if goes_on || self.held || !is_over {
            return;
        }
        let policy = &self.vm.policy;
        let longest = policy.max_downtime_escalated_ms.max(policy.max_downtime_ms);
        let steps = [
            (longest > policy.max_downtime_ms.min(FIRST_PAUSE_MS))
                .then(|| Escalation::Downtime(self.pause.for_last_pages(longest))),
            policy.stop_and_copy.then_some(Escalation::StopAndCopy),
        ];
        let next = steps
            .into_iter()
            .enumerate()
            .skip(self.escalated.into())
            .find_map(|(index, step)| Some((index, step?)));
        let is_last = next.is_none_or(|(_, step)| step == Escalation::StopAndCopy);
        if let Some(remedy) = self.next_remedy().filter(|_| is_last) {
            return self.abort(GivingUp::Outruns(remedy), fx);
        }
        let Some((index, step)) = next else { return self.yield_for_good(fx) };
        if step == Escalation::StopAndCopy && !pass_begins {
            // What it has rewritten in this pass would be sent on top of the rest of it.
            return;
        }
        self.escalated = u8::try_from(index + 1).unwrap_or(u8::MAX);
        self.patience.next_step();
        let what = match step {
            Escalation::Downtime(_) => Transfer::LongerDowntime { longest }.text(),
            _ => Transfer::StopAndCopy.text(),
        };
        self.tell(
            fx,
            NoticeKind::Vm,
            Transfer::Escalated { vm: &self.vm.name, pass: self.progress.pass, what: &what }.text(),
        );
        fx.out(Output::Escalate { id: self.id, step });
    }

    /// Its policy allows nothing more: it must not keep the link from others for what may never end.
    fn yield_for_good(&mut self, fx: &mut Effects) {
        if !core::mem::replace(&mut self.yields, true) {
            let (name, pass) = (&self.vm.name, self.progress.pass);
            let text = Transfer::Yields { name, pass }.text();
            self.tell(fx, NoticeKind::Failed, text);
            fx.urgent();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::departures::step::tests::restored_move;

    #[test]
    fn silence_of_the_hypervisor_is_no_doubt_unless_the_guest_stays_paused() {
        let (mut one, mut fx) = (restored_move(), Effects::default());
        let (start, later) = (Instant::default(), Instant::default() + Duration::from_secs(20));
        (one.phase, one.paused_at) = (Phase::Moving, None);
        one.decide_in_silence(start, &mut fx);
        assert!(one.is_unreported(later));
        one.paused_at = Some(start);
        assert_eq!((one.is_unreported(start), one.is_unreported(later)), (true, false));
        one.decide(start, "it has failed".into(), &mut fx);
        assert!(!one.is_unreported(start));
    }
}
