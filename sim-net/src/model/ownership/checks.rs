//! The guarantee, judged from the domains and the disks.

use std::collections::{BTreeMap, BTreeSet};

use lifeboat_protocol::{
    EvacuationId, VmId,
    ownership::RecoveryOrder,
    vm::{Copy, Outcome},
};

use super::{
    host::{Name, Writes},
    vms::{PerVm, name_of},
    world::World,
};

/// What must always hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Rule {
    /// No second instance starts while all confirmations are true.
    OneInstance,
    /// The only copy of a write is never discarded, whatever was confirmed.
    WritesKept,
    /// Only an instance that an operator has rejected is stopped.
    NothingStopped,
    /// Two instances raise the alarm on both hosts.
    BothAlarm,
    /// A recovery is never reported as an arrival.
    TruthfulReport,
    /// A VM that no other host could recover is never held.
    NoNeedlessHold,
    /// After healing, a recoverable VM runs once and is protected.
    RunsAgain,
    /// No guest starts from outdated disks while all confirmations are true, unless an operator has taken it over.
    NoOutdatedStart,
    /// Each step of a node is an action of the specification.
    FollowsSpecification,
    /// A takeover without an operator excuses only hosts that are not busy.
    TrueExcuses,
    /// It loses no more data than the VM's limit and one lease.
    BoundedLoss,
    /// Its host knows of the last such takeover.
    NoMissedTakeover,
    /// Only a host that has failed is powered off, and only by its own site.
    FencesOnlyFailed,
    /// A VM that is paused or only reports is not recovered or fenced, and its promises end.
    OnlyOptedIn,
    /// A guard that reaches the arbiter stops no guest.
    NoNeedlessStop,
    /// A VM that is armed is recovered when its host is lost.
    ArmedIsRecovered,
    /// A VM that has been unarmed for a few leases depends on none.
    NoNeedlessLease,
    /// With one fault left, an opted-in VM runs, unless the host beyond that fault may have it.
    RunsWithOneFault,
    /// `status` names a command for a VM that Lifeboat has kept off, paused or from migrating for a minute.
    NotStuckSilently,
}

impl Rule {
    /// The name of the property in a model's report.
    pub fn text(self) -> &'static str {
        match self {
            Self::OneInstance => "no second instance starts while all confirmations are true",
            Self::WritesKept => "the only copy of a write is never discarded",
            Self::NothingStopped => "only a rejected instance is stopped",
            Self::BothAlarm => "two instances raise the alarm on both hosts",
            Self::TruthfulReport => "a recovery is never reported as an arrival",
            Self::NoNeedlessHold => "an unrecoverable VM is never held",
            Self::NoOutdatedStart => "no guest starts from outdated disks",
            Self::FollowsSpecification => "each step is an action of the specification",
            Self::TrueExcuses => "each unattended excuse is true",
            Self::BoundedLoss => "an unattended takeover keeps the limit on data loss",
            Self::NoMissedTakeover => "no takeover that the arbiter vouches for misses another",
            Self::FencesOnlyFailed => "only a failed host is powered off, and by its own site",
            Self::OnlyOptedIn => "failover leaves a VM alone that is paused or only reports",
            Self::NoNeedlessStop => "a guard that reaches the arbiter stops no guest",
            Self::ArmedIsRecovered => "an armed VM is recovered",
            Self::NoNeedlessLease => "an unarmed VM depends on no lease",
            Self::RunsWithOneFault => "with one fault left, the VM runs",
            Self::NotStuckSilently => "no VM is stuck silently",
            Self::RunsAgain => "after healing, a recoverable VM runs once and is protected",
        }
    }
}

/// Something that has happened. Shows that a search or a sweep is not vacuous.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Mark {
    Migrated,
    Restarted,
    Returned,
    MovedByVirsh,
    Recovered,
    Retired,
    Probed,
    Replayed,
    Unfenced,
    Removed,
    Reinstalled,
    RanTwice,
    Resolved,
    Healed,
    Joined,
    MovedCold,
    FailedOver,
    StartRefused,
    DeclaredDead,
    Converted,
    TakenUnconverted,
    Misled,
    Unrecoverable,
    Armed,
    LeaseEnded,
    PoweredOff,
    FailedOverTwice,
    Fenced,
    Killed,
    Reset,
    ExcusedAlive,
    GuardRefused,
    TooOld,
    Missed,
    Reported,
    Withdrawn,
    Advised,
    AdviceWorked,
    Released,
    Resumed,
    ArmedAndRecovered,
    BootedInOrder,
    LeasesDiffer,
}

impl Mark {
    pub(super) fn text(self) -> &'static str {
        match self {
            Self::Migrated => "ownership: migrated",
            Self::Restarted => "ownership: restarted at the destination",
            Self::Returned => "ownership: returned after a failed boot",
            Self::MovedByVirsh => "ownership: moved by virsh",
            Self::Recovered => "ownership: recovered",
            Self::Retired => "ownership: displaced copy retired",
            Self::Probed => "ownership: started by the hook's probe",
            Self::Replayed => "ownership: held start replayed",
            Self::Unfenced => "ownership: unfenced",
            Self::Removed => "ownership: host removed",
            Self::Reinstalled => "ownership: host reinstalled",
            Self::RanTwice => "ownership: ran twice after a wrong confirmation",
            Self::Resolved => "ownership: conflict resolved",
            Self::Healed => "ownership: ran once after healing",
            Self::Joined => "ownership: host joined",
            Self::MovedCold => "ownership: moved cold by a manager",
            Self::FailedOver => "ownership: failed over by a manager",
            Self::StartRefused => "ownership: start of another copy refused",
            Self::DeclaredDead => "ownership: host declared dead",
            Self::TakenUnconverted => {
                "ownership: taken over by the released rules during an upgrade"
            }
            Self::Converted => "ownership: released records converted",
            Self::Misled => "ownership: a confirmation was false",
            Self::Unrecoverable => "ownership: no copy was left to heal",
            Self::Advised => "ownership: status named a command for a stuck VM",
            Self::AdviceWorked => "ownership: the named command worked while the faults lasted",
            Self::BootedInOrder => "ownership: a recovery waited for the boot order",
            Self::LeasesDiffer => {
                "leases: one guest stopped by its guard, and another left running"
            }
            Self::Armed => "leases: failover armed",
            Self::LeaseEnded => "leases: recovered after the end of a lease",
            Self::PoweredOff => "leases: recovered after fencing",
            Self::FailedOverTwice => "leases: recovered unattended by two hosts in turn",
            Self::Fenced => "leases: running host powered off",
            Self::Killed => "leases: guest stopped by its guard",
            Self::Reset => "leases: host reset by its watchdog",
            Self::ExcusedAlive => "leases: host with power excused by a lapse",
            Self::GuardRefused => "leases: start refused by the guard",
            Self::Released => "leases: promise of an unarmed VM withdrawn",
            Self::Resumed => "leases: permit kept through a lapse",
            Self::ArmedAndRecovered => "leases: armed VM recovered",
            Self::TooOld => "leases: data too old",
            Self::Missed => "leases: claim refused by the arbiter",
            Self::Reported => "leases: failover only reported",
            Self::Withdrawn => "leases: promises withdrawn",
        }
    }
}

/// What the checks remember.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Audit {
    broken: Option<(Rule, String)>,
    marks: BTreeSet<Mark>,
    vm: PerVm<VmAudit>,
}

#[derive(Debug, Clone, Default, Hash)]
struct VmAudit {
    /// Whether a confirmation was wrong since the last healing.
    is_misled: bool,
    /// Hosts that `--without` has named, each with the epoch then. Nobody may take the VM there in ignorance.
    excluded: BTreeMap<Name, u64>,
    rejected: BTreeSet<Name>,
    writes: u32,
    /// Writes whose disk an operator has erased.
    wiped: Writes,
    /// The sources and destinations of the copies that were resumed with all writes.
    arrivals: BTreeSet<(Name, Name)>,
}

impl Audit {
    pub(super) fn turn_to(&mut self, vm: VmId) {
        self.vm.turn_to(vm);
    }

    pub(super) fn broken(&self) -> Option<&(Rule, String)> {
        self.broken.as_ref()
    }

    pub(super) fn marks(&self) -> &BTreeSet<Mark> {
        &self.marks
    }

    pub(super) fn mark(&mut self, mark: Mark) {
        self.marks.insert(mark);
    }

    pub(super) fn note_choice(&mut self, keep: Name, owners: Vec<Name>) {
        self.vm.rejected.extend(owners.into_iter().filter(|it| *it != keep));
        self.mark(Mark::Resolved);
    }

    pub(super) fn note_wipe(&mut self, writes: Writes) {
        self.vm.wiped.extend(writes);
        self.mark(Mark::Reinstalled);
    }

    pub(super) fn note_arrival(&mut self, from: Name, to: Name) {
        // A source that hears late of its VM names the host to which that has migrated on.
        let earlier = self.vm.arrivals.iter().filter(|it| it.1 == from).map(|it| (it.0, to));
        let all = Vec::from_iter(earlier.chain([(from, to)]));
        self.vm.arrivals.extend(all);
    }

    pub(super) fn note_healing(&mut self) {
        self.vm.is_misled = false;
        self.vm.excluded.clear();
        self.vm.rejected.clear();
        self.mark(Mark::Healed);
    }
}

impl World {
    pub(super) fn fail(&mut self, rule: Rule, what: String) {
        for host in self.names() {
            self.log(|world| format!("  {host:?} ends with {}", world.describe_end(host)));
        }
        let what = match self.vms() {
            [_] => what,
            _ => format!("{}: {what}", name_of(self.vm())),
        };
        self.log(|_| format!("BROKEN: {}: {what}", rule.text()));
        self.audit.broken.get_or_insert((rule, what));
    }

    /// Called after each start and each copy, so that a running guest always has a write that exists nowhere else.
    pub(super) fn write(&mut self, host: Name) {
        if self[host].runs() && !self.setup.shares_disks {
            self.audit.vm.writes += 1;
            let write = self.audit.vm.writes;
            self[host].disk.insert(write);
            self.note_write(host);
        }
    }

    pub(super) fn check_start(&mut self, host: Name) {
        if self.strict.is_some() {
            return self.check_strict_start(host);
        }
        match self.others(host).find(|other| self[*other].runs()) {
            Some(_) if self.audit.vm.is_misled => self.audit.mark(Mark::RanTwice),
            Some(other) => self.fail(Rule::OneInstance, format!("{host:?} beside {other:?}")),
            None => {}
        }
    }

    pub(super) fn check_stop(&mut self, host: Name) {
        if self[host].domain == Some(Copy::Running) && !self.audit.vm.rejected.contains(&host) {
            self.fail(Rule::NothingStopped, format!("{host:?} stops its guest"));
        }
    }

    /// The rejection of an earlier instance does not reach the copy that the VM's only owner is sending.
    pub(super) fn check_ordered_stop(&mut self, host: Name) {
        self.check_stop(host);
        if self.source_of_migration_to(host).is_some_and(|from| self[host].owners() == [from]) {
            self.fail(Rule::NothingStopped, format!("{host:?} stops an arriving guest"));
        }
    }

    pub(super) fn check_deletion(&mut self, host: Name, deleted: &Writes) {
        let is_lost = |write: &&u32| !self.names().any(|it| self[it].has_write(write));
        if let Some(write) = deleted.difference(&self.audit.vm.wiped).find(is_lost) {
            self.fail(Rule::WritesKept, format!("{host:?} deletes write {write}"));
        }
    }

    pub(super) fn check_undefine(&mut self, host: Name) {
        // The source of a restart stores the definition, and defines it again when it takes the VM back.
        let takes_back = |it: Name| {
            self[it].owners() == [it]
                && self[it]
                    .asks(|node| node.departures().get(self.vm()).is_some_and(|it| it.is_restart()))
        };
        if self.others(host).all(|it| self[it].domain.is_none() && !takes_back(it))
            && !self.audit.marks.contains(&Mark::Reinstalled)
            && !self.strict.as_ref().is_some_and(|it| it.vm.is_defined_by_manager)
        {
            self.fail(Rule::WritesKept, format!("{host:?} removes the last definition"));
        }
    }

    pub(super) fn check_hold(&mut self, host: Name) {
        if self.setup.standbys == 0 && self.strict.is_none() {
            self.fail(Rule::NoNeedlessHold, format!("{host:?} refuses the start"));
        }
    }

    pub(super) fn note_resume(&mut self, from: Name, to: Name) {
        if self[from].disk.is_subset(&self[to].disk) {
            self.audit.note_arrival(from, to);
        }
    }

    pub(super) fn check_reports(&mut self) {
        let nodes = self.names().filter_map(|host| self[host].daemon.as_deref());
        let ids = || (1..=self.evacuations).map(EvacuationId);
        // A node has no name for a host that is not in its list.
        let fits = |text: &str, host: Name| self.others(host).all(|it| it.text() != text);
        let has_happened = |Outcome { vm, from, to, .. }: &Outcome| {
            let own = self.audit.vm.all().filter(|(it, _)| it == vm);
            own.flat_map(|(_, it)| &it.arrivals).any(|it| fits(from, it.0) && fits(to, it.1))
        };
        let invented = nodes
            .flat_map(|node| ids().flat_map(|id| node.outcomes_view(id)))
            .find(|outcome| !has_happened(outcome));
        if let Some(Outcome { vm, from, to, .. }) = invented {
            let what = format!("no migration from {from:?} reached {to:?}");
            self.with_vm(vm, |world| world.fail(Rule::TruthfulReport, what));
        }
    }

    fn has_or_takes_vm(&self, host: Name) -> bool {
        self[host].domain.is_some_and(|it| it != Copy::MovedAway) || self[host].recovering.is_some()
    }

    fn epoch(&self, host: Name) -> u64 {
        self[host].view().map_or(0, |view| view.epoch)
    }

    fn judge(&mut self, host: Name, is_wrong: bool) {
        let is_excluded =
            self.audit.vm.excluded.get(&host).is_some_and(|at| self.epoch(host) <= *at);
        if is_wrong || is_excluded {
            self.log(|_| "  a confirmation is wrong".into());
            self.audit.vm.is_misled = true;
        }
    }

    /// Confirmed: the lost hosts are off or reinstalled, and those of `--without` neither have nor take the VM.
    pub(super) fn judge_recovery(&mut self, host: Name, order: &RecoveryOrder) {
        let without = || order.without.iter().copied().map(Name::of);
        let mut lost = order.lost.iter().copied().map(Name::of);
        let is_wrong = lost
            .any(|it| self[it].has_power && (self.has_or_takes_vm(it) || !self.reaches(host, it)))
            || without().any(|it| self.has_or_takes_vm(it));
        self.judge(host, is_wrong);
        let epoch = self.epoch(host);
        self.audit.vm.excluded.extend(without().map(|it| (it, epoch)));
    }

    /// Confirmed: no host with power has or takes the VM.
    pub(super) fn judge_unfence(&mut self, host: Name) {
        let is_wrong = self.others(host).any(|it| self[it].has_power && self.has_or_takes_vm(it));
        self.judge(host, is_wrong);
        self.audit.mark(Mark::Unfenced);
    }
}
