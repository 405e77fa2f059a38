//! The evacuations that operators have requested, which hosts know them, and their outcomes.

mod amending;
pub(crate) mod outcomes;
mod recoveries;
mod selecting;

use alloc::vec::Vec;
use core::time::Duration;

use crate::{
    amendment::Amendments,
    effects::{Effects, Event},
    evacuation::{Evacuations, Record, State},
    ids::{EvacuationId, NodeId, SiteId, VmId},
    journal::{self, Key, Value},
    local::Local,
    message::Heartbeat,
    output::{NoticeKind, Output},
    owner_terms::Recovery,
    planted::Bug,
    restart::Stopped,
    savings::Measured,
    sorted::{ByNode, Map, Set},
    texts::{Change, Status},
    time::{Instant, milliseconds},
    vm::Outcome,
};

/// Time between two records of how long ago evacuations started.
const KEEP_EVERY: Duration = Duration::from_secs(10);

/// The same for finished evacuations, whose ages are only displayed.
const KEEP_ALL_EVERY: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Hash)]
pub(crate) struct Requests {
    local: Local,
    evacuations: Evacuations,
    amendments: Amendments,
    outcomes: Map<(EvacuationId, VmId), Outcome>,
    measured: Map<(EvacuationId, VmId), Measured>,
    restarted: Map<(EvacuationId, VmId), Stopped>,
    recoveries: Map<VmId, Vec<Recovery>>,
    known_by: ByNode<Set<EvacuationId>>,
    /// The hosts that have switched off, and have not accepted VMs since.
    switched_off: Set<NodeId>,
    /// When the active evacuations, and when all, were last journalled.
    saved_at: Instant,
    all_saved_at: Instant,
}

impl Requests {
    pub(crate) fn new(local: &Local) -> Self {
        Self {
            local: local.clone(),
            evacuations: Evacuations::default(),
            amendments: Amendments::default(),
            outcomes: Map::new(),
            measured: Map::new(),
            restarted: Map::new(),
            recoveries: Map::new(),
            known_by: ByNode::default(),
            switched_off: Set::new(),
            saved_at: local.started_at,
            all_saved_at: local.started_at,
        }
    }

    pub(crate) fn reconfigure(&mut self, local: &Local) {
        self.local = local.clone();
    }

    pub(crate) fn evacuations(&self) -> &Evacuations {
        &self.evacuations
    }

    pub(crate) fn outcomes(&self) -> &Map<(EvacuationId, VmId), Outcome> {
        &self.outcomes
    }
}

impl Requests {
    /// Takes a journal record. Returns whether it is well formed.
    pub(crate) fn restore(&mut self, now: Instant, entry: (Key, Value)) -> bool {
        match entry {
            (Key::Evacuation(_), Value::Evacuation(mut record, written_at)) => {
                // After a reboot the clock may have started anew; then the age is too low.
                record.age_ms = record.age_ms.saturating_add(milliseconds(now.since(written_at)));
                self.learn(now, &record);
            }
            (Key::Outcome(evacuation, vm), Value::Outcome(outcome)) => {
                self.outcomes.insert((evacuation, vm), outcome);
            }
            _ => return false,
        }
        true
    }

    /// Returns whether anything was new. A partial evacuation is ignored until its scope is known.
    fn learn(&mut self, now: Instant, record: &Record) -> bool {
        let lacks_sources = record.from_sites.is_empty() && record.from_hosts.is_empty();
        let is_new = if lacks_sources && self.evacuations.get(record.id).is_none() {
            let Some(scope) = self.amendments.scope(record.id) else { return false };
            let (from_sites, from_hosts) = (scope.from_sites.clone(), scope.from_hosts.clone());
            self.evacuations.merge(now, &Record { from_sites, from_hosts, ..record.clone() })
        } else {
            self.evacuations.merge(now, record)
        };
        if is_new {
            self.apply_amendments(now, record.id);
        }
        is_new
    }

    /// Merges a record from a command or from another host.
    pub(crate) fn merge(&mut self, now: Instant, record: &Record, fx: &mut Effects) {
        if self.local.config.planted(Bug::CancelledRevived) {
            self.evacuations.forget_cancelled(record.id);
        }
        if !self.learn(now, record) {
            return;
        }

        let known = self.evacuations.get(record.id).map(|known| known.record.clone());
        let Some(record) = known else { return };
        let stored = self.evacuations.published(record.clone());
        fx.persist(&Key::Evacuation(record.id), &Value::Evacuation(stored, now));
        fx.urgent();
        fx.emit(Event::EvacuationChanged { is_active: record.state == State::Active });
        let what = match record.state {
            _ if self.evacuations.is_finished(record.id) => Change::Finished,
            State::Active => Change::Started,
            State::Cancelled => Change::Cancelled,
            State::Aborted => Change::Aborted,
        };
        fx.out(Output::Notice(crate::output::Notice {
            kind: NoticeKind::Evacuation,
            vm: None,
            evacuation: Some(record.id),
            text: Status::EvacuationChanged {
                evacuation: record.id,
                initiator: &self.local.directory.name(record.initiator),
                what,
            }
            .text(),
        }));
    }

    /// Notes which evacuations a host's status accounts for.
    pub(crate) fn note_known(&mut self, from: NodeId, status: &Heartbeat, has_restarted: bool) {
        if has_restarted {
            self.known_by.remove(&from);
        }
        if !status.evacuations.is_empty() {
            let listed = status.evacuations.iter().map(|record| record.id);
            let remembered = listed.filter(|id| self.evacuations.get(*id).is_some());
            self.known_by.get_or_insert_with(from, Set::new).extend(remembered);
        }
    }

    /// Journals the ages of evacuations, so that deadlines survive a restart of all daemons, and erases the forgotten
    /// ones.
    pub(crate) fn tick(&mut self, now: Instant, fx: &mut Effects) {
        for id in self.evacuations.forgotten() {
            fx.erase(&Key::Evacuation(id));
            let amendments = self.amendments.forget(id).into_iter();
            fx.changes.extend(amendments.map(|key| journal::Change { key, value: None }));
            fx.emit(Event::EvacuationForgotten(id));
            for (_, heard_of) in self.known_by.iter_mut() {
                heard_of.remove(&id);
            }
            let of = self.outcomes.keys().filter(|(evacuation, _)| *evacuation == id).copied();
            for (evacuation, vm) in of.collect::<Vec<_>>() {
                fx.erase(&Key::Outcome(evacuation, vm));
                self.outcomes.remove(&(evacuation, vm));
            }
            self.forget_measured(id, fx);
            self.forget_restarts(id, fx);
        }
        self.cancel_opposite(now, fx);
        if now.since(self.saved_at) < KEEP_EVERY {
            return;
        }
        self.saved_at = now;
        let all = now.since(self.all_saved_at) >= KEEP_ALL_EVERY;
        if all {
            self.all_saved_at = now;
        }
        for record in self.evacuations.records(now, all) {
            fx.persist(&Key::Evacuation(record.id), &Value::Evacuation(record, now));
        }
    }

    /// Cancels the later of two evacuations in opposite directions.
    fn cancel_opposite(&mut self, now: Instant, fx: &mut Effects) {
        let others_tell = |id| self.known_by.values().any(|told| told.contains(&id));
        let Some((first, other)) = self.evacuations.opposites(now, others_tell) else { return };
        let Some(known) = self.evacuations.get(other) else { return };
        let record = Record { state: State::Cancelled, ..known.record.clone() };
        let text = Status::EvacuationConflict { other, first }.text();
        fx.notice(NoticeKind::Evacuation, text);
        self.merge(now, &record, fx);
    }

    /// Whether a host's running daemon has reported an evacuation.
    pub(crate) fn is_known_by(&self, node: NodeId, evacuation: EvacuationId) -> bool {
        self.known_by.get(&node).is_some_and(|heard_of| heard_of.contains(&evacuation))
    }

    /// Whether an active evacuation drains this host.
    pub(crate) fn is_drained(&self) -> bool {
        self.evacuations.empties(self.local.me, self.local.site)
    }

    /// Whether an active evacuation, which may be partial, moves VMs from this host.
    pub(crate) fn is_source(&self) -> bool {
        self.evacuations.covering(self.local.me, self.local.site).next().is_some()
    }

    /// For how long that has been so.
    pub(crate) fn source_for(&self, now: Instant) -> Option<Duration> {
        self.evacuations.covering(self.local.me, self.local.site).map(|known| known.age(now)).max()
    }

    /// For how long this host has been drained towards another site.
    pub(crate) fn evacuated_for(&self, now: Instant) -> Option<Duration> {
        let draining = self.evacuations.draining(self.local.me, self.local.site);
        draining.filter(|known| known.record.to != [self.local.site]).map(|it| it.age(now)).max()
    }

    /// The sites to which this host's VMs may go; `None` unless it is a source.
    pub(crate) fn destinations(&self) -> Option<Vec<SiteId>> {
        self.destinations_of(self.local.me, self.local.site)
    }

    /// The same for any host.
    pub(crate) fn destinations_of(&self, node: NodeId, site: SiteId) -> Option<Vec<SiteId>> {
        let covering = self.evacuations.covering(node, site);
        let mut sites: Vec<SiteId> =
            covering.flat_map(|known| known.record.to.iter().copied()).collect();
        sites.sort_unstable();
        sites.dedup();
        (!sites.is_empty()).then_some(sites)
    }
}
