//! Reports what limited this host's sending, for the capacity estimate.

use alloc::vec::Vec;
use core::ops::Deref;

use super::{Migrations, State};
use crate::{
    departures::Departure,
    ids::LinkId,
    input::LinkSample,
    message::{HeldBack, LinkReport},
    time::Instant,
    tuning::{Constant, Name},
    units::BytesPerSec,
};

/// Part of what all streams of a host can carry at most from which on they are the limit, thousandths:
/// round-trip times are measured a little too long. Less, and a full link goes unnoticed; more, and streams
/// that carry all they can are taken for a full link.
pub(crate) const EXHAUSTED_PERMILLE: Constant<u64> = Name::Exhausted.of(930).near(1000);

impl<S: Deref<Target = State>> Migrations<'_, S> {
    pub(crate) fn link_reports(&self, now: Instant) -> Vec<LinkReport> {
        self.bandwidth
            .samples()
            .all(now)
            .map(|sample| LinkReport {
                link: sample.link,
                sent: sample.sent,
                arrived: sample.arrived,
                held_back: self.limit_of(now, &sample),
                tokens: self.bandwidth.usable_tokens(now, sample.link),
            })
            .collect()
    }

    /// What limited this host on a link. Streams in slow start or at their window limit, and a full interface, say
    /// nothing about the link.
    fn limit_of(&self, now: Instant, sample: &LinkSample) -> HeldBack {
        let link = sample.link;
        match sample.held_back {
            HeldBack::Tokens | HeldBack::Link if self.interface_is_full(now) => {
                return HeldBack::Source;
            }
            HeldBack::Tokens if self.has_enough(now, link) => return HeldBack::Source,
            HeldBack::Link => {}
            other => return other,
        }
        let round_trip = self.bandwidth.round_trip(now, link);
        let moving =
            || self.state.departures.all().filter(|one| one.link == link && one.is_moving());
        let tuning = self.local.config.tuning();
        let reach = self.bandwidth.window_rate(now, link);
        let is_all_of = |rate: BytesPerSec, most: BytesPerSec| {
            most.0 > 0 && rate >= most.permille(tuning.of(EXHAUSTED_PERMILLE))
        };
        let gains_speed = |one: &Departure| one.gains_speed(now, tuning, round_trip);
        let slowed = |one: &Departure| one.rate.0 > 0 && !is_all_of(one.wire_rate(), reach);
        let excused =
            moving().any(gains_speed) && !moving().any(|one| !gains_speed(one) && slowed(one));
        let exhausted = self.most_sent(now, link).is_some_and(|most| is_all_of(sample.sent, most));
        if excused || exhausted { HeldBack::Source } else { HeldBack::Link }
    }

    /// Whether all links together carry all that this host's interface does.
    fn interface_is_full(&self, now: Instant) -> bool {
        let sent = self
            .bandwidth
            .samples()
            .all(now)
            .fold(0, |sum: u64, one| sum.saturating_add(one.sent.0));
        let most = self
            .host
            .sample()
            .nic_speed
            .permille(self.local.config.tuning().of(EXHAUSTED_PERMILLE));
        most.0 > 0 && sent >= most.0
    }

    /// Whether this host's share exceeds what its migrations can send.
    fn has_enough(&self, now: Instant, link: LinkId) -> bool {
        let granted = self.bandwidth.granted().get(&link).map_or(BytesPerSec(0), |(rate, _)| *rate);
        self.most_sent(now, link).is_some_and(|most| granted >= most)
    }

    /// The most that this host's migrations on a link can send, if known.
    fn most_sent(&self, now: Instant, link: LinkId) -> Option<BytesPerSec> {
        let reach = self.bandwidth.window_rate(now, link);
        let moving = self.state.departures.all().filter(|one| one.link == link && one.is_moving());
        let known = |rate: &BytesPerSec| rate.0 > 0;
        let each = moving
            .map(|one| [self.bandwidth.most_to(one.to), reach].into_iter().filter(known).min());
        let all = each.reduce(|one, other| Some(BytesPerSec(one?.0.saturating_add(other?.0))));
        let most = [all.flatten(), Some(self.host.sample().nic_speed).filter(known)];
        most.into_iter().flatten().min()
    }
}
