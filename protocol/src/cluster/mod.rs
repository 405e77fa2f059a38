//! The other hosts: liveness, roles, and the replication of their state.
//!
//! Each host writes its own records: a status and an inventory. [`replication`] copies them along a tree, so that they
//! cross the WAN once per pair of sites. [`routes`] chooses the tree, and [`feed`] stores the records.
//! [`heartbeats`] go only to the hosts that need them, and [`stewards`] knows who issues a link's tokens.
//! [`agreement`] compares the hosts' configurations.
//!
//! Invariant: replicated state feeds views, placement and the duplicate-VM guards. It never extends a lease or validates
//! a commit; those rest on first-hand heartbeats alone.

pub(crate) mod agreement;
pub(crate) mod audience;
pub(crate) mod feed;
pub(crate) mod heartbeats;
pub(crate) mod liveness;
pub(crate) mod replication;
pub(crate) mod routes;
pub(crate) mod stewards;
mod versions;

use alloc::{string::String, sync::Arc, vec::Vec};

use self::{
    agreement::Agreement,
    audience::Audience,
    replication::{HostStatus, Replicated, Replication, Update},
    stewards::Stewards,
    versions::Versions,
};
use crate::{
    battery::Supply,
    directory::NodeEntry,
    effects::Effects,
    ids::{NodeId, SiteId},
    local::Local,
    membership::{Change, Liveness, Membership},
    message::frame::Demand,
    output::NoticeKind,
    savings::Transfer,
    sorted::Map,
    texts::Status,
    time::Instant,
    wire,
};

#[cfg(test)]
mod tests;

/// What a host's newest status says about the data that it sends.
#[derive(Debug, Clone, Hash)]
pub(crate) struct Activity {
    pub(crate) transfers: Vec<Transfer>,
    pub(crate) demand: Option<Demand>,
}

#[derive(Debug, Clone, Hash)]
pub(crate) struct Cluster {
    local: Local,
    /// The hosts that send heartbeats to this one.
    membership: Membership,
    replication: Replication,
    stewards: Stewards,
    audience: Audience,
    /// `None` until [`crate::Node::reconfigure`] is first called.
    agreement: Option<Agreement>,
    versions: Versions,
    /// Idle hosts have no entry.
    activities: Map<NodeId, Activity>,
    /// By the last status of each other member that reads a UPS.
    supplies: Map<NodeId, Supply>,
    /// The other ends of this host's migrations, and since when.
    partners: Map<NodeId, Instant>,
    /// The free memory of the hosts in `membership` by site; `None` if a host accepts no VMs.
    rooms: Map<SiteId, Map<NodeId, Option<u64>>>,
    heartbeat_number: u64,
    is_urgent: bool,
    peers_are_stale: bool,
    reviewed_at: Instant,
    tells_all_until: Instant,
}

impl Cluster {
    pub(crate) fn new(local: &Local) -> Self {
        let Local { me, site, incarnation, config, directory, .. } = local;
        Self {
            local: local.clone(),
            membership: Membership::new(*me, *incarnation, config),
            replication: Replication::new((*me, *site), *incarnation, config, directory),
            stewards: Stewards::new((*me, *site), config, directory),
            audience: Audience::new(config.urgent_spacing),
            agreement: None,
            versions: Versions::default(),
            activities: Map::new(),
            supplies: Map::new(),
            partners: Map::new(),
            rooms: Map::new(),
            heartbeat_number: 0,
            is_urgent: true,
            peers_are_stale: true,
            reviewed_at: Instant::default(),
            tells_all_until: Instant::default(),
        }
    }

    pub(crate) fn membership(&self) -> &Membership {
        &self.membership
    }

    pub(crate) fn stewards(&self) -> &Stewards {
        &self.stewards
    }

    /// See [`crate::Node::wire_version`].
    pub(crate) fn wire_version(&self, node: NodeId) -> Option<u8> {
        if node == self.local.me { Some(wire::NEWEST) } else { self.versions.of(node) }
    }

    pub(crate) fn activities(&self) -> &Map<NodeId, Activity> {
        &self.activities
    }

    pub(crate) fn supplies(&self) -> &Map<NodeId, Supply> {
        &self.supplies
    }

    pub(crate) fn partners(&self) -> &Map<NodeId, Instant> {
        &self.partners
    }

    pub(crate) fn rooms(&self) -> &Map<SiteId, Map<NodeId, Option<u64>>> {
        &self.rooms
    }
}

impl Cluster {
    /// Takes a new directory. Returns the records that were set aside while their hosts were not listed.
    pub(crate) fn reconfigure(&mut self, now: Instant, local: &Local) -> Vec<Update> {
        let before = core::mem::replace(&mut self.local, local.clone()).directory;
        self.stewards.reconfigure(&local.config, &local.directory);
        self.rooms.clear();
        self.supplies.retain(|host, _| local.directory.node(*host).is_some());
        for (node, peer) in self.membership.peers() {
            if let Some(site) = local.directory.site_of(node) {
                let host = &peer.heartbeat.host;
                let room = host.takes_arrivals.then_some(host.memory_free);
                self.rooms.entry(site).or_default().insert(node, room);
            }
        }
        self.peers_are_stale = true;
        self.replication.reconfigure(now, &local.config, &before, &local.directory)
    }

    /// The number of the replication round that is due, if one is.
    pub(crate) fn due_round(&self, now: Instant) -> Option<u64> {
        self.replication.due_round(now)
    }

    /// Starts a round with this host's new records.
    pub(crate) fn publish(
        &mut self,
        now: Instant,
        records: &[Replicated],
        has_left: bool,
        fx: &mut Effects,
    ) {
        records.iter().for_each(|record| self.replication.publish(now, record));
        self.replication.start_round(now, &mut fx.now);
        if has_left {
            self.replication.flush(now, &mut fx.now);
        }
    }

    pub(crate) fn exchange(&mut self, now: Instant, fx: &mut Effects) {
        self.replication.exchange(now, &mut fx.now);
    }

    pub(crate) fn receive_batch(
        &mut self,
        now: Instant,
        from: NodeId,
        bytes: &[u8],
        fx: &mut Effects,
    ) -> Result<Vec<Update>, String> {
        self.replication.receive(now, from, bytes, &mut fx.now)
    }

    pub(crate) fn note_status(
        &mut self,
        now: Instant,
        written_at: Instant,
        host: NodeId,
        status: HostStatus,
    ) {
        let HostStatus { heartbeat, extension, transfers } = status;
        if !self.membership.is_up(now, host) {
            self.stewards.announced(host, &heartbeat.tables);
        }
        self.versions.note(host, heartbeat.incarnation, extension.wire_version);
        if self.replication.note_status(host, written_at, Arc::new(heartbeat)) {
            match extension.demand {
                None if transfers.is_empty() => self.activities.remove(&host),
                demand => self.activities.insert(host, Activity { transfers, demand }),
            };
        }
        self.note_configuration(now, written_at, host, extension.configuration.as_ref());
    }

    pub(crate) fn note_supply(&mut self, host: NodeId, supply: Option<Supply>) {
        match supply {
            Some(supply) => self.supplies.insert(host, supply),
            None => self.supplies.remove(&host),
        };
    }

    /// Whether a member runs a release without restart migration.
    pub(crate) fn has_older_host(&self) -> bool {
        self.versions.previous().any(|node| self.local.directory.node(node).is_some())
    }

    pub(crate) fn unsubscribe(&mut self) {
        self.replication.unsubscribe();
    }

    /// The hosts whose first-hand liveness has changed since the last call.
    pub(crate) fn changed_peers(&mut self, now: Instant) -> Vec<Change> {
        self.membership.changed(now)
    }

    /// Reports the hosts whose replicated liveness has changed. Returns whether there were any.
    pub(crate) fn report_members(&mut self, now: Instant, fx: &mut Effects) -> bool {
        let changes = self.replication.changed_members(now);
        for Change { node, before, now: liveness } in changes.iter().copied() {
            if liveness == Liveness::Dead && !self.membership.is_up(now, node) {
                self.stewards.announced(node, &[]);
            }
            let Some(NodeEntry { name, .. }) = self.local.directory.node(node) else { continue };
            let text = match liveness {
                Liveness::Alive if before == Some(Liveness::Suspected) => continue,
                Liveness::Alive => Status::HostAlive { name }.text(),
                Liveness::Suspected | Liveness::Unseen => continue,
                Liveness::Dead => Status::HostUnreachable { name }.text(),
                Liveness::Left => Status::DaemonStopped { name }.text(),
            };
            fx.notice(NoticeKind::Member, text);
        }
        !changes.is_empty()
    }

    pub(crate) fn update_role(&mut self, now: Instant) {
        self.peers_are_stale |= self.stewards.update(now, self.replication.is_root());
    }

    /// Time for which this daemon did not run is not counted as silence of the others, whose messages are still in
    /// its queues. This is the local health awareness of Lifeguard (Dadgar et al., 2018).
    pub(crate) fn allow_for_lag(&mut self, now: Instant, due_at: Instant) {
        let lag = now.since(due_at);
        if lag > self.local.config.busy_heartbeat {
            self.membership.postpone(due_at, lag);
            self.replication.postpone(due_at, lag);
        }
    }

    pub(crate) fn next_send(&self) -> Instant {
        self.audience.next().into_iter().fold(self.replication.next_deadline(), Instant::min)
    }

    /// When a peer may next time out. `other` is the earliest deadline known so far.
    pub(crate) fn next_timeout(&mut self, now: Instant, other: Instant) -> Instant {
        self.membership.next_change(now, other)
    }
}
