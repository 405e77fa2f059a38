//! Follows the hypervisor's list, and deals with a guest that runs without a permit.
//!
//! With the libvirt hook, that happens only after libvirt's own migration, or after the hook's own poll. Without the
//! hook or after a false confirmation, a second instance becomes a conflict.

use alloc::{collections::BTreeMap, string::String, vec::Vec};
use core::{ops::Deref, time::Duration};

use super::{
    Permits, State,
    frame::Purpose,
    migrations::Stage,
    record::{Entry, Fate, Member, Number},
    rules::{Part, Rules},
};
use crate::{
    effects::Effects,
    ids::{NodeId, VmId},
    output::Output,
    owner_terms::{Cause, Duty},
    time::Instant,
    vm::{Copy, RunState, Vm},
};

/// How long the source of a migration may still list a guest that has left.
const LEAVES_WITHIN: Duration = Duration::from_secs(5);
/// How long a migration that the journal has lost may take to complete. It gets no more bandwidth.
const COMPLETES_WITHIN: Duration = Duration::from_secs(10);
/// A guest that arrives or leaves by libvirt's own migration has its permit, or is gone, by then.
const SETTLES_WITHIN: Duration = Duration::from_secs(15);
/// Lists of the hypervisor after which one is certainly newer than an event. The first may have been under way.
pub(super) const FRESH_AFTER_LISTS: u64 = 2;

/// A VM in the hypervisor's list.
#[derive(Debug, Clone, Hash)]
pub(super) struct Listed {
    pub(super) name: String,
    pub(super) state: RunState,
    /// It was inactive or absent in the list before, and has not been reviewed since.
    has_started: bool,
    /// Since when it is active without a permit and without an offer that explains this. With the last list in which
    /// it may only have been leaving.
    unpermitted: Option<(Instant, u64)>,
    /// The host that has committed this guest to a journal which this host has lost.
    pub(super) committed_by: Option<NodeId>,
    /// Whether this daemon has seen that no migration is taking the VM away.
    is_resting: bool,
    /// Whether the hypervisor has said, since it lost its permit, that it is paused and no migration reads from it.
    pub(super) is_stranded: bool,
    /// Whether it was found paused without a generation or a migration, so that nobody knows what has paused it.
    pub(super) is_paused_unexplained: bool,
}

impl Listed {
    /// The source of a post-copy migration looks the same, for as long as that takes.
    pub(super) fn may_be_stranded(&self, now: Instant) -> bool {
        self.state == RunState::Paused
            && self.unpermitted.is_some_and(|(since, _)| now.since(since) >= SETTLES_WITHIN)
    }
}

#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Guests {
    all: BTreeMap<VmId, Listed>,
    /// How many lists have come.
    lists: u64,
}

impl Guests {
    pub(super) fn are_listed(&self) -> bool {
        self.lists > 0
    }

    pub(super) fn lists(&self) -> u64 {
        self.lists
    }

    pub(super) fn vms(&self) -> impl Iterator<Item = VmId> {
        self.all.keys().copied()
    }
}

impl State {
    /// Takes the hypervisor's list as it is.
    pub(crate) fn set_vms(&mut self, vms: &[Vm]) {
        if !self.facts.converts {
            return;
        }
        let Guests { all: mut before, lists } = core::mem::take(&mut self.guests);
        let all = vms.iter().map(|vm| {
            let old = before.remove(&vm.id);
            let is_active = vm.state != RunState::ShutOff;
            let was_inactive =
                old.as_ref().is_none_or(|it| it.state == RunState::ShutOff || it.has_started);
            let committed_by = old.as_ref().and_then(|it| it.committed_by).filter(|_| is_active);
            let is_resting = old.as_ref().is_some_and(|it| it.is_resting);
            let is_stranded = old.as_ref().is_some_and(|it| it.is_stranded && it.state == vm.state);
            let is_paused_unexplained =
                old.as_ref().is_some_and(|it| it.is_paused_unexplained && it.state == vm.state);
            let unpermitted = old.and_then(|it| it.unpermitted).filter(|_| is_active);
            let has_started = lists > 0 && was_inactive && is_active && self.is_enabled();
            (
                vm.id,
                Listed {
                    name: vm.name.clone(),
                    state: vm.state,
                    has_started,
                    unpermitted,
                    committed_by,
                    is_resting,
                    is_stranded,
                    is_paused_unexplained,
                },
            )
        });
        self.guests = Guests { all: all.collect(), lists: lists + 1 };
        self.reviewed_at = None;
    }
}

impl<S: Deref<Target = State>> Permits<'_, S> {
    pub(super) fn listed(&self, vm: VmId) -> Option<&Listed> {
        self.state.guests.all.get(&vm)
    }

    /// The opted-in VMs in the hypervisor's list, if that is current.
    pub(crate) fn opted_in(&self) -> Option<Vec<(VmId, String, RunState)>> {
        let listed = |vm: &VmId| self.listed(*vm).map(|it| (*vm, it.name.clone(), it.state));
        self.is_ready().then(|| self.leases.settings().vms.keys().filter_map(listed).collect())
    }

    pub(crate) fn is_undefined(&self, vm: VmId) -> bool {
        self.is_ready() && self.listed(vm).is_none()
    }

    pub(super) fn is_active(&self, vm: VmId) -> bool {
        self.listed(vm).is_some_and(|it| it.state != RunState::ShutOff)
    }

    /// Whether the guest may execute here. A copy that waits for its commit does not, nor one that has left.
    pub(crate) fn runs(&self, vm: VmId) -> bool {
        let state = self.listed(vm).map_or(RunState::ShutOff, |it| it.state);
        let is_live = match self.state.legs.get(&vm).map(|leg| leg.stage) {
            Some(Stage::Gone) => false,
            Some(stage) if stage.is_incoming() => {
                state == RunState::Running || state == RunState::Paused && self.has_permit(vm)
            }
            _ => state != RunState::ShutOff,
        };
        // The mark of a guest that has migrated away may stay for a moment.
        let has_left =
            self.state.legs.get(&vm).is_some_and(|leg| leg.is_live && leg.stage == Stage::Gone);
        is_live || self.state.facts.starting.contains(&vm) && !has_left
    }

    pub(super) fn is_ahead(&self, vm: VmId) -> bool {
        self.state.legs.get(&vm).is_some_and(|leg| leg.is_ahead)
    }

    /// Whether a migration that the journal has lost may still complete. A new permit here would void its copy.
    pub(super) fn may_be_leaving(&self, vm: VmId) -> bool {
        self.is_exposed(vm)
            && !self.state.legs.contains_key(&vm)
            && self.listed(vm).is_some_and(|it| !it.is_resting)
    }

    /// An open seat that this host's journal has lost, if another host has the VM. It may have expected the guest.
    fn forgotten_seat(&self, vm: VmId) -> Option<(Member, Entry)> {
        let (me, record) = (self.me(), self.record(vm));
        // A disk that loses only its last writes leaves the member as it was.
        let is_own_unknown =
            self.is(vm, |it| it.part() == Part::None && !it.has_accepted(it.own().seat));
        let former = record.seated().filter(|it| it.host == me.host && *it != me).last();
        let lost = former.or(record.seated().find(|it| *it == me && is_own_unknown))?;
        let is_here = record.newest().any(|(it, its)| it.host == me.host && its.cause.is_some());
        (!is_here).then(|| (lost, record.entry(lost)))
    }

    /// The host that has given up its permit for that seat: by a commit, or before a post-copy migration.
    fn forgotten_source(&self, vm: VmId) -> Option<NodeId> {
        let (member, entry) = self.forgotten_seat(vm)?;
        // A power cut also leaves a seat of this member, and the guest is then another than the one admitted.
        let admitted = entry.generation.filter(|_| entry.fate().is_none() && member != self.me());
        admitted.and_then(|it| Some(it.migration?.source)).or(self.listed(vm)?.committed_by)
    }

    /// Whether the VM is defined here, or comes back if its migration is rolled back.
    pub(super) fn has_copy(&self, vm: VmId) -> bool {
        self.listed(vm).is_some()
            || self.state.legs.get(&vm).is_some_and(|leg| !leg.stage.is_incoming())
    }

    /// The members that have a newest generation, and a copy.
    pub(super) fn holders(&self, vm: VmId) -> impl Iterator<Item = Member> {
        let newest = self.record(vm).newest().map(|(member, _)| member);
        newest.filter(move |it| self.notes(vm).has_copy(*it))
    }

    /// The other reachable hosts whose inventories list the VM as running.
    pub(super) fn running_on(&self, now: Instant, vm: VmId) -> impl Iterator<Item = NodeId> {
        self.inventory.others_running(now, vm).filter(move |host| self.is_up(now, *host))
    }

    pub(crate) fn duties(&self) -> Vec<(VmId, Duty)> {
        let vms = self.is_settled().then(|| self.own_vms()).into_iter().flatten();
        vms.filter_map(|vm| Some((vm, self.duty(vm)?))).collect()
    }

    fn duty(&self, vm: VmId) -> Option<Duty> {
        let stored = self.stored(vm)?;
        if self.is_active(vm) {
            // The rejection of an earlier instance stays in the record until an arriving copy has its commit.
            let is_rejected =
                stored.rules.own().fate() == Some(Fate::Rejected) && !self.is_waiting_copy(vm);
            return (is_rejected || self.has_stale_guest(vm) || self.has_void_guest(vm))
                .then_some(Duty::Stop);
        }
        // The hypervisor does not list what a migration has left behind.
        let is_last_copy = self.holders(vm).all(|it| self.is_gone(vm, it));
        let is_idle = !self.state.legs.contains_key(&vm)
            && !self.is_taking_over(vm)
            && !stored.rules.is_busy(false);
        let is_displaced = stored.is_displaced && !stored.rules.record().is_newest(self.me());
        (is_displaced && is_idle && !is_last_copy).then_some(Duty::Retire)
    }
}

impl Permits<'_, &mut State> {
    /// The driver has undefined a displaced copy.
    pub(crate) fn retired(&mut self, vm: VmId, fx: &mut Effects) {
        if self.stored(vm).is_some_and(|it| it.is_displaced) {
            self.change(vm, fx, |stored| stored.is_displaced = false);
        }
    }

    pub(super) fn take_forgotten_commit(&mut self, from: NodeId, vm: VmId, seat: Number) {
        if self.forgotten_seat(vm).is_some_and(|(_, it)| it.seat == seat) && self.is_active(vm) {
            self.state.guests.all.entry(vm).and_modify(|it| it.committed_by = Some(from));
        }
    }

    pub(super) fn note_outgoing(&mut self, now: Instant, vm: VmId, copy: Copy, outgoing: bool) {
        let is_resting = !outgoing && matches!(copy, Copy::Running | Copy::Paused | Copy::ShutOff);
        let is_stalled = now.since(self.local.started_at) >= COMPLETES_WITHIN;
        if (is_resting || is_stalled) && self.may_be_leaving(vm) {
            self.state.guests.all.entry(vm).and_modify(|it| it.is_resting = true);
            self.state.reviewed_at = None;
        }
        if let Some(listed) = self.state.guests.all.get_mut(&vm) {
            listed.is_stranded = listed.may_be_stranded(now) && copy == Copy::Paused && !outgoing;
        }
    }

    pub(super) fn follow_guest(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        let is_unclear = |it: &Listed| it.may_be_stranded(now) && !it.is_stranded;
        if self.may_be_leaving(vm) || self.listed(vm).is_some_and(is_unclear) {
            fx.out(Output::Look { vm });
        }
        let (is_permitted, lists) = (self.is(vm, Rules::has_permit), self.state.guests.lists);
        let is_unpermitted = !is_permitted
            && self.is_active(vm)
            && self.runs(vm)
            && !self.is_ahead(vm)
            && self.record(vm).has_generation();
        let is_offered = self.is(vm, |it| matches!(it.part(), Part::Offered { .. }));
        let is_unexpected = (self.record(vm).has_generation() || self.is_exposed(vm))
            && !self.is_owner(vm)
            && !self.state.legs.contains_key(&vm)
            && self
                .stored(vm)
                .and_then(|it| it.handover)
                .is_none_or(|it| it.purpose != Purpose::Incoming);
        let (mut has_started, mut stays) = (false, false);
        if let Some(listed) = self.state.guests.all.get_mut(&vm) {
            listed.is_paused_unexplained |= is_unexpected && listed.state == RunState::Paused;
            listed.unpermitted = match listed.unpermitted {
                _ if !is_unpermitted || is_offered => None,
                Some((since, _)) if now.since(since) < LEAVES_WITHIN => Some((since, lists)),
                known => known.or(Some((now, lists))),
            };
            has_started =
                core::mem::take(&mut listed.has_started) && listed.state == RunState::Running;
            stays = listed.unpermitted.is_some_and(|(_, list)| lists >= list + FRESH_AFTER_LISTS);
        }
        if is_permitted {
            self.check_permit(vm, fx);
        } else if is_unpermitted {
            self.adopt_guest(now, vm, has_started, stays, fx);
        }
        if self.is(vm, Rules::has_permit)
            && self.stored(vm).is_some_and(|it| it.is_displaced)
            && self.record(vm).is_newest(self.me())
        {
            self.change(vm, fx, |stored| stored.is_displaced = false);
        }
    }

    /// Deals with generations that should not exist beside this host's permit.
    fn check_permit(&mut self, vm: VmId, fx: &mut Effects) {
        let (me, runs) = (self.me(), self.runs(vm));
        let is_void = |(it, generation): &(Member, super::record::Generation)| {
            *it != me && matches!(generation.cause, None | Some(Cause::Found))
        };
        let void = Vec::from_iter(self.record(vm).newest().filter(is_void).map(|(it, _)| it));
        match self.record(vm).entry(me).fate() {
            None if void.is_empty()
                || !self.is_active(vm)
                || !runs
                || self.is(vm, |it| it.part() != Part::None) => {}
            // A migration that was admitted has failed, or a second definition has begun a record too.
            None => {
                self.adopt(vm, Cause::Observed, |it| void.contains(&it).then_some(Fate::Moved), fx)
            }
            // This host had power, so its disks may have writes that the other's lack.
            Some(Fate::Displaced) if self.listed(vm).is_some() => {
                self.adopt(vm, Cause::Contested, |_| None, fx)
            }
            Some(_) => _ = self.act(vm, fx, |rules| rules.give_up() | rules.drop_permit(false)),
        }
    }

    fn adopt_guest(
        &mut self,
        now: Instant,
        vm: VmId,
        has_started: bool,
        stays: bool,
        fx: &mut Effects,
    ) {
        let Some(stored) = self.stored(vm) else { return };
        let is_running = self.listed(vm).is_some_and(|it| it.state == RunState::Running);
        let (fate, source) = (stored.rules.own().fate(), stored.handover.map(|it| it.peer));
        match stored.rules.part() {
            Part::Offered { .. } => {}
            // libvirt can still fail a migration whose guest is paused.
            Part::Reserved { .. } if !is_running && !stays => {}
            Part::Reserved { .. } => {
                let is_own = stored.handover.is_some_and(|it| it.purpose.migration().is_some());
                let (cause, fate) = if is_own {
                    (Cause::Migrated, Fate::Sent)
                } else {
                    (Cause::Observed, Fate::Moved)
                };
                self.adopt(vm, cause, |it| (Some(it.host) == source).then_some(fate), fx);
            }
            Part::None if fate == Some(Fate::Rejected) && !has_started => {}
            Part::None
                if stored.rules.is_sole_newest()
                    && (has_started || stays || !self.may_have_left(vm)) =>
            {
                self.act(vm, fx, |rules| rules.give_up() | rules.keep_running());
            }
            Part::None if let Some(source) = self.forgotten_source(vm) => {
                let ends = [source, self.local.me];
                self.adopt(
                    vm,
                    Cause::Migrated,
                    |it| ends.contains(&it.host).then_some(Fate::Sent),
                    fx,
                );
            }
            // It is a migration's copy, which waits for its commit.
            Part::None if !is_running && self.forgotten_seat(vm).is_some() => {}
            Part::None if !has_started && !stays || self.may_be_leaving(vm) => {}
            // Post-copy leaves a paused guest at its source until all memory has moved.
            Part::None if !is_running && self.running_on(now, vm).next().is_some() => {}
            Part::None => {
                // Only a host without the libvirt hook gets here. It cannot tell a migration from an outdated start.
                let is_move = |it: Member| {
                    let had_guest = self.running_on(now, vm).any(|host| host == it.host);
                    has_started
                        && fate < Some(Fate::Displaced)
                        && (had_guest || self.is_in_own_site(it.host))
                };
                let newest = self.record(vm).newest().filter(|(it, _)| *it != self.me());
                let newest = Vec::from_iter(newest.map(|(it, generation)| {
                    (
                        it,
                        generation.cause.is_none()
                            || self.is_gone(vm, it) && self.is_member(it.host)
                            || is_move(it),
                    )
                }));
                let cause = if newest.iter().all(|(_, is_over)| *is_over) {
                    Cause::Observed
                } else {
                    Cause::Contested
                };
                self.adopt(vm, cause, |it| newest.contains(&(it, true)).then_some(Fate::Moved), fx);
            }
        }
    }

    pub(super) fn adopt(
        &mut self,
        vm: VmId,
        cause: Cause,
        fate: impl Fn(Member) -> Option<Fate>,
        fx: &mut Effects,
    ) {
        let number = self.number(vm);
        self.change(vm, fx, |stored| {
            let rules = &mut stored.rules;
            if !matches!(rules.part(), Part::Reserved { .. }) {
                rules.give_up();
            }
            if !rules.own().is_seated() {
                rules.assume_seat(number);
            }
            rules.adopt(number, cause, fate);
            (stored.handover, stored.is_displaced) = (None, false);
        });
    }

    /// Keeps this host's note true, if the record names this host.
    pub(super) fn update_note(&mut self, vm: VmId, fx: &mut Effects) {
        let (me, Some(stored)) = (self.me(), self.stored(vm)) else { return };
        let record = stored.rules.record();
        if !stored.notes.0.contains_key(&me.host) && record.0.keys().all(|it| it.host != me.host) {
            return;
        }
        let is_admitted =
            record.newest().any(|(it, generation)| it == me && generation.cause.is_none());
        let is_in_doubt = is_admitted && stored.rules.part() == Part::None;
        let has_copy = self.has_copy(vm) && stored.recovering.is_none();
        let has_run = self.is_active(vm) && stored.recovering.is_none() || !record.is_newest(me);
        let name = self.listed(vm).map(|it| it.name.clone());
        let is_known = self.own_note(vm).is_some_and(|it| {
            (it.has_copy, it.is_in_doubt) == (has_copy, is_in_doubt)
                && !(it.awaits_boot && has_run || it.is_abandoned && has_copy)
                && name.as_ref().is_none_or(|name| it.name == *name)
        });
        if !is_known {
            self.write_note(vm, fx, |note| {
                (note.has_copy, note.is_in_doubt) = (has_copy, is_in_doubt);
                note.awaits_boot &= !has_run;
                note.is_abandoned &= !has_copy;
                note.name = name.unwrap_or_else(|| core::mem::take(&mut note.name));
            });
        }
    }
}
