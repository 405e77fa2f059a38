//! VMs that were committed to a host which has been declared dead, or which has lost them.
//!
//! The commit is revoked, so that an operator can boot the VM elsewhere without the first copy resuming later.
//!
//! Invariants:
//! - [`Direct::SourceGone`] is never sent again for a revoked attempt, not after a restart either;
//! - such a VM is in doubt until a live host reports it as running. If this host has its permit again, the doubt also
//!   ends when the hypervisor no longer shows it as migrated: it has been removed, or is an ordinary shut-off VM.

use alloc::{string::String, vec::Vec};
use core::{ops::Deref, time::Duration};

use super::{Migrations, State};
use crate::{
    departures::{Phase, step},
    effects::Effects,
    ids::{MoveId, NodeId, VmId},
    journal::{DepartureRecord, Key, StrandedRecord, Value},
    message::Direct,
    output::{NoticeKind, Output},
    owner_terms::Order,
    sorted::Map,
    texts::{Handover, Status},
    time::Instant,
    vm::{Copy, RunState, Vm},
};

/// Time between two messages to a host that was declared dead and is reachable again.
const TELL_EVERY: Duration = Duration::from_secs(2);

/// Why a commit is revoked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RevokeReason {
    /// An operator has declared the destination dead.
    DeclaredDead,
    /// The destination has lost the copy, and the VM runs on a third host.
    LostThere,
    /// The VM was started on this very host.
    StartedHere,
    /// An operator has unfenced the VM on this host.
    Unfenced,
}

/// A VM whose commit is revoked.
#[derive(Debug, Clone, Hash)]
pub(crate) struct Revoked {
    departure: DepartureRecord,
    /// Whether the host that was declared dead has since reported that it has no copy.
    gone_there: bool,
    /// Whether a live host has reported running it.
    found: bool,
}

/// All VMs whose commit is revoked.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct InDoubt {
    all: Map<MoveId, Revoked>,
    told_at: Instant,
}

impl InDoubt {
    pub(crate) fn has(&self, id: MoveId) -> bool {
        self.all.contains_key(&id)
    }

    /// Whether a VM's commit is revoked and no host has reported it running.
    pub(crate) fn is_open(&self, vm: VmId) -> bool {
        self.all.iter().any(|(id, one)| id.vm == vm && !one.found)
    }

    /// The number of VMs that no host has reported running.
    pub(crate) fn open(&self) -> usize {
        self.all.values().filter(|one| !one.found).count()
    }

    /// Those VMs, each with the host that it was committed to.
    pub(super) fn destinations(&self) -> impl Iterator<Item = (VmId, NodeId)> {
        self.all.iter().filter(|(_, one)| !one.found).map(|(id, one)| (id.vm, one.departure.to))
    }

    /// A host has taken the VM.
    pub(super) fn note_found(&mut self, vm: VmId) {
        self.all.iter_mut().filter(|(id, _)| id.vm == vm).for_each(|(_, one)| one.found = true);
    }

    pub(crate) fn restore(&mut self, id: MoveId, record: StrandedRecord) {
        let StrandedRecord { departure, gone_there } = record;
        self.all.insert(id, Revoked { departure, gone_there, found: false });
    }
}

impl<S: Deref<Target = State>> Migrations<'_, S> {
    /// See [`crate::Node::declaration_refused`].
    pub(crate) fn declaration_refused(
        &self,
        now: Instant,
        node: NodeId,
        whole_site: bool,
    ) -> Option<String> {
        if let Some(reason) = self.host.journal_fault_text() {
            return Some(Status::DeclarationNotDurable { reason: &reason }.text());
        }
        let name = self.local.directory.name(node);
        let silence = now.since(self.cluster.silent_since(node));
        if self.cluster.membership().is_up(now, node) || self.cluster.observed().is_up(now, node) {
            return Some(Status::StillSending { name: &name }.text());
        }
        if silence <= self.local.config.dead_after {
            return Some(Status::RecentlyReachable { name: &name }.text());
        }
        let site = self.cluster.unreachable_site(now, node).filter(|_| !whole_site)?;
        Some(Status::SiteUnreachable { site: &site, name: &name }.text())
    }

    /// See [`crate::Node::resume_refused`].
    pub(crate) fn resume_refused(
        &self,
        source: NodeId,
        shares_disks: impl Fn(VmId) -> bool,
    ) -> Option<String> {
        let mut copies = self.state.arrivals.all().filter(|one| one.id.source == source);
        let copy = copies.find(|one| one.may_be_stale() && shares_disks(one.id.vm))?;
        let source = self.local.directory.name(source);
        Some(Handover::MayBeStale { vm: &copy.vm.name, source: &source }.text())
    }

    /// The names of the VMs in doubt that were committed to a node, and that this host has not taken back.
    pub(crate) fn names_revoked_from(&self, node: NodeId) -> Vec<String> {
        let open = self.state.in_doubt.all.values().filter(|one| !one.found);
        open.map(|one| &one.departure)
            .filter(|it| it.to == node && !self.permits.has_permit(it.vm.id))
            .map(|it| it.vm.name.clone())
            .collect()
    }

    /// The VMs in doubt, each with its reason.
    pub(crate) fn listed_in_doubt(&self, now: Instant) -> impl Iterator<Item = (&Vm, String)> {
        let open = self.state.in_doubt.all.values().filter(|one| !one.found);
        open.map(move |one| {
            let to = self.local.directory.name(one.departure.to);
            let is_back = self.cluster.observed().is_up(now, one.departure.to);
            let owner = self.permits.roles(one.departure.vm.id).map(|it| it.owner);
            let reason = match one.gone_there {
                _ if self.permits.has_permit(one.departure.vm.id) => {
                    Handover::AwaitsStartAtSource { to: &to }.text()
                }
                true => Handover::NoCopyThere { to: &to }.text(),
                false if is_back && owner == Some(one.departure.to) => {
                    Handover::OwnedThere { to: &to }.text()
                }
                false if is_back => Handover::WithdrawnFromReachable { to: &to }.text(),
                false => Handover::DestinationDeclaredDead { to: &to }.text(),
            };
            (&one.departure.vm, reason)
        })
    }
}

impl Migrations<'_, &mut State> {
    /// An operator has declared a host dead.
    pub(crate) fn declared_dead(&mut self, now: Instant, node: NodeId, fx: &mut Effects) {
        self.void_claims(node, fx);
        for vm in self.state.arrivals.vms() {
            let claimed = self.claimant(vm, node).map(|node| self.local.directory.name(node));
            let Some(arrival) = self.state.arrivals.get_mut(vm).filter(|one| one.id.source == node)
            else {
                continue;
            };
            let needs_takeover = self.permits.is_enabled() && !arrival.vm.policy.post_copy;
            // Without an owner, only the arrival keeps a definition here from starting.
            let is_owned = self.permits.roles(vm).is_some();
            match claimed {
                _ if needs_takeover && is_owned && arrival.is_empty_reservation() => {
                    arrival.source_withholds(fx)
                }
                // The source may have run it since, so only `unfence` or `recover` makes this copy the VM.
                _ if needs_takeover && arrival.is_declined && arrival.restored => {
                    self.obey(now, vm, Order::AbandonArrival, fx)
                }
                // Nothing is left to take over.
                _ if needs_takeover && arrival.lost && self.permits.is_undefined(vm) => {
                    self.obey(now, vm, Order::AbandonArrival, fx)
                }
                None if needs_takeover => {}
                None => arrival.source_declared_dead(now, fx),
                // A living source would revoke this commit.
                Some(_) if arrival.lost => arrival.source_withholds(fx),
                Some(third) => fx.notice(
                    NoticeKind::Rejected,
                    Handover::NotResumedWhileClaimed { vm: &arrival.vm.name, third: &third }.text(),
                ),
            }
        }
        for vm in self.state.departures.vms() {
            let Some(departure) = self.state.departures.get_mut(vm).filter(|one| one.to == node)
            else {
                continue;
            };
            match departure.phase {
                // Only its confirmation was missing.
                Phase::Gone { .. } if self.permits.has_moved_on(departure.id, node) => {
                    let ended = departure.settled(None, 0, fx);
                    self.departure_ended(now, vm, ended, fx);
                }
                // The takeover that has begun ends it.
                Phase::Gone { .. } if self.permits.is_enabled() => {}
                Phase::Gone { .. } => self.revoke(vm, RevokeReason::DeclaredDead, fx),
                _ if departure.ahead => departure.ends_with_destination(now, fx),
                Phase::Deciding { .. } => self.decide_alone(now, vm, fx),
                _ => {}
            }
        }
    }

    /// Decides a departure whose destination will never answer.
    pub(super) fn decide_alone(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        let is_undefined = self.permits.is_enabled() && self.permits.is_undefined(vm);
        let departure = self.state.departures.get_mut(vm);
        if let Some(one) = departure.filter(|it| matches!(it.phase, Phase::Deciding { .. })) {
            // It is undefined only once all has arrived. Any other copy there will never run, so the guest continues here.
            let has_arrived = is_undefined && one.vm.is_only_disks();
            one.destination_has(
                now,
                if has_arrived { Copy::ShutOff } else { Copy::Absent },
                false,
                fx,
            );
        }
    }

    /// Revokes a commit for good.
    pub(super) fn revoke(&mut self, vm: VmId, why: RevokeReason, fx: &mut Effects) {
        let Some(departure) = self.state.departures.remove(vm) else { return };
        let (id, record) = (departure.id, departure.record());
        fx.erase(&Key::Departure(id));
        let one = Revoked { departure: record, gone_there: false, found: false };
        self.save_revoked(id, one, fx);
        fx.out(Output::CloseMove { id });
        let (name, to) = (&departure.vm.name, self.local.directory.name(departure.to));
        let said = match why {
            RevokeReason::Unfenced if self.permits.is_enabled() && !self.permits.runs(vm) => {
                Some((NoticeKind::Vm, Handover::OffAtSource { name, to: &to }.text()))
            }
            RevokeReason::LostThere | RevokeReason::Unfenced => None,
            RevokeReason::DeclaredDead => {
                Some((NoticeKind::Unknown, Handover::Revoked { name, to: &to }.text()))
            }
            RevokeReason::StartedHere => {
                Some((NoticeKind::Alarm, Handover::StartedAtSource { name, to: &to }.text()))
            }
        };
        if let Some((kind, text)) = said {
            fx.vm_notice(kind, vm, departure.evacuation, text);
        }
        fx.urgent();
    }

    /// This host has the permit of a VM again, whose guest had left in a live migration.
    pub(super) fn revoke_with_permit(&mut self, vm: VmId, fx: &mut Effects) {
        if self.state.departures.get(vm).is_some_and(|one| one.is_gone()) {
            self.revoke(vm, RevokeReason::Unfenced, fx);
        }
        self.forget_stale_definition(vm, fx);
        fx.out(Output::Look { vm });
    }

    /// The hypervisor has said what it has of a VM. It does not list one that shows as migrated.
    pub(super) fn revoked_inspected(&mut self, vm: VmId, copy: Copy, fx: &mut Effects) {
        if copy != Copy::MovedAway && self.state.in_doubt.is_open(vm) && self.permits.has_permit(vm)
        {
            self.state.in_doubt.note_found(vm);
            if copy == Copy::ShutOff {
                self.note_stopped(vm, fx);
            }
            fx.urgent();
        }
    }

    fn save_revoked(&mut self, id: MoveId, one: Revoked, fx: &mut Effects) {
        let record =
            StrandedRecord { departure: one.departure.clone(), gone_there: one.gone_there };
        fx.persist(&Key::Stranded(id), &Value::Stranded(record));
        self.state.in_doubt.all.insert(id, one);
    }

    /// Handles a destination's message about a revoked attempt. Returns whether it is one.
    pub(super) fn receive_about_revoked(
        &mut self,
        now: Instant,
        from: NodeId,
        id: MoveId,
        direct: &Direct,
        fx: &mut Effects,
    ) -> bool {
        let Some(one) = self.state.in_doubt.all.get(&id).filter(|one| one.departure.to == from)
        else {
            return false;
        };
        let mut one = one.clone();
        match direct {
            Direct::Settled { downtime_ms, ago_ms, .. } => {
                self.state.in_doubt.all.remove(&id);
                fx.erase(&Key::Stranded(id));
                if self.state.departures.get(id.vm).is_some()
                    || self.runs_idle(id.vm)
                    || self.released.has_own_instance(id.vm)
                    || self.permits.is_enabled() && !self.permits.is_sent(id.vm)
                {
                    fx.send_after_durable(from, Direct::Closed { id });
                    return true;
                }
                // The VM ran there before the declaration, or was resumed there by hand.
                let record = one.departure;
                let mut departure = step::restored(now, id, record, fx);
                let ended = departure.settled(*downtime_ms, *ago_ms, fx);
                self.state.departures.insert(departure);
                self.departure_ended(now, id.vm, ended, fx);
            }
            Direct::Discarded { .. } | Direct::DestinationHas { copy: Copy::Absent, .. }
                if !one.gone_there =>
            {
                one.gone_there = true;
                self.save_revoked(id, one, fx);
            }
            _ => {}
        }
        true
    }

    /// Informs hosts that were declared dead and are back, and looks for the VMs elsewhere.
    pub(crate) fn tick_revoked(&mut self, now: Instant, fx: &mut Effects) {
        let tells = now.since(self.state.in_doubt.told_at) >= TELL_EVERY;
        if self.state.in_doubt.all.is_empty() || !tells {
            return;
        }
        self.state.in_doubt.told_at = now;
        let ids: Vec<MoveId> = self.state.in_doubt.all.keys().copied().collect();
        for id in ids {
            let at = self.inventory.others_running(now, id.vm).next();
            // The list may predate the switchover. A host with the permit asks its hypervisor instead.
            let here = self.host.vms().get(&id.vm).is_some_and(|vm| vm.state == RunState::Running)
                && !self.permits.has_permit(id.vm);
            let at = at.or_else(|| here.then_some(self.local.me));
            let to = self.state.in_doubt.all.get(&id).map(|one| one.departure.to);
            let is_back = to.is_some_and(|to| self.cluster.observed().is_up(now, to));
            let Some(one) = self.state.in_doubt.all.get_mut(&id) else { continue };
            if let (false, Some(at)) = (one.found, at) {
                one.found = true;
                let text = Handover::FoundRunning {
                    vm: &one.departure.vm.name,
                    host: &self.local.directory.name(at),
                }
                .text();
                fx.vm_notice(NoticeKind::Vm, id.vm, one.departure.evacuation, text);
            }
            if !one.found && self.permits.has_permit(id.vm) {
                fx.out(Output::Look { vm: id.vm });
            }
            if one.found && one.gone_there {
                self.state.in_doubt.all.remove(&id);
                fx.erase(&Key::Stranded(id));
                if !self.host.vms().contains_key(&id.vm) {
                    self.note_stale_definition(id, fx);
                }
            } else if !one.gone_there && is_back {
                fx.send(one.departure.to, Direct::Withheld { id });
            }
        }
    }
}
