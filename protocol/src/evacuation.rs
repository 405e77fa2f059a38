//! Evacuations: started anywhere, known everywhere, cancelled anywhere.
//!
//! A record has two parts with their own rules. Its terms are written once, where it starts, and
//! never change. Its state only moves forward: active, cancelled. So records merge by taking the
//! later state, and an old message never revives what was cancelled.
//!
//! Several evacuations that cover the same host do not fight: its VMs go to whatever sites any of them
//! names, by the earliest of their deadlines, and each move is that of the one with the lowest id
//! that names its destination. One with the same terms as an earlier one counts its arrivals as its own.
//!
//! Invariant: the record of a partial evacuation is sent and stored without its sources. Those come with its
//! selection, so a host that lacks the selection moves nothing.

use alloc::{string::String, vec::Vec};
use core::time::Duration;
use serde::{Deserialize, Serialize};

use crate::{
    directory::Directory,
    ids::{EvacuationId, NodeId, SiteId},
    sorted::{Map, Set},
    texts::Invalid,
    time::{Instant, milliseconds},
};

/// Most evacuations that one node remembers.
const REMEMBERED: usize = 64;
/// Most evacuations in one heartbeat.
const GOSSIPED: usize = 8;
/// Most hosts that one evacuation may name, so that a heartbeat with several records fits a message.
const NAMED: usize = 200;
/// How long two that bar each other's way must be known before one of them is given up: by then everyone who is
/// heard has told all that it remembers, also that one of them was cancelled.
const OPPOSED_FOR: Duration = Duration::from_secs(10);
/// How long something new is told in every heartbeat.
const NEWS_FOR: Duration = Duration::from_secs(5);

/// Whether an evacuation still wants anything done. Later variants win a merge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum State {
    /// VMs leave.
    Active,
    /// No further VM starts; moves under way end by themselves.
    Cancelled,
    /// No further VM starts; moves under way are given up.
    Aborted,
}

/// An evacuation as it travels.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Record {
    /// Its id.
    pub id: EvacuationId,
    /// Where it was started.
    pub initiator: NodeId,
    /// Sites to be emptied.
    pub from_sites: Vec<SiteId>,
    /// Hosts to be emptied, besides those sites.
    pub from_hosts: Vec<NodeId>,
    /// Where the VMs go.
    pub to: Vec<SiteId>,
    /// How long ago it started, in milliseconds, when this was sent.
    pub age_ms: u64,
    /// Deadline, in milliseconds after the start.
    pub deadline_ms: Option<u64>,
    /// How far it is.
    pub state: State,
}

impl Record {
    /// Whether it empties this host.
    pub fn covers(&self, node: NodeId, site: SiteId) -> bool {
        self.from_sites.contains(&site) || self.from_hosts.contains(&node)
    }

    /// Whether it empties exactly what `other` does, towards the same sites.
    pub fn same_terms(&self, other: &Record) -> bool {
        (&self.from_sites, &self.from_hosts, &self.to)
            == (&other.from_sites, &other.from_hosts, &other.to)
    }
}

/// An evacuation as this node remembers it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Known {
    /// Its terms and state; `age_ms` is as of `started_at`'s making and not kept up.
    pub record: Record,
    /// When it started, by this node's clock.
    pub started_at: Instant,
    /// When this node last learnt something new of it.
    pub changed_at: Instant,
}

impl Known {
    /// How long ago it started.
    pub fn age(&self, now: Instant) -> Duration {
        now.since(self.started_at)
    }

    /// How long ago its deadline passed; `None` before that, and without one.
    pub fn late_by(&self, now: Instant) -> Option<Duration> {
        let deadline = Duration::from_millis(self.record.deadline_ms?);
        self.age(now).checked_sub(deadline).filter(|late| !late.is_zero())
    }

    /// What is left until its deadline; `None` without one.
    pub fn time_left(&self, now: Instant) -> Option<Duration> {
        let deadline = Duration::from_millis(self.record.deadline_ms?);
        Some(deadline.saturating_sub(self.age(now)))
    }
}

/// All evacuations that this node knows.
#[derive(Debug, Clone, Default, Hash)]
pub struct Evacuations {
    known: Map<EvacuationId, Known>,
    /// Those that are not remembered any more, until their traces are erased.
    forgotten: Vec<EvacuationId>,
    /// The newest that was ever forgotten: whoever still tells of one so old slept through its end.
    forgotten_up_to: Option<EvacuationId>,
    /// Those that move selected VMs, and drain no host.
    partial: Set<EvacuationId>,
    /// The partial ones that have ended by themselves. Here they count as cancelled.
    finished: Set<EvacuationId>,
}

impl Evacuations {
    /// Whether an evacuation moves only selected VMs.
    pub(crate) fn is_partial(&self, id: EvacuationId) -> bool {
        self.partial.contains(&id)
    }

    pub(crate) fn is_finished(&self, id: EvacuationId) -> bool {
        self.finished.contains(&id)
    }

    pub(crate) fn has_forgotten(&self, id: EvacuationId) -> bool {
        !self.known.contains_key(&id) && self.forgotten_up_to.is_some_and(|newest| id <= newest)
    }

    pub(crate) fn mark_partial(&mut self, id: EvacuationId) {
        self.partial.insert(id);
    }

    pub(crate) fn finish(&mut self, now: Instant, id: EvacuationId) {
        if let Some(known) = self.known.get_mut(&id)
            && self.finished.insert(id)
        {
            known.record.state = known.record.state.max(State::Cancelled);
            known.changed_at = now;
        }
    }

    pub(crate) fn set_deadline(&mut self, id: EvacuationId, deadline_ms: Option<u64>) {
        if let Some(known) = self.known.get_mut(&id) {
            known.record.deadline_ms = deadline_ms;
        }
    }

    /// A record as it is sent and stored. That it is finished must not look like a cancellation.
    pub(crate) fn published(&self, mut record: Record) -> Record {
        if self.is_partial(record.id) {
            (record.from_sites, record.from_hosts) = (Vec::new(), Vec::new());
        }
        if self.is_finished(record.id) {
            record.state = State::Active;
        }
        record
    }

    fn told(&self, now: Instant, known: &Known) -> Record {
        self.published(Record { age_ms: milliseconds(known.age(now)), ..known.record.clone() })
    }

    /// Whether it drains each of these sites.
    fn empties_all(&self, record: &Record, sites: &[SiteId]) -> bool {
        sites.iter().all(|site| record.from_sites.contains(site)) && !self.is_partial(record.id)
    }

    /// Whether a later one cannot go on beside the first: each drains the sites that the other fills.
    fn bars(&self, first: &Record, later: &Record) -> bool {
        later.id > first.id
            && self.empties_all(first, &later.to)
            && self.empties_all(later, &first.to)
    }

    /// Takes in a record. Returns whether anything was new.
    pub fn merge(&mut self, now: Instant, record: &Record) -> bool {
        let age = Duration::from_millis(record.age_ms);
        let started_at = Instant(now.0.saturating_sub(crate::time::nanoseconds(age)));
        if let Some(known) = self.known.get_mut(&record.id) {
            // A node that restarted learns from the others how long ago it was.
            known.started_at = known.started_at.min(started_at);
            let news = record.state > known.record.state;
            if news {
                known.changed_at = now;
            }
            known.record.state = known.record.state.max(record.state);
            return news;
        }
        if self.has_forgotten(record.id) {
            return false;
        }
        self.known.insert(record.id, Known { record: record.clone(), started_at, changed_at: now });
        if self.known.len() > REMEMBERED {
            let oldest = self
                .known
                .iter()
                .filter(|(_, known)| known.record.state != State::Active)
                .min_by_key(|(_, known)| known.started_at)
                .map(|(id, _)| *id);
            if let Some(id) = oldest {
                self.known.remove(&id);
                self.partial.remove(&id);
                self.finished.remove(&id);
                self.forgotten.push(id);
                self.forgotten_up_to = self.forgotten_up_to.max(Some(id));
            }
        }
        true
    }

    /// For [`crate::planted::Bug::CancelledRevived`].
    pub(crate) fn forget_cancelled(&mut self, id: EvacuationId) {
        self.known.retain(|known, one| *known != id || one.record.state == State::Active);
    }

    /// Those that are not remembered any more since the last call.
    pub(crate) fn forgotten(&mut self) -> Vec<EvacuationId> {
        core::mem::take(&mut self.forgotten)
    }

    /// Records as of now: of all that are active, or of all.
    pub(crate) fn records(&self, now: Instant, ended_too: bool) -> Vec<Record> {
        let kept = |known: &&Known| ended_too || known.record.state == State::Active;
        self.known.values().filter(kept).map(|known| self.told(now, known)).collect()
    }

    /// One evacuation.
    pub fn get(&self, id: EvacuationId) -> Option<&Known> {
        self.known.get(&id)
    }

    /// All of them.
    pub fn all(&self) -> impl Iterator<Item = &Known> {
        self.known.values()
    }

    /// An evacuation that empties all of these sites, so that nothing arrives there.
    pub fn emptying(&self, sites: &[SiteId]) -> Option<EvacuationId> {
        let mut active = self.active().into_iter().map(|known| &known.record);
        active.find(|record| !sites.is_empty() && self.empties_all(record, sites)).map(|one| one.id)
    }

    /// Two evacuations of which each empties the sites that the other fills, lower id first: neither can go on.
    /// Only of those that have stood for long enough, and that `others_tell` of.
    pub(crate) fn opposites(
        &self,
        now: Instant,
        others_tell: impl Fn(EvacuationId) -> bool,
    ) -> Option<(EvacuationId, EvacuationId)> {
        if self.known.len() < 2 {
            return None;
        }
        let stands = |known: &&Known| {
            let is_active = known.record.state == State::Active;
            is_active && now.since(known.changed_at) >= OPPOSED_FOR && others_tell(known.record.id)
        };
        let active = || self.known.values().filter(stands).map(|known| &known.record);
        active().find_map(|first| {
            active().find(|other| self.bars(first, other)).map(|other| (first.id, other.id))
        })
    }

    /// The active evacuation beside which one that has ended could not stand.
    pub(crate) fn barred_by(&self, ended: &Record) -> Option<EvacuationId> {
        let mut active = self.active().into_iter().map(|known| &known.record);
        active
            .find(|first| ended.state != State::Active && self.bars(first, ended))
            .map(|first| first.id)
    }

    /// Those that still want VMs to leave, first started first.
    pub fn active(&self) -> Vec<&Known> {
        let mut active: Vec<&Known> =
            self.known.values().filter(|known| known.record.state == State::Active).collect();
        active.sort_by_key(|known| (known.started_at, known.record.id));
        active
    }

    /// The active evacuations that move VMs from this host, the partial ones included.
    pub fn covering(&self, node: NodeId, site: SiteId) -> impl Iterator<Item = &Known> {
        // By id alone: start times are each node's own reckoning, and all must choose the same.
        self.known
            .values()
            .filter(|known| known.record.state == State::Active)
            .filter(move |known| known.record.covers(node, site))
    }

    /// Whether any evacuation empties this host now.
    pub fn empties(&self, node: NodeId, site: SiteId) -> bool {
        self.draining(node, site).next().is_some()
    }

    /// The active evacuations that move all VMs from this host.
    pub(crate) fn draining(&self, node: NodeId, site: SiteId) -> impl Iterator<Item = &Known> {
        self.covering(node, site).filter(|known| !self.is_partial(known.record.id))
    }

    /// The evacuation that moves this host's VMs to a site.
    pub fn mover(&self, node: NodeId, site: SiteId, to: SiteId) -> Option<EvacuationId> {
        let mut covering = self.covering(node, site);
        covering.find(|known| known.record.to.contains(&to)).map(|known| known.record.id)
    }

    /// What is left until the next deadline of all that empty this host; `None` without one that is not
    /// past.
    pub fn time_left(&self, now: Instant, node: NodeId, site: SiteId) -> Option<Duration> {
        let left = self.covering(node, site).filter_map(|known| known.time_left(now));
        left.filter(|left| !left.is_zero()).min()
    }

    /// The active evacuation into which this one is merged: an earlier one with the same terms.
    pub fn merged_into(&self, id: EvacuationId) -> Option<EvacuationId> {
        let record = &self.known.get(&id).filter(|_| !self.is_partial(id))?.record;
        self.known
            .values()
            .map(|known| &known.record)
            .filter(|other| !self.is_partial(other.id))
            .find(|other| other.id < id && other.state == State::Active && other.same_terms(record))
            .map(|other| other.id)
    }

    /// Whether it is told in every heartbeat: it is new, or was ended and barred the way of an active one. Who has
    /// missed its end would give that one up.
    fn is_urgent(&self, now: Instant, known: &Known) -> bool {
        let bars = |other: &Known| {
            let is_active = other.record.state == State::Active;
            is_active
                && (self.bars(&known.record, &other.record)
                    || self.bars(&other.record, &known.record))
        };
        let has_ended = known.record.state != State::Active;
        now.since(known.changed_at) < NEWS_FOR || has_ended && self.known.values().any(bars)
    }

    /// Records for heartbeat number `turn`: what is new, and of all others each in its turn, so that
    /// whoever missed something or came late learns everything within some heartbeats.
    pub fn gossip(&self, now: Instant, turn: u64) -> Vec<Record> {
        let (mut news, mut rest): (Vec<&Known>, Vec<&Known>) =
            self.known.values().partition(|known| self.is_urgent(now, known));
        news.sort_by_key(|known| core::cmp::Reverse(known.changed_at));
        // News alone never fills a heartbeat, so that the rest has its turn.
        rest.extend(news.split_off(news.len().min(GOSSIPED / 2)));
        let room = GOSSIPED - news.len();
        let first = usize::try_from(turn).unwrap_or(0).wrapping_mul(room);
        let next = (0..rest.len().min(room)).map(|at| rest[first.wrapping_add(at) % rest.len()]);
        news.iter().copied().chain(next).map(|known| self.told(now, known)).collect()
    }

    /// Records of what is new, newest first, and of what somebody may have missed who has last shown
    /// to hear what this node sent at `heard`.
    pub fn news(&self, now: Instant, heard: Option<Instant>) -> Vec<Record> {
        let is_news = |known: &&Known| {
            let missed = heard.is_none_or(|heard| heard <= known.changed_at);
            missed || self.is_urgent(now, known)
        };
        let mut news: Vec<&Known> = self.known.values().filter(is_news).collect();
        news.sort_by_key(|known| core::cmp::Reverse(known.changed_at));
        news.truncate(GOSSIPED);
        news.into_iter().map(|known| self.told(now, known)).collect()
    }

    /// Why an evacuation with these terms makes no sense here and now; empty if it does.
    pub fn refusals(
        directory: &Directory,
        from_sites: &[SiteId],
        from_hosts: &[NodeId],
        to: &[SiteId],
        deadline_ms: Option<u64>,
    ) -> Vec<String> {
        let mut reasons = Vec::new();
        if from_sites.is_empty() && from_hosts.is_empty() {
            reasons.push(Invalid::NoSource.text());
        }
        if to.is_empty() {
            reasons.push(Invalid::NoDestination.text());
        }
        for site in to {
            if from_sites.contains(site) {
                let name = directory.site_name(*site);
                reasons.push(Invalid::DestinationIsSource { name: &name }.text());
            }
        }
        if from_hosts.len() > NAMED {
            reasons.push(Invalid::TooManyHosts { count: from_hosts.len(), limit: NAMED }.text());
        }
        if deadline_ms == Some(0) {
            reasons.push(Invalid::DeadlinePast.text());
        }
        reasons
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(id: u64, state: State) -> Record {
        Record {
            id: EvacuationId(id),
            initiator: NodeId(1),
            from_sites: alloc::vec![SiteId(1)],
            from_hosts: Vec::new(),
            to: alloc::vec![SiteId(2)],
            age_ms: 0,
            deadline_ms: None,
            state,
        }
    }

    #[test]
    fn who_slept_through_an_end_that_others_have_forgotten_does_not_revive_it() {
        let mut known = Evacuations::default();
        let newest = REMEMBERED as u64 + 1;
        for id in 1..=newest {
            assert!(known.merge(Instant(id), &record(id, State::Cancelled)));
        }
        assert!(known.get(EvacuationId(1)).is_none(), "it is one too many");
        assert!(!known.merge(Instant(newest), &record(1, State::Active)));
        assert!(known.active().is_empty());
        assert!(known.merge(Instant(newest), &record(newest + 1, State::Active)));
    }

    /// On a shaking link one heartbeat may be all that is heard for a while.
    #[test]
    fn who_hears_of_the_way_back_hears_that_the_way_there_was_ended() {
        let mut known = Evacuations::default();
        let there = record(1, State::Cancelled);
        let back = Record {
            from_sites: there.to.clone(),
            to: there.from_sites.clone(),
            ..record(2, State::Active)
        };
        known.merge(Instant(0), &there);
        known.merge(Instant(0), &back);
        for id in 3..=20 {
            let from_sites = alloc::vec![SiteId(id)];
            known.merge(Instant(0), &Record { from_sites, ..record(id, State::Cancelled) });
        }
        let later = Instant(0) + NEWS_FOR * 2;
        let told = |turn| known.gossip(later, turn).into_iter().map(|one| one.id.0).collect();
        let told: Vec<Vec<u64>> = (0..20).map(told).collect();
        assert!(told.iter().any(|ids| ids.contains(&2)), "{told:?}");
        assert!(told.iter().all(|ids| ids.contains(&1) || !ids.contains(&2)), "{told:?}");
    }
}
