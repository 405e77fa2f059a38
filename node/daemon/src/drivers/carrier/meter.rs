//! Turns the carrier's counters into one sample per link.

use std::collections::{BTreeMap, HashMap};

use lifeboat_carrier::{LimitedBy, Status};
use lifeboat_protocol::{
    LinkId, Node, NodeId, input::LinkSample, message::HeldBack, units::BytesPerSec,
};

use super::supervisor::is_open;
use crate::{config::Config, drivers::measure};

pub(super) struct Meter {
    /// By peer id.
    hosts: BTreeMap<String, NodeId>,
    rates: Rates,
}

impl Meter {
    pub(super) fn new(config: &Config) -> Self {
        let mut meter = Self { hosts: BTreeMap::new(), rates: Rates::default() };
        meter.add_hosts(config);
        meter
    }

    pub(super) fn add_hosts(&mut self, config: &Config) {
        let hosts = config.nodes.iter().map(|node| (node.peer.to_string(), NodeId::of(&node.name)));
        self.hosts.extend(hosts);
    }

    /// Rates are means since the previous call.
    pub(super) fn sample(&mut self, status: &Status, node: &Node) -> Vec<LinkSample> {
        let mut samples: BTreeMap<LinkId, LinkSample> = BTreeMap::new();
        let empty = |link| LinkSample {
            link,
            sent: BytesPerSec(0),
            arrived: BytesPerSec(0),
            held_back: HeldBack::Idle,
            round_trip: None,
        };
        for link in status.links.iter().filter(|link| link.link != measure::SHARE) {
            let id = LinkId::of(&link.link);
            let sample = samples.entry(id).or_insert_with(|| empty(id));
            let name = format!("sent {}", link.link);
            sample.sent =
                BytesPerSec(self.rates.per_second(name, status.at_ns, link.wire_sent_bytes));
            sample.held_back = held_back(link.limited_by, sample.sent.0, link.rate_bytes_per_sec);
            let round_trip = status
                .moves
                .iter()
                .filter(|one| is_open(one.state) && one.link.as_ref() == Some(&link.link))
                .filter_map(|one| one.rtt_us)
                .min();
            sample.round_trip = round_trip.map(std::time::Duration::from_micros);
        }
        let site = node.directory().site_of(node.id());
        for peer in &status.received {
            let from = self.hosts.get(&peer.from_peer);
            let from = from.and_then(|host| node.directory().site_of(*host));
            let link =
                from.zip(site).and_then(|(from, to)| node.directory().link_between(from, to));
            let Some(link) = link else { continue };
            let name = format!("arrived {}", peer.from_peer);
            let rate = self.rates.per_second(name, status.at_ns, peer.wire_received_bytes);
            let sample = samples.entry(link).or_insert_with(|| empty(link));
            sample.arrived.0 += rate;
        }
        samples.into_values().collect()
    }
}

/// Milliseconds of a second in which something else than its share may hold a link back and not count:
/// hiccups of a busy machine take as much. With more, what the queues of a full link still swallow passes
/// for what it carries, and the estimate rises far beyond that.
const HICCUPS_MS: u64 = 100;
/// A carrier that has enough to send leaves less than one part in so many of its share.
const UNUSED_PART: u64 = 20;

/// What held a link back. The share did only if it was used up nearly all of the time: who is stopped by
/// streams now and then, and uses up the rest, does not get all of its share onto the link.
///
/// `limited` covers a second, and so includes the idle time before a migration. That time is ignored if the rate `sent`
/// since the last sample has used up the `share`.
fn held_back(limited: LimitedBy, sent: u64, share: u64) -> HeldBack {
    let LimitedBy { tokens_ms, link_ms, source_ms } = limited;
    let is_used_up = share > 0 && sent >= share - share / UNUSED_PART;
    let source_ms = if is_used_up && link_ms <= HICCUPS_MS { 0 } else { source_ms };
    if tokens_ms + link_ms + source_ms == 0 {
        HeldBack::Idle
    } else if link_ms + source_ms <= HICCUPS_MS {
        HeldBack::Tokens
    } else if link_ms >= source_ms {
        HeldBack::Link
    } else {
        HeldBack::Source
    }
}

/// Turns counters that only grow into rates.
#[derive(Debug, Default)]
struct Rates {
    last: HashMap<String, (u64, u64)>,
}

impl Rates {
    /// Bytes per second since the last call with this name; zero at the first.
    fn per_second(&mut self, name: String, at_ns: u64, bytes: u64) -> u64 {
        let before = self.last.insert(name, (at_ns, bytes));
        before.map_or(0, |(then, earlier)| {
            let elapsed = u128::from(at_ns.saturating_sub(then).max(1));
            let moved = u128::from(bytes.saturating_sub(earlier));
            u64::try_from(moved * 1_000_000_000 / elapsed).unwrap_or(u64::MAX)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_that_takes_less_than_the_share_is_the_limit_before_it_is_most_of_the_time() {
        let limited = |tokens_ms, link_ms, source_ms| {
            held_back(LimitedBy { tokens_ms, link_ms, source_ms }, 700, 1000)
        };
        assert_eq!(limited(0, 0, 0), HeldBack::Idle);
        assert_eq!(limited(930, 40, 20), HeldBack::Tokens);
        assert_eq!(limited(780, 180, 0), HeldBack::Link);
        assert_eq!(limited(700, 100, 180), HeldBack::Source);
    }

    #[test]
    fn the_idle_time_before_a_migration_does_not_hide_a_used_up_share() {
        let limited = |link_ms, sent| {
            held_back(LimitedBy { tokens_ms: 300, link_ms, source_ms: 450 }, sent, 1000)
        };
        assert_eq!(limited(0, 990), HeldBack::Tokens);
        assert_eq!(limited(0, 900), HeldBack::Source);
        assert_eq!(limited(200, 990), HeldBack::Source);
    }
}
