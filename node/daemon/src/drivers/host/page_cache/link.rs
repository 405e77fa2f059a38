//! Keeps the carrier's cache limit equal to the budget's, and reads what the cache holds.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use lifeboat_carrier::{Client, ClientError};
use tokio::{
    sync::{Mutex, watch},
    time::timeout,
};
use tracing::debug;

use super::budget::Budget;
use crate::{config::CacheSize, drivers::carrier::CarrierLink};

/// How often the carrier is asked while it may have a cache.
const POLL: Duration = Duration::from_millis(250);
/// How long a hung carrier may delay the daemon's first sample of the host.
const ADOPT_WITHIN: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) size: CacheSize,
    /// `None` until the host has been sampled. The limit that an earlier daemon set stays until then.
    pub(super) budget: Option<Budget>,
}

impl Target {
    fn limit(self) -> Option<u64> {
        let unsampled = (self.size == CacheSize::Off).then_some(0);
        self.budget.map(|budget| budget.limit(self.size)).or(unsampled)
    }
}

/// The page cache, for tasks beside the event loop.
#[derive(Clone)]
pub(crate) struct CacheLink {
    carrier: CarrierLink,
    target: watch::Receiver<Target>,
    held_bytes: Arc<AtomicU64>,
    /// Keeps an older limit from overtaking a newer one.
    turn: Arc<Mutex<()>>,
}

impl CacheLink {
    pub(super) fn new(carrier: CarrierLink, target: watch::Receiver<Target>) -> Self {
        Self { carrier, target, held_bytes: Arc::default(), turn: Arc::default() }
    }

    /// Whether the configuration turns deduplication off.
    pub(crate) fn is_off(&self) -> bool {
        self.target.borrow().size == CacheSize::Off
    }

    /// The memory for indexes of images: a quarter of the cache's size. `None` until the host has been sampled.
    pub(crate) fn index_bytes(&self) -> Option<u64> {
        let Target { size, budget } = *self.target.borrow();
        Some(size.bytes(budget?.total_bytes) / 4)
    }

    /// What the cache held at the last poll.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.held_bytes.load(Relaxed)
    }

    /// Reads what a carrier that outlived the last daemon holds. Without this, the first sample would take that for
    /// another process's memory, and shrink the cache by as much.
    pub(crate) async fn adopt(&self, carrier_socket: &Path) {
        let ask = async { Client::connect(carrier_socket).await?.status_and_usage().await };
        if let Ok(Ok((_, usage))) = timeout(ADOPT_WITHIN, ask).await {
            self.held_bytes.store(usage.cache_bytes, Relaxed);
        }
    }

    /// Gives the carrier the current limit, and returns that. `None`: there is none yet, or the carrier did not answer.
    pub(crate) async fn apply(&self) -> Option<u64> {
        let _turn = self.turn.lock().await;
        self.exchange().await.unwrap_or_else(|error| {
            // The supervisor reports and replaces the carrier. The next one starts with an empty cache.
            debug!(%error, "the page cache's limit was not set");
            self.held_bytes.store(0, Relaxed);
            None
        })
    }

    async fn exchange(&self) -> Result<Option<u64>, ClientError> {
        let client = self.carrier.client()?;
        let (_, usage) = client.status_and_usage().await?;
        let limit = self.target.borrow().limit();
        // Lowered before the carrier frees it: memory that is counted as the cache's must not also be available.
        self.held_bytes.store(usage.cache_bytes.min(limit.unwrap_or(u64::MAX)), Relaxed);
        if let Some(bytes) = limit.filter(|bytes| *bytes != usage.cache_limit_bytes) {
            match client.set_cache_limit(bytes).await {
                // A carrier of an earlier release has no cache.
                Ok(()) | Err(ClientError::Refused(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(limit)
    }

    /// Applies each new limit until the daemon ends. Polling also gives a restarted carrier its limit.
    pub(super) async fn maintain(mut self) {
        loop {
            let changed = match self.apply().await {
                // Every carrier starts with this limit.
                Some(0) => self.target.changed().await,
                _ => timeout(POLL, self.target.changed()).await.unwrap_or(Ok(())),
            };
            if changed.is_err() {
                return;
            }
        }
    }
}
