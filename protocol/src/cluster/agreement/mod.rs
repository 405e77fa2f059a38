//! Compares this host's member list and shared settings with those of the other hosts.
//!
//! Heartbeats and statuses carry a digest of the [`settings`]. [`details`] finds out what differs,
//! and [`announcements`] keep tokens conserved meanwhile.
//!
//! Invariant: while all digests are equal, nothing here sends a message of its own or affects who issues tokens.

mod announcements;
pub(crate) mod details;
pub(crate) mod settings;

use alloc::{string::String, vec::Vec};
use core::time::Duration;

use self::{
    announcements::{Announcements, LIFETIME},
    details::Details,
    settings::{Mismatch, Settings},
};
use super::Cluster;
use crate::{
    effects::Effects,
    ids::{LinkId, NodeId, SiteId},
    message::frame::{Announcement, Configuration, Digest},
    sorted::{ByNode, Map},
    time::{Instant, milliseconds},
};

/// Time allowed for a change to reach all hosts, besides that for their statuses to come back.
const CHANGE_SPREADS_IN: Duration = Duration::from_secs(8);
/// Interval between looks for digests to ask about.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// Reachable hosts that agree with each other and differ from this one.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Difference {
    /// The hosts.
    pub hosts: Vec<NodeId>,
    /// Whether it has outlasted the time in which a change spreads.
    pub is_lasting: bool,
    /// What differs, by name. Empty until a host has answered.
    pub mismatches: Vec<Mismatch>,
    /// Whether more may differ.
    pub is_partial: bool,
}

/// What another host last said about its configuration.
#[derive(Debug, Clone, Copy, Hash)]
struct Peer {
    digest: Digest,
    site: SiteId,
    issues: bool,
    as_of: Instant,
    /// Since when its digest and this host's are unchanged.
    since: Instant,
}

#[derive(Debug, Clone, Hash)]
pub(super) struct Agreement {
    own: Settings,
    peers: ByNode<Peer>,
    announcements: Announcements,
    /// Until then, lists count as different. That outlasts the difference, so that new peers can connect.
    disputed_until: Instant,
    details: Details,
    ask_at: Instant,
}

impl Cluster {
    /// Starts to compare, or continues with new settings.
    pub(crate) fn compare(&mut self, now: Instant, shared: Vec<(String, String)>) {
        let own = Settings::new(&self.local.directory, shared);
        let Some(agreement) = &mut self.agreement else {
            self.agreement = Some(Agreement {
                own,
                peers: ByNode::default(),
                announcements: Announcements::default(),
                disputed_until: Instant::default(),
                details: Details::default(),
                ask_at: now,
            });
            return;
        };
        if own.digest() != agreement.own.digest() {
            agreement.peers.iter_mut().for_each(|(_, peer)| peer.since = now);
            (agreement.own, agreement.details) = (own, Details::default());
            agreement.disputed_until = now + LIFETIME;
            self.hurry_all(now);
        }
    }

    /// This host's configuration for a heartbeat, or for a status, which `passes_on` nothing.
    pub(crate) fn configuration(
        &self,
        now: Instant,
        issues: bool,
        passes_on: bool,
    ) -> Option<Configuration> {
        let agreement = self.agreement.as_ref()?;
        let stamp = (self.local.incarnation, milliseconds(now.since(self.local.started_at)));
        let (digest, site) = (agreement.own.digest(), self.local.site);
        let own = Announcement { issuer: self.local.me, site, digest, stamp };
        let others = self.announced(now).filter(|_| passes_on);
        let issuers = issues.then_some(own).into_iter().chain(others).collect();
        Some(Configuration { digest, site, issuers })
    }

    /// Takes the configuration from a heartbeat or status that has just been stored, and was true at `as_of`.
    pub(super) fn note_configuration(
        &mut self,
        now: Instant,
        as_of: Instant,
        from: NodeId,
        configuration: Option<&Configuration>,
    ) {
        if self.agreement.is_none() {
            return;
        }
        let (is_up, was_disputed) = (self.up_since(now, from).is_some(), self.lists_differ(now));
        let Some(agreement) = &mut self.agreement else { return };
        let before = agreement.peers.get(&from).copied();
        if before.is_some_and(|peer| peer.as_of > as_of) {
            return;
        }
        let Some(&Configuration { digest, site, ref issuers }) = configuration else {
            return agreement.peers.remove(&from);
        };
        let issues = issuers.iter().any(|one| one.issuer == from);
        let since = before.filter(|peer| peer.digest == digest).map_or(now, |peer| peer.since);
        let peer = Peer { digest, site, issues, as_of, since };
        *agreement.peers.get_or_insert_with(from, || peer) = peer;
        if !is_up {
            return;
        }
        if !issues {
            agreement.announcements.withdraw(now, from);
        }
        let (mut is_news, mut differs) = (!was_disputed, digest != agreement.own.digest());
        for one in issuers.iter().copied().filter(|one| one.issuer != self.local.me) {
            if let Some(adds_issuer) = agreement.announcements.note(now, one) {
                is_news |= adds_issuer;
                differs |= one.digest != agreement.own.digest();
            }
        }
        if differs {
            agreement.disputed_until = now + LIFETIME;
        }
        if is_news && self.lists_differ(now) {
            self.hurry_all(now);
        }
    }

    /// Asks for the details of differences, unless they may just be on their way to this host.
    pub(crate) fn ask_for_details(&mut self, now: Instant, fx: &mut Effects) {
        if !self.lists_differ(now) || self.agreement.as_ref().is_some_and(|it| now < it.ask_at) {
            return;
        }
        let mut hosts: Map<Digest, Vec<NodeId>> = Map::new();
        for (node, digest, age) in self.digests(now) {
            if age >= self.replication.spread() {
                hosts.entry(digest).or_default().push(node);
            }
        }
        if let Some(Agreement { own, details, ask_at, .. }) = &mut self.agreement {
            *ask_at = now + ASK_EVERY;
            details.ask(now, (self.local.me, own), &hosts, &mut fx.now);
        }
    }

    pub(crate) fn receive_enquiry(
        &mut self,
        from: NodeId,
        bytes: &[u8],
        fx: &mut Effects,
    ) -> Result<(), String> {
        let Some(Agreement { own, details, .. }) = &mut self.agreement else {
            return details::validate_enquiry(bytes);
        };
        details.receive(own, from, bytes, &mut fx.now)
    }
}

impl Cluster {
    /// Whether some host's digest has lately differed from this one's.
    pub(crate) fn lists_differ(&self, now: Instant) -> bool {
        self.agreement.as_ref().is_some_and(|agreement| now < agreement.disputed_until)
    }

    /// The other hosts that announce that they issue a link's tokens. Empty unless lists differ.
    pub(crate) fn announced_issuers(&self, now: Instant, link: LinkId) -> Vec<NodeId> {
        let leads_to =
            |site| self.local.directory.link(link).is_some_and(|it| it.to.contains(&site));
        self.announced(now).filter(|one| leads_to(one.site)).map(|one| one.issuer).collect()
    }

    /// Whether a host is no issuer of the links to its listed site, by its own, different list.
    pub(super) fn declines_to_issue(&self, node: NodeId) -> bool {
        let Some(Agreement { own, peers, .. }) = &self.agreement else { return false };
        peers.get(&node).is_some_and(|peer| peer.digest != own.digest() && !peer.issues)
            || self.denies_site(node)
    }

    /// Whether a host says that it is in another site than this one lists it in.
    pub(crate) fn denies_site(&self, node: NodeId) -> bool {
        let peer = self.agreement.as_ref().and_then(|agreement| agreement.peers.get(&node));
        peer.is_some_and(|peer| self.local.directory.site_of(node) != Some(peer.site))
    }

    /// Whether a host has reported, and not denied its listed site.
    pub(crate) fn confirms_site(&self, node: NodeId) -> bool {
        self.agreement.is_none() || self.newest_report(node).is_some() && !self.denies_site(node)
    }

    /// See [`crate::Node::differences`].
    pub(crate) fn differences(&self, now: Instant) -> Vec<Difference> {
        let Some(Agreement { own, details, .. }) = &self.agreement else { return Vec::new() };
        let mut groups: Map<(Digest, bool), Vec<NodeId>> = Map::new();
        for (node, digest, age) in self.digests(now).filter(|one| one.1 != own.digest()) {
            let is_lasting = age >= CHANGE_SPREADS_IN + self.replication.spread();
            groups.entry((digest, is_lasting)).or_default().push(node);
        }
        let difference = |((digest, is_lasting), hosts)| {
            let excerpt = details.of(digest);
            Difference {
                hosts,
                is_lasting,
                mismatches: excerpt.map(|excerpt| own.mismatches(excerpt)).unwrap_or_default(),
                is_partial: excerpt.is_none_or(|excerpt| excerpt.is_partial),
            }
        };
        groups.into_iter().map(difference).collect()
    }

    fn announced(&self, now: Instant) -> impl Iterator<Item = Announcement> {
        let agreement = self.agreement.iter().filter(move |_| self.lists_differ(now));
        agreement.flat_map(move |agreement| agreement.announcements.current(now))
    }

    /// The digests of the reachable hosts, and for how long each has compared as it does.
    fn digests(&self, now: Instant) -> impl Iterator<Item = (NodeId, Digest, Duration)> {
        let peers = self.agreement.iter().flat_map(|agreement| agreement.peers.iter());
        peers.filter_map(move |(node, peer)| {
            Some((*node, peer.digest, now.since(peer.since.max(self.up_since(now, *node)?))))
        })
    }

    /// Since when a listed host has been reachable, by its heartbeats or its statuses.
    fn up_since(&self, now: Instant, node: NodeId) -> Option<Instant> {
        self.local.directory.node(node)?;
        let both = [&self.membership, self.observed()].map(|members| members.up_peer(now, node));
        both.into_iter().flatten().map(|peer| peer.alive_since).min()
    }
}
