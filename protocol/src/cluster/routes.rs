//! Chooses the hosts with which this one exchanges records.
//!
//! A site's hosts have a fixed ranking. Each host follows the best-ranked one of its site that answers and that
//! ranks above itself. The host that finds none is the site's *root*, and sends to the best-ranked host of every other
//! site. Nobody is elected: a partition gives a site two roots, which costs traffic and nothing else.

use alloc::vec::Vec;
use core::time::Duration;

use crate::{
    directory::Directory,
    ids::{NodeId, SiteId},
    sorted::Map,
    time::Instant,
};

/// Most hosts probed per round in a site without a partner. With a partner, one better-ranked host is.
const PROBES: usize = 8;
/// The first probes go to the stewards, which are connected already. A partner that is merely late answers those, and
/// so does not make every host connect to every other.
const FIRST_PROBES: usize = 3;

#[derive(Debug, Clone, Hash)]
pub(super) struct Routes {
    me: NodeId,
    site: SiteId,
    directory: Directory,
    /// Silence after which a partner is replaced.
    timeout: Duration,
    by_site: Map<SiteId, Route>,
}

#[derive(Debug, Clone, Default, Hash)]
struct Route {
    /// Its rank, and when it last answered.
    partner: Option<(usize, Instant)>,
    /// Probes sent since the partner last changed.
    probed: usize,
}

impl Routes {
    pub(super) fn new(me: NodeId, site: SiteId, directory: Directory, timeout: Duration) -> Self {
        Self { me, site, directory, timeout, by_site: Map::new() }
    }

    /// Keeps the partners that this host may still follow, at their new ranks.
    pub(super) fn reconfigure(&mut self, directory: Directory, timeout: Duration) {
        let before = core::mem::replace(&mut self.directory, directory);
        self.timeout = timeout;
        for (site, route) in self.by_site.iter_mut() {
            let Some((rank, at)) = route.partner else { continue };
            let partner = before.stewards(*site, usize::MAX)[rank];
            let mut candidates = candidates(&self.directory, *site, self.me).iter();
            *route = Route {
                partner: candidates.position(|node| *node == partner).map(|rank| (rank, at)),
                probed: 0,
            };
        }
    }

    /// Starts a round: gives up silent partners, and returns the hosts to probe.
    pub(super) fn probes(&mut self, now: Instant) -> Vec<NodeId> {
        let timeout = self.timeout;
        self.by_site
            .retain(|_, route| route.partner.is_none_or(|(_, at)| now.since(at) <= timeout));
        let own = self.by_site.entry(self.site).or_default().clone();
        if self.is_root() {
            for (site, _) in self.directory.sites() {
                self.by_site.entry(site).or_default();
            }
        } else {
            self.by_site = [(self.site, own)].into_iter().collect();
        }
        let mut probes = Vec::new();
        for (site, route) in self.by_site.iter_mut() {
            let candidates = candidates(&self.directory, *site, self.me);
            let (better, most) = match route.partner {
                Some((rank, _)) => (&candidates[..rank], 1),
                None if route.probed == 0 => (candidates, FIRST_PROBES),
                None => (candidates, PROBES),
            };
            for _ in 0..most.min(better.len()) {
                probes.push(better[route.probed % better.len()]);
                route.probed += 1;
            }
        }
        probes
    }

    pub(super) fn is_root(&self) -> bool {
        let all = self.candidates(self.site).len();
        self.by_site.get(&self.site).is_some_and(|own| own.partner.is_none() && own.probed >= all)
    }

    /// Gives all partners `lag` more time to answer.
    pub(super) fn postpone(&mut self, lag: Duration) {
        for (_, at) in self.by_site.values_mut().filter_map(|route| route.partner.as_mut()) {
            *at = *at + lag;
        }
    }

    /// Notes a reply. Returns whether its sender has just become a partner.
    pub(super) fn answered(&mut self, now: Instant, from: NodeId) -> bool {
        let Some(site) = self.directory.site_of(from) else { return false };
        let rank = self.candidates(site).iter().position(|node| *node == from);
        let Some((rank, route)) = rank.zip(self.by_site.get_mut(&site)) else { return false };
        let is_new = route.partner.is_none_or(|(before, _)| rank < before);
        if is_new {
            route.probed = 0;
        }
        if route.partner.is_none_or(|(before, _)| rank <= before) {
            route.partner = Some((rank, now));
        }
        is_new
    }

    pub(super) fn partners(&self) -> Vec<NodeId> {
        let ranked = |(site, route): (&SiteId, &Route)| {
            Some(self.directory.stewards(*site, usize::MAX)[route.partner?.0])
        };
        self.by_site.iter().filter_map(ranked).collect()
    }

    pub(super) fn is_local(&self, node: NodeId) -> bool {
        self.directory.site_of(node) == Some(self.site)
    }

    pub(super) fn is_listed(&self, node: NodeId) -> bool {
        self.directory.node(node).is_some()
    }

    fn candidates(&self, site: SiteId) -> &[NodeId] {
        candidates(&self.directory, site, self.me)
    }
}

/// The hosts of a site that `me` may follow, best first.
fn candidates(directory: &Directory, site: SiteId, me: NodeId) -> &[NodeId] {
    let ranked = directory.stewards(site, usize::MAX);
    &ranked[..ranked.iter().position(|node| *node == me).unwrap_or(ranked.len())]
}
