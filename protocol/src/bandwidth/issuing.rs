//! As an issuer: owns slices of a link, and grants their tokens.

use alloc::vec::Vec;
use core::ops::Deref;

use super::{Bandwidth, State, allocations::targets_of, order::Orders};
use crate::{
    effects::{Effects, Event},
    ids::{LinkId, NodeId, SiteId},
    time::Instant,
    tokens::{
        Entry, Table,
        issuer::{Bound, Issuer, Target},
    },
};

impl<S: Deref<Target = State>> Bandwidth<'_, S> {
    pub(crate) fn tables(&self) -> Vec<Table> {
        self.state.issuers.values().map(|issuer| issuer.table()).cloned().collect()
    }

    /// Whether this host issues the tokens of any link.
    pub(crate) fn is_issuer(&self) -> bool {
        !self.state.issuers.is_empty() && !self.has_left
    }

    /// This host's tables, reduced to one recipient's entries.
    pub(crate) fn tables_for(&self, to: NodeId, site: SiteId) -> Vec<Table> {
        let mut tables = Vec::new();
        for (link, issuer) in &self.state.issuers {
            let table = issuer.table();
            let sends = self.local.directory.link(*link).is_some_and(|one| one.from == site);
            // A successor's table is its announcement.
            if !(sends && table.version > 0 || self.cluster.stewards().is_successor()) {
                continue;
            }
            let own = |entry: &&Entry| entry.sender == to;
            let entries = table.entries.iter().filter(own).copied().collect();
            tables.push(Table {
                link: *link,
                version: table.version,
                slices: table.slices,
                entries,
            });
        }
        tables
    }
}

impl Bandwidth<'_, &mut State> {
    /// Starts or stops issuing when this host becomes a successor or stands down.
    pub(crate) fn update_issuers(&mut self) {
        let links = self.cluster.stewards().links().chain(self.state.issuers.keys().copied());
        for link in links.collect::<Vec<_>>() {
            match (self.cluster.issues(self.local.me, link), self.state.issuers.contains_key(&link))
            {
                (true, false) => {
                    let mut issuer = Issuer::new(link, self.local.config.lease_with_drift());
                    if self.cluster.stewards().has_successors(link) {
                        issuer = issuer.among_successors();
                    }
                    // Senders ignore a table that is older than one of an earlier term.
                    let issuer = issuer.after_version(self.state.last_table_version);
                    self.state.issuers.insert(link, issuer.with(self.local.config.all_planted()));
                }
                (false, true) => {
                    let version =
                        self.state.issuers.remove(&link).map(|issuer| issuer.table().version);
                    self.state.last_table_version =
                        self.state.last_table_version.max(version.unwrap_or(0));
                    self.forget_link(link);
                }
                _ => {}
            }
        }
    }

    pub(crate) fn update_slices(&mut self, now: Instant, fx: &mut Effects) {
        let has_left = self.has_left;
        for (link, issuer) in self.state.issuers.iter_mut() {
            let before = issuer.tokens();
            let receivers = self.cluster.stewards().issuers(*link);
            if !has_left {
                issuer.share_with(self.cluster.announced_issuers(now, *link));
                issuer.update_claims(now, self.local.me, receivers, self.cluster.membership());
            }
            if issuer.tokens() != before {
                fx.urgent();
            }
        }
    }

    /// Grants by the coordinator's allocation, or by this host's own. `orders` saves computing them again.
    pub(crate) fn issue(&mut self, now: Instant, mut orders: Orders, fx: &mut Effects) {
        if self.has_left {
            return;
        }
        let links: Vec<LinkId> = self.state.issuers.keys().copied().collect();
        for link in links {
            let targets = match self.received_allocation(now, link).map(<[Target]>::to_vec) {
                Some(told) => told,
                None => {
                    let order = orders.remove(&link).unwrap_or_else(|| self.order(now, link));
                    let shares = self.shares(now, link, &order);
                    self.assign(now, link, &order, &shares, fx);
                    targets_of(&shares)
                }
            };
            self.grant_by(now, link, &targets, fx);
        }
    }

    /// Grants each sender its part of this host's tokens. `targets` are those of the migrations.
    pub(super) fn grant_by(
        &mut self,
        now: Instant,
        link: LinkId,
        targets: &[Target],
        fx: &mut Effects,
    ) {
        let (targets, bound) = match targets {
            [] => (&self.replication_targets(now, link)[..], Bound::Targets),
            _ => (&self.with_replication(now, link, targets)[..], Bound::Link),
        };
        let receivers = self.cluster.stewards().issuers(link);
        let Some(issuer) = self.state.issuers.get_mut(&link) else { return };
        let before = issuer.table().entries.clone();
        issuer.issue_within(
            now,
            self.local.me,
            receivers,
            self.cluster.membership(),
            targets,
            bound,
        );
        self.hurry_granted(&before, link, fx);
    }

    /// Senders whose grant has changed get it at once.
    fn hurry_granted(&mut self, before: &[Entry], link: LinkId, fx: &mut Effects) {
        let Some(issuer) = self.state.issuers.get(&link) else { return };
        let after = &issuer.table().entries;
        let same = |left: &Entry, right: &Entry| {
            (left.sender, left.tokens, left.incarnation)
                == (right.sender, right.tokens, right.incarnation)
        };
        let new = after.iter().filter(|one| !before.iter().any(|other| same(one, other)));
        let gone =
            before.iter().filter(|one| !after.iter().any(|other| other.sender == one.sender));
        for sender in new.chain(gone).map(|entry| entry.sender) {
            fx.emit(Event::Hurry(sender));
        }
    }
}
