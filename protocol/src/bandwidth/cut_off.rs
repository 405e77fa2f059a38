//! Senders that cannot reach a link's coordinator, although the issuers can.
//!
//! They take assignments from the next issuer that they reach, and report that. Meanwhile each issuer allocates by itself.
//!
//! Invariant: this changes what a sender is assigned and granted, never who may issue.

use alloc::vec::Vec;
use core::ops::Deref;

use super::{Bandwidth, State};
use crate::{
    ids::{LinkId, NodeId},
    membership::Liveness,
    sorted::Map,
    time::Instant,
    tokens::slices,
};

/// Each link's cut-off senders, with the issuer that they use as coordinator and since when they report it.
pub(super) type CutOffSenders = Map<LinkId, Map<NodeId, (NodeId, Instant)>>;

impl<S: Deref<Target = State>> Bandwidth<'_, S> {
    /// The issuers that this sender uses in place of an unreachable coordinator.
    pub(crate) fn substitutes(&self, now: Instant) -> Vec<(LinkId, NodeId)> {
        if self.requests.source_for(now).is_none_or(|time| time < self.local.config.dead_after) {
            return Vec::new();
        }
        let other = |link: &LinkId| {
            let lead = self.cluster.coordinator(now, *link)?;
            let first =
                slices::issuer_of(*link, 0, self.cluster.stewards().issuers(*link).iter().copied());
            // By another list, even the first may not be the coordinator.
            (first != Some(lead) || self.cluster.lists_differ(now)).then_some((*link, lead))
        };
        self.state.holders.keys().filter_map(other).collect()
    }

    /// A link's cut-off senders and their substitutes. A recent one may just be the first to notice a dead
    /// coordinator.
    fn cut_off_senders(
        &self,
        now: Instant,
        link: LinkId,
    ) -> impl Iterator<Item = (NodeId, NodeId)> {
        let strays = self.state.cut_off.get(&link).into_iter().flatten();
        let are_strays = strays.filter(move |(node, (lead, since))| {
            now.since(*since) >= self.local.config.suspect_after
                && self.cluster.membership().liveness(now, *node) == Liveness::Alive
                && self.cluster.coordinator(now, link) != Some(*lead)
        });
        are_strays.map(|(node, (lead, _))| (*node, *lead))
    }

    pub(super) fn has_cut_off_senders(&self, now: Instant, link: LinkId) -> bool {
        self.cut_off_senders(now, link).next().is_some()
    }

    /// Whether a sender takes its assignments from this host.
    pub(super) fn serves(&self, now: Instant, link: LinkId, sender: NodeId) -> bool {
        if self.state.cut_off.is_empty() {
            // Only the coordinator has assignments then.
            return true;
        }
        match self.cut_off_senders(now, link).find(|(node, _)| *node == sender) {
            Some((_, lead)) => lead == self.local.me,
            None => self.cluster.coordinator(now, link) == Some(self.local.me),
        }
    }
}

impl Bandwidth<'_, &mut State> {
    pub(crate) fn note_substitutes(
        &mut self,
        now: Instant,
        from: NodeId,
        named: &[(LinkId, NodeId)],
    ) {
        if named.is_empty() && self.state.cut_off.is_empty() {
            return;
        }
        for link in self.state.issuers.keys() {
            let other = named.iter().find(|(of, lead)| {
                of == link && self.cluster.coordinator(now, *link) != Some(*lead)
            });
            let strays = self.state.cut_off.entry(*link).or_default();
            match other {
                Some((_, lead)) => strays.entry(from).or_insert((*lead, now)).0 = *lead,
                None => {
                    strays.remove(&from);
                }
            }
        }
        self.state.cut_off.retain(|_, strays| !strays.is_empty());
    }

    pub(crate) fn forget_sender(&mut self, node: NodeId) {
        self.state.cut_off.retain(|_, strays| {
            strays.remove(&node);
            !strays.is_empty()
        });
    }
}
