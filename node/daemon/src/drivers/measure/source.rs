//! The source of a measurement: sends, raises its share as the link follows, and computes the result.

use std::{collections::BTreeMap, convert::Infallible, path::Path, time::Duration};

use futures::future::join_all;
use lifeboat_carrier::{
    Channel, ClientError, Compress, MoveState, OpenMove, SetMove, SetShare, now_ns,
};
use lifeboat_protocol::{Node, codes::Code, time::nanoseconds, units::BytesPerSec};
use tokio::{
    io::AsyncWriteExt,
    net::UnixStream,
    time::{Instant, sleep, timeout},
};

use super::{
    Count, Inquiry, LONGEST, Measurement, Measurer, Request, SERVICE, SHARE, busy, carrier_failed,
    channel, interrupted,
};
use crate::{
    config::Config,
    drivers::requests::{Client, RequestError},
    problem::Problem,
};

/// Size of the random block that is sent over and over. The move is not compressed or deduplicated, and TLS hides
/// the repetition from the network.
pub(super) const BLOCK_BYTES: usize = 256 * 1024;
/// Interval at which the share is renewed, and at which an evacuation is noticed.
const TICK: Duration = Duration::from_millis(100);
/// How long a share outlives a daemon that dies.
const LEASE: Duration = Duration::from_secs(1);
/// The share starts low, because the kernel buffers in proportion to it and a thin link has to drain that afterwards.
const FIRST_SHARE: BytesPerSec = BytesPerSec::from_bits(10_000_000);
/// The share is this multiple of the best rate so far. It passes 10 Gbit/s after seven ticks.
const HEADROOM: u64 = 3;
/// Time for TCP to reach the link's rate, and again for counting: this, or [`PHASE_ROUND_TRIPS`].
const SHORTEST_PHASE: Duration = Duration::from_secs(2);
const LONGEST_PHASE: Duration = Duration::from_secs(8);
const PHASE_ROUND_TRIPS: u32 = 20;
/// A probe has shorter phases, and sends at most this multiple of the rate that it tests, in thousandths.
const PROBE_SHORTEST_PHASE: Duration = Duration::from_millis(500);
const PROBE_PHASE_ROUND_TRIPS: u32 = 10;
const PROBE_PERMILLE: u64 = 1500;
/// The multiple that must arrive of it.
const PROBE_PASSES_PERMILLE: u64 = 1150;
/// A result from this part of the ceiling on, in thousandths, counts as the ceiling: a carrier stays a little below
/// its share.
const AT_CEILING_PERMILLE: u64 = 950;
/// How long a host may take to answer, and the carriers to connect.
const ANSWER_WITHIN: Duration = Duration::from_secs(8);

/// What to measure.
pub(crate) struct Route {
    pub(crate) link: String,
    /// The host that receives.
    pub(crate) to: String,
    pub(crate) ceiling: Option<BytesPerSec>,
}

/// One measurement in progress.
struct Run<'a> {
    measurer: &'a Measurer,
    client: &'a Client,
    config: &'a Config,
    route: &'a Route,
    id: String,
    /// The fixed share, if it is only a probe.
    probe: Option<BytesPerSec>,
}

/// With [`LONGEST`], less than a client waits.
const TURN_WITHIN: Duration = Duration::from_secs(20);

impl Measurer {
    /// Measures a link. It stops early, with an error, when `cancelled` resolves.
    pub(crate) async fn measure(
        &self,
        client: &Client,
        route: &Route,
        cancelled: impl Future<Output = ()>,
    ) -> Result<Measurement, RequestError> {
        self.run(client, route, None, cancelled).await
    }

    /// Whether a link carries clearly more than `rate`, beside its rounds. This loads it less than a measurement.
    pub(crate) async fn carries_more(
        &self,
        client: &Client,
        route: &Route,
        rate: BytesPerSec,
    ) -> Result<bool, RequestError> {
        let share = Some(rate.permille(PROBE_PERMILLE));
        let arrived = self.run(client, route, share, std::future::pending()).await?;
        Ok(arrived.bytes_per_sec >= rate.permille(PROBE_PASSES_PERMILLE).0)
    }

    async fn run(
        &self,
        client: &Client,
        route: &Route,
        probe: Option<BytesPerSec>,
        cancelled: impl Future<Output = ()>,
    ) -> Result<Measurement, RequestError> {
        let config = client.config();
        // The daemon also measures by itself, which no operator can foresee.
        let _turn =
            timeout(TURN_WITHIN, self.sending.lock()).await.map_err(|_| busy(&config.name))?;
        self.refuse_during_evacuation().await?;
        let id = format!("{SHARE}-{:016x}", getrandom::u64().map_err(RequestError::failed)?);
        let run = Run { measurer: self, client, config: &config, route, id, probe };
        let result = tokio::select! {
            result = timeout(LONGEST, run.measure()) => result.unwrap_or_else(|_| Err(interrupted())),
            () = cancelled => Err(interrupted()),
        };
        // This also ends the destination's move. If it fails, the share expires.
        let _ = async { self.carrier.client()?.close_move(&run.id).await }.await;
        result
    }

    /// Gives a result to this host and to `others`. Returns the hosts that have not stored it, each with the reason.
    pub(crate) async fn announce(
        &self,
        client: &Client,
        result: &Measurement,
        others: &[String],
    ) -> Vec<(String, Problem)> {
        let (config, deadline) = (client.config(), Instant::now() + ANSWER_WITHIN);
        let request = || Request::Adopt(result.clone());
        let own = self.serve(&config, &config.name, request()).await.map(drop);
        let told = others.iter().map(|host| ask(client, host, request(), deadline));
        let all = others.iter().zip(join_all(told).await).chain([(&config.name, own)]);
        all.filter_map(|(host, told)| Some((host.clone(), told.err()?.into()))).collect()
    }
}

impl Run<'_> {
    async fn measure(&self) -> Result<Measurement, RequestError> {
        self.ask::<()>(Request::Accept { id: self.id.clone() }).await?;
        let channel = channel(self.config, "link-out.sock");
        let socket = channel.path.clone();
        self.open(channel).await?;
        let round_trip = self.idle_round_trip().await?;
        let rate = tokio::select! {
            rate = self.count(round_trip) => rate?,
            Err(why) = self.pace(round_trip) => return Err(why),
            Err(_) = send(&socket) => return Err(interrupted()),
        };
        Ok(Measurement {
            link: self.route.link.clone(),
            bytes_per_sec: capped(rate, self.route.ceiling).0,
            round_trip_us: nanoseconds(round_trip) / 1000,
        })
    }

    async fn open(&self, channel: Channel) -> Result<(), RequestError> {
        let to = self.config.node(&self.route.to).ok_or_else(interrupted)?;
        let order = OpenMove {
            move_id: self.id.clone(),
            link: SHARE.to_owned(),
            peer_id: to.peer.to_string(),
            addresses: to.addresses.clone(),
            streams: Node::streams_for(FIRST_SHARE, Duration::ZERO),
            channels: vec![channel],
            weight: 1,
            compress: Compress::Never,
        };
        let opened = async { self.measurer.carrier.client()?.open_move(order).await };
        opened.await.map_err(|error| carrier_failed(self.config, error))
    }

    /// Waits until the carriers are connected. Returns their round trip before any data is sent.
    async fn idle_round_trip(&self) -> Result<Duration, RequestError> {
        let deadline = Instant::now() + ANSWER_WITHIN;
        while Instant::now() < deadline {
            self.grant(FIRST_SHARE, Duration::ZERO).await?;
            let Ok((_, status)) = self.measurer.status_of(self.config, &self.id).await else {
                break;
            };
            if let (MoveState::Flowing, Some(micros)) = (status.state, status.rtt_us) {
                return Ok(Duration::from_micros(micros));
            }
            sleep(TICK).await;
        }
        let to = &self.route.to;
        Err(RequestError::refused(
            Code::PortUnreachable,
            format!("the carrier cannot connect to {to}; open its TCP port in the firewalls"),
        ))
    }

    /// The rate at which data arrives once TCP has had the time to find it.
    async fn count(&self, round_trip: Duration) -> Result<BytesPerSec, RequestError> {
        if self.probe.is_some() {
            let phase = round_trip * PROBE_PHASE_ROUND_TRIPS;
            let phase = phase.clamp(PROBE_SHORTEST_PHASE, LONGEST_PHASE);
            return Ok(rate_between(
                self.count_after(phase).await?,
                self.count_after(phase).await?,
            ));
        }
        let phase = (round_trip * PHASE_ROUND_TRIPS).clamp(SHORTEST_PHASE, LONGEST_PHASE);
        let first = self.count_after(phase).await?;
        let (last, replicated) = tokio::try_join!(self.count_after(phase), self.replicated(phase))?;
        let rate = rate_between(first, last).0;
        if rate == 0 {
            Err(interrupted())
        } else {
            Ok(BytesPerSec(rate.saturating_add(replicated)))
        }
    }

    /// The mean rate of the link's rounds, in bytes a second.
    async fn replicated(&self, phase: Duration) -> Result<u64, RequestError> {
        let (samples, mut mean) = (phase.div_duration_f32(TICK) as u64, 0);
        for _ in 0..samples {
            sleep(TICK).await;
            let inquiry = |answer| Inquiry::Replicated(self.route.link.clone(), answer);
            mean += self.measurer.inquire(inquiry).await?.0 / samples;
        }
        Ok(mean)
    }

    async fn count_after(&self, phase: Duration) -> Result<Count, RequestError> {
        sleep(phase).await;
        self.ask(Request::Count { id: self.id.clone() }).await
    }

    /// Keeps the share above what the link takes, until an evacuation begins or the destination falls silent.
    async fn pace(&self, round_trip: Duration) -> Result<Infallible, RequestError> {
        let (mut share, mut last) = (FIRST_SHARE, None);
        loop {
            self.measurer.refuse_during_evacuation().await?;
            let (at_ns, status) = self.measurer.status_of(self.config, &self.id).await?;
            // A count that includes an outage is too low.
            let silence = Duration::from_millis(status.silent_ms.unwrap_or(0));
            if silence > SHORTEST_PHASE + round_trip {
                return Err(interrupted());
            }
            let sent = Count { at_ns, bytes: status.wire_sent_bytes };
            if let Some(before) = last.replace(sent) {
                share = share.max(rate_between(before, sent).permille(HEADROOM * 1000));
            }
            self.grant(share, round_trip).await?;
            sleep(TICK).await;
        }
    }

    async fn grant(&self, share: BytesPerSec, round_trip: Duration) -> Result<(), RequestError> {
        let share = self.probe.unwrap_or(share).limited_by(self.route.ceiling);
        let granted = async {
            let carrier = self.measurer.carrier.client()?;
            let valid_until_ns = now_ns() + nanoseconds(LEASE);
            let link = SHARE.to_owned();
            carrier
                .set_share(SetShare { link, rate_bytes_per_sec: share.0, valid_until_ns })
                .await?;
            let (move_id, streams) = (self.id.clone(), Some(Node::streams_for(share, round_trip)));
            // It is refused if the move has ended, which the next status shows.
            let _ = carrier.set_move(SetMove { move_id, streams, ..SetMove::default() }).await;
            Ok::<_, ClientError>(())
        };
        granted.await.map_err(|error| carrier_failed(self.config, error))
    }

    async fn ask<T: serde::de::DeserializeOwned>(
        &self,
        request: Request,
    ) -> Result<T, RequestError> {
        ask(self.client, &self.route.to, request, Instant::now() + ANSWER_WITHIN).await
    }
}

async fn ask<T: serde::de::DeserializeOwned>(
    client: &Client,
    host: &str,
    request: Request,
    deadline: Instant,
) -> Result<T, RequestError> {
    let answer = client.call(host, BTreeMap::from([(SERVICE, request)]), deadline).await;
    answer.map_err(RequestError::with_default_advice)
}

async fn send(socket: &Path) -> std::io::Result<Infallible> {
    let mut block = vec![0; BLOCK_BYTES];
    getrandom::fill(&mut block).map_err(|error| std::io::Error::other(error.to_string()))?;
    let mut stream = UnixStream::connect(socket).await?;
    loop {
        stream.write_all(&block).await?;
    }
}

fn rate_between(earlier: Count, later: Count) -> BytesPerSec {
    let elapsed = Duration::from_nanos(later.at_ns.saturating_sub(earlier.at_ns));
    let bytes = if elapsed.is_zero() { 0 } else { later.bytes.saturating_sub(earlier.bytes) };
    BytesPerSec::measured(bytes, elapsed)
}

fn capped(rate: BytesPerSec, ceiling: Option<BytesPerSec>) -> BytesPerSec {
    ceiling.filter(|ceiling| rate >= ceiling.permille(AT_CEILING_PERMILLE)).unwrap_or(rate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_near_the_ceiling_is_the_ceiling() {
        let result =
            |rate, ceiling: Option<u64>| capped(BytesPerSec(rate), ceiling.map(BytesPerSec)).0;
        assert_eq!([940, 960, 1012].map(|rate| result(rate, Some(1000))), [940, 1000, 1000]);
        assert_eq!(result(960, None), 960);
    }

    #[test]
    fn counts_that_run_backwards_give_no_rate() {
        let count = |at_ns, bytes| Count { at_ns, bytes };
        assert_eq!(rate_between(count(1_000_000_000, 50), count(3_000_000_000, 250)).0, 100);
        assert_eq!(rate_between(count(1, 250), count(2, 50)).0, 0);
        assert_eq!(rate_between(count(2, 50), count(1, 250)).0, 0);
    }
}
