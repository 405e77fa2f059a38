//! Knows which hosts issue the tokens of each link.
//!
//! The first hosts of a site's ranking are its *stewards*. If all of them are gone, the site's root (the best-ranked
//! host that is left) becomes a *successor* and issues in their place, until a better-ranked host returns. It announces
//! this by attaching its table to every heartbeat and status.
//!
//! Invariant: a successor sends heartbeats to every host at the link's receiving end. Any two issuers that can reach
//! each other therefore list each other, which is what [`crate::tokens::issuer`] needs to conserve tokens.

use alloc::vec::Vec;
use core::time::Duration;

use crate::{
    config::Config,
    directory::Directory,
    ids::{LinkId, NodeId, SiteId},
    sorted::Map,
    time::Instant,
    tokens::Table,
};

#[derive(Debug, Clone, Hash)]
pub(crate) struct Stewards {
    me: NodeId,
    site: SiteId,
    directory: Directory,
    per_site: usize,
    /// How long a host must be the root before it takes over.
    takeover_after: Duration,
    root_since: Option<Instant>,
    is_successor: bool,
    /// Stewards and known successors, sorted, for each link that touches this site.
    issuers: Map<LinkId, Vec<NodeId>>,
}

impl Stewards {
    pub(crate) fn new(
        (me, site): (NodeId, SiteId),
        config: &Config,
        directory: &Directory,
    ) -> Self {
        let per_site = config.stewards;
        let links =
            directory.links().filter(|(_, link)| link.from == site || link.to.contains(&site));
        let issuers = links.map(|(id, link)| {
            let stewards = link.to.iter().flat_map(|site| directory.stewards(*site, per_site));
            let mut stewards: Vec<NodeId> = stewards.copied().collect();
            stewards.sort_unstable();
            (id, stewards)
        });
        Self {
            me,
            site,
            directory: directory.clone(),
            per_site,
            takeover_after: config.dead_after,
            root_since: None,
            is_successor: false,
            issuers: issuers.collect(),
        }
    }

    /// Derives the stewards anew. Successors remain.
    pub(crate) fn reconfigure(&mut self, config: &Config, directory: &Directory) {
        let before = core::mem::replace(self, Self::new((self.me, self.site), config, directory));
        (self.root_since, self.is_successor) = (before.root_since, before.is_successor);
        for node in before.issuers.values().flatten() {
            if !before.is_steward(*node) && !self.is_steward(*node) {
                let is_me = *node == self.me;
                self.set(*node, |link| is_me || before.issuers(link).contains(node));
            }
        }
    }

    /// A site's stewards, alive or not.
    pub(crate) fn of(&self, site: SiteId) -> &[NodeId] {
        self.directory.stewards(site, self.per_site)
    }

    /// The links that begin or end at this site.
    pub(crate) fn links(&self) -> impl Iterator<Item = LinkId> {
        self.issuers.keys().copied()
    }

    /// The hosts that may issue a link's tokens, alive or not.
    pub(crate) fn issuers(&self, link: LinkId) -> &[NodeId] {
        self.issuers.get(&link).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn is_successor(&self) -> bool {
        self.is_successor
    }

    /// Whether a link's receiving end has hosts that could become successors.
    pub(crate) fn has_successors(&self, link: LinkId) -> bool {
        self.directory.receivers(link).iter().any(|node| !self.is_steward(*node))
    }

    /// Takes over or stands down. Returns whether this host's role has changed.
    pub(crate) fn update(&mut self, now: Instant, is_root: bool) -> bool {
        let may_take_over = is_root && !self.of(self.site).contains(&self.me);
        self.root_since = may_take_over.then(|| self.root_since.unwrap_or(now));
        let is_successor = self.root_since.is_some_and(|at| now.since(at) >= self.takeover_after);
        if is_successor == self.is_successor {
            return false;
        }
        self.is_successor = is_successor;
        // A successor may have become a steward.
        self.is_steward(self.me) || self.set(self.me, |_| is_successor)
    }

    /// Notes the tables in a host's newest heartbeat or status. Returns whether the issuers have changed.
    pub(crate) fn announced(&mut self, node: NodeId, tables: &[Table]) -> bool {
        !self.is_steward(node) && self.set(node, |link| tables.iter().any(|one| one.link == link))
    }

    fn is_steward(&self, node: NodeId) -> bool {
        self.directory.site_of(node).is_some_and(|site| self.of(site).contains(&node))
    }

    fn set(&mut self, node: NodeId, issues: impl Fn(LinkId) -> bool) -> bool {
        let mut has_changed = false;
        for (link, issuers) in self.issuers.iter_mut() {
            let issues = issues(*link) && self.directory.is_receiver(*link, node);
            match (issuers.binary_search(&node), issues) {
                (Err(place), true) => issuers.insert(place, node),
                (Ok(place), false) => drop(issuers.remove(place)),
                _ => continue,
            }
            has_changed = true;
        }
        has_changed
    }
}
