//! Acts on the end of an outgoing migration: records its outcome, or schedules a retry.

use alloc::{string::String, vec::Vec};
use core::{ops::Deref, time::Duration};

use super::{Migrations, State, local_vms::ended_on_its_way, owners::Leftover};
use crate::{
    arrivals::settled::Settled,
    codes::Code,
    departures::{Departure, GivingUp, Remedy, step::Ended},
    effects::{Effects, Event},
    ids::{EvacuationId, NodeId, VmId},
    journal::{Decided, Key, Value},
    output::{NoticeKind, Output},
    requests::Requests,
    restart::Stopped,
    savings::{self, Measured},
    sorted::Map,
    texts::{Blocker, Cause, NextStep, Transfer},
    time::{Instant, milliseconds, nanoseconds},
    vm::{Outcome, RunState},
};

/// Longest delay before a failed migration is retried. With nothing else to migrate, the link is idle for as long.
const LONGEST_PAUSE: Duration = Duration::from_secs(8);

/// How long a destination is avoided after a migration to it has failed.
pub(crate) const REFUSED_FOR: Duration = Duration::from_secs(5);

/// The same if no data reached it and another host accepts the VM. A hang or a partition takes longer to repair.
const STOOD_STILL_FOR: Duration = Duration::from_secs(60);

/// Of a migration that was found without its journal, before this host had heard of the evacuations again.
pub(super) const UNKNOWN_EVACUATION: EvacuationId = EvacuationId(0);

/// How often a VM's migration has failed, and when to retry.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct Retry {
    pub(crate) failures: u32,
    pub(crate) not_before: Instant,
    pub(crate) reason: String,
    /// The next attempt's convergence strategy, after an attempt did not converge.
    pub(crate) remedy: Remedy,
    /// How many attempts by post-copy have failed: there is no third one.
    pub(crate) failed_post_copies: u8,
    /// How often its guest was shut down in vain.
    pub(crate) failed_restarts: u8,
    /// Bytes that its attempts put on the wire in vain.
    pub(crate) sent: u64,
    /// The longest time for which one of them has paused its guest, in milliseconds.
    pub(crate) paused_ms: u64,
    /// Destinations that refused it, until when they are avoided, and why.
    pub(crate) refused: Map<NodeId, (Instant, String)>,
}

/// How long to wait for the source to report the outcome.
const WAITED_FOR: Duration = Duration::from_secs(3);

/// Whether an arrival has no outcome yet, and its destination could report one.
fn lacks_outcome(requests: &Requests, one: &Settled) -> bool {
    // Of one that arrived shut off only its source knows whether it had run.
    one.vm.state != RunState::ShutOff
        && requests.evacuations().get(one.evacuation).is_some()
        && !requests.outcomes().contains_key(&(one.evacuation, one.id.vm))
        // Other hosts might hear of the outcome before the recovery.
        && requests.recoveries_in(one.evacuation, one.id.vm).next().is_none()
}

impl<S: Deref<Target = State>> Migrations<'_, S> {
    /// The outcomes of arrivals whose source has reported none, and is unreachable or has restarted since.
    pub(crate) fn unreported_outcomes(&self, now: Instant) -> Vec<(EvacuationId, Outcome)> {
        let settled = &self.state.arrivals.settled;
        let open =
            settled.iter().filter(|one| !self.cluster.membership().is_up(now, one.id.source));
        let closed = settled.closed().filter(|one| {
            let source = self.cluster.observed().up_peer(now, one.id.source);
            source.is_none_or(|source| source.life_heard_at > one.since)
        });
        let untold = open
            .chain(closed)
            .filter(|one| now.since(one.since) >= WAITED_FOR && lacks_outcome(self.requests, one));
        let told =
            untold.filter_map(|one| Some((one.evacuation, self.outcome_of_arrival(now, one)?)));
        told.collect()
    }

    /// The evacuation whose report has a departure.
    fn evacuation_of(&self, now: Instant, one: &Departure) -> EvacuationId {
        if one.evacuation != UNKNOWN_EVACUATION {
            return one.evacuation;
        }
        // It may have been cancelled since, or lost with all journals.
        let latest = self.requests.evacuations().all().max_by_key(|known| known.started_at);
        let latest = latest.map_or(UNKNOWN_EVACUATION, |known| known.record.id);
        self.requests.evacuation_for(now, &one.vm, one.to).unwrap_or(latest)
    }

    fn outcome_of_arrival(&self, now: Instant, one: &Settled) -> Option<Outcome> {
        let age = self.requests.evacuations().get(one.evacuation)?.age(now);
        let after_start = |at: Instant| milliseconds(age.saturating_sub(now.since(at)));
        Some(Outcome {
            vm: one.id.vm,
            name: one.vm.name.clone(),
            from: self.local.directory.name(one.id.source),
            to: self.local.directory.name(self.local.me),
            start_ms: after_start(one.came_at),
            end_ms: after_start(one.since),
            ran: one.vm.state.resumes(),
            ended: false,
            downtime_ms: one.downtime_ms,
            bytes_needed: one.vm.bytes(),
            bytes_sent: 0,
            bytes_saved: 0,
            attempts: 1,
            dirty_rate: 0,
        })
    }
}

impl Migrations<'_, &mut State> {
    /// Forgets the closed arrivals that need no outcome from this host.
    pub(crate) fn forget_reported_arrivals(&mut self) {
        let requests = self.requests;
        self.state.arrivals.settled.retain_closed(|one| lacks_outcome(requests, one));
    }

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
                let Some(mut departure) = self.state.departures.remove(vm) else { return };
                departure.evacuation = self.evacuation_of(now, &departure);
                fx.emit(Event::Left(vm));
                if !departure.offline() && self.leftover(now, departure.id) == Leftover::Outdated {
                    fx.out(Output::Forget { id: departure.id });
                }
                self.note_stale_definition(departure.id, fx);
                let earlier = self.state.retries.remove(&vm).unwrap_or_default();
                let downtime_ms = downtime_ms.map(|it| it.max(earlier.paused_ms));
                let at = Instant(now.0.saturating_sub(nanoseconds(Duration::from_millis(ago_ms))));
                let known = self.requests.evacuations().get(departure.evacuation);
                let age = known.map(|known| known.age(at));
                let late = known.and_then(|known| known.late_by(at));
                let outcome = Outcome {
                    vm,
                    name: departure.vm.name.clone(),
                    from: self.local.directory.name(self.local.me),
                    to: self.local.directory.name(departure.to),
                    start_ms: departure.start_ms,
                    end_ms: age.map_or(0, milliseconds).max(departure.start_ms),
                    ran: departure.runs_there(),
                    ended: self.had_stopped(&departure, fx),
                    downtime_ms,
                    bytes_needed: departure.vm.bytes(),
                    bytes_sent: departure.bytes_sent().saturating_add(earlier.sent),
                    bytes_saved: departure.bytes_saved,
                    attempts: departure.attempts,
                    dirty_rate: departure.progress.dirty_rate,
                };
                let key = Key::Outcome(departure.evacuation, vm);
                fx.persist(&key, &Value::Outcome(outcome.clone()));
                let (name, to) = (&outcome.name, &outcome.to);
                let text = match departure.vm.state {
                    _ if departure.is_restart() => alloc::format!("{name} has restarted on {to}"),
                    RunState::Running => Transfer::Arrived { name, to }.text(),
                    RunState::Paused => Transfer::ArrivedPaused { name, to }.text(),
                    RunState::ShutOff => Transfer::ArrivedShutOff { name, to }.text(),
                };
                let text = match late {
                    Some(late) => {
                        Transfer::AfterDeadline { text: &text, seconds: late.as_secs() }.text()
                    }
                    None => text,
                };
                fx.vm_notice(NoticeKind::Vm, vm, departure.evacuation, text);
                if outcome.ended {
                    let text = ended_on_its_way(name, &outcome.from, to);
                    fx.vm_notice(NoticeKind::Failed, vm, departure.evacuation, text);
                }
                if let Some(restart) = departure.restart {
                    let stopped = match restart.down_since {
                        None => Stopped::Unknown,
                        Some(_) if restart.is_forced => Stopped::ByForce,
                        Some(_) => Stopped::Cleanly,
                    };
                    fx.emit(Event::Restarted(departure.evacuation, vm, stopped));
                }
                fx.emit(Event::Completed(departure.evacuation, outcome));
                let (touched, savings) = (self.host.touched(vm), departure.meter.savings());
                if touched.is_some() || savings.is_some() {
                    let content = savings::content(&departure.vm, touched);
                    let measured = Measured { start_ms: departure.start_ms, content, savings };
                    fx.emit(Event::Measured(departure.evacuation, vm, measured));
                }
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

    /// A VM has stopped during its migration, and nothing of it is left here.
    fn departure_vanished(&mut self, vm: VmId, reason: &str, fx: &mut Effects) {
        let Some(departure) = self.state.departures.get(vm) else { return };
        let (name, to) = (&departure.vm.name, self.local.directory.name(departure.to));
        let text = Transfer::Vanished { name, to: &to, reason }.text();
        fx.vm_notice(NoticeKind::Failed, vm, departure.evacuation, text);
        fx.emit(Event::Left(vm));
        self.state.retries.remove(&vm);
        fx.urgent();
    }

    fn departure_failed(
        &mut self,
        now: Instant,
        vm: VmId,
        reason: alloc::string::String,
        fx: &mut Effects,
    ) {
        let Some(departure) = self.state.departures.get(vm) else { return };
        let (to, evacuation, name) =
            (departure.to, departure.evacuation, departure.vm.name.clone());
        let (begun, giving_up, sent) =
            (departure.begun(), departure.giving_up, departure.bytes_sent());
        let by_post_copy = departure.is_post_copy() && departure.has_begun();
        let elsewhere = self.another_takes(now, departure, false);
        let was_stopped = departure.is_restart() && self.awaits_boot(vm);
        let telling = matches!(departure.phase, crate::departures::Phase::Kept { .. });
        let paused_ms = departure.paused_ms(now).filter(|_| !departure.is_restart());
        let not_begun = departure.phase == crate::departures::Phase::Reading;
        if telling && reason.is_empty() && departure.decided == Decided::Kept {
            let id = departure.id;
            fx.persist(&Key::Kept(id), &Value::Kept(evacuation));
            self.state.departures.kept.insert(id, evacuation);
        }
        if !telling || reason.is_empty() {
            self.review_failure(now, vm, fx);
            self.state.departures.remove(vm);
        }
        if reason.is_empty() {
            if not_begun {
                // The hypervisor has no such VM, although it listed it. Its next list may explain that.
                self.state.retries.entry(vm).or_default().not_before =
                    now + self.local.config.retry;
            }
            return;
        }
        let retry = self.state.retries.entry(vm).or_default();
        retry.paused_ms = retry.paused_ms.max(paused_ms.unwrap_or(0));
        if giving_up == Some(GivingUp::Late) {
            retry.sent = retry.sent.saturating_add(sent);
            let text = alloc::format!("the live migration of {name} was abandoned to save time");
            return fx.vm_notice(NoticeKind::Vm, vm, evacuation, text);
        }
        let wanted = self.requests.is_source();
        // If this host aborted the migration, its own reason replaces the hypervisor's.
        let (up, there) = (self.cluster.membership().is_up(now, to), self.local.directory.name(to));
        let reason = match giving_up {
            Some(GivingUp::Silence) if up => Transfer::BrieflyUnreachable { there: &there }.text(),
            Some(GivingUp::Silence) => Transfer::Unreachable { there: &there }.text(),
            Some(GivingUp::Stalled) => Transfer::NoData { there: &there }.text(),
            Some(GivingUp::SlowLink) => Transfer::SlowLink { there: &there }.text(),
            Some(GivingUp::PausedTooLong) => Transfer::DowntimeExceeded { there: &there }.text(),
            Some(GivingUp::Outruns(Remedy::PostCopy)) => Cause::NeedsPostCopy.into(),
            Some(GivingUp::Outruns(_)) => Cause::NeedsThrottling.into(),
            Some(GivingUp::ReservationLost) => alloc::format!("its reservation on {there} expired"),
            Some(GivingUp::Asked | GivingUp::Late) | None => reason,
        };
        if was_stopped {
            self.state.restarts.failed.insert(vm, (evacuation, reason.clone()));
        }
        let has_stalled = giving_up == Some(GivingUp::Stalled);
        let next_remedy = match giving_up {
            Some(GivingUp::Outruns(remedy)) => Some(remedy),
            _ => None,
        };
        let outruns = next_remedy.is_some();
        let over_it = if has_stalled { self.behind_the_same_link(now, to) } else { Vec::new() };
        let retry = self.state.retries.entry(vm).or_default();
        retry.failures += 1;
        retry.sent = retry.sent.saturating_add(sent);
        // What never began has cost nothing: it is tried again soon, somewhere else if it can be.
        let doublings = if begun && !outruns { (retry.failures - 1).min(5) } else { 0 };
        let pause = self.local.config.retry * (1 << doublings);
        retry.not_before = now + pause.min(LONGEST_PAUSE);
        let for_long = has_stalled && elsewhere;
        let passed_over = now + if for_long { STOOD_STILL_FOR } else { REFUSED_FOR };
        if let Some(remedy) = next_remedy {
            retry.remedy = remedy;
        } else if by_post_copy {
            retry.failed_post_copies += 1;
        }
        let again = retry.refused.get(&to).is_some_and(|(_, before)| *before == reason);
        // Repeated refusals are reported less and less often.
        let tells = begun || !again || retry.failures.is_power_of_two();
        // Its destination has nothing to do with how fast a guest writes.
        for node in over_it.into_iter().chain([to]).filter(|_| !outruns) {
            retry.refused.insert(node, (passed_over, reason.clone()));
        }
        self.pardon_destinations(now, vm);
        let Some(retry) = self.state.retries.get_mut(&vm) else { return };
        let next = match (wanted, self.state.eligibility.is_in_use()) {
            (false, _) => NextStep::Stays,
            // Whether the failure is held is decided later, when the destination has rolled back.
            (true, true) => NextStep::MayRetry,
            (true, false) => NextStep::Retries,
        };
        let code = match giving_up {
            Some(GivingUp::Silence) => Code::HostUnreachable,
            Some(GivingUp::Stalled) => Code::MigrationStalled,
            Some(GivingUp::SlowLink) => Code::LinkSlow,
            Some(GivingUp::PausedTooLong) => Code::DowntimeExceeded,
            Some(GivingUp::Outruns(_)) => Code::NotConverging,
            Some(GivingUp::Asked | GivingUp::Late | GivingUp::ReservationLost) | None => {
                Code::MigrationFailed
            }
        };
        let text =
            code.tag(Transfer::Failed { name: &name, there: &there, reason: &reason, next }.text());
        // The reason for an abort already names the destination.
        let is_named = !matches!(giving_up, None | Some(GivingUp::Asked));
        retry.reason =
            if is_named { reason } else { Blocker::Host { host: &there, why: &reason }.text() };
        // A VM that was recovered elsewhere does not stay here.
        if tells && !self.is_left_over(vm) {
            fx.vm_notice(NoticeKind::Failed, vm, evacuation, text);
        }
        fx.urgent();
    }

    /// If a VM has stalled towards every host that could take it, none of them is the cause. They are avoided only
    /// briefly.
    fn pardon_destinations(&mut self, now: Instant, vm: VmId) {
        let targets = self.own_targets(now).unwrap_or_default();
        let one_takes = self
            .host
            .vms()
            .get(&vm)
            .is_some_and(|vm| targets.iter().any(|one| self.takes(now, one, vm)));
        if let Some(retry) = self.state.retries.get_mut(&vm).filter(|_| !one_takes) {
            for (until, _) in retry.refused.values_mut() {
                *until = (*until).min(now + REFUSED_FOR);
            }
        }
    }

    /// The dead host may have been the only one that a stalled VM did not avoid.
    pub(crate) fn peer_died(&mut self, now: Instant) {
        for vm in self.state.retries.keys().copied().collect::<Vec<_>>() {
            self.pardon_destinations(now, vm);
        }
    }

    pub(crate) fn note_blocked(&mut self, vm: VmId, reason: String) {
        self.state.retries.entry(vm).or_default().reason = reason;
    }

    pub(crate) fn forget_retries(&mut self) {
        self.state.retries.clear();
    }
}
