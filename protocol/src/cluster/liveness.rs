//! Answers whether a host is reachable, and which host coordinates a link.
//!
//! There are two sources. *Heartbeats* come first-hand from the few hosts that this one deals with; only they count
//! for leases and commits. Replicated *statuses* cover every host, and are older.

use alloc::string::String;
use core::time::Duration;

use super::Cluster;
use crate::{
    ids::{LinkId, NodeId},
    membership::{Liveness, Membership},
    message::Heartbeat,
    time::Instant,
    tokens::slices,
};

/// A node whose heartbeats arrive, but that has echoed none for so many of the longest intervals, counts as not
/// receiving this node's.
const DEAF_AFTER: u32 = 3;

impl Cluster {
    /// All hosts, by their replicated statuses.
    pub(crate) fn observed(&self) -> &Membership {
        self.replication.members()
    }

    /// The age of the newest status of a host.
    pub(crate) fn data_age(&self, now: Instant, node: NodeId) -> Option<Duration> {
        if node == self.local.me {
            return Some(Duration::ZERO);
        }
        self.observed().peer(node).map(|peer| now.since(peer.heard_at))
    }

    /// A host's heartbeat or its replicated status, whichever is newer.
    pub(crate) fn newest_report(&self, node: NodeId) -> Option<&Heartbeat> {
        let both = self.membership.peer(node).into_iter().chain(self.observed().peer(node));
        both.max_by_key(|peer| peer.heard_at).map(|peer| &*peer.heartbeat)
    }

    /// Whether a host is alive. For the other end of a migration only its own heartbeats count.
    pub(crate) fn is_reachable(&self, now: Instant, node: NodeId) -> bool {
        let is_silent = self.partners.contains_key(&node) && self.is_overdue(now, node);
        let is_alive = [&self.membership, self.observed()]
            .iter()
            .any(|members| members.liveness(now, node) == Liveness::Alive);
        is_alive && !is_silent
    }

    /// Whether a host is alive or only suspected, by its status.
    pub(crate) fn is_up(&self, now: Instant, node: NodeId) -> bool {
        node == self.local.me || self.observed().is_up(now, node)
    }

    /// Whether a host should be sending heartbeats to this one, so that its silence means something.
    pub(crate) fn should_send(&self, node: NodeId) -> bool {
        if self.audience.wishes(node) {
            return true;
        }
        let near = self.local.directory.site_of(node) == Some(self.local.site);
        near && [self.local.me, node]
            .iter()
            .any(|one| self.stewards.of(self.local.site).contains(one))
    }

    /// When a host last sent a heartbeat, or became the other end of a migration.
    pub(crate) fn silent_since(&self, node: NodeId) -> Instant {
        let heard_at =
            self.membership.peer(node).map_or(self.local.started_at, |peer| peer.heard_at);
        let since = self.partners.get(&node).copied();
        heard_at.max(since.unwrap_or_default())
    }

    /// Whether a host that should send heartbeats is suspected or worse.
    pub(crate) fn is_overdue(&self, now: Instant, node: NodeId) -> bool {
        self.membership.liveness(now, node) != Liveness::Alive
            && now.since(self.silent_since(node)) > self.local.config.suspect_after
    }

    /// Whether a host is unreachable while others of its site answer, so that the link is not the cause.
    pub(crate) fn is_down_alone(&self, now: Instant, node: NodeId) -> bool {
        let site = self.local.directory.site_of(node);
        // A node that has sent nothing to this incarnation counts as unreachable since this daemon started.
        let heard_at = self.silent_since(node);
        self.membership.up(now).any(|(other, peer)| {
            let silent_alone = now.since(heard_at.max(peer.alive_since));
            self.local.directory.site_of(other) == site
                && silent_alone > self.local.config.dead_after * 2
        })
    }

    /// The name of a host's site if no host there is alive. Then the link is probably down.
    pub(crate) fn unreachable_site(&self, now: Instant, node: NodeId) -> Option<String> {
        let site = self.local.directory.site_of(node)?;
        // After a cut the site's hosts time out one by one, so a suspected one proves nothing.
        let heard = self.observed().peers().any(|(other, peer)| {
            self.local.directory.site_of(other) == Some(site)
                && peer.liveness(now) == Liveness::Alive
        });
        (!heard && site != self.local.site).then(|| self.local.directory.site_name(site))
    }

    /// See [`crate::Node::may_relay_to`].
    pub(crate) fn may_relay_to(&self, now: Instant, node: NodeId) -> bool {
        self.partners.contains_key(&node) && self.observed().is_up(now, node)
    }

    pub(crate) fn is_steward(&self, node: NodeId) -> bool {
        self.local
            .directory
            .site_of(node)
            .is_some_and(|site| self.stewards.of(site).contains(&node))
    }

    /// Whether a host may issue a link's tokens.
    pub(crate) fn issues(&self, node: NodeId, link: LinkId) -> bool {
        self.stewards.issuers(link).contains(&node)
    }

    /// The issuer that estimates and allocates a link. A sender skips issuers that do not receive its heartbeats.
    pub(crate) fn coordinator(&self, now: Instant, link: LinkId) -> Option<NodeId> {
        let sends =
            self.local.directory.link(link).is_some_and(|entry| entry.from == self.local.site);
        let leads = |node: &NodeId| match self.membership.up_peer(now, *node) {
            Some(_) if self.declines_to_issue(*node) => false,
            Some(peer) => {
                !sends
                    || now.since(peer.echoed_at())
                        <= self.local.config.distant_heartbeat * DEAF_AFTER
            }
            None => *node == self.local.me,
        };
        slices::issuer_of(link, 0, self.stewards.issuers(link).iter().copied().filter(leads))
    }

    /// A link's coordinator, and the issuer that would follow it.
    pub(crate) fn coordinators(&self, now: Instant, link: LinkId) -> impl Iterator<Item = NodeId> {
        let listens = now.since(self.local.started_at) < self.local.config.dead_after;
        let may_lead = |node: &NodeId| match self.membership.liveness(now, *node) {
            Liveness::Alive | Liveness::Suspected => true,
            Liveness::Unseen => listens,
            Liveness::Dead | Liveness::Left => false,
        };
        let nodes = || self.stewards.issuers(link).iter().copied().filter(may_lead);
        let first = slices::issuer_of(link, 0, nodes());
        let next = slices::issuer_of(link, 0, nodes().filter(|node| first != Some(*node)));
        first.into_iter().chain(next)
    }
}
