//! What a link carries, as far as its estimator can tell from what all say; and what each host says that held it back.

use alloc::{format, vec::Vec};
use core::time::Duration;

use super::{Node, schedule::Orders};
use crate::{
    allocation::under_way,
    capacity::{Outlook, SenderReport},
    departures::Departure,
    effects::Effects,
    ids::{LinkId, NodeId},
    input::LinkSample,
    message::{HeldBack, Stage},
    order::Contender,
    output::NoticeKind,
    pause::CONVERGES_EASILY_PERMILLE,
    planted::Bug,
    time::Instant,
    tokens::{Entry, slices},
    tuning::{Constant, Name},
    units::{BytesPerSec, LINK_TOKENS, scaled},
    width::trial,
};

/// Part of what all streams of a host can carry at most from which on they are the limit, thousandths:
/// round-trip times are measured a little too long. Less, and a full link goes unnoticed; more, and streams
/// that carry all they can are taken for a full link.
pub(crate) const EXHAUSTED_PERMILLE: Constant<u64> = Name::Exhausted.of(930).near(1000);
/// How large a link is imagined to be, thousandths, to see whether the next VM only waits for more of it. With
/// less the tokens that nobody can use keep the estimate down; with more every VM that waits counts as
/// one that could begin.
pub(crate) const IMAGINED_PERMILLE: Constant<u64> = Name::Imagined.of(2000);

impl Node {
    /// What the VMs that want a link cannot do without: enough for those under way and the next one to converge easily;
    /// and everything where there is a deadline, past or not, or a battery.
    fn needed(&self, order: &[Contender]) -> BytesPerSec {
        let is_pressed = |one: &Contender| {
            let evacuation = self.evacuations.get(one.vm.evacuation);
            let source = self.membership.peer(one.source);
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
        BytesPerSec(scaled(rewritten, 1000, self.config.tuning().of(CONVERGES_EASILY_PERMILLE)))
    }

    /// As an issuer, any of which may have to estimate: takes note of a round trip to a host at the sending end of a link.
    pub(super) fn heard_round_trip(&mut self, now: Instant, from: NodeId, round_trip: Duration) {
        // Nothing takes no time: that echo was not true.
        if self.issuers.is_empty() || round_trip.is_zero() {
            return;
        }
        let link = self
            .directory
            .site_of(from)
            .and_then(|site| self.directory.link_between(site, self.site));
        if let Some(capacity) = link.and_then(|link| self.capacities.get_mut(&link)) {
            capacity.heard_round_trip(now, round_trip);
        }
    }

    /// As the issuer of a link's first slice: learns its capacity from what everyone reports. Returns the orders
    /// that it needed for that and that hold still.
    pub(super) fn estimate(&mut self, now: Instant, fx: &mut Effects) -> Orders {
        let mut orders = Orders::new();
        let links: Vec<LinkId> = self.issuers.keys().copied().collect();
        for link in links {
            let receivers = self.stewards.issuers(link);
            let up = receivers.iter().copied().filter(|node| self.membership.is_up(now, *node));
            if slices::issuer_of(link, 0, up) != Some(self.me) {
                continue;
            }
            let mut arrived = self.samples.get(now, link).map_or(0, |sample| sample.arrived.0);
            let times = if self.config.planted(Bug::ArrivalsCountedTwice) { 2 } else { 1 };
            let mut senders = Vec::new();
            let mut complete = true;
            for (node, peer) in self.membership.up(now) {
                let fresh = now.since(peer.heard_at) <= self.config.heartbeat * 3 / 2;
                for report in peer.heartbeat.links.iter().filter(|report| report.link == link) {
                    complete &= fresh || (report.sent.0 == 0 && report.arrived.0 == 0);
                    if self.directory.is_receiver(link, node) {
                        arrived = arrived.saturating_add(report.arrived.0 * times);
                    } else {
                        senders.push(SenderReport {
                            sent: report.sent,
                            held_back: report.held_back,
                            tokens: report.tokens,
                        });
                    }
                }
            }
            let round_trip = self.link_round_trip(now, link);
            let order = self.order(now, link);
            // What arrives at a host whose daemon is dead is not told.
            complete &= order.iter().all(|one| {
                let waits = matches!(one.vm.stage, Stage::Queued | Stage::Reserved);
                waits || one.vm.to.is_none_or(|to| to == self.me || self.membership.is_up(now, to))
            });
            let tuning = self.config.tuning();
            let under_way = |divided, width| under_way(tuning, divided, width, round_trip, &order);
            let divided = self.divided_tokens(now, link, &order, under_way);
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
            let Some(capacity) = self.capacities.get_mut(&link) else { continue };
            let arrived = BytesPerSec(arrived);
            if !complete {
                // Somebody who used the link is silent, perhaps because it is cut: what the others
                // say is not the whole, and says nothing of what the link can carry.
                capacity.start_round(now, round_trip);
            } else if capacity.learn(now, round_trip, arrived, &senders, &outlook) {
                fx.urgent();
                if capacity.is_news() {
                    let name = self.directory.link(link).map_or("", |entry| entry.name.as_str());
                    let estimate = capacity.value().0 / 125_000;
                    let beside =
                        if capacity.gives_way() { ", excluding other traffic" } else { "" };
                    let text = format!("link {name}: estimated capacity {estimate}Mbit/s{beside}");
                    fx.notice(NoticeKind::Link, text);
                }
            }
            if capacity.usable() == usable {
                orders.insert(link, order);
            }
        }
        orders
    }

    /// Tokens of a link that are with somebody whom this node hears, or could be: where hosts hear each other badly, some fall to
    /// nobody, and some are granted by others to senders that are silent here.
    fn issued_tokens(&self, now: Instant, link: LinkId) -> u16 {
        let own = self.issuers.get(&link).map_or(0, |issuer| issuer.mask());
        let tables = self.membership.up(now).flat_map(|(_, peer)| &peer.heartbeat.tables);
        let (mut slices, mut silent) = (own, 0_u16);
        for table in tables.filter(|table| table.link == link) {
            slices |= table.slices;
            let unheard = |entry: &&Entry| !self.membership.is_up(now, entry.sender);
            let unheard = table.entries.iter().filter(unheard).map(|entry| entry.tokens);
            silent = unheard.fold(silent, u16::saturating_add);
        }
        slices::tokens_in(slices).saturating_sub(silent)
    }

    /// Tokens of a link for which there is a use: all, unless those under way can use no more and the next
    /// one needs more than they leave, although it would have it if the link carried more.
    fn divided_tokens(
        &self,
        now: Instant,
        link: LinkId,
        order: &[Contender],
        under_way: impl Fn(BytesPerSec, u16) -> usize,
    ) -> u16 {
        let Some(capacity) = self.capacities.get(&link) else { return LINK_TOKENS };
        let (usable, width) = (capacity.usable(), capacity.width());
        let imagined = usable.permille(self.config.tuning().of(IMAGINED_PERMILLE));
        if under_way(imagined, width) <= under_way(usable, width) {
            return LINK_TOKENS;
        }
        let shares = self.shares(now, link, order);
        shares.iter().fold(0, |sum: u16, share| sum.saturating_add(share.tokens))
    }

    /// What held this host back on a link, for the estimate. Streams that still gain speed, or that
    /// carry all that they ever can, send less than they may, and that says nothing of the link, unless others
    /// beside them that have their speed are slower than they could be. Nor do tokens that are just as many as the
    /// host can use.
    pub(super) fn held_back(&self, now: Instant, sample: &LinkSample) -> HeldBack {
        let link = sample.link;
        match sample.held_back {
            HeldBack::Tokens | HeldBack::Link if self.interface_is_full(now) => {
                return HeldBack::Source;
            }
            HeldBack::Tokens if self.has_enough(now, link) => return HeldBack::Source,
            HeldBack::Link => {}
            other => return other,
        }
        let round_trip = self.link_round_trip(now, link);
        let moving = || self.departures.all().filter(|one| one.link == link && one.is_moving());
        let tuning = self.config.tuning();
        let reach = self.reach(now, link);
        let is_all_of = |rate: BytesPerSec, most: BytesPerSec| {
            most.0 > 0 && rate >= most.permille(tuning.of(EXHAUSTED_PERMILLE))
        };
        let gains_speed = |one: &Departure| one.gains_speed(now, tuning, round_trip);
        let slowed = |one: &Departure| one.rate.0 > 0 && !is_all_of(one.rate, reach);
        let excused =
            moving().any(gains_speed) && !moving().any(|one| !gains_speed(one) && slowed(one));
        let exhausted = self.most_sent(now, link).is_some_and(|most| is_all_of(sample.sent, most));
        if excused || exhausted { HeldBack::Source } else { HeldBack::Link }
    }

    /// Whether all links together carry all that this host's interface does.
    fn interface_is_full(&self, now: Instant) -> bool {
        let sent = self.samples.all(now).fold(0, |sum: u64, one| sum.saturating_add(one.sent.0));
        let most = self.host.nic_speed.permille(self.config.tuning().of(EXHAUSTED_PERMILLE));
        most.0 > 0 && sent >= most.0
    }

    /// Whether this host has a share that its moves' streams and the interfaces at both ends carry no more
    /// than.
    fn has_enough(&self, now: Instant, link: LinkId) -> bool {
        let granted = self.granted.get(&link).map_or(BytesPerSec(0), |(rate, _)| *rate);
        self.most_sent(now, link).is_some_and(|most| granted >= most)
    }

    /// What this host's moves by a link can send at most: what their streams and the interfaces at both ends carry, as far as
    /// that is known.
    fn most_sent(&self, now: Instant, link: LinkId) -> Option<BytesPerSec> {
        let reach = self.reach(now, link);
        let moving = self.departures.all().filter(|one| one.link == link && one.is_moving());
        let known = |rate: &BytesPerSec| rate.0 > 0;
        let each = moving.map(|one| [self.most_to(one.to), reach].into_iter().filter(known).min());
        let all = each.reduce(|one, other| Some(BytesPerSec(one?.0.saturating_add(other?.0))));
        let most = [all.flatten(), Some(self.host.nic_speed).filter(known)];
        most.into_iter().flatten().min()
    }
}
