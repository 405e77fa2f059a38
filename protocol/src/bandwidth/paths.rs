//! What links, interfaces and streams can carry.

use core::{ops::Deref, time::Duration};

use super::{Bandwidth, State};
use crate::{
    cluster::replication::RoundTrips,
    ids::{LinkId, NodeId},
    sorted::Map,
    time::Instant,
    tuning::{Constant, Name, Tuning},
    units::BytesPerSec,
};

/// Bytes in flight that one stream is counted on for: what it keeps on its way where one packet in a thousand is
/// lost. Without losses Linux grows a socket's window far beyond it, but not at once.
pub(crate) const STREAM_WINDOW: Constant<u64> = Name::StreamWindow.of(64 * 1024);

/// Most streams of one migration. So many start with a quarter of a megabyte in flight, and each further one costs two
/// sockets and their buffers.
const MOST_STREAMS: u64 = 16;

/// Round-trip time assumed for a link until the first echo, typical between two towns. With less a first start is
/// expected too soon, with more too late.
pub(crate) const FIRST_ROUND_TRIP: Constant<Duration> =
    Name::FirstRoundTrip.of(Duration::from_millis(50));

/// Upper bound of a round-trip time that another host reports.
const LONGEST_ROUND_TRIP: Duration = Duration::from_secs(30);

/// The streams that keep a path of this rate and round-trip time full.
pub(crate) fn streams_for(tuning: Tuning, rate: BytesPerSec, round_trip: Duration) -> u16 {
    rate.bytes_in(round_trip).div_ceil(tuning.of(STREAM_WINDOW)).clamp(2, MOST_STREAMS) as u16
}

impl<S: Deref<Target = State>> Bandwidth<'_, S> {
    /// A link's estimated capacity less its reserve.
    pub(crate) fn usable(&self, link: LinkId) -> BytesPerSec {
        self.state.capacities.get(&link).map_or(BytesPerSec(1), |one| one.usable())
    }

    /// A link's round-trip time, as measured here or else by another host.
    pub(crate) fn round_trip(&self, now: Instant, link: LinkId) -> Duration {
        self.own_round_trip(now, link)
            .or_else(|| self.state.reported_round_trips.get(&link).copied())
            .unwrap_or(self.local.config.tuning().of(FIRST_ROUND_TRIP))
    }

    /// The round-trip times to publish for hosts that exchange no heartbeats across a link.
    pub(crate) fn own_round_trips(&self, now: Instant) -> RoundTrips {
        let site = self.local.site;
        let links = self.local.directory.links();
        let own = links.filter(|(_, link)| link.from == site || link.to.contains(&site));
        own.filter_map(|(link, _)| Some((link, self.own_round_trip(now, link)?))).collect()
    }

    /// As this host's carrier or heartbeats measured it.
    fn own_round_trip(&self, now: Instant, link: LinkId) -> Option<Duration> {
        if let Some(measured) =
            self.state.samples.get(now, link).and_then(|sample| sample.round_trip)
        {
            return Some(measured);
        }
        let far = self.local.directory.link(link).map_or(&[][..], |entry| {
            match self.local.site == entry.from {
                true => &entry.to,
                false => core::slice::from_ref(&entry.from),
            }
        });
        let heard =
            far.iter().filter_map(|site| self.cluster.rooms().get(site)).flat_map(Map::keys);
        let round_trips =
            heard.filter_map(|node| self.cluster.membership().up_peer(now, *node)?.round_trip);
        round_trips.min()
    }

    /// The speed of a host's interface; zero if unknown.
    pub(crate) fn interface_of(&self, node: NodeId) -> BytesPerSec {
        if node == self.local.me {
            return self.host.sample().nic_speed;
        }
        self.cluster.newest_report(node).map_or(BytesPerSec(0), |report| report.host.nic_speed)
    }

    /// The slower of two hosts' interfaces; zero if neither is known.
    pub(crate) fn most_between(&self, from: NodeId, to: NodeId) -> BytesPerSec {
        let known =
            [from, to].map(|node| self.interface_of(node)).into_iter().filter(|nic| nic.0 > 0);
        known.min().unwrap_or(BytesPerSec(0))
    }

    /// The same for this host and a destination.
    pub(crate) fn most_to(&self, to: NodeId) -> BytesPerSec {
        self.most_between(self.local.me, to)
    }

    /// Whether a host's interface is known to be slower than the link that leads there.
    pub(crate) fn is_slower(&self, node: NodeId, link: LinkId) -> bool {
        let usable = self.usable(link);
        let nic = self.interface_of(node);
        nic.0 > 0 && nic < usable
    }

    /// See [`crate::Node::streams`].
    pub(crate) fn streams(&self, now: Instant, link: LinkId) -> u16 {
        streams_for(self.local.config.tuning(), self.usable(link), self.round_trip(now, link))
    }

    /// The most that one migration's streams carry over a link: their windows per round trip. Zero if unknown.
    pub(crate) fn window_rate(&self, now: Instant, link: LinkId) -> BytesPerSec {
        let window = self.local.directory.link(link).map_or(0, |entry| entry.window);
        BytesPerSec::measured(window, self.round_trip(now, link))
    }

    /// What one migration can use of a rate, given its streams and both interfaces.
    pub(crate) fn migration_rate(
        &self,
        now: Instant,
        rate: BytesPerSec,
        link: LinkId,
        to: NodeId,
    ) -> BytesPerSec {
        rate.limited_by([self.most_to(to), self.window_rate(now, link)])
    }
}

impl Bandwidth<'_, &mut State> {
    pub(crate) fn take_round_trips(&mut self, reported: RoundTrips) {
        for (link, round_trip) in reported {
            if self.local.directory.link(link).is_some() {
                self.state.reported_round_trips.insert(link, round_trip.min(LONGEST_ROUND_TRIP));
            }
        }
    }
}
