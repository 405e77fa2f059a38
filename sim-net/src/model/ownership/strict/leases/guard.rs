//! The lease guard, its watchdog, and its part in the libvirt hook.

use std::{collections::BTreeSet, time::Duration};

use lifeboat_protocol::{
    Instant, VmId,
    leases::{Holder, Memory, Promises, Watchdog},
    vm::Copy,
};

use super::{
    super::super::{
        actions::Action,
        checks::Mark,
        host::{HostVm, Name},
        world::World,
    },
    Fault, Flaw,
};

#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Guard {
    /// `None` while no guard runs.
    pub(super) holder: Option<Holder>,
    /// Tells one process from the next.
    pub(super) process: u64,
    /// `None` on a new host.
    promises: Option<Promises>,
    memory: Memory,
    /// When the watchdog resets the host, by that host's clock.
    fires_at: Option<Instant>,
    /// Whether the guard has stalled after it has decided to feed the watchdog.
    is_feeding: bool,
}

impl Guard {
    pub(super) fn read_files(&self) -> Holder {
        Holder::new(self.promises.clone().unwrap_or_default(), self.memory.clone())
    }

    /// The holder that decides whenever this host next acts.
    pub(super) fn next_holder(&self) -> Holder {
        self.holder.clone().unwrap_or_else(|| self.read_files())
    }
}

fn is_guest(one: &HostVm) -> bool {
    one.is_active() || one.domain == Some(Copy::Incoming) || one.strict.is_starting
}

impl World {
    pub(in super::super::super) fn boot_guard(&mut self, host: Name) {
        if !self.has_leases() {
            return;
        }
        let (now, leases) = (self.now, self.leases_mut());
        let (clock, series) = (leases.new_clock(now), leases.below(u64::MAX));
        let one = &mut leases.hosts[host as usize];
        (one.clock, one.boots_at) = (clock, None);
        one.settings.get_or_insert_with(|| leases.settings.clone());
        one.guard.promises.get_or_insert_with(|| Promises::new(series));
    }

    /// The host has lost power.
    pub(in super::super) fn end_guard(&mut self, host: Name) {
        if self.has_leases() {
            self.end_faults_of(host);
            let one = self.at_mut(host);
            one.guard = Guard { promises: one.guard.promises.take(), ..Guard::default() };
            one.grants = Default::default();
            one.lapse.all_mut().for_each(|(_, it)| *it = None);
        }
    }

    pub(super) fn has_guest(&self, host: Name) -> bool {
        is_guest(&self[host])
    }

    pub(super) fn guests(&self, host: Name) -> BTreeSet<VmId> {
        self[host].vms.those(is_guest).collect()
    }

    fn is_guard_stalled(&self, host: Name) -> bool {
        self.is_hung(host) || self.has_fault(Fault::GuardStall(host))
    }

    pub(super) fn guard_answers(&self, host: Name) -> bool {
        self.at(host).guard.holder.is_some()
            && !self.is_guard_stalled(host)
            && !self.has_fault(Fault::GuardCrash(host))
    }

    /// Calls a guard that answers, between two reviews, and writes its files.
    pub(super) fn ask_guard<T>(
        &mut self,
        host: Name,
        call: impl FnOnce(&mut Holder, Instant) -> T,
    ) -> Option<T> {
        if !self.guard_answers(host) {
            return None;
        }
        let (now, watchdog) = (self.clock(host), Some(self.leases().terms.watchdog));
        let (guests, guard) = (self.guests(host), &mut self.at_mut(host).guard);
        let holder = guard.holder.as_mut()?;
        let result = call(holder, now);
        holder.review(now, watchdog, &guests);
        guard.memory.clone_from(holder.memory());
        if let Some(promises) = holder.unstored().cloned() {
            holder.set_stored(promises.clone());
            guard.promises = Some(promises);
            self.for_each_vm(|world| world.note_promises(host));
        }
        Some(result)
    }

    pub(super) fn review(&mut self, host: Name) -> Option<&Holder> {
        self.ask_guard(host, |_, _| ())?;
        self.at(host).guard.holder.as_ref()
    }

    fn follow_watchdog(&mut self, host: Name, order: Watchdog) {
        let next = self.clock(host) + self.leases().terms.watchdog;
        let guard = &mut self.at_mut(host).guard;
        guard.fires_at = match order {
            Watchdog::Off => None,
            Watchdog::Feed => Some(next),
            Watchdog::Starve => guard.fires_at.or(Some(next)),
        };
        guard.is_feeding = order == Watchdog::Feed;
    }

    pub(super) fn run_watchdog(&mut self, host: Name) {
        let is_due = self.at(host).guard.fires_at.is_some_and(|at| at <= self.clock(host));
        if is_due && !self.has_flaw(Flaw::DeadWatchdog) {
            self.log(|_| format!("  the watchdog resets {host:?}"));
            self.check_guard_stop(host, Mark::Reset);
            self.apply(Action::PowerCut(host));
            let delay = Duration::from_secs(1 + self.leases_mut().below(20));
            self.at_mut(host).boots_at = Some(self.now + delay);
        }
    }

    pub(super) fn run_guard(&mut self, host: Name) {
        if self.has_fault(Fault::GuardCrash(host)) {
            self.at_mut(host).guard.holder = None;
            return;
        } else if !self[host].has_power || self.is_guard_stalled(host) {
            return self.feed_late(host);
        } else if self.at(host).guard.holder.is_none() {
            let (process, guard) = (self.serial(), &mut self.at_mut(host).guard);
            (guard.holder, guard.process) = (Some(guard.read_files()), process);
        }
        let is_ignored = self.has_flaw(Flaw::IgnoresMustStop);
        let mut doomed = self.guests(host);
        let holder = self.review(host);
        doomed.retain(|vm| holder.is_some_and(|it| it.must_stop(*vm)) && !is_ignored);
        doomed.retain(|_| !self.has_fault(Fault::Unkillable(host)));
        doomed.iter().for_each(|vm| self.with_vm(*vm, |world| world.kill_guest(host)));
        let guests = self.guests(host);
        if !doomed.is_empty() && !guests.is_empty() {
            self.audit.mark(Mark::LeasesDiffer);
        }
        let order = self.at(host).guard.holder.as_ref().map(|it| it.watchdog(&guests));
        self.follow_watchdog(host, order.filter(|_| !is_ignored).unwrap_or(Watchdog::Off));
        self.request_leases(host);
    }

    /// The worst that a stalled guard can do: it feeds the watchdog once more, at the last moment.
    fn feed_late(&mut self, host: Name) {
        let (guard, soon) = (&self.at(host).guard, self.clock(host) + Duration::from_millis(750));
        if guard.is_feeding && guard.fires_at.is_some_and(|at| at <= soon) {
            if self.leases_mut().below(2) == 0 {
                self.follow_watchdog(host, Watchdog::Feed);
            }
            self.at_mut(host).guard.is_feeding = false;
        }
    }

    fn kill_guest(&mut self, host: Name) {
        self.log(|_| format!("  the guard of {host:?} kills its guest"));
        self.check_guard_stop(host, Mark::Killed);
        self[host].strict.is_starting = false;
        if self[host].runs() {
            self.owe_start();
        }
        if self[host].is_active() {
            self.stop_guest(host, false);
        } else {
            self.break_migration_of(host);
            self.break_virsh_of(host);
        }
        self[host].gate.is_wanted = true;
    }

    /// The hook's last question before a start or an incoming migration.
    pub(in super::super::super) fn passes_guard(&mut self, host: Name) -> bool {
        if !self.has_leases() {
            return true;
        }
        let (vm, mut guests) = (self.vm(), self.guests(host));
        guests.insert(vm);
        let order = self.review(host).map(|it| (it.must_stop(vm), it.watchdog(&guests)));
        let passes = match order {
            Some((must_stop, _)) => !must_stop,
            None => !self.at(host).guard.read_files().is_watched(self.vm()),
        };
        if !passes {
            self[host].gate.is_wanted = true;
            self.audit.mark(Mark::GuardRefused);
        } else if let Some((_, order)) = order {
            self.follow_watchdog(host, order);
        }
        passes
    }
}
