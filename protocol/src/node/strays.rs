//! *Strays*: senders that do not hear the lead of a link, although the issuers do.
//!
//! The lead does not know of their VMs, and what it advises does not reach them. So they go by the advice of the next issuer that
//! they hear, and say so to all. While one does, the issuers divide the link by what each of them knows itself.
//!
//! Invariant: whom a stray names changes what it is advised and granted, never who may issue.

use alloc::vec::Vec;

use super::Node;
use crate::{
    ids::{LinkId, NodeId},
    membership::Liveness,
    sorted::Map,
    time::Instant,
    tokens::slices,
};

/// The strays of each link, with whom they take for its lead, and since when they say so.
pub(super) type Strays = Map<LinkId, Map<NodeId, (NodeId, Instant)>>;

impl Node {
    /// Whom this host goes by instead of the nodes that would lead its links if it heard all, once these had time to be heard.
    pub(super) fn other_leads(&self, now: Instant) -> Vec<(LinkId, NodeId)> {
        if self.emptied_for(now).is_none_or(|time| time < self.config.dead_after) {
            return Vec::new();
        }
        let other = |link: &LinkId| {
            let lead = self.lead(now, *link)?;
            let first = slices::issuer_of(*link, 0, self.stewards.issuers(*link).iter().copied());
            (first != Some(lead)).then_some((*link, lead))
        };
        self.holders.keys().filter_map(other).collect()
    }

    /// As an issuer: takes in whom a sender goes by.
    pub(super) fn note_leads(&mut self, now: Instant, from: NodeId, named: &[(LinkId, NodeId)]) {
        if named.is_empty() && self.strays.is_empty() {
            return;
        }
        for link in self.issuers.keys() {
            let other =
                named.iter().find(|(of, lead)| of == link && self.lead(now, *link) != Some(*lead));
            let strays = self.strays.entry(*link).or_default();
            match other {
                Some((_, lead)) => strays.entry(from).or_insert((*lead, now)).0 = *lead,
                None => {
                    strays.remove(&from);
                }
            }
        }
        self.strays.retain(|_, strays| !strays.is_empty());
    }

    pub(super) fn forget_stray(&mut self, node: NodeId) {
        self.strays.retain(|_, strays| {
            strays.remove(&node);
            !strays.is_empty()
        });
    }

    /// The strays of a link that are heard, with whom they go by. Who has just lost its lead may only be the first to notice that
    /// this has died.
    fn strays(&self, now: Instant, link: LinkId) -> impl Iterator<Item = (NodeId, NodeId)> {
        let strays = self.strays.get(&link).into_iter().flatten();
        let are_strays = strays.filter(move |(node, (lead, since))| {
            now.since(*since) >= self.config.suspect_after
                && self.membership.liveness(now, *node) == Liveness::Alive
                && self.lead(now, link) != Some(*lead)
        });
        are_strays.map(|(node, (lead, _))| (*node, *lead))
    }

    pub(super) fn has_strays(&self, now: Instant, link: LinkId) -> bool {
        self.strays(now, link).next().is_some()
    }

    /// Whether a sender goes by what this node has to advise: as the lead of the link, or for want of that.
    pub(super) fn is_led(&self, now: Instant, link: LinkId, sender: NodeId) -> bool {
        if self.strays.is_empty() {
            // Only the lead has anything to advise then.
            return true;
        }
        match self.strays(now, link).find(|(node, _)| *node == sender) {
            Some((_, lead)) => lead == self.me,
            None => self.lead(now, link) == Some(self.me),
        }
    }
}
