//! Takes a VM from a lost host: announce, define, claim.
//!
//! | Power fails | Afterwards |
//! |---|---|
//! | Before all have answered | The intent is withdrawn |
//! | Before the VM is defined | The same |
//! | After that | The VM is claimed, and `recover` boots it when it is repeated |

use alloc::{collections::BTreeSet, vec::Vec};
use core::{ops::Deref, time::Duration};

use super::{
    FRESH_AFTER_LISTS, Handover, Order, Ownership, State,
    api::{Cause, Progress, Recovery, RecoveryOrder, Refusal},
    exchange::Purpose,
    frame::Presence,
    record::{Fate, Intent},
};
use crate::{
    effects::Effects,
    ids::{EvacuationId, NodeId, VmId},
    time::{Instant, milliseconds},
};

/// Time for all hosts to answer, to notice the loss, and to discard what a migration has left.
const AGREED_WITHIN: Duration = Duration::from_secs(60);
/// Recoveries of one VM that a host remembers for reports.
const RECOVERIES_KEPT: usize = 4;

/// What this daemon knows of a recovery beyond its intent.
#[derive(Debug, Clone, Hash)]
pub(super) enum Attempt {
    Ordered(RecoveryOrder, Instant),
    /// Nothing more will be defined. Counts the hypervisor's lists since.
    Ended(u8),
    Refused(Refusal),
}

impl Attempt {
    pub(super) fn count_list(&mut self) {
        if let Self::Ended(lists) = self {
            *lists = lists.saturating_add(1);
        }
    }
}

impl<S: Deref<Target = State>> Ownership<'_, S> {
    pub(super) fn own_intent(&self, vm: VmId) -> Option<&Intent> {
        self.record(vm).entries.get(&self.local.me)?.intent.as_ref()
    }

    /// Whether the VM was recovered onto this host, and has not run since.
    pub(crate) fn awaits_first_boot(&self, vm: VmId) -> bool {
        self.record(vm).owners().any(|(host, claim)| host == self.local.me && claim.awaits_boot)
    }

    /// Whether the VM has left `source` without Lifeboat, for another host than a migration's `destination`.
    pub(crate) fn has_passed_by(&self, vm: VmId, source: NodeId, destination: NodeId) -> bool {
        let current = || self.record(vm).current();
        current().any(|(_, claim)| claim.cause == Cause::Observed)
            && current().all(|(host, _)| host != source && host != destination)
    }

    fn ordered(&self, vm: VmId) -> Option<&RecoveryOrder> {
        match self.state.attempts.get(&vm)? {
            Attempt::Ordered(order, _) => Some(order),
            _ => None,
        }
    }

    /// The order of a recovery that all hosts have agreed to.
    fn agreed(&self, vm: VmId) -> Option<&RecoveryOrder> {
        let mut intents = self.record(vm).intents();
        let is_agreed = intents.any(|(host, it)| host == self.local.me && it.replaces.is_some());
        self.ordered(vm).filter(|_| is_agreed && self.is_durable())
    }

    /// Whether a host takes no part in a recovery.
    fn is_excused(&self, now: Instant, order: &RecoveryOrder, host: NodeId) -> bool {
        let is_lost = order.lost.contains(&host) && !self.is_up(now, host);
        let is_named = order.without.contains(&host) && self.inventory.is_unavailable(now, host);
        host != self.local.me && (is_lost || is_named || !self.is_member(host))
    }

    /// The hosts that must store this host's intent.
    pub(super) fn consulted(&self, now: Instant, vm: VmId) -> impl Iterator<Item = NodeId> {
        let order = self.ordered(vm);
        let takes_part =
            move |host: &NodeId| order.is_some_and(|it| !self.is_excused(now, it, *host));
        self.others().filter(takes_part).filter(|host| !self.is_older(*host))
    }

    /// What forbids a recovery, by what this host knows. Changes nothing.
    pub(crate) fn check_recovery(
        &self,
        now: Instant,
        order: &RecoveryOrder,
    ) -> Result<(), Refusal> {
        let (vm, record) = (order.vm, self.record(order.vm));
        let name = |host| self.host_name(vm, host);
        let is_excused = |host| self.is_excused(now, order, host);
        if self.is_removed() {
            return Err(Refusal::Removed);
        }
        let older = self.active_on(now, vm).find(|host| self.is_older(*host));
        for host in record.owners().map(|(host, _)| host).chain(older) {
            match (order.lost.contains(&host), is_excused(host)) {
                (true, true) => {}
                (true, false) => return Err(Refusal::Alive(name(host))),
                (false, _) => return Err(Refusal::Elsewhere(name(host))),
            }
        }
        let silent = self.others().filter(|host| !is_excused(*host) && !self.is_up(now, *host));
        let silent = self.host_names(vm, silent);
        if !silent.is_empty() {
            return Err(Refusal::Silent(silent));
        }
        let intending = || record.intents().map(|(host, _)| host).filter(|host| is_excused(*host));
        if let Some(host) = intending().find(|host| !order.lost.contains(host)) {
            return Err(Refusal::Recovering(name(host)));
        }
        let copies = record.current().filter(|(host, claim)| claim.has_copy() && is_excused(*host));
        let is_held =
            |host| record.standbys().any(|(it, _)| !is_excused(it) && record.asks(host, it));
        let unseen = record.unseen_recipients().filter(|host| is_excused(*host));
        match copies
            .map(|(host, _)| host)
            .chain(intending())
            .chain(unseen)
            .find(|host| !is_held(*host))
        {
            Some(host) if !order.is_not_held => Err(Refusal::NotHeld(name(host))),
            _ => Ok(()),
        }
    }

    /// What forbids stopping the instance on a reachable `host` for a recovery, or would forbid that recovery afterwards.
    pub(crate) fn check_replacement(
        &self,
        now: Instant,
        order: &RecoveryOrder,
        host: NodeId,
    ) -> Result<(), Refusal> {
        let (vm, record) = (order.vm, self.record(order.vm));
        let name = |host| self.host_name(vm, host);
        let silent = self.others().filter(|it| {
            !self.is_up(now, *it) && (*it == host || !self.is_excused(now, order, *it))
        });
        let silent = self.host_names(vm, silent);
        let mut holders = record.owners().map(|(it, _)| it).chain(self.active_on(now, vm));
        let refusals = [
            self.is_removed().then_some(Refusal::Removed),
            (!self.is_ready()).then_some(Refusal::NotReady),
            (!silent.is_empty()).then_some(Refusal::Silent(silent)),
            holders.find(|it| *it != host).map(|it| Refusal::Elsewhere(name(it))),
            record.intents().next().map(|(it, _)| Refusal::Recovering(name(it))),
            self.handover(vm).map(|_| Refusal::Migrating(name(self.local.me))),
        ];
        refusals.into_iter().flatten().next().map_or(Ok(()), Err)
    }

    /// The other hosts that take part, and that are recovering the VM too.
    fn competitors(&self, now: Instant, order: &RecoveryOrder) -> impl Iterator<Item = NodeId> {
        let hosts = self.record(order.vm).intents().map(|(host, _)| host);
        hosts.filter(move |host| *host != self.local.me && !self.is_excused(now, order, *host))
    }

    /// What this host's intent still waits for.
    fn objection(&self, now: Instant, order: &RecoveryOrder, intent: &Intent) -> Option<Refusal> {
        let (vm, purpose) = (order.vm, Purpose::Recovery(intent.stamp));
        let name = |host| self.host_name(vm, host);
        let competitor =
            self.competitors(now, order).next().map(|it| Refusal::Recovering(name(it)));
        competitor.or_else(|| {
            self.consulted(now, vm).find_map(|host| match self.answer_of(vm, purpose, host) {
                Some(Presence::Inactive) => None,
                Some(Presence::Reaches(owner)) => Some(Refusal::Alive(name(owner))),
                Some(Presence::Migrating) => Some(Refusal::Migrating(name(host))),
                Some(Presence::Active) => Some(Refusal::Elsewhere(name(host))),
                None => Some(Refusal::Silent([name(host)].into())),
            })
        })
    }

    pub(crate) fn progress(&self, vm: VmId) -> Progress {
        let is_clear = self.handover(vm).is_none() && self.listed(vm).is_none();
        match (self.own_intent(vm), self.state.attempts.get(&vm)) {
            (Some(_), _) if self.agreed(vm).is_some() && is_clear => Progress::Define,
            (Some(_), _) => Progress::Waiting,
            (None, Some(Attempt::Refused(why))) => Progress::Refused(why.clone()),
            (None, _) if self.record(vm).is_owner(self.local.me) => Progress::Owned,
            (None, _) => Progress::Refused(Refusal::NotHere),
        }
    }

    /// Whether a paused copy may be older than its disks, and must boot from them instead.
    pub(super) fn has_stale_guest(&self, vm: VmId) -> bool {
        let may_be_stale =
            matches!(self.handover(vm), Some(Handover::Receiving { may_be_stale: true, .. }));
        may_be_stale && self.agreed(vm).is_some_and(|order| order.shares_disks)
    }

    /// What a recovery means for this host's migration of the VM.
    pub(super) fn order(&self, now: Instant, vm: VmId) -> Option<Order> {
        let (me, record) = (self.local.me, self.record(vm));
        let (from, has_no_guest) = match self.handover(vm)? {
            Handover::Receiving { from, is_lost, .. } => (from, is_lost),
            Handover::Arrived => return None,
            // A removed host never confirms, and the VM has been recovered from it since.
            Handover::Committed { to, .. }
                if !self.is_member(to)
                    && record.is_displaced(to)
                    && !record.is_owner(me)
                    && self.listed(vm).is_none() =>
            {
                return Some(Order::AbandonDeparture);
            }
            _ => {
                // A VM can return, and be recovered here, before its earlier departure is confirmed.
                let is_over = record.is_displaced(me) || self.agreed(vm).is_some();
                return (is_over && !self.is_active(vm)).then_some(Order::AbandonDeparture);
            }
        };
        if self.listed(vm).is_none() {
            let is_lost =
                record.intents().any(|(_, it)| it.lost.contains(&from)) && !self.is_up(now, from);
            let is_over = is_lost
                || self.is_overtaken(vm, from)
                || has_no_guest && self.has_passed_by(vm, from, me);
            return is_over.then_some(Order::DiscardArrival);
        }
        if record.is_displaced(me) {
            return Some(Order::AbandonArrival);
        }
        self.agreed(vm).filter(|_| !self.has_stale_guest(vm))?;
        Some(if self.is_active(vm) { Order::CommitArrival } else { Order::AbandonArrival })
    }
}

impl Ownership<'_, &mut State> {
    /// `evacuations` have yet to move the VM. `copied_at`: when a migration's copy here was last known to be current.
    pub(crate) fn recover(
        &mut self,
        now: Instant,
        order: RecoveryOrder,
        evacuations: Vec<(EvacuationId, u64)>,
        copied_at: Option<Instant>,
        fx: &mut Effects,
    ) -> Result<(), Refusal> {
        let (me, vm) = (self.local.me, order.vm);
        let own_name = self.local.directory.name(me);
        if !self.is_ready() || self.host.journal_fault_text().is_some() {
            return Err(Refusal::NotReady);
        }
        self.check_recovery(now, &order)?;
        if let Some(host) = self.competitors(now, &order).next().or(self.own_intent(vm).map(|_| me))
        {
            return Err(Refusal::Recovering(self.host_name(vm, host)));
        }
        match self.handover(vm) {
            Some(Handover::Receiving { from, .. }) if order.lost.contains(&from) => {}
            Some(_) => return Err(Refusal::Migrating(own_name)),
            None if self.listed(vm).is_none() && self.record(vm).copy(me).is_none() => {}
            None => return Err(Refusal::Elsewhere(own_name)),
        }
        let copy_age_ms =
            copied_at.filter(|_| !order.shares_disks).map(|at| milliseconds(now.since(at)));
        let recovery = Recovery {
            vm,
            name: order.name.clone(),
            from: order.from.clone(),
            to: own_name,
            epoch: 0,
            data_age_ms: copy_age_ms.or(order.data_age_ms),
            evacuations,
        };
        let lost: BTreeSet<NodeId> =
            order.lost.iter().copied().filter(|it| !self.is_up(now, *it)).collect();
        self.write(now, vm, fx, |entry| {
            entry.intent = Some(Intent {
                stamp: entry.revision,
                lost,
                boots: order.boots,
                recovery,
                replaces: None,
            });
        });
        self.state.attempts.insert(vm, Attempt::Ordered(order, now));
        Ok(())
    }

    /// The driver will define nothing more.
    pub(crate) fn end_recovery(&mut self, vm: VmId) {
        if self.ordered(vm).is_some() {
            self.state.attempts.insert(vm, Attempt::Ended(0));
            self.state.reviewed_at = None;
        }
    }

    pub(super) fn advance_recovery(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        let Some(intent) = self.own_intent(vm).cloned() else { return };
        let attempt = self.state.attempts.entry(vm).or_insert(Attempt::Ended(0)).clone();
        let is_defined = self.listed(vm).is_some() && self.handover(vm).is_none();
        let outcome = match attempt {
            _ if is_defined && self.complete_recovery(now, vm, fx) => Ok(()),
            Attempt::Ordered(order, since) if intent.replaces.is_none() => {
                self.seek_agreement(now, &order, &intent, now.since(since), fx)
            }
            Attempt::Ordered(..) => Ok(()),
            Attempt::Ended(lists) if intent.replaces.is_some() && lists < FRESH_AFTER_LISTS => {
                Ok(())
            }
            Attempt::Ended(_) | Attempt::Refused(_) => Err(Refusal::NotHere),
        };
        if let Err(why) = outcome {
            self.write(now, vm, fx, |entry| entry.intent = None);
            self.state.attempts.insert(vm, Attempt::Refused(why));
        }
    }

    fn seek_agreement(
        &mut self,
        now: Instant,
        order: &RecoveryOrder,
        intent: &Intent,
        waited: Duration,
        fx: &mut Effects,
    ) -> Result<(), Refusal> {
        let (me, vm) = (self.local.me, order.vm);
        self.check_recovery(now, order)?;
        // Of two recoveries at once, each sees the other's intent. That of the lower host continues.
        if let Some(host) = self.competitors(now, order).find(|host| *host < me) {
            return Err(Refusal::Recovering(self.host_name(vm, host)));
        }
        let is_here = self.listed(vm).is_some() && self.handover(vm).is_none();
        if is_here || self.record(vm).fate_at(me, intent.stamp).is_some() {
            return Err(Refusal::NotHere);
        }
        let is_gated = self.state.facts.as_ref().is_some_and(|facts| facts.gated.contains(&vm));
        if let Some(why) =
            self.objection(now, order, intent).or((!is_gated).then_some(Refusal::NotReady))
        {
            return if waited < AGREED_WITHIN { Ok(()) } else { Err(why) };
        }
        let replaces = Some(self.record(vm).replaced_by(me));
        let mut agreed = Intent { replaces, ..intent.clone() };
        // A host may have counted as up when the recovery was ordered.
        agreed.lost.extend(order.lost.iter().filter(|it| !self.is_up(now, **it)));
        self.write(now, vm, fx, |entry| entry.intent = Some(agreed));
        // Every host that could have taken it has just answered, or is off.
        self.set_confirmed(now, vm, true, fx);
        Ok(())
    }

    /// Turns an agreed intent into a claim. Returns whether there was one.
    pub(super) fn complete_recovery(&mut self, now: Instant, vm: VmId, fx: &mut Effects) -> bool {
        let Some(Intent { stamp, lost, boots, recovery, replaces: Some(replaces) }) =
            self.own_intent(vm).cloned()
        else {
            return false;
        };
        let is_void = self.record(vm).fate_at(self.local.me, stamp).is_some();
        self.claim(now, vm, Cause::Recovered, None, fx);
        self.write(now, vm, fx, |entry| {
            let Some(claim) = &mut entry.claim else { return };
            // With the intent's stamp, whatever has superseded that supersedes the claim.
            (claim.stamp, claim.lost, claim.awaits_boot) = (stamp, lost, boots);
            entry
                .recoveries
                .extend((!is_void).then_some(Recovery { epoch: claim.epoch, ..recovery }));
            entry.recoveries.drain(..entry.recoveries.len().saturating_sub(RECOVERIES_KEPT));
            entry.intent = None;
        });
        self.store(now, vm, fx, |stored| {
            replaces
                .into_iter()
                .for_each(|(host, up_to)| stored.record.supersede(host, up_to, Fate::Displaced));
        });
        self.state.attempts.remove(&vm);
        true
    }
}
