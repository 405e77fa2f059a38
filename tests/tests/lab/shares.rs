//! What the WAN's interface counted, against what the carriers were allowed to send.
//!
//! The leaving site's interface counts every byte that leaves, headers included, whoever sends it.
//! Three figures are held against it, over the whole evacuation:
//!
//! - *granted*: each leaving carrier's rate x time, zero when its lease has run out. Between two
//!   samples the higher of their rates counts, so that a grant which comes and goes between them is
//!   the only one that could be missed;
//! - *sent*: what the leaving carriers say that they handed to their streams;
//! - *gossip*: what the interface counts per second while nothing moves, twice that (daemons speak
//!   twice as often during an evacuation), x time.
//!
//! Carriers count what they give to TCP. A full packet on the WAN is 1514 bytes for 1448 of those;
//! acknowledgements of the return path go with the other site's bytes and are not counted here.
//! The rule: `WAN <= granted x 1514/1448 x 1.02 + gossip`. Where nothing was lost on the way, also
//! `WAN <= sent x 1514/1448 x 1.02 + gossip`: nothing flows past the carriers. Retransmissions
//! count for the WAN and not for the carriers, so the second rule is left out where a link was cut.
//!
//! Over the whole evacuation much is granted that nobody uses. So each carrier is also held to its grants as they
//! come and go: what it sends beyond them may never add up to more than its rate in [`BURST`].

use std::{
    collections::BTreeMap,
    sync::Arc,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use serde_json::Value;

use crate::cluster::Cluster;

const SAMPLE_EVERY: Duration = Duration::from_millis(100);
const BASELINE: Duration = Duration::from_secs(2);
const HEADERS: f64 = 1514.0 / 1448.0;
const TOLERANCE: f64 = 1.02;
/// Tokens that a carrier may have saved up, and a grant that came and went between two samples.
const BURST: Duration = Duration::from_millis(250);
/// Bytes between two samples below which the link counts as idle: what carriers say to each other.
const IDLE: f64 = 4096.0;

/// What was counted from the start to the end of a measurement.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Counted {
    pub(crate) wan: f64,
    pub(crate) granted: f64,
    pub(crate) sent: f64,
    pub(crate) gossip: f64,
    /// The most that a carrier sent beyond its grants, of what it may.
    pub(crate) excess: f64,
    /// The longest time in which nothing was sent.
    pub(crate) idle: Duration,
}

impl Counted {
    /// Says how the figures compare, and refuses them if the WAN carried too much.
    pub(crate) fn judge(self, lossless: bool) -> anyhow::Result<()> {
        let Self { wan, granted, sent, gossip, excess, idle } = self;
        let carried = wan - gossip;
        println!(
            "   WAN {:.1} MB, of {:.1} MB granted and {:.1} MB sent with headers ({:.1} % and \
             {:.1} %), gossip {:.2} MB",
            wan / 1e6,
            granted * HEADERS / 1e6,
            sent * HEADERS / 1e6,
            100.0 * carried / (granted * HEADERS),
            100.0 * carried / (sent * HEADERS),
            gossip / 1e6,
        );
        println!(
            "   beyond its grants no carrier was further than {:.0} % of its burst; nothing was sent for {:.1} s at \
             the longest",
            100.0 * excess,
            idle.as_secs_f64()
        );
        ensure!(carried <= granted * HEADERS * TOLERANCE, "the WAN carried more than was granted");
        ensure!(excess <= 1.0, "a carrier sent more than it was granted at that time");
        ensure!(
            !lossless || carried <= sent * HEADERS * TOLERANCE,
            "bytes flowed past the carriers"
        );
        Ok(())
    }
}

/// A measurement that is under way.
pub(crate) struct Meter {
    /// The sampler ends when this is dropped.
    running: Arc<()>,
    sampler: JoinHandle<anyhow::Result<Totals>>,
    site: String,
    wan_before: f64,
    gossip_rate: f64,
    started: Instant,
}

/// Over all leaving carriers, in bytes.
#[derive(Default)]
struct Totals {
    granted: f64,
    sent: f64,
    excess: f64,
    idle: Duration,
}

/// What a carrier said the last time.
#[derive(Default, Clone, Copy)]
struct Last {
    /// By its own clock, nanoseconds.
    at: u64,
    /// What it may send, bytes per second.
    rate: f64,
    /// The highest that this has been.
    highest: f64,
    /// All that it has sent, bytes.
    sent: f64,
    /// What it has sent beyond its grants, bytes.
    excess: f64,
}

impl Last {
    /// Adds what it says now to the totals. Returns how much it has sent since.
    fn follow(&mut self, now: Last, totals: &mut Totals) -> f64 {
        // One that was started anew counts from zero.
        let sent = if now.sent < self.sent { now.sent } else { now.sent - self.sent };
        // Of one that has just started nobody knows since when it had its grant.
        let elapsed = (self.at > 0).then(|| now.at.saturating_sub(self.at) as f64 / 1e9);
        let granted = elapsed.map_or(sent, |elapsed| self.rate.max(now.rate) * elapsed);
        let highest = self.highest.max(now.rate);
        // Of what came and went between two questions that lie far apart nothing is known.
        let is_close = elapsed.is_some_and(|elapsed| elapsed < 2.0 * SAMPLE_EVERY.as_secs_f64());
        let beyond = if is_close { sent - granted * TOLERANCE } else { 0.0 };
        let excess = (self.excess + beyond).max(0.0);
        *self = Last { highest, excess, ..now };
        totals.granted += granted;
        totals.sent += sent;
        totals.excess = totals.excess.max(excess / (highest * BURST.as_secs_f64()).max(IDLE));
        sent
    }
}

impl Meter {
    /// Measures what an idle cluster says, and then what leaves the guests' site.
    pub(crate) fn start(cluster: &Cluster) -> anyhow::Result<Self> {
        let site = cluster.home.clone();
        let idle = leaving(cluster, &site)?;
        thread::sleep(BASELINE);
        let wan_before = leaving(cluster, &site)?;
        let gossip_rate = 2.0 * (wan_before - idle) / BASELINE.as_secs_f64();

        let sockets: Vec<_> = cluster
            .lab
            .hosts_of(&site)
            .iter()
            .map(|host| cluster.lab.path(host, "run/lifeboat/carrier.sock"))
            .collect();
        let running = Arc::new(());
        let wanted = Arc::downgrade(&running);
        let mut last: BTreeMap<_, Last> = BTreeMap::new();
        for socket in &sockets {
            last.insert(socket.clone(), figures(&crate::cluster::carrier_status(socket)?));
        }
        let sampler = thread::spawn(move || {
            let mut totals = Totals::default();
            let mut flowed = Instant::now();
            while wanted.strong_count() > 0 {
                thread::sleep(SAMPLE_EVERY);
                let mut sent = 0.0;
                for socket in &sockets {
                    let last = last.entry(socket.clone()).or_default();
                    match crate::cluster::carrier_status(socket) {
                        Ok(status) => sent += last.follow(figures(&status), &mut totals),
                        // Dead, or busy: what it was granted since is not known when it answers.
                        Err(_) => last.at = 0,
                    }
                }
                if sent > IDLE {
                    flowed = Instant::now();
                }
                totals.idle = totals.idle.max(flowed.elapsed());
            }
            Ok(totals)
        });
        Ok(Self { running, sampler, site, wan_before, gossip_rate, started: Instant::now() })
    }

    pub(crate) fn stop(self, cluster: &Cluster) -> anyhow::Result<Counted> {
        let wan = leaving(cluster, &self.site)? - self.wan_before;
        let gossip = self.gossip_rate * self.started.elapsed().as_secs_f64();
        drop(self.running);
        let totals =
            self.sampler.join().map_err(|_| anyhow::anyhow!("the sampling panicked"))??;
        let Totals { granted, sent, excess, idle } = totals;
        Ok(Counted { wan, granted, sent, gossip, excess, idle })
    }
}

/// Bytes that have left a site.
pub(crate) fn leaving(cluster: &Cluster, site: &str) -> anyhow::Result<f64> {
    let stats: Value = serde_json::from_str(&cluster.lab.run(&["wan", "stats"])?)?;
    stats[site]["out_bytes"].as_f64().context("the WAN's counters")
}

/// What a carrier's status says.
fn figures(status: &Value) -> Last {
    let at = status["at_ns"].as_u64().unwrap_or(0);
    let links = status["links"].as_array().map_or(&[][..], Vec::as_slice);
    let (rate, sent) = links.iter().fold((0.0, 0.0), |(rate, sent), link| {
        let valid = link["valid_until_ns"].as_u64().unwrap_or(0) > at;
        let here = if valid { link["rate_bytes_per_sec"].as_f64().unwrap_or(0.0) } else { 0.0 };
        (rate + here, sent + link["wire_sent_bytes"].as_f64().unwrap_or(0.0))
    });
    Last { at, rate, highest: rate, sent, excess: 0.0 }
}
