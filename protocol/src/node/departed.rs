//! What becomes of a VM here once its move from here has ended, one way or the other.

use alloc::{format, vec::Vec};
use core::time::Duration;

use super::{Node, ended::ended_on_its_way};
use crate::{
    codes::Code,
    departures::{GivingUp, Remedy, step::Ended},
    effects::Effects,
    ids::VmId,
    journal::{Decided, Key, Value},
    output::NoticeKind,
    problem,
    time::{Instant, milliseconds, nanoseconds},
    vm::{Outcome, RunState},
};

/// Longest pause before a failed move is tried again: with nothing else to move, the link is idle for as
/// long.
const LONGEST_PAUSE: Duration = Duration::from_secs(8);
/// How long a destination is passed over at which a move has failed.
pub(super) const REFUSED_FOR: Duration = Duration::from_secs(5);
/// The same where nothing flowed to it and another one takes the VM: whatever hangs there, or is cut, takes
/// longer to mend.
const STOOD_STILL_FOR: Duration = Duration::from_secs(60);

impl Node {
    pub(super) fn departure_ended(
        &mut self,
        now: Instant,
        vm: VmId,
        ended: Ended,
        fx: &mut Effects,
    ) {
        match ended {
            Ended::No => {}
            Ended::Settled { downtime_ms, ago_ms } => {
                let Some(departure) = self.departures.remove(vm) else { return };
                self.vms.remove(&vm);
                self.leave_remains(departure.id, fx);
                let in_vain = self.setbacks.remove(&vm).map_or(0, |setback| setback.sent);
                let at = Instant(now.0.saturating_sub(nanoseconds(Duration::from_millis(ago_ms))));
                let known = self.evacuations.get(departure.evacuation);
                let age = known.map(|known| known.age(at));
                let late = known.and_then(|known| known.late_by(at));
                let outcome = Outcome {
                    vm,
                    name: departure.vm.name.clone(),
                    from: self.directory.name(self.me),
                    to: self.directory.name(departure.to),
                    start_ms: departure.start_ms,
                    end_ms: age.map_or(0, milliseconds).max(departure.start_ms),
                    ran: departure.vm.state.resumes(),
                    ended: self.had_ended(&departure, fx),
                    downtime_ms,
                    bytes_needed: departure.vm.bytes(),
                    bytes_sent: departure.bytes_sent().saturating_add(in_vain),
                    bytes_saved: departure.bytes_saved,
                    attempts: departure.attempts,
                    dirty_rate: departure.progress.dirty_rate,
                };
                let key = Key::Outcome(departure.evacuation, vm);
                fx.persist(&key, &Value::Outcome(outcome.clone()));
                let (name, to) = (&outcome.name, &outcome.to);
                let text = match departure.vm.state {
                    RunState::Running => format!("{name} has arrived at {to}"),
                    RunState::Paused => format!("{name} is at {to}, paused"),
                    RunState::ShutOff => format!("{name} is at {to}, shut off"),
                };
                let text = match late {
                    Some(late) => format!("{text}, {}s after the deadline", late.as_secs()),
                    None => text,
                };
                fx.vm_notice(NoticeKind::Vm, vm, departure.evacuation, text);
                if outcome.ended {
                    let text = ended_on_its_way(name, &outcome.from, to);
                    fx.vm_notice(NoticeKind::Failed, vm, departure.evacuation, text);
                }
                self.outcomes.insert((departure.evacuation, vm), outcome);
                fx.urgent();
            }
            Ended::Failed(reason) => self.departure_failed(now, vm, reason, fx),
            Ended::ShutDown(reason) => {
                self.departure_shut_down(vm, fx);
                self.departure_failed(now, vm, reason, fx);
            }
            Ended::Vanished(reason) => self.departure_vanished(vm, &reason, fx),
        }
    }

    /// A VM has ended while it moved, and its host has nothing of it any more.
    fn departure_vanished(&mut self, vm: VmId, reason: &str, fx: &mut Effects) {
        let Some(departure) = self.departures.get(vm) else { return };
        let (name, to) = (&departure.vm.name, self.directory.name(departure.to));
        let text = problem!(
            VmVanished,
            "{name} disappeared from this host while migrating to {to} ({reason}); check \
             `lifeboat vms` and its libvirt log"
        );
        fx.vm_notice(NoticeKind::Failed, vm, departure.evacuation, text);
        self.vms.remove(&vm);
        self.setbacks.remove(&vm);
        fx.urgent();
    }

    fn departure_failed(
        &mut self,
        now: Instant,
        vm: VmId,
        reason: alloc::string::String,
        fx: &mut Effects,
    ) {
        let Some(departure) = self.departures.get(vm) else { return };
        let (to, evacuation, name) =
            (departure.to, departure.evacuation, departure.vm.name.clone());
        let (begun, giving_up, sent) =
            (departure.begun(), departure.giving_up, departure.bytes_sent());
        let by_post_copy = departure.is_post_copy() && departure.has_begun();
        let elsewhere = self.another_takes(now, departure, false);
        let telling = matches!(departure.phase, crate::departures::Phase::Kept { .. });
        let not_begun = departure.phase == crate::departures::Phase::Reading;
        if telling && reason.is_empty() && departure.decided == Decided::Kept {
            let id = departure.id;
            fx.persist(&Key::Kept(id), &Value::Kept(evacuation));
            self.departures.kept.insert(id, evacuation);
        }
        if !telling || reason.is_empty() {
            self.review_failure(now, vm, fx);
            self.departures.remove(vm);
        }
        if reason.is_empty() {
            if not_begun {
                // The hypervisor has no such VM, although it listed it: its next list may tell.
                self.setbacks.entry(vm).or_default().not_before = now + self.config.retry;
            }
            return;
        }
        let wanted = self.is_emptied();
        // Given up for its destination's sake, whatever the hypervisor calls it.
        let (up, there) = (self.membership.is_up(now, to), self.directory.name(to));
        let reason = match giving_up {
            Some(GivingUp::Silence) if up => format!("{there} was briefly unreachable"),
            Some(GivingUp::Silence) => format!("{there} is unreachable"),
            Some(GivingUp::StandsStill) => format!("no data reached {there}"),
            Some(GivingUp::SlowLink) => {
                format!("the link to {there} has become slow, and another one is faster")
            }
            Some(GivingUp::PausedTooLong) => format!(
                "the downtime limit was exceeded: throughput to {there} was lower than \
                 expected"
            ),
            Some(GivingUp::Outruns(Remedy::PostCopy)) => {
                "the guest dirties memory faster than it is sent, so the next attempt uses \
                 post-copy"
                    .into()
            }
            Some(GivingUp::Outruns(_)) => {
                "the guest dirties memory faster than it is sent, so the next attempt \
                 throttles it"
                    .into()
            }
            Some(GivingUp::Asked) | None => reason,
        };
        let stood_still = giving_up == Some(GivingUp::StandsStill);
        let next_remedy = match giving_up {
            Some(GivingUp::Outruns(remedy)) => Some(remedy),
            _ => None,
        };
        let outruns = next_remedy.is_some();
        let over_it = if stood_still { self.behind_the_same_link(now, to) } else { Vec::new() };
        let setback = self.setbacks.entry(vm).or_default();
        setback.failures += 1;
        setback.sent = setback.sent.saturating_add(sent);
        // What never began has cost nothing: it is tried again soon, somewhere else if it can be.
        let doublings = if begun && !outruns { (setback.failures - 1).min(5) } else { 0 };
        let pause = self.config.retry * (1 << doublings);
        setback.not_before = now + pause.min(LONGEST_PAUSE);
        let for_long = stood_still && elsewhere;
        let passed_over = now + if for_long { STOOD_STILL_FOR } else { REFUSED_FOR };
        if let Some(remedy) = next_remedy {
            setback.remedy = remedy;
        } else if by_post_copy {
            setback.failed_post_copies += 1;
        }
        let again = setback.refused.get(&to).is_some_and(|(_, before)| *before == reason);
        // What is refused over and over is told ever more seldom.
        let tells = begun || !again || setback.failures.is_power_of_two();
        // Its destination has nothing to do with how fast a guest writes.
        for node in over_it.into_iter().chain([to]).filter(|_| !outruns) {
            setback.refused.insert(node, (passed_over, reason.clone()));
        }
        self.blame_no_destination(now, vm);
        let Some(setback) = self.setbacks.get_mut(&vm) else { return };
        let next = match (wanted, self.eligibility.is_in_use()) {
            (false, _) => "it stays on this host, see `lifeboat vms`",
            // Whether the failure is held is decided later, when the destination has rolled back.
            (true, true) => "`lifeboat vms` shows whether it will be retried",
            (true, false) => "it will be retried, see `lifeboat vms`",
        };
        let code = match giving_up {
            Some(GivingUp::Silence) => Code::HostUnreachable,
            Some(GivingUp::StandsStill) => Code::MigrationStalled,
            Some(GivingUp::SlowLink) => Code::LinkSlow,
            Some(GivingUp::PausedTooLong) => Code::DowntimeExceeded,
            Some(GivingUp::Outruns(_)) => Code::NotConverging,
            Some(GivingUp::Asked) | None => Code::MigrationFailed,
        };
        let text = code.tag(format!("migration of {name} to {there} failed: {reason}; {next}"));
        // Why a move was given up names its destination already.
        let is_named = !matches!(giving_up, None | Some(GivingUp::Asked));
        setback.reason = if is_named { reason } else { format!("{there}: {reason}") };
        if tells {
            fx.vm_notice(NoticeKind::Failed, vm, evacuation, text);
        }
        fx.urgent();
    }

    /// Where a VM has stood still on its way to every host that could take it, and is left, none of these is to blame: they are
    /// not passed over for longer than if they had refused it.
    pub(super) fn blame_no_destination(&mut self, now: Instant, vm: VmId) {
        let targets = self.own_targets(now).unwrap_or_default();
        let one_takes =
            self.vms.get(&vm).is_some_and(|vm| targets.iter().any(|one| self.takes(now, one, vm)));
        if let Some(setback) = self.setbacks.get_mut(&vm).filter(|_| !one_takes) {
            for (until, _) in setback.refused.values_mut() {
                *until = (*until).min(now + REFUSED_FOR);
            }
        }
    }
}
