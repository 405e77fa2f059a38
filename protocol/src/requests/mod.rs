//! The evacuations that operators have requested, which hosts know them, and their outcomes.

pub(crate) mod outcomes;

use alloc::vec::Vec;
use core::time::Duration;

use crate::{
    effects::{Effects, Event},
    evacuation::{Evacuations, Record, State},
    ids::{EvacuationId, NodeId, SiteId, VmId},
    journal::{Key, Value},
    local::Local,
    message::Heartbeat,
    output::{NoticeKind, Output},
    planted::Bug,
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
    outcomes: Map<(EvacuationId, VmId), Outcome>,
    known_by: ByNode<Set<EvacuationId>>,
    /// When the active evacuations, and when all, were last journalled.
    saved_at: Instant,
    all_saved_at: Instant,
}

impl Requests {
    pub(crate) fn new(local: &Local) -> Self {
        Self {
            local: local.clone(),
            evacuations: Evacuations::default(),
            outcomes: Map::new(),
            known_by: ByNode::default(),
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
                self.evacuations.merge(now, &record);
            }
            (Key::Outcome(evacuation, vm), Value::Outcome(outcome)) => {
                self.outcomes.insert((evacuation, vm), outcome);
            }
            _ => return false,
        }
        true
    }

    /// Merges a record from a command or from another host.
    pub(crate) fn merge(&mut self, now: Instant, record: &Record, fx: &mut Effects) {
        if self.local.config.planted(Bug::CancelledRevived) {
            self.evacuations.forget_cancelled(record.id);
        }
        if !self.evacuations.merge(now, record) {
            return;
        }

        let known = self.evacuations.get(record.id).map(|known| known.record.clone());
        let Some(record) = known else { return };
        fx.persist(&Key::Evacuation(record.id), &Value::Evacuation(record.clone(), now));
        fx.urgent();
        fx.emit(Event::EvacuationChanged { is_active: record.state == State::Active });
        let what = match record.state {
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
            fx.emit(Event::EvacuationForgotten(id));
            for (_, heard_of) in self.known_by.iter_mut() {
                heard_of.remove(&id);
            }
            let of = self.outcomes.keys().filter(|(evacuation, _)| *evacuation == id).copied();
            for (evacuation, vm) in of.collect::<Vec<_>>() {
                fx.erase(&Key::Outcome(evacuation, vm));
                self.outcomes.remove(&(evacuation, vm));
            }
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

    pub(crate) fn drained_for(&self, now: Instant) -> Option<Duration> {
        self.evacuations.covering(self.local.me, self.local.site).map(|known| known.age(now)).max()
    }

    /// The sites to which this host's VMs may go; `None` unless it is drained.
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

    /// The evacuation that migrates this host's VMs to a host.
    pub(crate) fn evacuation_to(&self, node: NodeId) -> Option<EvacuationId> {
        self.evacuations.mover(self.local.me, self.local.site, self.local.directory.site_of(node)?)
    }
}
