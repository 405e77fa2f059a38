//! Describes each end of a migration for operators.
//!
//! It reports no more than is known. A guest that is paused because one end does not answer is in doubt, with the
//! reason and the way out.

use alloc::{string::String, vec::Vec};
use core::{ops::Deref, time::Duration};

use super::{Migrations, State};
use crate::{
    arrivals::Arrival,
    departures::{Departure, Phase},
    effects::Effects,
    ids::VmId,
    membership::Liveness,
    message::{InventoryVm, VmState},
    output::NoticeKind,
    texts::{Cause, Handover, HeldCopy, StallPhase, Transfer, Virsh, list},
    time::Instant,
    vm::RunState,
};

/// How long an unreachable destination may leave a handover unconfirmed before operators are warned.
const OWED_FOR: Duration = Duration::from_secs(3);

/// The same for a reachable destination, whose hypervisor may take a while to resume the guest.
const OWED_THOUGH_HEARD_FOR: Duration = Duration::from_secs(10);

impl<S: Deref<Target = State>> Migrations<'_, S> {
    pub(crate) fn outgoing_state(&self, now: Instant, departure: &Departure) -> VmState {
        match departure.state(now) {
            _ if self.is_unconfirmed(now, departure) => VmState::Unknown,
            VmState::Unknown if self.is_only_unreported(now, departure) => {
                if departure.paused_at.is_some() { VmState::Switching } else { VmState::Moving }
            }
            VmState::Moving | VmState::Switching
                if departure.is_restart() && self.awaits_boot(departure.id.vm) =>
            {
                VmState::Switching
            }
            // Its guest has not been paused: nothing switches over.
            VmState::Switching
                if departure.phase != Phase::Switching && departure.paused_at.is_none() =>
            {
                VmState::Moving
            }
            state => state,
        }
    }

    /// Why an outgoing VM is in doubt or waits.
    pub(crate) fn outgoing_problems(&self, now: Instant, departure: &Departure) -> Vec<String> {
        let to = self.local.directory.name(departure.to);
        let silent = !self.cluster.membership().is_up(now, departure.to);
        if self.is_unconfirmed(now, departure) {
            let me = self.local.directory.name(self.local.me);
            let third = self.claimant(departure.id.vm, departure.to);
            let was_running = departure.runs_there();
            return alloc::vec![match third.map(|node| self.local.directory.name(node)) {
                Some(third) if silent =>
                    Handover::WithheldFromUnreachable { third: &third, to: &to, me: &me }.text(),
                Some(third) => Handover::Withheld { third: &third, to: &to }.text(),
                None if let Some(reason) = self.state.returns.reason(departure.id) =>
                    Handover::NotDefinedAgain { to: &to, reason }.text(),
                // The destination has confirmed it. This host must still journal that its seat is closed.
                None if let Some(fault) =
                    departure.confirmed.and(self.host.journal_fault_text()) =>
                    Handover::NotJournalled { to: &to, fault: &fault }.text(),
                None if departure.lost_there => Handover::CopyLostThere { to: &to }.text(),
                None if !silent
                    && self.permits.has_permit(departure.id.vm)
                    && let Some(why) =
                        self.permits.withholds_seat(now, departure.id.vm, departure.to) =>
                    Handover::AwaitsThirdHost { to: &to, why: &alloc::format!("{why}") }.text(),
                None if silent && was_running =>
                    Handover::MayRunOnUnreachable { to: &to, me: &me }.text(),
                None if silent => Handover::UnconfirmedByUnreachable { to: &to, me: &me }.text(),
                None => match self.listed_there(departure).and_then(|it| it.reasons.first()) {
                    Some(why) if departure.is_restart() =>
                        Handover::NotBooted { to: &to, why }.text(),
                    _ => Handover::Unconfirmed { to: &to }.text(),
                },
            }];
        }
        match &departure.phase {
            Phase::Reading if departure.held => alloc::vec![Transfer::AwaitsHypervisor.text()],
            Phase::Moving if departure.ahead && silent => alloc::vec![
                Transfer::PostCopyCutAtSource {
                    to: &to,
                    vm: &self.local.directory.name(self.local.me)
                }
                .text()
            ],
            phase if departure.is_stalled_long(now) => {
                let how = match phase {
                    _ if departure.ahead => StallPhase::PostCopy,
                    Phase::Moving => StallPhase::PreCopy,
                    _ => StallPhase::Other,
                };
                alloc::vec![Transfer::NoProgress { how, to: &to }.text()]
            }
            Phase::Beginning { .. } | Phase::Moving if departure.held && silent => {
                alloc::vec![Transfer::DestinationUnreachable { to: &to }.text()]
            }
            Phase::Moving if departure.yields => alloc::vec![Transfer::NotConverging.text()],
            Phase::Kept { .. } if departure.ahead && silent => alloc::vec![
                Transfer::PostCopyFailed { to: &to, vm: &self.local.directory.name(self.local.me) }
                    .text()
            ],
            Phase::Deciding { .. } if departure.orphaned && !silent => {
                alloc::vec![Handover::OrphanedCopy { to: &to }.text()]
            }
            Phase::Deciding { reason, .. }
                if self.outgoing_state(now, departure) == VmState::Unknown =>
            {
                let me = self.local.directory.name(self.local.me);
                alloc::vec![match silent {
                    true => Handover::DecidingUnreachable { to: &to, reason, me: &me }.text(),
                    false => Handover::Deciding { to: &to, reason }.text(),
                }]
            }
            _ => Vec::new(),
        }
    }

    /// The VMs that a migration or a takeover has left off, and that may start here.
    pub(crate) fn left_off(&self, now: Instant) -> impl Iterator<Item = (VmId, String)> {
        let is_idle = |vm: &VmId| self.state.departures.get(*vm).is_none();
        let vms = self.state.stopped.keys().copied().filter(is_idle);
        let vms = vms.filter_map(|vm| self.host.vms().get(&vm));
        vms.filter(move |it| it.state == RunState::ShutOff && self.may_start(now, it.id)).map(
            |it| {
                let argument = crate::shell::last_argument(&it.name);
                let (name, argument) = (&it.name, &argument);
                let text = match self.permits.has_taken_over(it.id) {
                    true => Transfer::TakenOverOff { name, argument }.text(),
                    false => Transfer::LeftOff { name, argument }.text(),
                };
                (it.id, text)
            },
        )
    }

    /// Whether nothing is wrong with a migration, except that a busy hypervisor has not reported on it for a while.
    fn is_only_unreported(&self, now: Instant, departure: &Departure) -> bool {
        departure.is_unreported(now)
            && departure.id.incarnation == self.local.incarnation
            && self.host.hypervisor_down().is_none()
            && self.cluster.membership().is_up(now, departure.to)
    }

    fn is_unconfirmed(&self, now: Instant, departure: &Departure) -> bool {
        let Phase::Gone { since, .. } = departure.phase else { return false };
        let patience = match self.cluster.membership().is_up(now, departure.to) {
            true => OWED_THOUGH_HEARD_FOR,
            false => OWED_FOR,
        };
        now.since(since) >= patience && !self.waits_for_boot(now, departure)
    }

    /// Whether a restarted VM waits at its destination and nothing is wrong there. A boot order can take minutes.
    fn waits_for_boot(&self, now: Instant, departure: &Departure) -> bool {
        let destination = self.cluster.membership().up_peer(now, departure.to);
        departure.is_restart()
            && destination.is_some_and(|it| it.heartbeat.host.hypervisor_up)
            && self.listed_there(departure).is_some_and(|it| it.state == VmState::Arriving)
    }

    fn listed_there(&self, departure: &Departure) -> Option<&InventoryVm> {
        self.inventory.hosts().get(&departure.to)?.vms().find(|it| it.vm.id == departure.id.vm)
    }

    pub(crate) fn incoming_state(&self, now: Instant, arrival: &Arrival) -> VmState {
        match arrival.waits_for_word(now) || arrival.lost || arrival.boot_failure.is_some() {
            true => VmState::Unknown,
            false => VmState::Arriving,
        }
    }

    /// Whether an arrival is more than a reservation. A lost copy is not listed once the VM runs elsewhere.
    pub(crate) fn lists_arrival(&self, now: Instant, arrival: &Arrival) -> bool {
        let runs_elsewhere = || self.inventory.others_running(now, arrival.id.vm).next().is_some();
        let is_part = arrival.phase == crate::arrivals::Phase::Expected && !arrival.committed;
        let is_there = !is_part || self.host.hypervisor_down().is_none();
        arrival.has_come() && is_there && !(arrival.lost && runs_elsewhere())
    }

    /// Why an incoming VM is in doubt.
    pub(crate) fn incoming_problems(&self, now: Instant, arrival: &Arrival) -> Vec<String> {
        let source = self.local.directory.name(arrival.id.source);
        let is_cut_off = !self.cluster.membership().is_up(now, arrival.id.source);
        if arrival.lost && is_cut_off && !self.permits.has_taken(arrival.id.vm) {
            let (source, me) = (&source, &self.local.directory.name(self.local.me));
            return alloc::vec![match self.host.vms().contains_key(&arrival.id.vm) {
                true => Handover::StoppedWithoutPermit { source, me }.text(),
                false => Handover::MissingWithoutSource { source, me }.text(),
            }];
        } else if arrival.lost {
            return alloc::vec![Handover::CopyLostHere { source: &source }.text()];
        }
        if !arrival.waits_for_word(now) {
            if let Some(reason) = &arrival.boot_failure {
                return alloc::vec![Handover::BootFailed { reason }.text()];
            }
            let stops = arrival.phase == crate::arrivals::Phase::Expected
                && !self.cluster.membership().is_up(now, arrival.id.source);
            let why = || {
                let why = Transfer::SourceUnreachable { source: &source }.text();
                if !arrival.vm.policy.post_copy || arrival.vm.state == RunState::ShutOff {
                    let me = self.local.directory.name(self.local.me);
                    return Transfer::CheckSource { why: &why, source: &source, me: &me }.text();
                }
                Transfer::PostCopyCutAtDestination {
                    why: &why,
                    source: &source,
                    vm: &self.local.directory.name(self.local.me),
                }
                .text()
            };
            return stops.then(why).into_iter().collect();
        }
        let (copy, remove) = match arrival.vm.state {
            RunState::ShutOff => (HeldCopy::ShutOff, Virsh::Undefine),
            _ => (HeldCopy::Paused, Virsh::Destroy),
        };
        if arrival.withheld {
            let others = list::all(&self.running_beside(now, arrival.id.vm, self.local.me));
            return alloc::vec![match others.is_empty() {
                false => Handover::RevokedAndRunning { copy, others: &others, remove }.text(),
                true => Handover::RevokedHere { copy, source: &source, remove }.text(),
            }];
        }
        if arrival.committed {
            let why = self.why_not_resumed(now, arrival);
            let why = why.unwrap_or_else(|| Cause::HandoverIncomplete.into());
            return alloc::vec![Handover::NotResumed { copy, why: &why }.text()];
        }
        let waits = Handover::AwaitsCommit { copy, source: &source }.text();
        if self.cluster.membership().is_up(now, arrival.id.source) {
            let known = self.cluster.membership().peer(arrival.id.source);
            if known.is_some_and(|peer| !peer.heartbeat.host.hypervisor_up) {
                return alloc::vec![Handover::SourceHypervisorDown { waits: &waits }.text()];
            }
            if self.permits.has_source_lost_permit(arrival.id.vm) {
                return alloc::vec![
                    Handover::SourceForgot { waits: &waits, source: &source }.text()
                ];
            }
            return alloc::vec![Handover::SourceAlive { waits: &waits, source: &source }.text()];
        }
        if self.cluster.membership().liveness(now, arrival.id.source) == Liveness::Left {
            return alloc::vec![Handover::SourceStopped { waits: &waits }.text()];
        }
        let me = self.local.directory.name(self.local.me);
        if let Some(site) = self.cluster.unreachable_site(now, arrival.id.source) {
            return alloc::vec![
                Handover::SourceSiteUnreachable {
                    waits: &waits,
                    site: &site,
                    source: &source,
                    me: &me
                }
                .text()
            ];
        }
        alloc::vec![Handover::SourceUnreachable { waits: &waits, source: &source, me: &me }.text()]
    }

    pub(crate) fn count_in_doubt(&self, now: Instant) -> usize {
        let is_unknown = |state: &VmState| *state == VmState::Unknown;
        let leave = self.state.departures.all().map(|one| self.outgoing_state(now, one));
        let come = self.state.arrivals.all().filter(|one| self.lists_arrival(now, one));
        let come = come.map(|one| self.incoming_state(now, one));
        leave.chain(come).filter(is_unknown).count() + self.state.in_doubt.open()
    }
}

impl Migrations<'_, &mut State> {
    /// Reports once that a committed VM awaits its destination's confirmation.
    pub(super) fn report_unconfirmed(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        let departure = self.state.departures.get(vm).filter(|one| !one.told_waits);
        let waits = |one: &&Departure| self.is_unconfirmed(now, one);
        let Some(departure) = departure.filter(waits) else { return };
        let why = list::clauses(&self.outgoing_problems(now, departure));
        let text = Handover::InDoubt { vm: &departure.vm.name, why: &why }.text();
        fx.vm_notice(NoticeKind::Unknown, vm, departure.evacuation, text);
        if let Some(departure) = self.state.departures.get_mut(vm) {
            departure.told_waits = true;
        }
    }
}
