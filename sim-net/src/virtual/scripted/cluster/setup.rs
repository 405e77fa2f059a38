//! The scenario that a scripted test starts from.

use std::time::Duration;

use lifeboat_units::{ByteSize, Rate, Span};

use crate::{
    random::SplitMix,
    r#virtual::{
        MILLISECOND,
        clock::LONGEST,
        scenario::{Host, Hypervisor, Link, Network, Scenario},
    },
};

const RTT: Span = Span(Duration::from_millis(40));

/// Sources `a1`, `a2`, ... at the site "here", then destinations `b1`, `b2`, ... at the site "there".
#[derive(Debug, Clone)]
pub(crate) struct Setup {
    pub(crate) seed: u64,
    /// Hosts at "here".
    pub(crate) sources: usize,
    /// Hosts at "there".
    pub(crate) safe: usize,
    /// The link's real capacity in each direction, bytes per second.
    pub(crate) capacity: u64,
    /// The daemons' initial estimate of it.
    pub(crate) believed: u64,
    /// The configured limit of their estimate.
    pub(crate) ceiling: Option<u64>,
    /// Memory of each host, bytes.
    pub(crate) memory: u64,
    pub(crate) loss_permille: u64,
    pub(crate) duplicate_permille: u64,
    /// Longest extra delay of a message, nanoseconds.
    pub(crate) jitter: u64,
    /// Largest drift of a clock.
    pub(crate) drift_ppm: u64,
    /// Whether third hosts relay messages around a cut.
    pub(crate) relay: bool,
    /// Whether the daemons keep permits. Only the tests in `without_records` turn it off.
    pub(crate) permits: bool,
}

impl Setup {
    pub(crate) fn new(sources: usize, safe: usize) -> Self {
        Self {
            seed: 1,
            sources,
            safe,
            capacity: 125_000_000,
            believed: 125_000_000,
            ceiling: None,
            memory: 64 << 30,
            loss_permille: 0,
            duplicate_permille: 0,
            jitter: 0,
            drift_ppm: 0,
            relay: false,
            permits: true,
        }
    }

    /// Adds loss, duplicates, reordering and clock drift.
    pub(crate) fn lossy(self, seed: u64) -> Self {
        Self {
            seed,
            loss_permille: 100,
            duplicate_permille: 50,
            jitter: 60 * MILLISECOND,
            drift_ppm: 10_000,
            ..self
        }
    }

    /// A scenario in which nothing happens by itself. Its first link leads from "here" to "there".
    pub(super) fn scenario(&self) -> Scenario {
        let link = |from, to| Link {
            rtt: RTT,
            ..Link::between(from, to, Rate::from_bytes_per_sec(self.capacity))
        };
        let outbound = Link {
            initial: Some(Rate::from_bytes_per_sec(self.believed)),
            ceiling: self.ceiling.map(Rate::from_bytes_per_sec),
            ..link("here", "there")
        };
        Scenario {
            seed: self.seed,
            network: Network {
                loss_permille: self.loss_permille,
                duplicate_permille: self.duplicate_permille,
                jitter: Span(Duration::from_nanos(self.jitter)),
                relay: self.relay,
                ..Network::default()
            },
            hypervisor: Hypervisor {
                setup: Span::default(),
                switchover: Span::default(),
                reports_exits: true,
                ..Hypervisor::default()
            },
            hosts: self.hosts(),
            links: vec![outbound, link("there", "here")],
            ..Scenario::default()
        }
    }

    fn hosts(&self) -> Vec<Host> {
        let mut random = SplitMix::named(self.seed, "drift");
        let sources = (1..=self.sources).map(|number| (format!("a{number}"), "here"));
        let safe = (1..=self.safe).map(|number| (format!("b{number}"), "there"));
        let host = |(name, site): (String, &str)| Host {
            memory: ByteSize(self.memory),
            clock_ppm: random.below(2 * self.drift_ppm + 1) as i64 - self.drift_ppm as i64,
            // The test starts the daemon.
            start: Span(Duration::from_nanos(LONGEST)),
            ..Host::named(&name, site)
        };
        sources.chain(safe).map(host).collect()
    }
}
