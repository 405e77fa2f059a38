//! Tokens for [replication](crate::replication), the lowest class.
//!
//! A sender names the links that it needs, and its ceiling, in its heartbeats. Each issuer divides the ceiling equally
//! among those senders, without the coordinator. Issuers of older versions ignore the demand.
//!
//! Invariants:
//! - on a link for which any sender reports a VM, only hosts that are being evacuated get any, and at most
//!   [`BESIDE_MIGRATIONS`] together;
//! - without migrations, its samples do not reach the capacity estimate.

use alloc::vec::Vec;
use core::{ops::Deref, time::Duration};

use super::{Bandwidth, State};
use crate::{
    effects::Effects,
    ids::{LinkId, NodeId},
    membership::Liveness,
    message::{Stage, frame::Demand},
    sorted::{Map, Set},
    time::{Instant, nanoseconds},
    tokens::issuer::Target,
    units::{BytesPerSec, LINK_TOKENS, scaled},
};

/// How long the same senders get the tokens that do not divide evenly.
const TURN: Duration = Duration::from_secs(5);

/// A migration starts without the last tenth of its share, so this must stay below that.
const BESIDE_MIGRATIONS: u16 = 80;

impl Demand {
    fn rate(&self, usable: BytesPerSec) -> BytesPerSec {
        self.ceiling.unwrap_or(usable.permille(500))
    }
}

#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Demands {
    own: Demand,
    /// When this host last asked for each link.
    asked_at: Map<LinkId, Instant>,
    others: Map<NodeId, Demand>,
    /// The links on which this host's tokens serve migrations too.
    migrating: Set<LinkId>,
}

/// Divides tokens equally. The remainder goes to other senders in each `turn`, so that all progress even if there are
/// fewer tokens than senders.
fn divide(tokens: u16, senders: &[NodeId], turn: u64) -> Vec<Target> {
    let (count, tokens) = (senders.len() as u64, u64::from(tokens));
    let (each, remainder) = (tokens / count, tokens % count);
    let first = turn % count * remainder % count;
    let target = |(index, sender): (u64, &NodeId)| {
        let gets_more = (index + count - first) % count < remainder;
        Target { sender: *sender, tokens: (each + u64::from(gets_more)) as u16 }
    };
    (0..).zip(senders).map(target).filter(|target| target.tokens > 0).collect()
}

impl<S: Deref<Target = State>> Bandwidth<'_, S> {
    /// Whether this host asks for tokens to replicate over a link.
    pub(crate) fn replicates(&self, link: LinkId) -> bool {
        self.state.demands.own.links.contains(&link)
    }

    /// Whether it does, or may still hold or report such tokens.
    pub(crate) fn has_replicated(&self, now: Instant, link: LinkId) -> bool {
        let asked_at = self.state.demands.asked_at.get(&link);
        asked_at.is_some_and(|at| now.since(*at) <= self.local.config.lease)
    }

    /// The links that any host replicates over, by the hosts' statuses.
    pub(crate) fn replicated_links(&self, now: Instant) -> Set<LinkId> {
        let all = self.cluster.activities().iter();
        let up = all.filter(|(node, _)| self.cluster.observed().is_up(now, **node));
        let demands = up.filter_map(|(_, it)| it.demand.as_ref()).chain([&self.state.demands.own]);
        demands.flat_map(|demand| &demand.links).copied().collect()
    }

    /// The links that other hosts migrate over.
    pub(crate) fn links_in_use(&self, now: Instant) -> Set<LinkId> {
        let heads =
            self.cluster.observed().up(now).flat_map(|(_, peer)| &peer.heartbeat.queue.head);
        heads
            .filter(|head| matches!(head.stage, Stage::Moving | Stage::Switching))
            .map(|head| head.link)
            .collect()
    }

    /// This host's demand, for its heartbeats and its status.
    pub(crate) fn demand(&self) -> Option<Demand> {
        let own = &self.state.demands.own;
        (!own.links.is_empty()).then(|| own.clone())
    }

    /// This host's ceiling, if it replicates over a link. A single token can exceed it.
    pub(super) fn replication_limit(&self, link: LinkId) -> Option<BytesPerSec> {
        let only_replicates =
            self.replicates(link) && !self.state.demands.migrating.contains(&link);
        only_replicates.then(|| self.state.demands.own.rate(self.usable(link)))
    }

    /// The senders that want to replicate over a link.
    fn asking(
        &self,
        now: Instant,
        link: LinkId,
    ) -> impl Iterator<Item = (&NodeId, &Demand)> + Clone {
        let from = self.local.directory.link(link).map(|entry| entry.from);
        self.state.demands.others.iter().filter(move |(node, demand)| {
            demand.links.contains(&link)
                && self.local.directory.site_of(**node) == from
                && self.cluster.membership().liveness(now, **node) == Liveness::Alive
        })
    }

    /// As an issuer: the migrations' tokens, less what the rounds of waiting hosts get. A host that has tokens shares
    /// those with its rounds.
    pub(super) fn with_replication(
        &self,
        now: Instant,
        link: LinkId,
        migrations: &[Target],
    ) -> Vec<Target> {
        let waits = |node: &NodeId| {
            let site = self.local.directory.site_of(*node);
            site.is_some_and(|site| {
                self.requests.evacuations().covering(*node, site).next().is_some()
            }) && migrations.iter().all(|it| it.sender != *node || it.tokens == 0)
        };
        let senders = Vec::from_iter(self.asking(now, link).map(|(node, _)| *node).filter(waits));
        if senders.is_empty() {
            return migrations.to_vec();
        }
        let (wanted, left) = (
            migrations.iter().map(|it| u64::from(it.tokens)).sum::<u64>(),
            u64::from(LINK_TOKENS - BESIDE_MIGRATIONS),
        );
        let reduced = migrations.iter().map(|it| Target {
            tokens: scaled(it.tokens.into(), left, wanted.max(left)) as u16,
            ..*it
        });
        reduced
            .filter(|it| it.tokens > 0)
            .chain(divide(BESIDE_MIGRATIONS, &senders, now.0 / nanoseconds(TURN)))
            .collect()
    }

    /// As an issuer: the tokens of the senders that replicate over a link. The lowest ceiling counts, of theirs and of
    /// one that is set here.
    pub(super) fn replication_targets(&self, now: Instant, link: LinkId) -> Vec<Target> {
        let (demands, membership) = (&self.state.demands, self.cluster.membership());
        let asking = self.asking(now, link);
        let senders: Vec<NodeId> = asking.clone().map(|(node, _)| *node).collect();
        let heads = || membership.up(now).flat_map(|(_, peer)| &peer.heartbeat.queue.head);
        if senders.is_empty() || heads().any(|head| head.link == link) {
            return Vec::new();
        }
        let usable = self.usable(link);
        let ceilings = asking.map(|(_, demand)| demand.rate(usable)).chain(demands.own.ceiling);
        let ceiling = ceilings.fold(usable, BytesPerSec::min);
        // Half of an odd rate must not lose a token to rounding.
        let tokens = scaled(ceiling.0.saturating_add(1), LINK_TOKENS.into(), usable.0.max(1));
        let tokens = tokens.clamp(1, LINK_TOKENS.into()) as u16;
        divide(tokens, &senders, now.0 / nanoseconds(TURN))
    }
}

impl Bandwidth<'_, &mut State> {
    pub(crate) fn set_replication_ceiling(&mut self, ceiling: Option<BytesPerSec>) {
        self.state.demands.own.ceiling = ceiling;
    }

    /// Sets the links over which this host wants to replicate. Returns whether they have changed.
    pub(crate) fn ask_to_replicate(
        &mut self,
        now: Instant,
        links: &Set<LinkId>,
        migrating: Set<LinkId>,
    ) -> bool {
        let demands = &mut self.state.demands;
        demands.migrating = migrating;
        for link in links.iter().chain(&demands.own.links) {
            demands.asked_at.insert(*link, now);
        }
        let has_changed = !links.iter().eq(&demands.own.links);
        demands.own.links = links.iter().copied().collect();
        has_changed
    }

    pub(crate) fn take_demand(&mut self, from: NodeId, demand: Option<Demand>, fx: &mut Effects) {
        let others = &mut self.state.demands.others;
        fx.reschedule_if(others.get(&from) != demand.as_ref());
        match demand {
            Some(demand) => others.insert(from, demand),
            None => others.remove(&from),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn senders_share_equally_and_take_turns_for_the_remainder() {
        let senders = [1, 2, 3, 4, 5].map(NodeId);
        for tokens in [1, 2, 7, 500] {
            let mut sums = [0; 5];
            for turn in 0..5 {
                let targets = divide(tokens, &senders, turn);
                assert_eq!(targets.iter().map(|one| one.tokens).sum::<u16>(), tokens);
                targets.iter().for_each(|one| sums[one.sender.0 as usize - 1] += one.tokens);
            }
            assert_eq!(sums, [tokens; 5]);
        }
    }
}
