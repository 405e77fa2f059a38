//! Describes each end of a migration for operators.
//!
//! It says no more than is known. A guest that is paused because one end does not answer is in doubt, with the reason
//! and the way out.

use alloc::{format, string::String, vec::Vec};
use core::{ops::Deref, time::Duration};

use super::{Migrations, State};
use crate::{
    arrivals::Arrival,
    departures::{Departure, Phase},
    effects::Effects,
    ids::VmId,
    membership::Liveness,
    message::VmState,
    output::NoticeKind,
    problem,
    time::Instant,
    vm::RunState,
};

/// How long a destination that is not heard may owe its word before people should know.
const OWED_FOR: Duration = Duration::from_secs(3);

/// The same of a destination that is heard: its hypervisor may take a while to resume the guest.
const OWED_THOUGH_HEARD_FOR: Duration = Duration::from_secs(10);

impl<S: Deref<Target = State>> Migrations<'_, S> {
    pub(crate) fn outgoing_state(&self, now: Instant, departure: &Departure) -> VmState {
        match departure.state(now) {
            _ if self.is_unconfirmed(now, departure) => VmState::Unknown,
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
            let state = match departure.vm.state {
                RunState::Running => ", so it runs there or is paused until that daemon returns",
                RunState::Paused | RunState::ShutOff => "",
            };
            return alloc::vec![match third.map(|node| self.local.directory.name(node)) {
                Some(third) if silent => problem!(
                    CommitWithheld,
                    "{third} reports running it, so the commit to {to}, which is \
                     unreachable, is withheld; if {to} is lost, run `lifeboat cancel \
                     --declare-dead {to}` on {me}"
                ),
                Some(third) => problem!(
                    CommitWithheld,
                    "{third} reports running it, so the commit to {to} is withheld; `virsh \
                     destroy` one of the two copies"
                ),
                None if departure.lost_there => problem!(
                    CopyLost,
                    "{to} lost its complete copy; boot the VM from its disks with `virsh \
                     start`"
                ),
                None if silent => problem!(
                    HandoverUnconfirmed,
                    "handed over to {to}, which is unreachable{state}; only if {to} is \
                     powered off for good, run `lifeboat cancel --declare-dead {to}` on \
                     {me}, then boot it from its disks on another host"
                ),
                None => problem!(
                    HandoverUnconfirmed,
                    "handed over to {to}, which has not confirmed it; run `lifeboat \
                     events` on {to}"
                ),
            }];
        }
        match &departure.phase {
            Phase::Reading if departure.held => alloc::vec![problem!(
                HypervisorBusy,
                "waiting for the source hypervisor to report it ready to migrate; if this \
                 lasts, run `lifeboat doctor`"
            )],
            Phase::Moving if departure.ahead && silent => alloc::vec![problem!(
                PostCopyInterrupted,
                "it runs on {to}, which is unreachable, and part of its memory is still \
                 here; restore the link, or only if {to} is powered off for good, run \
                 `lifeboat cancel --declare-dead {to}` on {}, then boot it from its disks",
                self.local.directory.name(self.local.me)
            )],
            phase if departure.stands_still_long(now) => {
                let how = match phase {
                    _ if departure.ahead => "it already runs at the destination, but",
                    Phase::Moving => "it is still on this host, and",
                    _ => "the hypervisor reports no progress, and",
                };
                alloc::vec![problem!(
                    MigrationStalled,
                    "{how} no data is reaching {to}; check storage and the hypervisor on \
                     both hosts, and the network with `lifeboat doctor`"
                )]
            }
            Phase::Beginning { .. } | Phase::Moving if departure.held && silent => {
                alloc::vec![problem!(
                    HostUnreachable,
                    "it stays on this host while its destination {to} is unreachable; run \
                     `lifeboat doctor` there"
                )]
            }
            Phase::Moving if departure.yields => alloc::vec![problem!(
                NotConverging,
                "it dirties memory faster than it is sent and its policy allows no further \
                 step, so it gets only spare bandwidth; reduce its load, or run `lifeboat \
                 cancel --abort`, raise `max-downtime-escalated-ms` or allow \
                 `auto-converge` or `stop-and-copy`, and evacuate again"
            )],
            Phase::Kept { .. } if departure.ahead && silent => alloc::vec![problem!(
                PostCopyInterrupted,
                "post-copy failed, and the instance on {to}, which is unreachable, must \
                 stop before the VM is restarted; only if {to} is powered off for good, \
                 run `lifeboat cancel --declare-dead {to}` on {}",
                self.local.directory.name(self.local.me)
            )],
            Phase::Deciding { .. } if departure.orphaned => alloc::vec![problem!(
                OrphanedCopy,
                "it is not running here, and {to} has a complete paused copy from before \
                 this daemon restarted; if this host lost power during the switchover, \
                 `virsh resume` that copy on {to} (booting the VM here discards it)"
            )],
            Phase::Deciding { reason, .. }
                if self.outgoing_state(now, departure) == VmState::Unknown =>
            {
                let whom =
                    if silent { format!(", and {to} is unreachable") } else { String::new() };
                alloc::vec![problem!(
                    VmInDoubt,
                    "checking the outcome of its migration to {to}: {reason}{whom}; do not \
                     start it, and watch `lifeboat status`"
                )]
            }
            _ => Vec::new(),
        }
    }

    fn is_unconfirmed(&self, now: Instant, departure: &Departure) -> bool {
        let Phase::Gone { since, .. } = departure.phase else { return false };
        let patience = match self.cluster.membership().is_up(now, departure.to) {
            true => OWED_THOUGH_HEARD_FOR,
            false => OWED_FOR,
        };
        now.since(since) >= patience
    }

    pub(crate) fn incoming_state(&self, now: Instant, arrival: &Arrival) -> VmState {
        match arrival.waits_for_word(now) || arrival.lost {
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
        if arrival.lost {
            return alloc::vec![problem!(
                CopyLost,
                "{source} handed it over, but it is missing here; boot it from its disks \
                 with `virsh start`"
            )];
        }
        if !arrival.waits_for_word(now) {
            let stops = arrival.phase == crate::arrivals::Phase::Expected
                && !self.cluster.membership().is_up(now, arrival.id.source);
            let why = || {
                let why =
                    format!("the transfer is incomplete and its source {source} is unreachable");
                if !arrival.vm.policy.post_copy || arrival.vm.state == RunState::ShutOff {
                    return problem!(HostUnreachable, "{why}; run `lifeboat doctor` there");
                }
                problem!(
                    PostCopyInterrupted,
                    "{why}, so the guest here blocks on missing memory; only if {source} \
                     is powered off for good, run `lifeboat cancel --declare-dead \
                     {source}` on {}, then boot it from its disks",
                    self.local.directory.name(self.local.me)
                )
            };
            return stops.then(why).into_iter().collect();
        }
        let (copy, start, remove) = match arrival.vm.state {
            RunState::ShutOff => ("the copy here is complete", "virsh start", "virsh undefine"),
            _ => ("the copy here is complete and paused", "virsh resume", "virsh destroy"),
        };
        if arrival.withheld {
            let others = self.running_beside(now, arrival.id.vm, self.local.me).join(" and ");
            return alloc::vec![match others.is_empty() {
                false => problem!(
                    CommitWithheld,
                    "{copy}, but {others} reports running the VM; `{remove}` the copy here"
                ),
                true => problem!(
                    CommitWithheld,
                    "{copy}: {source} withdrew its commit because this host was declared \
                     dead or the VM was started elsewhere; if an unreachable host runs it, \
                     `{remove}` the copy here, and if none does, `{start}` it"
                ),
            }];
        }
        if arrival.committed {
            let why = self.why_not_resumed(now, arrival);
            let why = why.unwrap_or_else(|| "the hypervisor has not completed the handover".into());
            return alloc::vec![problem!(ResumeFailed, "{copy}: {why}; see `lifeboat events`")];
        }
        let waits = format!("{copy}, but {source} has not confirmed the handover");
        if self.cluster.membership().is_up(now, arrival.id.source) {
            let known = self.cluster.membership().peer(arrival.id.source);
            if known.is_some_and(|peer| !peer.heartbeat.host.hypervisor_up) {
                return alloc::vec![problem!(
                    AwaitingCommit,
                    "{waits} because its hypervisor does not answer; restart libvirt there"
                )];
            }
            return alloc::vec![problem!(
                AwaitingCommit,
                "{waits}; run `lifeboat status` on {source}, and if it lost power during \
                 the switchover and the VM has not been started since, `{start}` it here"
            )];
        }
        if self.cluster.membership().liveness(now, arrival.id.source) == Liveness::Left {
            return alloc::vec![problem!(
                AwaitingCommit,
                "{waits} because its daemon was stopped; run `systemctl start lifeboat` there"
            )];
        }
        let me = self.local.directory.name(self.local.me);
        if let Some(site) = self.cluster.unreachable_site(now, arrival.id.source) {
            return alloc::vec![problem!(
                AwaitingCommit,
                "{waits}, and all of site {site} is unreachable, so the link may be down \
                 with the VM still on {source}; only if you know that {source} is powered \
                 off, run `lifeboat cancel --declare-dead {source} --whole-site` on {me}"
            )];
        }
        alloc::vec![problem!(
            AwaitingCommit,
            "{waits} and is unreachable; only if you know that {source} is powered off, \
             run `lifeboat cancel --declare-dead {source}` on {me}"
        )]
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
        let why = self.outgoing_problems(now, departure).join("; ");
        let text = format!("{} is in doubt: {why}", departure.vm.name);
        fx.vm_notice(NoticeKind::Unknown, vm, departure.evacuation, text);
        if let Some(departure) = self.state.departures.get_mut(vm) {
            departure.told_waits = true;
        }
    }
}
