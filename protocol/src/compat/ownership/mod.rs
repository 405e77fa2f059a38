//! The ownership rules of release 0.2.0. They are frozen, and apply only to a node that never [converts](conversion).
//!
//! A host that has a VM *claims* it, and thereby supersedes the claims that it knows. The host with the one remaining
//! claim is the *owner*. A host that could recover the VM declares itself a *standby*, and becomes a *witness* once the
//! owner has promised to ask it after a boot. `docs/internals/ownership.md` has the argument.
//!
//! Invariants:
//! - *ask after a boot*: a guarded VM starts only when every host that could have taken it has answered in this boot;
//! - *announce before recovery*: a VM is defined only when every host that the operator has not named has stored the
//!   intent, and one of them is a witness of each lost owner;
//! - *durable first*: no message, duty or permission rests on a change that a power cut could undo;
//! - *no automatic choice*: a host that had power when its VM was taken claims it again. Only an operator ends that.
//!
//! Silence, an undecodable message and a change of membership never count as an answer.
//!
//! The component is idle until the driver calls [`crate::Node::track_owners`].

mod claims;
mod conversion;
mod exchange;
mod fences;
pub(crate) mod frame;
mod ledger;
mod leftovers;
mod overrides;
pub(crate) mod probe;
mod record;
mod recovery;
#[cfg(test)]
mod tests;
mod views;

use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::String,
    vec::Vec,
};
use core::{ops::Deref, time::Duration};

pub(crate) use self::leftovers::Leftover;
use self::{
    exchange::Poll,
    frame::Stored,
    ledger::Ledger,
    record::{Entry, Record, Stamp},
    recovery::Attempt,
};
use crate::{
    cluster::Cluster,
    effects::{Effects, Event},
    host::Host,
    ids::{MoveId, NodeId, VmId},
    inventory::Inventories,
    local::Local,
    outbox::Outbox,
    owner_terms::{Facts, OlderClaim, Order, api, texts},
    time::Instant,
    vm::{RunState, Vm},
    wire::DecodeError,
};

/// The first wire version with ownership records.
const FIRST_WIRE_VERSION: u8 = 14;
/// Longest time between two reviews of this host's VMs.
const REVIEW_EVERY: Duration = Duration::from_millis(500);
/// Lists of the hypervisor after which one is certainly newer than an event. The first may have been under way.
const FRESH_AFTER_LISTS: u8 = 2;

static NO_RECORD: Record = Record { entries: BTreeMap::new(), superseded: BTreeMap::new() };

/// A VM's open migration, as far as it concerns ownership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Handover {
    Reserving {
        id: MoveId,
        to: NodeId,
    },
    Sending {
        to: NodeId,
    },
    Committed {
        to: NodeId,
        /// The destination has reported that it has no guest.
        is_lost: bool,
    },
    /// The commit was withdrawn.
    Revoked {
        to: NodeId,
    },
    /// `is_restored`: it began before this daemon. `may_be_stale`: its source may have resumed the guest since.
    Receiving {
        from: NodeId,
        is_restored: bool,
        may_be_stale: bool,
        is_committed: bool,
        /// Its source has kept the VM, and the disks here must be kept too.
        is_disowned: bool,
        /// Its source has committed, and the guest has stopped here.
        is_lost: bool,
    },
    /// It has settled here, and the hypervisor has yet to list it.
    Arrived,
}

impl Handover {
    fn destination(self) -> Option<NodeId> {
        match self {
            Self::Reserving { to, .. }
            | Self::Sending { to }
            | Self::Committed { to, .. }
            | Self::Revoked { to } => Some(to),
            Self::Receiving { .. } | Self::Arrived => None,
        }
    }
}

/// A VM in the hypervisor's list.
#[derive(Debug, Clone, Hash)]
struct Listed {
    name: String,
    state: RunState,
    /// It was inactive or absent in the list before, and has not been reviewed since.
    has_started: bool,
    was_in_first_list: bool,
    /// Since when it runs here without being owned, and the lists since.
    runs_unowned: Option<(Instant, u8)>,
}

#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct State {
    /// `None` while the component is idle.
    facts: Option<Facts>,
    ledger: Ledger,
    stamps: u64,
    /// The journal write that has the last change.
    written: u64,
    /// `None` until the hypervisor has answered.
    listed: Option<BTreeMap<VmId, Listed>>,
    /// VMs that have left the list, until their claims say so.
    unlisted: BTreeSet<VmId>,
    /// The destinations of unguarded VMs, until their copies here are gone.
    sent_unguarded: BTreeMap<VmId, NodeId>,
    /// VMs that the driver has retired, likewise.
    retired: BTreeSet<VmId>,
    handovers: BTreeMap<VmId, Handover>,
    polls: BTreeMap<VmId, Poll>,
    attempts: BTreeMap<VmId, Attempt>,
    /// What each host has reported of older releases' recoveries, and the ids of those that were dealt with.
    older: BTreeMap<NodeId, Vec<OlderClaim>>,
    older_taken: BTreeSet<u64>,
    /// Records that this host has changed and not sent yet.
    unsent: BTreeSet<VmId>,
    /// The summary that each replication partner was last sent, and when.
    offered: BTreeMap<NodeId, (u64, Instant)>,
    /// The conflicts for which an alarm was raised.
    alarmed: BTreeSet<VmId>,
    /// `None` if a review is due.
    reviewed_at: Option<Instant>,
}

/// [`State`] with the components that it reads.
pub(crate) struct Ownership<'a, S = &'a State> {
    pub(crate) state: S,
    pub(crate) local: &'a Local,
    pub(crate) host: &'a Host,
    pub(crate) outbox: &'a Outbox,
    pub(crate) cluster: &'a Cluster,
    pub(crate) inventory: Inventories<'a>,
}

impl State {
    pub(crate) fn is_enabled(&self) -> bool {
        self.facts.is_some()
    }

    pub(crate) fn restore(
        &mut self,
        now: Instant,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), DecodeError> {
        self.ledger.restore(now, key, value)
    }

    /// Returns whether they have changed.
    pub(crate) fn set_facts(&mut self, facts: Facts) -> bool {
        let has_changed = self.facts.as_ref() != Some(&facts);
        self.facts = Some(facts);
        self.reviewed_at.take_if(|_| has_changed);
        has_changed
    }

    pub(crate) fn set_handovers(&mut self, handovers: BTreeMap<VmId, Handover>) {
        self.reviewed_at.take_if(|_| handovers != self.handovers);
        self.handovers = handovers;
    }

    /// Takes the hypervisor's list as it is.
    pub(crate) fn set_vms(&mut self, vms: &[Vm]) {
        if !self.is_enabled() {
            return;
        }
        let is_first = self.listed.is_none();
        let mut before = self.listed.take().unwrap_or_default();
        let listed = vms.iter().map(|vm| {
            let old = before.remove(&vm.id);
            let old = old.as_ref();
            let was_inactive =
                old.is_none_or(|old| old.state == RunState::ShutOff || old.has_started);
            let runs_unowned = old.and_then(|old| old.runs_unowned);
            let listed = Listed {
                name: vm.name.clone(),
                state: vm.state,
                has_started: !is_first && was_inactive && vm.state != RunState::ShutOff,
                was_in_first_list: old.map_or(is_first, |old| old.was_in_first_list),
                runs_unowned: runs_unowned.map(|(since, lists)| (since, lists.saturating_add(1))),
            };
            (vm.id, listed)
        });
        self.listed = Some(listed.collect());
        self.attempts.values_mut().for_each(Attempt::count_list);
        self.reviewed_at = None;
        self.unlisted.extend(before.keys());
    }
}

impl<S: Deref<Target = State>> Ownership<'_, S> {
    fn record(&self, vm: VmId) -> &Record {
        self.state.ledger.get(vm).map_or(&NO_RECORD, |stored| &stored.record)
    }

    fn listed(&self, vm: VmId) -> Option<&Listed> {
        self.state.listed.as_ref()?.get(&vm)
    }

    fn handover(&self, vm: VmId) -> Option<Handover> {
        self.state.handovers.get(&vm).copied()
    }

    fn is_active(&self, vm: VmId) -> bool {
        self.listed(vm).is_some_and(|it| it.state != RunState::ShutOff)
    }

    /// Whether this host knows which VMs it has.
    pub(crate) fn is_ready(&self) -> bool {
        self.state.listed.is_some() && self.host.hypervisor_down().is_none()
    }

    pub(crate) fn is_durable(&self) -> bool {
        self.outbox.is_durable(self.state.written)
    }

    fn is_removed(&self) -> bool {
        self.state.facts.as_ref().is_some_and(|facts| facts.is_removed)
    }

    fn is_member(&self, host: NodeId) -> bool {
        self.local.directory.node(host).is_some()
    }

    fn others(&self) -> impl Iterator<Item = NodeId> {
        self.local.directory.nodes().map(|(host, _)| host).filter(|host| *host != self.local.me)
    }

    fn is_up(&self, now: Instant, host: NodeId) -> bool {
        // Heartbeats come before a returning host's status, but rare ones time out long after it.
        let heard = self.cluster.membership().up_peer(now, host);
        let is_heard =
            heard.is_some_and(|it| now.since(it.heard_at) <= self.local.config.dead_after);
        (is_heard || self.cluster.is_up(now, host)) && self.is_member(host)
    }

    /// Whether a host is known to run a release without ownership records.
    pub(crate) fn is_older(&self, host: NodeId) -> bool {
        self.cluster.wire_version(host).is_some_and(|version| version < FIRST_WIRE_VERSION)
    }

    /// The other reachable hosts whose inventories list the VM as running or paused. A source lists it so until its
    /// migration is closed, although the guest is gone.
    fn active_on(&self, now: Instant, vm: VmId) -> impl Iterator<Item = NodeId> {
        let lists =
            self.inventory.hosts().iter().filter(move |(_, known)| known.live.contains(&vm));
        lists
            .filter(move |(host, known)| {
                known.running.contains(&vm) || !self.record(vm).is_left_over(**host)
            })
            .map(|(host, _)| *host)
            .filter(move |host| self.is_up(now, *host))
    }

    fn host_name(&self, vm: VmId, host: NodeId) -> String {
        let entry = self.record(vm).entries.get(&host);
        entry.map_or_else(|| self.local.directory.name(host), |entry| entry.host.clone())
    }

    fn host_names(&self, vm: VmId, hosts: impl IntoIterator<Item = NodeId>) -> Vec<String> {
        let mut names: Vec<String> =
            hosts.into_iter().map(|host| self.host_name(vm, host)).collect();
        names.sort();
        names
    }

    /// The VMs of which this host has, or had, more than a replica.
    fn own_vms(&self) -> BTreeSet<VmId> {
        let me = self.local.me;
        let recorded = self.state.ledger.records().filter(|(_, record)| {
            record.copy(me).is_some()
                || record.entries.get(&me).is_some_and(|it| it.intent.is_some())
        });
        let known =
            self.state.listed.iter().flat_map(BTreeMap::keys).chain(self.state.handovers.keys());
        recorded.map(|(vm, _)| vm).chain(known.copied()).collect()
    }
}

impl Ownership<'_, &mut State> {
    /// Brings this host's entries up to date. Returns what must become of its migrations.
    pub(crate) fn tick(&mut self, now: Instant, fx: &mut Effects) -> Vec<(VmId, Order)> {
        let mut orders = Vec::new();
        if self.state.reviewed_at.is_none_or(|at| now.since(at) >= REVIEW_EVERY) {
            if self.is_ready() {
                let vms = self.own_vms();
                for &vm in &vms {
                    self.review(now, vm, fx);
                    orders.extend(self.order(now, vm).map(|order| (vm, order)));
                }
                self.state.unlisted.retain(|vm| vms.contains(vm));
                self.run_polls(now, &vms, fx);
            }
            self.raise_alarms(fx);
            self.state.ledger.expire(now, fx);
            self.state.reviewed_at = Some(now);
        }
        self.send_changes(now, fx);
        orders
    }

    fn review(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        self.advance_recovery(now, vm, fx);
        self.update_claim(now, vm, fx);
        self.confirm(now, vm, fx);
        self.update_witnesses(now, vm, fx);
    }

    fn stamp(&mut self) -> Stamp {
        self.state.stamps += 1;
        Stamp(self.local.incarnation, self.state.stamps)
    }

    /// Journals a change, if it is one. Returns whether it is.
    fn store(
        &mut self,
        now: Instant,
        vm: VmId,
        fx: &mut Effects,
        change: impl FnOnce(&mut Stored),
    ) -> bool {
        let mut stored = self.state.ledger.get(vm).cloned().unwrap_or_default();
        change(&mut stored);
        let has_changed = self.state.ledger.get(vm).unwrap_or(&Stored::default()) != &stored;
        if has_changed {
            if !stored.record.recoveries().eq(self.record(vm).recoveries()) {
                fx.emit(Event::Recovered);
            }
            self.state.ledger.put(now, vm, stored, fx);
            (self.state.written, self.state.reviewed_at) = (self.outbox.written() + 1, None);
        }
        has_changed
    }

    /// Changes this host's entry, which gets a new revision first.
    fn write(&mut self, now: Instant, vm: VmId, fx: &mut Effects, change: impl FnOnce(&mut Entry)) {
        let (me, revision) = (self.local.me, self.stamp());
        let host = self.local.directory.name(me);
        self.store(now, vm, fx, |stored| {
            let entry = stored.record.entries.entry(me).or_default();
            // A host that was reinstalled with its clock set back must still outrank its former self.
            let next = Stamp(entry.revision.0, entry.revision.1.saturating_add(1));
            (entry.revision, entry.host) = (revision.max(next), host);
            change(entry);
        });
        self.state.unsent.insert(vm);
    }
}
