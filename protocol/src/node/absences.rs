//! The driver's side of the promise with which a host switches off. These calls are no public interface.

use alloc::{collections::BTreeSet, vec::Vec};

use super::Node;
use crate::{
    directory::NodeEntry,
    ids::{Incarnation, NodeId},
    time::Instant,
};

#[doc(hidden)]
impl Node {
    /// Call it when this host powers off. Returns the hosts whose [`Shutdown`](crate::failover::Shutdown) is to carry
    /// the promise. Store [`Self::relying_hosts`] durably before any is sent.
    ///
    /// Only an empty host on battery that may switch off makes it. The other sources do not get it: they may never
    /// return to acknowledge its end.
    pub fn promise_absence(&mut self, now: Instant) -> BTreeSet<NodeId> {
        let may_switch_off = self.host.supply().is_some_and(|it| it.battery.may_switch_off);
        if !may_switch_off || !self.host.power().on_battery || self.check_empty(now).is_err() {
            return BTreeSet::new();
        }
        let stays = |(host, entry): (NodeId, &NodeEntry)| {
            let stays = self.permits().is_up(now, host)
                && self.requests.evacuations().draining(host, entry.site).next().is_none();
            (host != self.local.me && stays).then_some(host)
        };
        let hosts = self.local.directory.nodes().filter_map(stays).collect();
        self.permits.promise_absence(&hosts);
        self.review_absences();
        hosts
    }

    /// The hosts that may count on this one being off. It takes no VM until each has acknowledged its return.
    pub fn relying_hosts(&self) -> BTreeSet<NodeId> {
        self.permits().relying().collect()
    }

    /// Takes what an earlier daemon has stored. Call it before the first facts.
    pub fn restore_absence(&mut self, relying: BTreeSet<NodeId>) {
        self.permits.restore_absence(relying);
        self.review_absences();
    }

    /// Another host is back, with this daemon. Store [`Self::shutdowns`] before acknowledging that.
    pub fn note_return(&mut self, host: NodeId, incarnation: Incarnation) {
        self.permits.note_incarnation(host, incarnation);
    }

    /// A host has acknowledged this daemon's return.
    pub fn return_acknowledged(&mut self, host: NodeId) {
        self.permits.end_absence_for(host);
        self.review_absences();
    }

    /// Whether a host has switched off, so that takeovers here need no confirmation for it.
    pub fn is_absent(&self, now: Instant, host: NodeId) -> bool {
        self.permits().is_absent(now, host)
    }

    pub(super) fn note_switch_off(&mut self, host: NodeId, incarnation: Incarnation) {
        self.permits.note_absence(host, incarnation);
        self.requests.set_switched_off(host, true);
    }

    /// What a host knows of absences ends with its boot.
    pub(super) fn end_absence_for_dead(&mut self, dead: NodeId, whole_site: bool) {
        let site = |host| self.local.directory.site_of(host);
        let is_dead = |it: &NodeId| *it == dead || whole_site && site(*it) == site(dead);
        for host in Vec::from_iter(self.permits().relying().filter(is_dead)) {
            self.permits.end_absence_for(host);
        }
    }

    pub(super) fn review_absences(&mut self) {
        let is_absent = self.permits().relying().next().is_some();
        self.host.set_absent(is_absent);
    }
}
