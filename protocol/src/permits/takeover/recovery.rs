//! A takeover that defines the VM on this host, from its order to the VM's first boot.
//!
//! A recovery defines the VM after its generation is durable:
//!
//! | Power fails | Afterwards |
//! |---|---|
//! | Before the generation | Nothing has changed |
//! | Before the VM is defined | The recovery is marked as abandoned. It can be repeated, or the former owner takes the VM back |
//! | After that | `recover` boots the VM when it is repeated |

use alloc::vec::Vec;
use core::{ops::Deref, time::Duration};

use super::{Attempt, Terms};
use crate::{
    effects::Effects,
    ids::{EvacuationId, VmId},
    owner_terms::{Cause, Recovery, RecoveryOrder, Refusal},
    permits::{Permits, State, guests::FRESH_AFTER_LISTS, ledger::Recovering},
    time::{Instant, milliseconds},
};

/// A recovered VM that has not booted by then may be evacuated as it is.
const BOOTS_WITHIN: Duration = Duration::from_secs(30);

impl<S: Deref<Target = State>> Permits<'_, S> {
    /// Whether a paused copy may be older than its disks, and must boot from them instead.
    pub(in crate::permits) fn has_stale_guest(&self, vm: VmId) -> bool {
        self.stored(vm).and_then(|it| it.recovering.as_ref()).is_some_and(|it| it.has_stale_guest)
            && self.state.legs.contains_key(&vm)
    }

    /// Whether a recovery is about to boot the VM here. A migration would take it away shut off.
    pub(crate) fn is_about_to_boot(&self, now: Instant, vm: VmId) -> bool {
        self.own_note(vm).is_some_and(|it| it.awaits_boot)
            && self.state.unbooted.get(&vm).is_none_or(|at| now.since(*at) < BOOTS_WITHIN)
    }
}

impl Permits<'_, &mut State> {
    /// `evacuations` have yet to move the VM. `copied_at`: when a migration's copy here was last known to be current.
    pub(crate) fn recover(
        &mut self,
        now: Instant,
        order: &RecoveryOrder,
        evacuations: Vec<(EvacuationId, u64)>,
        copied_at: Option<Instant>,
    ) -> Result<(), Refusal> {
        let (vm, to) = (order.vm, self.local.directory.name(self.local.me));
        self.check_recovery(now, order)?;
        match self.state.legs.get(&vm) {
            Some(leg) if leg.stage.is_incoming() && order.lost.contains(&leg.peer) => {}
            // The VM has left for a host that is lost, and only its replica is here.
            Some(leg) if self.listed(vm).is_none() && order.lost.contains(&leg.peer) => {}
            Some(_) => return Err(Refusal::Migrating(to)),
            None if self.listed(vm).is_some() => return Err(Refusal::Elsewhere(to)),
            None => {}
        }
        let copy_age_ms =
            copied_at.filter(|_| !order.shares_disks).map(|at| milliseconds(now.since(at)));
        let (name, from, data_age_ms) =
            (order.name.clone(), order.from.clone(), copy_age_ms.or(order.data_age_ms));
        let recovery = Recovery { vm, name, from, to, epoch: 0, data_age_ms, evacuations };
        self.begin_takeover(now, vm, Cause::Recovered, Terms::of(order))?.recovery =
            Some((recovery, order.boots, order.shares_disks));
        Ok(())
    }

    /// Makes the recovery that has just begun depend on evidence.
    pub(crate) fn rest_on_evidence(&mut self, vm: VmId) {
        if let Some(Attempt::Polling(takeover)) = self.state.attempts.get_mut(&vm) {
            takeover.terms.needs_evidence = true;
        }
    }

    /// The driver will define nothing more.
    pub(crate) fn end_recovery(&mut self, vm: VmId, fx: &mut Effects) {
        match self.state.attempts.get(&vm) {
            Some(Attempt::Defining) => {
                _ = self.state.attempts.insert(vm, Attempt::Ended(self.state.guests.lists()))
            }
            Some(Attempt::Polling(_)) => self.refuse(vm, Refusal::NotHere, fx),
            _ => {}
        }
        self.state.reviewed_at = None;
    }

    pub(in crate::permits) fn note_unbooted(&mut self, now: Instant, vm: VmId) {
        match self.own_note(vm).is_some_and(|it| it.awaits_boot) {
            true => _ = self.state.unbooted.entry(vm).or_insert(now),
            false => _ = self.state.unbooted.remove(&vm),
        }
    }

    pub(in crate::permits) fn advance_recovery(&mut self, vm: VmId, fx: &mut Effects) {
        let Some(Recovering { recovery, boots, .. }) =
            self.stored(vm).and_then(|it| it.recovering.clone())
        else {
            return;
        };
        let lists = self.state.guests.lists();
        let attempt = self.state.attempts.entry(vm).or_insert(Attempt::Ended(lists));
        let has_ended = matches!(attempt, Attempt::Ended(at) if lists >= *at + FRESH_AFTER_LISTS)
            && !self.has_stale_guest(vm);
        let can_resume = self.is_active(vm) && !self.has_stale_guest(vm);
        if self.listed(vm).is_some() && (can_resume || !self.state.legs.contains_key(&vm)) {
            self.state.attempts.remove(&vm);
            self.write_note(vm, fx, |note| {
                note.awaits_boot = boots;
                note.add(recovery);
            });
        } else if has_ended {
            self.state.attempts.insert(vm, Attempt::Refused(Refusal::NotHere));
            self.write_note(vm, fx, |note| note.is_abandoned = true);
        } else {
            return;
        }
        self.change(vm, fx, |stored| stored.recovering = None);
    }
}
