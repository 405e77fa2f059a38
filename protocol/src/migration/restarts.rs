//! Stops the guests of [restarts](crate::restart), and boots those that stay here after all.

use alloc::{collections::VecDeque, format, string::String, vec::Vec};
use core::{cmp::Reverse, ops::Deref, time::Duration};

use super::{Migrations, State};
use crate::{
    departures::{Departure, GivingUp, Phase, restart::Step},
    effects::Effects,
    ids::{EvacuationId, MoveId, VmId},
    journal::restart::{Record, Shutdown},
    output::{NoticeKind, Output},
    problem,
    restart::{
        PowerOrder,
        rule::{SHORTEST_SHUTDOWN, SHUTDOWN},
    },
    sorted::{Map, Set},
    time::Instant,
    vm::{Copy, RunState, Vm},
};

/// How long a guest may take to shut down while no deadline presses.
const LONGEST_SHUTDOWN: Duration = Duration::from_secs(180);
const LOOK_EVERY: Duration = Duration::from_millis(400);
/// A guest that is still booting misses a request to shut down.
const REPEAT_EVERY: Duration = Duration::from_secs(5);
/// How often a guest is shut down in vain before it only migrates live.
const MOST_FAILURES: u8 = 3;
/// How often a boot is tried before the VM counts as shut off.
const MOST_BOOTS: u8 = 6;
/// Restarts that one host sends at a time.
const AT_ONCE: usize = 4;

#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Restarts {
    guests: Map<VmId, Guest>,
    /// The arrivals that have a [`Record::Boot`].
    boots: Set<MoveId>,
    orders: VecDeque<(VmId, PowerOrder)>,
    /// Why each VM's last restart failed after its guest had stopped.
    pub(super) failed: Map<VmId, (EvacuationId, String)>,
}

/// A guest that may have been told to shut down.
#[derive(Debug, Clone, Hash)]
struct Guest {
    record: Shutdown,
    /// The journal write that has the record.
    write: u64,
    since: Instant,
    looked_at: Instant,
    ordered: Option<(PowerOrder, Instant)>,
    /// `None` while its restart is not needed.
    power_off_at: Option<Instant>,
    was_off: bool,
    /// Whether operators were told that its restart is off.
    is_reported: bool,
    boots: u8,
}

impl Guest {
    fn new(now: Instant, record: Shutdown, write: u64) -> Self {
        Self {
            record,
            write,
            since: now,
            looked_at: Instant::default(),
            ordered: None,
            power_off_at: None,
            was_off: false,
            is_reported: false,
            boots: 0,
        }
    }
}

impl Restarts {
    /// Returns false if the same order was given a moment ago.
    fn order(&mut self, now: Instant, vm: VmId, order: PowerOrder) -> bool {
        let Some(guest) = self.guests.get_mut(&vm) else { return false };
        let is_due =
            guest.ordered.is_none_or(|(last, at)| last != order || now.since(at) >= REPEAT_EVERY);
        if is_due {
            guest.ordered = Some((order, now));
            guest.boots += u8::from(order == PowerOrder::Start);
            self.orders.push_back((vm, order));
        }
        is_due
    }

    fn forget(&mut self, vm: VmId, fx: &mut Effects) {
        fx.changes.extend(self.guests.remove(&vm).map(|it| Record::Shutdown(it.record).erased()));
    }

    pub(super) fn order_definition(&mut self, vm: VmId) {
        self.orders.push_back((vm, PowerOrder::Define));
    }

    /// The guest is to boot here again, once the journal has `write`.
    pub(super) fn uncommit(&mut self, vm: VmId, write: u64, fx: &mut Effects) {
        if let Some(guest) = self.guests.get_mut(&vm) {
            (guest.record.is_committed, guest.write) = (false, write);
            fx.changes.push(Record::Shutdown(guest.record).stored());
        }
    }

    pub(super) fn expect_boot(&mut self, id: MoveId, fx: &mut Effects) {
        if self.boots.insert(id) {
            fx.changes.push(Record::Boot(id).stored());
        }
    }
}

impl State {
    pub(crate) fn poll_power_order(&mut self) -> Option<(VmId, PowerOrder)> {
        self.restarts.orders.pop_front()
    }

    pub(crate) fn failed_restarts(&self, of: EvacuationId) -> impl Iterator<Item = (VmId, &str)> {
        let all = self.restarts.failed.iter().filter(move |(_, (evacuation, _))| *evacuation == of);
        all.map(|(vm, (_, reason))| (*vm, reason.as_str()))
    }

    /// The VMs that are to run, although they may be shut off here.
    pub(crate) fn interrupted(&self) -> impl Iterator<Item = VmId> {
        self.restarts.guests.keys().copied()
    }
}

impl<S: Deref<Target = State>> Migrations<'_, S> {
    /// Whether anything but consent rules out a restart of one of this host's VMs.
    pub(crate) fn cannot_restart(&self, vm: &Vm) -> bool {
        vm.state != RunState::Running
            || self.state.retries.get(&vm.id).is_some_and(|it| it.failed_restarts >= MOST_FAILURES)
            || self.state.eligibility.rules_out_restart(vm.id)
    }

    /// Whether a guest has yet to boot again after a failed restart.
    pub(crate) fn awaits_boot(&self, vm: VmId) -> bool {
        self.state.restarts.guests.get(&vm).is_some_and(|it| it.was_off)
    }

    /// The same, after a recovery too, or whether it may still be shutting down. It would then end up shut off at its destination.
    pub(crate) fn may_be_down(&self, now: Instant, vm: &Vm) -> bool {
        let guest = self.state.restarts.guests.get(&vm.id);
        guest.is_some_and(|it| {
            it.was_off || vm.state == RunState::ShutOff || now.since(it.since) < SHUTDOWN
        }) || self.permits.is_about_to_boot(now, vm.id)
    }

    /// Whether a power cut could still make this host boot the VM of an attempt.
    pub(super) fn could_boot(&self, id: MoveId) -> bool {
        let guest = self.state.restarts.guests.get(&id.vm).filter(|it| it.record.id == id);
        guest.is_some_and(|it| !it.record.is_committed || !self.outbox.is_durable(it.write))
    }

    fn may_boot(&self, now: Instant, Shutdown { id, to, boot, .. }: Shutdown) -> bool {
        // While this host was off, an operator may have started the destination's copy.
        let is_informed = boot == self.boot()
            || self.permits.is_enabled()
            || self.inventory.current_incarnation(now, to).is_some();
        is_informed
            && self.inventory.others_running(now, id.vm).next().is_none()
            && self.may_start(now, id.vm)
    }
}

impl Migrations<'_, &mut State> {
    /// Takes a journal record, after those of all migrations.
    pub(crate) fn restore_shutdown(&mut self, now: Instant, record: Shutdown) {
        let mut guest = Guest::new(now, record, 0);
        if let Some(departure) = self.state.departures.by_id(record.id) {
            departure.make_restart(Step::Due);
            guest.was_off = true;
        }
        self.state.restarts.guests.insert(record.id.vm, guest);
    }

    /// The same.
    pub(crate) fn restore_boot(&mut self, id: MoveId) {
        self.state.restarts.boots.insert(id);
        if let Some(arrival) = self.state.arrivals.by_id(id) {
            arrival.boots = true;
        }
    }

    /// Sets how long a guest that is shutting down has left. `None` if it could migrate live after all.
    pub(crate) fn limit_shutdown(&mut self, now: Instant, vm: VmId, left: Option<Duration>) {
        if let Some(guest) = self.state.restarts.guests.get_mut(&vm) {
            let (earliest, latest) =
                (guest.since + SHORTEST_SHUTDOWN, guest.since + LONGEST_SHUTDOWN);
            guest.power_off_at =
                left.map(|left| (now + left.min(LONGEST_SHUTDOWN)).clamp(earliest, latest));
        }
    }

    /// Ends a live attempt, unless its switchover has begun.
    pub(crate) fn abandon(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        let Some(one) = self.state.departures.get_mut(vm).filter(|one| !one.is_restart()) else {
            return;
        };
        match one.phase {
            Phase::Moving if one.giving_up.is_none() && !one.ahead => one.abort(GivingUp::Late, fx),
            _ if !one.begun() => self.release(now, vm, fx),
            _ => {}
        }
    }

    pub(super) fn tick_restarts(&mut self, now: Instant, fx: &mut Effects) {
        let State { restarts, arrivals, .. } = &mut *self.state;
        restarts.boots.retain(|id| {
            let is_open = arrivals.by_id(*id).is_some();
            fx.changes.extend((!is_open).then(|| Record::Boot(*id).erased()));
            is_open
        });
        let reserved =
            self.state.departures.all().filter(|one| one.is_restart() && one.is_only_reserved());
        let mut reserved = Vec::from_iter(
            reserved.map(|one| (Reverse(one.vm.policy.priority), one.vm.disk, one.id.vm)),
        );
        reserved.sort_unstable();
        reserved.into_iter().for_each(|(.., vm)| self.advance_restart(now, vm, fx));
        Vec::from_iter(self.state.interrupted())
            .into_iter()
            .for_each(|vm| self.watch_guest(now, vm, fx));
    }

    fn advance_restart(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        let sending = self
            .state
            .departures
            .all()
            .filter(|one| one.is_restart() && one.stage().is_some())
            .count();
        let boot = self.boot();
        let Some(Departure {
            id, to, evacuation, restart: Some(restart), vm: Vm { name, .. }, ..
        }) = self.state.departures.get_mut(vm)
        else {
            return;
        };
        match restart.step {
            _ if self.host.is_closed() || !self.cluster.is_up(now, *to) => {
                self.release(now, vm, fx)
            }
            Step::Running => {
                (restart.step, restart.down_since) = (Step::Stopping, Some(now));
                let text = format!(
                    "{name} is shutting down, to restart on {}",
                    self.local.directory.name(*to)
                );
                fx.vm_notice(NoticeKind::Vm, vm, *evacuation, text);
                let record = Shutdown { id: *id, to: *to, boot, is_committed: false };
                fx.changes.push(Record::Shutdown(record).stored());
                self.state
                    .restarts
                    .guests
                    .insert(vm, Guest::new(now, record, self.outbox.written() + 1));
            }
            Step::Off if sending < AT_ONCE => {
                restart.step = Step::Due;
                fx.urgent();
            }
            _ => {}
        }
    }

    fn watch_guest(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        let State { restarts, departures, .. } = &mut *self.state;
        let Some(guest) = restarts.guests.get_mut(&vm) else { return };
        // After post-copy, a guest that is shut off here has run on at its destination.
        let is_overtaken = departures.get(vm).is_some_and(|it| it.is_post_copy() && it.begun());
        match departures.by_id(guest.record.id) {
            None if guest.record.is_committed || is_overtaken => restarts.forget(vm, fx),
            Some(one) if one.is_gone() && !guest.record.is_committed => {
                (guest.record.is_committed, guest.write) = (true, self.outbox.written() + 1);
                fx.changes.push(Record::Shutdown(guest.record).stored());
            }
            Some(one) if one.restart_step() != Some(Step::Stopping) => {}
            _ if now.since(guest.looked_at) >= LOOK_EVERY
                && self.outbox.is_durable(guest.write) =>
            {
                guest.looked_at = now;
                fx.out(Output::Look { vm });
            }
            _ => {}
        }
    }

    /// The hypervisor has said what it has of a VM that is not migrating.
    pub(super) fn guest_inspected(&mut self, now: Instant, vm: VmId, copy: Copy, fx: &mut Effects) {
        let guest = self.state.restarts.guests.get_mut(&vm);
        let Some(guest) =
            guest.filter(|it| !it.record.is_committed && self.outbox.is_durable(it.write))
        else {
            return;
        };
        guest.was_off |= copy == Copy::ShutOff;
        let guest = guest.clone();
        match self.state.departures.get(vm).map(Departure::restart_step) {
            Some(Some(Step::Stopping)) => self.stop_guest(now, &guest, copy, fx),
            None => self.run_guest_again(now, &guest, copy, fx),
            Some(_) => {}
        }
    }

    fn stop_guest(&mut self, now: Instant, guest: &Guest, copy: Copy, fx: &mut Effects) {
        let (vm, State { restarts, departures, .. }) = (guest.record.id.vm, &mut *self.state);
        let Some(Departure { evacuation, restart: Some(restart), vm: Vm { name, .. }, .. }) =
            departures.get_mut(vm)
        else {
            return;
        };
        match (copy, guest.power_off_at) {
            (Copy::ShutOff, _) => restart.step = Step::Off,
            // An administrator has paused it. QEMU does so too, for the instant before it exits.
            (Copy::Paused, Some(at)) if now >= at && !restart.is_forced => {
                self.release(now, vm, fx)
            }
            (Copy::Running | Copy::Paused, Some(at)) if now >= at => {
                restarts.order(now, vm, PowerOrder::PowerOff);
                if !core::mem::replace(&mut restart.is_forced, true) {
                    let text = problem!(
                        ShutdownForced,
                        "{name} has not shut down in {} s, so it is powered off with its disks flushed; check it after its boot",
                        now.since(guest.since).as_secs()
                    );
                    fx.vm_notice(NoticeKind::Vm, vm, *evacuation, text);
                }
            }
            (Copy::Running | Copy::Paused, at)
                if at.is_some() || now.since(guest.since) < SHUTDOWN =>
            {
                if at.is_some() || guest.ordered.is_none() {
                    restarts.order(now, vm, PowerOrder::ShutDown);
                }
            }
            _ => self.release(now, vm, fx),
        }
    }

    fn run_guest_again(&mut self, now: Instant, guest: &Guest, copy: Copy, fx: &mut Effects) {
        let vm = guest.record.id.vm;
        let may_still_stop = !guest.was_off
            && guest.record.boot == self.boot()
            && now.since(guest.since) < LONGEST_SHUTDOWN;
        let name = self.host.vms().get(&vm).map_or("a VM", |it| &it.name);
        match copy {
            Copy::ShutOff if guest.boots >= MOST_BOOTS => {
                self.state.restarts.forget(vm, fx);
                self.note_stopped(vm, fx);
                let text = problem!(
                    ResumeFailed,
                    "{name} was shut down for a restart, and does not boot here again; `virsh start` shows why"
                );
                fx.notice(NoticeKind::Alarm, text);
            }
            Copy::ShutOff => {
                if self.may_boot(now, guest.record)
                    && self.state.restarts.order(now, vm, PowerOrder::Start)
                    && guest.boots == 0
                {
                    self.state.retries.entry(vm).or_default().failed_restarts += 1;
                    fx.notice(
                        NoticeKind::Vm,
                        format!("{name} boots here again, because its restart did not complete"),
                    );
                }
            }
            Copy::Running | Copy::Paused if may_still_stop => {
                if let Some(guest) =
                    self.state.restarts.guests.get_mut(&vm).filter(|it| !it.is_reported)
                {
                    guest.is_reported = true;
                    let [live, boots] = [SHUTDOWN, LONGEST_SHUTDOWN]
                        .map(|it| (guest.since + it).since(now).as_secs());
                    let text = format!(
                        "{name} may still be shutting down for a restart that has ended: it cannot migrate live for {live} s, and is booted if it stops within {boots} s"
                    );
                    fx.notice(NoticeKind::Vm, text);
                }
            }
            // It would be queued as shut off.
            Copy::Running
                if self.host.vms().get(&vm).is_some_and(|it| it.state == RunState::ShutOff) => {}
            _ => self.state.restarts.forget(vm, fx),
        }
    }
}
