//! The pages that this host has received, by fingerprint.
//!
//! They are kept in anonymous memory that is left out of core dumps and returned to the system when the limit falls.
//!
//! An evacuation is a long scan, in which the pages that repeat come early: the first VM's operating system. Evicting
//! the oldest page would lose them before the second VM arrives. So a full cache admits only some new pages, and
//! replaces pages that were never used first.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use blake3::Hash;
use memmap2::{Advice, MmapMut, MmapOptions};

use super::{PAGE, messages::Fingerprint};

/// Memory is taken and returned in segments of this many pages.
const SEGMENT_PAGES: usize = 256;
/// What a page costs at most, with its entries in `slots` and `index`.
const SLOT_BYTES: usize = PAGE + 80;
/// A full cache admits one new page in this many.
const ADMIT_EVERY: u64 = 8;

/// One host's page cache. It holds nothing until it is given a limit.
#[derive(Debug)]
pub(crate) struct Cache {
    limit_bytes: AtomicU64,
    held_bytes: AtomicU64,
    store: Mutex<Store>,
}

#[derive(Debug, Default)]
struct Store {
    segment_pages: usize,
    segments: Vec<MmapMut>,
    slots: Vec<Slot>,
    index: BTreeMap<Fingerprint, usize>,
    /// The next slot to consider for eviction.
    hand: usize,
    /// New pages that found the cache full.
    turned_up: u64,
}

#[derive(Debug, Clone, Copy)]
struct Slot {
    fingerprint: Fingerprint,
    /// Whether it was used since the hand last passed.
    used: bool,
}

impl Default for Cache {
    fn default() -> Self {
        Self::with_segments_of(SEGMENT_PAGES)
    }
}

impl Cache {
    pub(crate) fn with_segments_of(segment_pages: usize) -> Self {
        let store = Mutex::new(Store { segment_pages, ..Store::default() });
        Self { limit_bytes: AtomicU64::new(0), held_bytes: AtomicU64::new(0), store }
    }

    pub(crate) fn limit_bytes(&self) -> u64 {
        self.limit_bytes.load(Relaxed)
    }

    pub(crate) fn held_bytes(&self) -> u64 {
        self.held_bytes.load(Relaxed)
    }

    /// Stops growth beyond `bytes`. [`Self::shrink_to`] frees what is already beyond.
    pub(crate) fn set_limit(&self, bytes: u64) {
        self.limit_bytes.store(bytes, Relaxed);
    }

    /// Frees the newest segments. Takes about a second for 4 GiB, but blocks other users only briefly.
    pub(crate) fn shrink_to(&self, bytes: u64) {
        loop {
            let mut store = self.store();
            if store.bytes() <= bytes {
                return store.slots.shrink_to_fit();
            }
            store.drop_segment();
            self.held_bytes.store(store.bytes(), Relaxed);
        }
    }

    pub(crate) fn contains(&self, fingerprint: Fingerprint) -> bool {
        self.store().index.contains_key(&fingerprint)
    }

    /// Copies a cached page into `page` and returns its hash. A page that does not match its key is a miss.
    pub(super) fn read(&self, fingerprint: Fingerprint, page: &mut [u8]) -> Option<Hash> {
        {
            let mut store = self.store();
            let slot = *store.index.get(&fingerprint)?;
            store.slots[slot].used = true;
            page.copy_from_slice(store.page(slot));
        }
        Some(blake3::hash(page)).filter(|hash| Fingerprint::of(hash) == fingerprint)
    }

    /// Keeps a page if there is room. It replaces another with the same key.
    pub(crate) fn write(&self, fingerprint: Fingerprint, page: &[u8]) {
        let mut store = self.store();
        let known = store.index.get(&fingerprint).copied();
        if let Some(slot) = known.or_else(|| store.admit(fingerprint, self.limit_bytes())) {
            store.page(slot).copy_from_slice(page);
            self.held_bytes.store(store.bytes(), Relaxed);
        }
    }

    fn store(&self) -> MutexGuard<'_, Store> {
        self.store.lock().expect("nothing panics under this lock")
    }
}

impl Store {
    fn bytes(&self) -> u64 {
        self.segments.len() as u64 * self.segment_bytes()
    }

    fn segment_bytes(&self) -> u64 {
        (self.segment_pages * SLOT_BYTES) as u64
    }

    fn page(&mut self, slot: usize) -> &mut [u8] {
        &mut self.segments[slot / self.segment_pages][slot % self.segment_pages * PAGE..][..PAGE]
    }

    /// Finds a slot for a new page.
    fn admit(&mut self, fingerprint: Fingerprint, limit_bytes: u64) -> Option<usize> {
        let new = Slot { fingerprint, used: false };
        let is_full = self.slots.len() == self.segments.len() * self.segment_pages;
        let slot = if !is_full || self.grow(limit_bytes) {
            self.slots.push(new);
            self.slots.len() - 1
        } else {
            let slot = self.victim()?;
            self.index.remove(&std::mem::replace(&mut self.slots[slot], new).fingerprint);
            slot
        };
        self.index.insert(fingerprint, slot);
        Some(slot)
    }

    /// Adds a segment, if the limit and the system allow it.
    fn grow(&mut self, limit_bytes: u64) -> bool {
        if self.bytes() + self.segment_bytes() > limit_bytes {
            return false;
        }
        let segment = MmapOptions::new().len(self.segment_pages * PAGE).populate().map_anon();
        let private =
            segment.and_then(|segment| segment.advise(Advice::DontDump).map(|()| segment));
        private.map(|segment| self.segments.push(segment)).is_ok()
    }

    /// The slot to replace, if a page is to be admitted now. A used slot is spared once.
    fn victim(&mut self) -> Option<usize> {
        self.turned_up += 1;
        if !self.turned_up.is_multiple_of(ADMIT_EVERY) {
            return None;
        }
        let slot = self.hand.checked_rem(self.slots.len())?;
        self.hand = slot + 1;
        (!std::mem::take(&mut self.slots[slot].used)).then_some(slot)
    }

    fn drop_segment(&mut self) {
        self.segments.pop();
        for slot in self.slots.drain(self.segments.len() * self.segment_pages..) {
            self.index.remove(&slot.fingerprint);
        }
    }
}
