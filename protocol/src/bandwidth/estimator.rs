//! As a link's coordinator: estimates its capacity from what senders and receivers report.

use alloc::vec::Vec;
use core::{ops::Deref, time::Duration};

use super::{Bandwidth, State, order::Orders};
use crate::{
    allocation::under_way,
    capacity::{Outlook, SenderReport, width::trial},
    effects::Effects,
    ids::{LinkId, NodeId},
    message::Stage,
    order::Contender,
    output::NoticeKind,
    pause::CONVERGES_EASILY_PERMILLE,
    planted::Bug,
    texts::Status,
    time::Instant,
    tokens::{Entry, slices},
    tuning::{Constant, Name},
    units::{BytesPerSec, LINK_TOKENS, scaled},
};

/// Assumed capacity for testing whether the next VM only waits for a faster link, in thousandths of the estimate. With
/// less, unusable tokens keep the estimate down; with more, every waiting VM counts as able to start.
pub(crate) const IMAGINED_PERMILLE: Constant<u64> = Name::Imagined.of(2000);

impl<S: Deref<Target = State>> Bandwidth<'_, S> {
    /// The rate that the VMs cannot yield to other traffic: enough to converge, or everything if a deadline or
    /// battery applies.
    fn needed(&self, order: &[Contender]) -> BytesPerSec {
        let is_pressed = |one: &Contender| {
            let evacuation = self.requests.evacuations().get(one.vm.evacuation);
            let source = self.cluster.membership().peer(one.source);
            one.time_left.is_some()
                || evacuation.is_some_and(|known| known.record.deadline_ms.is_some())
                || source.is_some_and(|peer| peer.heartbeat.host.runtime_left_ms.is_some())
        };
        if order.iter().any(is_pressed) {
            return BytesPerSec(u64::MAX);
        }
        let under_way = order.iter().filter(|one| !one.waits()).map(|one| one.vm.dirty_rate);
        let next = order.iter().find(|one| one.waits()).map_or(0, |one| one.vm.dirty_rate);
        let rewritten = under_way.fold(0, u64::saturating_add).max(next);
        BytesPerSec(scaled(
            rewritten,
            1000,
            self.local.config.tuning().of(CONVERGES_EASILY_PERMILLE),
        ))
    }

    /// Tokens that reachable senders hold or could get. In a partition some have no issuer, or go to senders unknown
    /// here.
    fn issued_tokens(&self, now: Instant, link: LinkId) -> u16 {
        let own = self.state.issuers.get(&link).map_or(0, |issuer| issuer.mask());
        let tables = self.cluster.membership().up(now).flat_map(|(_, peer)| &peer.heartbeat.tables);
        let (mut slices, mut silent) = (own, 0_u16);
        for table in tables.filter(|table| table.link == link) {
            slices |= table.slices;
            let unheard = |entry: &&Entry| !self.cluster.membership().is_up(now, entry.sender);
            let unheard = table.entries.iter().filter(unheard).map(|entry| entry.tokens);
            silent = unheard.fold(silent, u16::saturating_add);
        }
        slices::tokens_in(slices).saturating_sub(silent)
    }

    /// Tokens for which there is a use: all, unless the running migrations are saturated and the next needs a faster
    /// link.
    fn wanted_tokens(
        &self,
        now: Instant,
        link: LinkId,
        order: &[Contender],
        under_way: impl Fn(BytesPerSec, u16) -> usize,
    ) -> u16 {
        let Some(capacity) = self.state.capacities.get(&link) else { return LINK_TOKENS };
        let (usable, width) = (capacity.usable(), capacity.width());
        let imagined = usable.permille(self.local.config.tuning().of(IMAGINED_PERMILLE));
        if under_way(imagined, width) <= under_way(usable, width) {
            return LINK_TOKENS;
        }
        let shares = self.shares(now, link, order);
        shares.iter().fold(0, |sum: u16, share| sum.saturating_add(share.tokens))
    }
}

impl Bandwidth<'_, &mut State> {
    /// Notes a round trip to a sender. Any issuer may become the coordinator.
    pub(crate) fn note_round_trip(&mut self, now: Instant, from: NodeId, round_trip: Duration) {
        // A round trip cannot take zero time, so that echo is invalid.
        if self.state.issuers.is_empty() || round_trip.is_zero() {
            return;
        }
        let link = self
            .local
            .directory
            .site_of(from)
            .and_then(|site| self.local.directory.link_between(site, self.local.site));
        if let Some(capacity) = link.and_then(|link| self.state.capacities.get_mut(&link)) {
            capacity.heard_round_trip(now, round_trip);
        }
    }

    /// Updates the estimates. Returns the orders computed on the way that are still valid.
    pub(crate) fn estimate(&mut self, now: Instant, fx: &mut Effects) -> Orders {
        let mut orders = Orders::new();
        let links: Vec<LinkId> = self.state.issuers.keys().copied().collect();
        for link in links {
            let receivers = self.cluster.stewards().issuers(link);
            let up = receivers
                .iter()
                .copied()
                .filter(|node| self.cluster.membership().is_up(now, *node));
            if slices::issuer_of(link, 0, up) != Some(self.local.me) {
                continue;
            }
            let mut arrived =
                self.state.samples.get(now, link).map_or(0, |sample| sample.arrived.0);
            let times = if self.local.config.planted(Bug::ArrivalsCountedTwice) { 2 } else { 1 };
            let mut senders = Vec::new();
            let mut complete = true;
            for (node, peer) in self.cluster.membership().up(now) {
                let fresh = now.since(peer.heard_at) <= self.local.config.heartbeat * 3 / 2;
                for report in peer.heartbeat.links.iter().filter(|report| report.link == link) {
                    complete &= fresh || (report.sent.0 == 0 && report.arrived.0 == 0);
                    if self.local.directory.is_receiver(link, node) {
                        arrived = arrived.saturating_add(report.arrived.0 * times);
                    } else {
                        senders.push(SenderReport {
                            sent: BytesPerSec(report.sent.0.saturating_mul(times)),
                            held_back: report.held_back,
                            tokens: report.tokens,
                        });
                    }
                }
            }
            let round_trip = self.round_trip(now, link);
            let order = self.order(now, link);
            if order.is_empty() && !self.replication_targets(now, link).is_empty() {
                // Only replication arrives, so the link counts as idle.
                arrived = 0;
            }
            // A host whose daemon is dead does not report what it receives.
            complete &= order.iter().all(|one| {
                let waits = matches!(one.vm.stage, Stage::Queued | Stage::Reserved);
                waits
                    || one.vm.to.is_none_or(|to| {
                        to == self.local.me || self.cluster.membership().is_up(now, to)
                    })
            });
            let tuning = self.local.config.tuning();
            let under_way = |divided, width| under_way(tuning, divided, width, round_trip, &order);
            let divided = self.wanted_tokens(now, link, &order, under_way);
            let divided = divided.min(self.issued_tokens(now, link));
            let usable = self.usable(link);
            let trial = trial(tuning, round_trip);
            let one_ends = order.iter().any(|one| one.ends_after_trial(tuning, usable, trial));
            let by_streams = |one: &Contender| !one.waits() && one.alone_at(usable) == one.vm.reach;
            let streams_limit = order.iter().any(by_streams);
            let outlook = Outlook {
                divided,
                one_ends,
                streams_limit,
                needed: self.needed(&order),
                under_way,
            };
            let arrived = BytesPerSec(arrived);
            let is_between_bursts = self.state.gaps.is_between_bursts(now, link, &senders, arrived);
            let Some(capacity) = self.state.capacities.get_mut(&link) else { continue };
            if !complete {
                // A host that used the link is unreachable, perhaps because the link is cut. The other reports are then
                // incomplete and do not show the link's capacity.
                capacity.start_round(now, round_trip);
            } else if !is_between_bursts
                && capacity.learn(now, round_trip, arrived, &senders, &outlook)
            {
                fx.urgent();
                if capacity.is_news() {
                    let name =
                        self.local.directory.link(link).map_or("", |entry| entry.name.as_str());
                    let estimate = capacity.value().0 / 125_000;
                    let text = match capacity.gives_way() {
                        true => Status::SpareCapacityEstimated { name, estimate }.text(),
                        false => Status::CapacityEstimated { name, estimate }.text(),
                    };
                    fx.notice(NoticeKind::Link, text);
                }
            }
            if capacity.usable() == usable {
                orders.insert(link, order);
            }
        }
        orders
    }
}
