//! The guarantees of unattended failover, judged from the world's own state.

use std::time::Duration;

use lifeboat_protocol::{
    Instant,
    failover::{Obstacle, Stage},
    leases::{Holder, Promise},
    ownership::trace::{Action, Member, Number, Step},
    vm::Copy,
};

use super::{
    super::super::{
        checks::{Mark, Rule},
        host::{Name, Recovering},
        world::World,
    },
    Fault,
};

/// Time for holds to end, and for hosts to notice each other.
const CALMS_WITHIN: Duration = Duration::from_secs(12);

/// What the checks remember of a host. All times are the world's.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Watch {
    /// The times of the data in its replica, and in its copy.
    pub(super) replica_at: Instant,
    pub(super) disk_at: Instant,
    /// Which kind of recovery without an operator it has begun.
    pub(super) recovery: Option<Mark>,
    /// Whether that rests on the arbiter. Fence agents work without it, so it may never learn of their takeovers.
    pub(super) is_vouched: bool,
    /// When the VM had last run at such a takeover, until its guest starts here.
    lost_at: Option<Instant>,
    /// The last times at which its daemon was out of order, and at which its guard could not renew at the arbiter.
    failed_at: Instant,
    unserved_at: Instant,
    /// The last time at which its settings let failover act.
    active_at: Instant,
    has_promised: bool,
    /// Whether an operator has confirmed that it will not run the VM, during a lapse that is not final.
    pub(super) is_confirmed_off: bool,
    /// Whether its operator has excused a host that could still fail the VM over.
    has_waived_falsely: bool,
    stage: String,
}

#[derive(Debug, Clone, Default, Hash)]
pub(super) struct History {
    /// When the VM last ran on each host that still has its disks.
    ran_at: [Instant; Name::ALL.len()],
    /// The last takeover that the arbiter has vouched for, while the arbiter has its state.
    pub(super) takeover: Option<(Member, Number)>,
}

impl History {
    /// The host has lost its disks.
    pub(super) fn forget_host(&mut self, host: Name) {
        self.ran_at[host as usize] = Instant::default();
        self.takeover.take_if(|(it, _)| it.host == host.id());
    }
}

impl World {
    /// Whether the settings that have reached a host let failover act.
    pub(in super::super) fn is_opted_in(&self, host: Name) -> bool {
        self.at(host).settings.as_ref().is_some_and(|(_, it)| {
            !it.is_paused && it.vms.get(&self.vm()).is_some_and(|it| !it.reports_only)
        })
    }

    pub(super) fn longest_lease(&self) -> Duration {
        self.leases().longest_lease
    }

    /// Those about the VM in view.
    pub(super) fn promises<'a>(
        &self,
        holder: &'a Holder,
    ) -> impl Iterator<Item = &'a Promise> + use<'a> {
        let vm = self.vm();
        holder.standing().filter(move |it| it.vm == vm)
    }

    fn is_long_ago(&self, at: Instant) -> bool {
        self.now.since(at) > CALMS_WITHIN + self.longest_lease()
    }

    pub(super) fn watch(&mut self, host: Name) {
        if !self.has_guest(host) {
            self.rules().spec.end_lingering(host);
        }
        let (now, one) = (self.now, &self[host]);
        let has_failed =
            one.daemon.is_none() || self.is_hung(host) || self.has_fault(Fault::Unplugged(host));
        let holder = self.at(host).guard.holder.as_ref().filter(|_| self.guard_answers(host));
        let promises = || holder.into_iter().flat_map(|it| self.promises(it));
        let is_served = !self.has_fault(Fault::LateMail)
            && holder.is_some()
            && promises().all(|it| self.reaches_arbiter(host, it.arbiter));
        let is_bound = promises().next().is_some();
        let awaits_copy = matches!(one.domain, None | Some(Copy::Incoming)) || one.runs();
        let (runs, is_active) = (one.runs(), self.is_opted_in(host));
        let leases = self.leases_mut();
        let watch = &mut *leases.hosts[host as usize].watch;
        let times = [
            (has_failed, &mut watch.failed_at),
            (!is_served, &mut watch.unserved_at),
            (is_active, &mut watch.active_at),
            (awaits_copy, &mut watch.disk_at),
            (runs, &mut leases.history.ran_at[host as usize]),
        ];
        times.into_iter().filter(|(is_due, _)| *is_due).for_each(|(_, at)| *at = now);
        let hindered_at = watch.failed_at.max(watch.unserved_at).max(watch.active_at);
        if is_bound && self.is_long_ago(hindered_at) {
            self.fail(Rule::OnlyOptedIn, format!("{host:?} keeps its promises"));
        }
    }

    pub(super) fn note_arbiter_restart(&mut self) {
        let now = self.now;
        self.for_each_vm(|it| it.names().for_each(|host| it.at_mut(host).watch.unserved_at = now));
    }

    pub(in super::super::super) fn note_round(&mut self, standby: Name) {
        if self.has_leases() {
            self.at_mut(standby).watch.replica_at = self.now;
        }
    }

    /// A recovery has made the replica the host's copy.
    pub(in super::super::super) fn note_defined(&mut self, host: Name) {
        if self.has_leases() {
            self.at_mut(host).watch.disk_at = self.at(host).watch.replica_at;
        }
    }

    pub(super) fn note_promises(&mut self, host: Name) {
        let holder = self.at(host).guard.read_files();
        let takers = Vec::from_iter(self.promises(&holder).map(|it| Name::of(it.taker)));
        self.log(|_| format!("  {host:?} is bound to {takers:?}"));
        if takers.is_empty() && self.at(host).watch.has_promised && !self.is_opted_in(host) {
            self.audit.mark(Mark::Withdrawn);
        }
        self.at_mut(host).watch.has_promised = !takers.is_empty();
    }

    pub(super) fn note_stage(&mut self, host: Name, stage: Option<&Stage>) {
        let is_active = self.is_opted_in(host);
        match stage {
            Some(Stage::Watching(None)) if is_active => self.audit.mark(Mark::Armed),
            Some(Stage::Lost(Some(Obstacle::DataTooOld(_)))) => self.audit.mark(Mark::TooOld),
            Some(Stage::Lost(Some(Obstacle::Missed))) => self.audit.mark(Mark::Missed),
            Some(Stage::Ready(_)) if !is_active => self.audit.mark(Mark::Reported),
            _ => {}
        }
        if let Some(text) = self.trace.is_some().then(|| format!("{stage:?}"))
            && text != self.at(host).watch.stage
        {
            self.log(|_| format!("  {host:?} is at {text}"));
            self.at_mut(host).watch.stage = text;
        }
    }

    /// Whether a host has no guest, and its guard would let none start. The specification then holds it to that.
    pub(in super::super) fn has_lapsed(&mut self, host: Name) -> bool {
        if !self.has_leases() || !self[host].has_power || self.has_guest(host) {
            return false;
        }
        let mut holder = self.at(host).guard.next_holder();
        holder.review(self.clock(host), Some(self.leases().terms.watchdog), &[].into());
        if !holder.must_stop(self.vm()) {
            return false;
        }
        if holder.report(None).lapsed_at(self.vm()) != *self.at(host).lapse {
            self.rules().spec.lapse(host);
        } else if self.rules().spec.is_busy(host) {
            return false;
        }
        self.audit.mark(Mark::ExcusedAlive);
        true
    }

    /// An operator who excuses a host confirms that it will not fail the VM over. A daemon can still take a host for
    /// unreachable that the operator already reaches.
    pub(in super::super) fn judge_waiver(&mut self, host: Name, excused: Name) {
        let is_waived = self.has_leases() && self[host].strict.unfencing.is_some();
        if is_waived && self.could_act_unattended(excused) {
            self.at_mut(host).watch.has_waived_falsely = true;
            self.mislead("an excused host could fail the VM over");
        }
    }

    /// Whether a host is busy without a lease because of that. It counts only while a confirmation is false.
    pub(in super::super) fn has_waived_falsely(&self, host: Name) -> bool {
        self.has_leases() && self.at(host).watch.has_waived_falsely && self.is_misled()
    }

    /// A takeover by `host` relies on the lapse of another.
    pub(in super::super) fn note_excused_by_lapse(&mut self, host: Name, lapsed: Name) {
        let is_open =
            self[lapsed].asks(|it| it.is_suspended(self.vm())) || self.spec().is_unaware(lapsed);
        self.at_mut(lapsed).watch.is_confirmed_off |= is_open && !self.is_unattended(host);
    }

    /// The host has kept its permit through a lapse. Only an unattended takeover waits until the arbiter prevents that.
    pub(super) fn note_resumed(&mut self, host: Name) {
        self.audit.mark(Mark::Resumed);
        if std::mem::take(&mut self.at_mut(host).watch.is_confirmed_off) {
            self.mislead("an excused host was only isolated");
            self.rules().spec.undo_lapse(host);
        }
    }

    fn is_unattended(&self, host: Name) -> bool {
        self.has_leases()
            && self.at(host).watch.recovery.is_some()
            && self[host].recovering == Some(Recovering::Announced)
            && !self[host].strict.is_ordered
    }

    pub(in super::super) fn note_false_excuse(&mut self, host: Name, why: &str) {
        match self.is_unattended(host) {
            true => self.fail(Rule::TrueExcuses, format!("{host:?}: {why}")),
            false => self.mislead(why),
        }
    }

    /// Call it when a host takes the step. Later settings cannot recall its journal write.
    pub(in super::super) fn check_opt_in(&mut self, host: Name, step: &Step) {
        if step.action == Action::TakeOver && self.is_unattended(host) && !self.is_opted_in(host) {
            self.fail(Rule::OnlyOptedIn, format!("{host:?} recovers it"));
        }
    }

    /// Call it before the takeover counts as done.
    pub(in super::super) fn check_takeover(&mut self, host: Name, step: &Step) {
        if !self.is_unattended(host) {
            // An operator may take the VM without a host that has recovered it unseen. Later failovers follow that choice.
            let last = self.any_leases().and_then(|it| it.history.takeover);
            if self[host].strict.is_ordered && last.is_some_and(|it| !self.spec().knows(host, it)) {
                self.leases_mut().history.takeover = None;
            }
            return;
        }
        let is_vouched = self.at(host).watch.is_vouched;
        if let Some(last) = self.leases().history.takeover.filter(|_| is_vouched) {
            if !self.rules().spec.knows(host, last) {
                let other = Name::of(last.0.host);
                self.fail(Rule::NoMissedTakeover, format!("{host:?} has missed {other:?}"));
            } else if last.0 != step.member {
                self.audit.mark(Mark::FailedOverTwice);
            }
        }
        let own = step.record.generations().find(|(it, ..)| *it == step.member);
        if is_vouched {
            self.leases_mut().history.takeover = own.map(|(member, number, _)| (member, number));
        }
        self.rules().vm.newest.clear();
        let ran_at = self.leases().history.ran_at.into_iter().max();
        let watch = &mut self.at_mut(host).watch;
        watch.lost_at = ran_at;
        watch.recovery.take().into_iter().for_each(|mark| self.audit.mark(mark));
    }

    pub(in super::super) fn check_data_loss(&mut self, host: Name) {
        if !self.has_leases() {
            return;
        }
        let (lost_at, disk_at) = (self.at(host).watch.lost_at, self.at(host).watch.disk_at);
        let loss = lost_at.filter(|_| !self.setup.shares_disks).map(|it| it.since(disk_at));
        // A host that is cut off runs the VM until its lease ends, or else until its watchdog fires.
        let terms = self.leases().terms;
        let limit = terms.choice.max_data_loss + self.longest_lease() + 2 * terms.watchdog;
        if let Some(loss) = loss.filter(|it| *it > limit) {
            self.fail(Rule::BoundedLoss, format!("{host:?} lacks {loss:?}"));
        }
        self.names().for_each(|it| self.at_mut(it).watch.lost_at = None);
    }

    /// The guard stops the guest in view, or the watchdog stops all that runs on a host.
    pub(super) fn check_guard_stop(&mut self, host: Name, mark: Mark) {
        self.audit.mark(mark);
        let is_served = |world: &mut Self| world.is_long_ago(world.at(host).watch.unserved_at);
        if is_served(self) && (mark == Mark::Killed || !self.any_vm(|it| !is_served(it))) {
            self.fail(Rule::NoNeedlessStop, format!("on {host:?}"));
        }
    }

    /// The nodes have agreed to power a host off. Only the answer of its kernel could still prevent that.
    pub(super) fn check_fencing(&mut self, asker: Name, by: Name, victim: Name) {
        let is_sound = |it: Name| self.is_long_ago(self.at(it).watch.failed_at);
        if by.site() != victim.site() || is_sound(by) && is_sound(victim) {
            self.fail(Rule::FencesOnlyFailed, format!("{by:?} fences {victim:?}"));
        } else if !self.any_vm(|it| it.is_opted_in(asker) && it.is_opted_in(by)) {
            self.fail(Rule::OnlyOptedIn, format!("{by:?} fences {victim:?} for {asker:?}"));
        }
    }
}
