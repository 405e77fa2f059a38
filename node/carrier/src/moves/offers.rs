//! The offers that one substream has received, from their arrival until their patches.
//!
//! An offer may wait for pages that another substream brings. That cannot deadlock: only answered offers are waited for,
//! and their patches never wait.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

use crate::{
    dedup::{Cache, Entry, Expected, Fingerprint, Supplied},
    wire::Frame,
};

/// Longer than a source usually takes from an offer to its patch.
const LONGEST_WAIT: Duration = Duration::from_millis(500);

/// What the offers of all substreams of a host share.
#[derive(Debug, Default)]
pub(crate) struct SharedOffers {
    expected: Expected,
    /// Changes when expected pages have arrived.
    arrivals: watch::Sender<()>,
    substreams: AtomicU64,
}

/// An offer that has no reply yet.
pub(super) struct Offer {
    pub(super) frame: Frame,
    /// The pages that the cache lacks, as last looked up.
    pub(super) missing: Vec<Fingerprint>,
    /// Empty if the offer is invalid, which its decoder reports.
    entries: Vec<Entry>,
    deadline: Instant,
}

pub(super) struct Offers {
    shared: Arc<SharedOffers>,
    substream: u64,
    arrivals: watch::Receiver<()>,
    unanswered: VecDeque<Offer>,
    /// The pages of each answered offer, and those that its patch will bring.
    answered: VecDeque<(Vec<Entry>, Vec<Fingerprint>)>,
}

impl Offers {
    pub(super) fn new(shared: Arc<SharedOffers>) -> Self {
        Self {
            substream: shared.substreams.fetch_add(1, Relaxed),
            arrivals: shared.arrivals.subscribe(),
            shared,
            unanswered: VecDeque::new(),
            answered: VecDeque::new(),
        }
    }

    pub(super) fn push(&mut self, frame: Frame) {
        let entries =
            Entry::decode_all(&frame.payload, frame.header.raw_len as usize).unwrap_or_default();
        let missing = entries.iter().map(|it| it.fingerprint).collect();
        let deadline = Instant::now() + LONGEST_WAIT;
        self.unanswered.push_back(Offer { frame, missing, entries, deadline });
    }

    /// The oldest unanswered offer, unless it waits for pages. Pass it to [`Self::answer`].
    ///
    /// `has_patch` says that a patch is here. If it is this offer's, its source has not waited for the reply.
    pub(super) fn next_due(&mut self, cache: &Cache, has_patch: bool) -> Option<Offer> {
        let offer = self.unanswered.front_mut()?;
        self.arrivals.mark_unchanged();
        offer.missing.retain(|page| !cache.contains(*page));
        let waits = !(has_patch && self.answered.is_empty())
            && Instant::now() < offer.deadline
            && self.shared.expected.is_worth_waiting(self.substream, &offer.missing);
        if waits { None } else { self.unanswered.pop_front() }
    }

    /// Expects the pages that neither the cache nor a disk has, and returns the offer's frame.
    pub(super) fn answer(&mut self, offer: Offer, supplied: &Supplied) -> Frame {
        let Offer { frame, mut missing, entries, .. } = offer;
        missing.retain(|page| !supplied.contains_key(page));
        self.shared.expected.insert(self.substream, &missing);
        self.answered.push_back((entries, missing));
        frame
    }

    /// Call it once the oldest answered offer's patch is in the cache. Returns that offer's pages.
    pub(super) fn complete(&mut self) -> Vec<Entry> {
        let (entries, missing) = self.answered.pop_front().unwrap_or_default();
        if !missing.is_empty() {
            self.shared.expected.remove(&missing);
            self.shared.arrivals.send_replace(());
        }
        entries
    }

    /// Returns when [`Self::next_due`] may give an offer that has waited.
    pub(super) async fn changed(&mut self) {
        match self.unanswered.front() {
            Some(offer) => _ = timeout_at(offer.deadline, self.arrivals.changed()).await,
            None => std::future::pending().await,
        }
    }
}

impl Drop for Offers {
    fn drop(&mut self) {
        while !self.answered.is_empty() {
            self.complete();
        }
    }
}
