//! Connects [`crate::cluster`] to the node: this host's records go out, and the others' come in.

use alloc::{boxed::Box, sync::Arc, vec::Vec};
use core::time::Duration;

use super::Node;
use crate::{
    cluster::{Report, Update},
    effects::Effects,
    ids::NodeId,
    membership::Membership,
    message::Heartbeat,
    time::{Instant, milliseconds},
};

impl Node {
    /// All hosts as views and guards see them: by their replicated statuses.
    pub(crate) fn observed(&self) -> &Membership {
        self.replication.members()
    }

    /// How old the newest data about a host is; `None` if there is none.
    pub fn data_age(&self, now: Instant, node: NodeId) -> Option<Duration> {
        if node == self.me {
            return Some(Duration::ZERO);
        }
        self.observed().peer(node).map(|peer| now.since(peer.heard_at))
    }

    /// Stops copying the cluster's state from this host's own site. For simulations that cannot hold a copy for
    /// each of thousands of hosts; such a node has no cluster-wide view and no duplicate-VM guard.
    pub fn skip_cluster_view(&mut self) {
        self.replication.unsubscribe();
    }

    pub(super) fn replicate(&mut self, now: Instant, fx: &mut Effects) {
        if let Some(round) = self.replication.due_round(now) {
            for report in self.own_reports(now, round) {
                self.replication.publish(now, &report);
            }
            self.replication.start_round(now, &mut fx.now);
            if self.has_left() {
                self.replication.flush(now, &mut fx.now);
            }
        }
        self.replication.exchange(now, &mut fx.now);
    }

    /// The inventory, if it has changed, comes first: a status that says "empty" must not overtake the outcomes.
    fn own_reports(&mut self, now: Instant, round: u64) -> Vec<Report> {
        let mut reports =
            Vec::from_iter(self.changed_inventory(now).into_iter().map(Report::Inventory));
        let mut tables = self.tables();
        tables.iter_mut().for_each(|table| table.entries.clear());
        let status = Heartbeat {
            incarnation: self.incarnation,
            number: round,
            leaving: self.has_left(),
            echoes: Vec::new(),
            host: self.host_report(),
            arriving: self.arrivals.vms(),
            links: self.own_link_reports(now),
            queue: self.queue_report(now),
            tables,
            accepted: Vec::new(),
            capacities: Vec::new(),
            evacuations: self.evacuations.gossip(now, round),
        };
        reports.push(Report::Status(Box::new(status), self.inventory_version));
        reports
    }

    pub(super) fn received_batch(
        &mut self,
        now: Instant,
        from: NodeId,
        bytes: &[u8],
        fx: &mut Effects,
    ) {
        let updates = match self.replication.receive(now, from, bytes, &mut fx.now) {
            Ok(updates) => updates,
            Err(why) => return self.reject(from, &why, fx),
        };
        for Update { host, written_at, report } in updates {
            match report {
                Report::Inventory(part) => self.inventoried(written_at, host, Arc::new(part), fx),
                Report::Status(status, inventory) => {
                    let current = (status.incarnation, inventory);
                    self.take_status(now, written_at, host, Arc::from(status), fx);
                    // An unchanged inventory is not sent again: the status confirms it.
                    let known = self.inventories.get(&host);
                    let known = known.filter(|known| (known.incarnation, known.version) == current);
                    let parts = known.into_iter().flat_map(|known| known.parts.values().cloned());
                    for part in parts.collect::<Vec<_>>() {
                        self.inventoried(written_at, host, part, fx);
                    }
                }
            }
        }
    }

    fn take_status(
        &mut self,
        now: Instant,
        written_at: Instant,
        host: NodeId,
        status: Arc<Heartbeat>,
        fx: &mut Effects,
    ) {
        // A cancelled evacuation empties the queue too, so both must be learnt together.
        for mut record in status.evacuations.iter().cloned() {
            record.age_ms = record.age_ms.saturating_add(milliseconds(now.since(written_at)));
            self.learn_evacuation(now, &record, fx);
        }
        let before = self.observed().peer(host).map(|peer| Arc::clone(&peer.heartbeat));
        self.heard_of_groups(&status);
        self.observe(host, before.as_deref(), &status, fx);
        if !self.membership.is_up(now, host) {
            self.stewards.announced(host, &status.tables);
        }
        self.replication.note_status(host, written_at, status);
    }
}
