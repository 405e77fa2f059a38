//! Keeps this host's entries in step with what its hypervisor has.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::String,
    vec::Vec,
};
use core::time::Duration;

use super::{
    FRESH_AFTER_LISTS, Handover, Ownership, State,
    api::{Cause, Fence},
    record::{Claim, Fate, Holding},
    texts,
};
use crate::{
    effects::Effects,
    ids::{MoveId, VmId},
    time::Instant,
    vm::RunState,
};

/// How long the source of a `virsh migrate` may still list a guest that its destination has claimed.
const LEAVES_WITHIN: Duration = Duration::from_secs(5);

impl Ownership<'_, &mut State> {
    /// Makes this host an owner. With a fate, it supersedes all claims and intents that it knows.
    pub(super) fn claim(
        &mut self,
        now: Instant,
        vm: VmId,
        cause: Cause,
        others: Option<Fate>,
        fx: &mut Effects,
    ) {
        self.state.retired.remove(&vm);
        self.state.sent_unguarded.remove(&vm);
        let record = self.record(vm);
        let name = self.listed(vm).map_or_else(|| record.name(vm), |it| it.name.clone());
        let (epoch, replaced) =
            (record.epoch().saturating_add(1), record.replaced_by(self.local.me));
        self.write(now, vm, fx, |entry| {
            let (stamp, holding, lost) = (entry.revision, Holding::Here, BTreeSet::new());
            entry.claim =
                Some(Claim { stamp, epoch, cause, name, holding, lost, awaits_boot: false });
        });
        if let Some(fate) = others {
            self.store(now, vm, fx, |stored| {
                for (host, stamp) in replaced {
                    // An operator rejects only the owners that were shown, and no unfinished recovery.
                    let most =
                        if stored.record.is_owner(host) { Fate::Rejected } else { Fate::Displaced };
                    stored.record.supersede(host, stamp, fate.min(most));
                }
            });
        }
    }

    /// A migration to this host has settled. `is_forced`: an operator stood in for the source's commit.
    pub(crate) fn arrived(
        &mut self,
        now: Instant,
        id: MoveId,
        name: String,
        is_forced: bool,
        fx: &mut Effects,
    ) {
        let (vm, source) = (id.vm, id.source);
        if !self.state.is_enabled() {
            return;
        }
        let before = self.state.handovers.insert(vm, Handover::Arrived);
        if self.complete_recovery(now, vm, fx) {
            // It is reported as recovered, and not as arrived.
            fx.drop_progress_notices(vm);
            return;
        }
        let record = self.record(vm);
        let theirs = record.claims().find(|(host, _)| *host == source).map(|(_, it)| it.stamp);
        let was_spare = record.fate(source).is_some_and(|fate| fate <= Fate::Moved);
        self.claim(now, vm, if was_spare { Cause::Found } else { Cause::Migrated }, None, fx);
        self.change_claim(now, vm, fx, |claim| claim.name = name);
        // The source may have written more after the copy was made.
        let fate = if is_forced { Fate::Displaced } else { Fate::Moved };
        if let Some(stamp) = theirs {
            self.store(now, vm, fx, |stored| stored.record.supersede(source, stamp, fate));
        }
        if matches!(before, Some(Handover::Receiving { is_restored: false, .. })) {
            self.set_confirmed(now, vm, true, fx);
        }
        self.update_witnesses(now, vm, fx);
    }

    /// The driver has undefined a displaced copy.
    pub(crate) fn retired(&mut self, vm: VmId) {
        if self.record(vm).is_displaced(self.local.me) {
            self.state.retired.insert(vm);
            self.state.reviewed_at = None;
        }
    }

    pub(super) fn update_claim(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        let me = self.local.me;
        if self.record(vm).entries.get(&me).is_some_and(|entry| entry.intent.is_some()) {
            return;
        }
        match self.handover(vm) {
            Some(Handover::Receiving { from, is_restored, is_disowned, is_lost, .. }) => {
                // A complete copy of a displaced VM is displaced too.
                let record = self.record(vm);
                // The source's claim may have been replaced since, so that only the new owner shows it. That can be the
                // source again: the claim with which it sent the VM was stored here before the migration began.
                let is_later_recovery = |claim: &Claim| {
                    claim.cause == Cause::Recovered
                        && self.state.ledger.is_new_since_start(vm, claim.epoch)
                };
                let has_moved_on = is_restored
                    && !self.is_active(vm)
                    && record.is_guarded()
                    && record.rivals(me).any(|(host, it)| host != from || is_later_recovery(it));
                if (self.is_overtaken(vm, from) || is_disowned || has_moved_on)
                    && self.listed(vm).is_some()
                    && !record.is_displaced(me)
                {
                    self.claim(now, vm, Cause::Migrated, None, fx);
                    self.give_way(now, vm, Fate::Displaced, fx);
                    // It has not run since the boot, or it would have settled. So it contests nothing.
                    if is_disowned && !self.is_active(vm) {
                        self.set_confirmed(now, vm, false, fx);
                    }
                } else if is_lost && self.is_unclaimed(vm) {
                    // The disks here are the newest. The migration settles when the VM is started.
                    self.claim(now, vm, Cause::Migrated, None, fx);
                }
                return;
            }
            Some(Handover::Arrived) => return,
            Some(Handover::Committed { to, .. }) if !self.is_active(vm) => {
                if self.record(vm).is_owner(me) && !self.is_guarded(vm) && !self.is_older(to) {
                    self.state.sent_unguarded.insert(vm, to);
                }
                self.set_holding(now, vm, Holding::Sent, fx)
            }
            // The definition has left, and a removed host never completes the handover.
            Some(leaving)
                if leaving.destination().is_some_and(|to| !self.is_member(to))
                    && self.listed(vm).is_none() =>
            {
                self.set_holding(now, vm, Holding::Sent, fx)
            }
            _ => {}
        }
        if self.record(vm).copy(me).is_none() && self.listed(vm).is_some() {
            self.adopt(now, vm, fx);
        }
        self.take_older_claims(now, vm, fx);
        self.yield_to_rivals(now, vm, fx);
        match self.record(vm).fate(me) {
            Some(Fate::Displaced) if self.had_power(vm) => self.contest(now, vm, fx),
            Some(Fate::Displaced | Fate::Rejected) => {
                let is_gone = self.listed(vm).is_none() && self.state.retired.remove(&vm);
                if is_gone {
                    self.set_holding(now, vm, Holding::Removed, fx);
                }
            }
            _ if self.listed(vm).is_some() => self.follow_guest(now, vm, fx),
            _ if self.handover(vm).is_none() => {
                let was_sent = self.record(vm).has_sent(me);
                let was_seen = self.state.unlisted.remove(&vm) || was_sent;
                let to = self.state.sent_unguarded.remove(&vm).filter(|_| was_sent);
                self.set_holding(
                    now,
                    vm,
                    if was_seen {
                        to.map_or(Holding::Removed, Holding::LeftFor)
                    } else {
                        Holding::Missing
                    },
                    fx,
                );
            }
            _ => {}
        }
        if let Some(listed) = self.state.listed.as_mut().and_then(|all| all.get_mut(&vm)) {
            listed.has_started = false;
        }
    }

    /// Whether the VM is defined here, and no host owns it or could have taken it unseen.
    fn is_unclaimed(&self, vm: VmId) -> bool {
        let record = self.record(vm);
        self.listed(vm).is_some()
            && self.is_confirmed(vm)
            && !record.is_displaced(self.local.me)
            && record.owners().next().is_none()
            && record.intents().next().is_none()
    }

    /// Claims a VM that has appeared without Lifeboat.
    fn adopt(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        let record = self.record(vm);
        let is_old = self.listed(vm).is_some_and(|it| it.was_in_first_list);
        if self.is_active(vm) && record.claims().next().is_some() {
            self.claim(now, vm, Cause::Observed, Some(Fate::Moved), fx);
        } else if self.is_vacant(now, vm) {
            self.claim(now, vm, Cause::Found, None, fx);
        } else if is_old && record.is_guarded() {
            // It may have come by `virsh migrate` just before the power failed.
            self.claim(now, vm, Cause::Found, None, fx);
            self.give_way(now, vm, Fate::Spare, fx);
        }
    }

    /// Whether a mere definition may take the VM. A guarded one that is migrating or awaits its recovery has no owner
    /// either, but has newer data elsewhere.
    fn is_vacant(&self, now: Instant, vm: VmId) -> bool {
        let (me, record) = (self.local.me, self.record(vm));
        let is_elsewhere = || {
            record.current().any(|(host, it)| host != me && !it.is_removed())
                || record.intents().next().is_some()
                || self.active_on(now, vm).next().is_some()
        };
        record.owners().next().is_none() && !(record.is_guarded() && is_elsewhere())
    }

    /// Ends a second ownership that needs no operator.
    fn yield_to_rivals(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        let (me, record) = (self.local.me, self.record(vm));
        let Some(own) = record.copy(me) else { return };
        match record.fate(me) {
            None => {}
            // It came by `virsh migrate` just before its host was lost, and the VM has been recovered since.
            Some(Fate::Spare)
                if !self.is_confirmed(vm)
                    && record
                        .claims()
                        .any(|(_, it)| it.lost.contains(&me) && it.epoch >= own.epoch) =>
            {
                return self.give_way(now, vm, Fate::Displaced, fx);
            }
            Some(_) => return,
        }
        let was_recovered = record.current().any(|(host, it)| host != me && it.lost.contains(&me));
        let is_outranked = record.rivals(me).any(|(host, rival)| {
            (rival.cause != Cause::Found, rival.epoch, me)
                > (own.cause != Cause::Found, own.epoch, host)
                || self.active_on(now, vm).any(|active| active == host)
        });
        let is_idle = !self.is_active(vm) && self.handover(vm).is_none();
        // The recovered instance has no owner while it migrates.
        let has_other_copy = record.current().any(|(host, it)| host != me && it.has_copy());
        if was_recovered && !own.cause.is_forced() && has_other_copy {
            // This claim had not spread when its host lost power.
            self.give_way(now, vm, Fate::Displaced, fx);
        } else if is_outranked && is_idle && (own.cause == Cause::Found || !record.is_guarded()) {
            self.give_way(now, vm, Fate::Spare, fx);
        }
    }

    /// Whether the guest runs, or was free to, although another host has taken it.
    fn had_power(&self, vm: VmId) -> bool {
        let is_here =
            self.record(vm).copy(self.local.me).is_some_and(|it| it.holding == Holding::Here);
        self.is_active(vm) || is_here && self.listed(vm).is_some() && self.is_confirmed(vm)
    }

    fn contest(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        self.claim(now, vm, Cause::Contested, None, fx);
        if !self.record(vm).is_in_conflict() && self.active_on(now, vm).next().is_some() {
            texts::alarm(vm, texts::taken_by_older(&self.record(vm).name(vm)), fx);
        }
    }

    /// For a listed VM that is not displaced.
    fn follow_guest(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        let (me, is_active) = (self.local.me, self.is_active(vm));
        let is_owner = self.record(vm).is_owner(me);
        let Some(listed) = self.state.listed.as_mut().and_then(|all| all.get_mut(&vm)) else {
            return;
        };
        let runs_unowned = !is_owner && listed.state == RunState::Running;
        listed.runs_unowned = runs_unowned.then(|| listed.runs_unowned.unwrap_or((now, 0)));
        let stays =
            |(since, lists)| now.since(since) >= LEAVES_WITHIN && lists >= FRESH_AFTER_LISTS;
        let (has_started, stays, name) =
            (listed.has_started, listed.runs_unowned.is_some_and(stays), listed.name.clone());
        let record = self.record(vm);
        let is_spare = record.fate(me) == Some(Fate::Spare);
        let is_last = is_spare && self.is_vacant(now, vm);
        let is_outdated = is_spare
            && record.is_guarded()
            && self.is_confirmed(vm)
            && self.active_on(now, vm).any(|host| record.is_owner(host));
        if is_owner {
            self.change_claim(now, vm, fx, |claim| {
                (claim.name, claim.awaits_boot) = (name, claim.awaits_boot && !is_active);
            });
        } else if has_started {
            self.claim(now, vm, Cause::Observed, Some(Fate::Moved), fx);
        } else if stays {
            let is_contested = record.is_guarded() && record.rivals(me).next().is_some();
            self.claim(
                now,
                vm,
                if is_contested { Cause::Contested } else { Cause::Observed },
                None,
                fx,
            );
        } else if is_last {
            self.claim(now, vm, Cause::Found, None, fx);
        } else if is_outdated {
            // It must not take over in the instant without an owner that the next `virsh migrate` leaves.
            self.give_way(now, vm, Fate::Moved, fx);
        }
    }

    /// Supersedes this host's own claim.
    pub(super) fn give_way(&mut self, now: Instant, vm: VmId, fate: Fate, fx: &mut Effects) {
        let me = self.local.me;
        if let Some(stamp) = self.record(vm).copy(me).map(|claim| claim.stamp)
            && self.store(now, vm, fx, |stored| stored.record.supersede(me, stamp, fate))
        {
            self.state.unsent.insert(vm);
        }
    }

    fn set_holding(&mut self, now: Instant, vm: VmId, holding: Holding, fx: &mut Effects) {
        self.change_claim(now, vm, fx, |claim| claim.holding = holding);
        if self.record(vm).copy(self.local.me).is_none() {
            self.set_confirmed(now, vm, false, fx);
            self.store(now, vm, fx, |stored| stored.informed.clear());
        }
    }

    /// Does nothing unless this host has a copy.
    pub(super) fn change_claim(
        &mut self,
        now: Instant,
        vm: VmId,
        fx: &mut Effects,
        change: impl FnOnce(&mut Claim),
    ) {
        let Some(before) = self.record(vm).copy(self.local.me) else { return };
        let mut claim = before.clone();
        change(&mut claim);
        if claim != *before {
            self.write(now, vm, fx, |entry| entry.claim = Some(claim));
        }
    }

    /// Promises to ask the standbys after a boot, once the gate would hold the VM. During a migration the destination
    /// would have to promise too, so none is added then.
    pub(super) fn update_witnesses(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        let (me, record) = (self.local.me, self.record(vm));
        let Some(entry) = record.entries.get(&me) else { return };
        let is_gated = self.state.facts.as_ref().is_some_and(|facts| facts.gated.contains(&vm));
        let is_leaving = self.handover(vm).and_then(Handover::destination).is_some();
        let has_part = record.copy(me).is_some() || entry.intent.is_some();
        let promises =
            |host| has_part && host != me && (record.asks(me, host) || is_gated && !is_leaving);
        let witnesses: BTreeMap<_, _> =
            record.standbys().filter(|(host, _)| promises(*host)).collect();
        if witnesses != entry.witnesses {
            self.store(now, vm, fx, |stored| {
                stored.informed.retain(|it| stored.record.asks(me, *it))
            });
            self.write(now, vm, fx, |entry| entry.witnesses = witnesses);
            self.inform_again(vm);
        }
    }

    /// Declares whether this host could recover a VM.
    pub(crate) fn set_standby(
        &mut self,
        now: Instant,
        vm: VmId,
        is_standby: bool,
        fx: &mut Effects,
    ) {
        let me = self.local.me;
        if self.record(vm).standbys().any(|(host, _)| host == me) != is_standby {
            self.write(now, vm, fx, |entry| entry.standby = is_standby.then_some(entry.revision));
        }
    }

    pub(super) fn raise_alarms(&mut self, fx: &mut Effects) {
        let conflicts = self.state.ledger.records().filter(|(_, record)| record.is_in_conflict());
        // Two definitions of one VM settle by themselves.
        let lasting = conflicts.filter(|(_, record)| {
            let causes = || record.owners().map(|(_, it)| it.cause);
            causes().any(Cause::is_forced) || causes().filter(|it| *it != Cause::Found).count() > 1
        });
        let conflicts: BTreeSet<VmId> = lasting.map(|(vm, _)| vm).collect();
        for &vm in conflicts.difference(&self.state.alarmed) {
            let record = self.record(vm);
            let owners: Vec<String> = self.host_names(vm, record.owners().map(|(host, _)| host));
            texts::alarm(vm, Fence::Conflict(owners).text(&record.name(vm)), fx);
        }
        self.state.alarmed = conflicts;
    }
}
