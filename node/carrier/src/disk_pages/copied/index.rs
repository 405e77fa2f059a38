//! Where the pages of a disk are, filled while the disk arrives. No I/O.
//!
//! Its memory is bounded at any size of disk. When it is full, it keeps only every second page of the disk, then every fourth,
//! and so on. A page that it has kept leads to its neighbours, which mostly belong to the same file.

use std::{
    ops::Range,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use super::super::Budget;
use crate::dedup::Fingerprint;

/// Each shard is sorted and thinned alone, so that no step takes long.
const SHARDS: usize = 1 << u8::BITS;
const ENTRY_BYTES: usize = size_of::<(u32, u32)>();
/// A shard may always have this many, which makes 128 KiB for an index.
const LEAST_ENTRIES: usize = 64;
/// Up to this many new entries are searched one by one.
const UNSORTED_ENTRIES: usize = 256;
/// The neighbourhood of a page holds this many indexed pages, unless that would exceed the largest.
const INDEXED_PER_EXTENT: u32 = 4;
const LARGEST_EXTENT_PAGES: u32 = 256;

/// Where a page was written. It may have been overwritten since.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) page: u32,
    /// The pages around it, if the index lacks some of them.
    pub(super) extent: Option<Range<u32>>,
}

#[derive(Debug, Default)]
struct Shard {
    /// The start of each fingerprint, and the number of its page.
    entries: Vec<(u32, u32)>,
    sorted: usize,
    /// Only the pages whose numbers end in this many zero bits are kept.
    thinned: u32,
}

#[derive(Debug)]
pub(super) struct Index {
    shards: Vec<Shard>,
    budget: Arc<Budget>,
    reserved_bytes: u64,
}

impl Index {
    pub(super) fn new(budget: Arc<Budget>) -> Self {
        let shards = std::iter::repeat_with(Shard::default).take(SHARDS).collect();
        Self { shards, budget, reserved_bytes: 0 }
    }

    pub(super) fn insert(&mut self, fingerprint: Fingerprint, page: u32) {
        let number = usize::from(fingerprint.last_byte());
        if !self.shards[number].keeps(page) {
            return;
        }
        let capacity = self.shards[number].entries.capacity();
        if self.shards[number].entries.len() == capacity {
            self.shards[number].sort();
            if self.shards[number].entries.len() >= capacity / 4 * 3 {
                let may_grow = capacity == 0 || self.reserve(capacity * ENTRY_BYTES);
                self.shards[number].make_room(may_grow);
            }
        }
        let shard = &mut self.shards[number];
        if shard.keeps(page) {
            shard.entries.push((fingerprint.prefix(), page));
        }
    }

    pub(super) fn find(&mut self, fingerprint: Fingerprint) -> Option<Place> {
        let shard = &mut self.shards[usize::from(fingerprint.last_byte())];
        if shard.entries.len() > shard.sorted + UNSORTED_ENTRIES {
            shard.sort();
        }
        let (sorted, recent) = shard.entries.split_at(shard.sorted);
        let found =
            || Some(&sorted[sorted.binary_search_by_key(&fingerprint.prefix(), |it| it.0).ok()?]);
        let (_, page) = *recent.iter().rfind(|it| it.0 == fingerprint.prefix()).or_else(found)?;
        let extent = (shard.thinned > 0).then(|| {
            let pages =
                (INDEXED_PER_EXTENT << shard.thinned.min(u8::BITS)).min(LARGEST_EXTENT_PAGES);
            let first = page - page % pages;
            first..first.saturating_add(pages)
        });
        Some(Place { page, extent })
    }

    /// An index takes no more than it leaves, so that the next disk gets some too.
    fn reserve(&mut self, bytes: usize) -> bool {
        let (bytes, limit) = (bytes as u64, self.budget.limit.load(Relaxed));
        let own = self.reserved_bytes + bytes;
        let fits = |used: u64| Some(used + bytes).filter(|used| used + own <= limit);
        let is_reserved = self.budget.used.try_update(Relaxed, Relaxed, fits).is_ok();
        if is_reserved {
            self.reserved_bytes = own;
        }
        is_reserved
    }
}

impl Drop for Index {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.reserved_bytes, Relaxed);
    }
}

impl Shard {
    fn keeps(&self, page: u32) -> bool {
        page.trailing_zeros() >= self.thinned
    }

    /// Of equal pages it keeps the one that thinning spares longest.
    fn sort(&mut self) {
        self.entries.sort_by_key(|(key, page)| (*key, page.reverse_bits()));
        self.entries.dedup_by_key(|it| it.0);
        self.sorted = self.entries.len();
    }

    /// The entries must be sorted.
    fn make_room(&mut self, may_grow: bool) {
        let capacity = self.entries.capacity();
        if may_grow {
            return self.entries.reserve_exact((2 * capacity).max(LEAST_ENTRIES) - self.sorted);
        }
        while self.entries.len() >= capacity / 4 * 3 {
            self.thinned += 1;
            self.entries.retain(|(_, page)| page.trailing_zeros() >= self.thinned);
        }
        self.sorted = self.entries.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(page: u32) -> Fingerprint {
        Fingerprint::of(&blake3::hash(&page.to_le_bytes()))
    }

    fn filled(pages: u32, budget: &Arc<Budget>) -> Index {
        let mut index = Index::new(budget.clone());
        (0..pages).for_each(|page| index.insert(key(page), page));
        index
    }

    fn budget(bytes: u64) -> Arc<Budget> {
        Arc::new(Budget { limit: bytes.into(), ..Budget::default() })
    }

    fn held_bytes(index: &Index) -> usize {
        index.shards.iter().map(|it| it.entries.capacity() * ENTRY_BYTES).sum()
    }

    #[test]
    fn a_disk_that_fits_has_every_page() {
        let mut index = filled(100_000, &budget(4 << 20));
        assert!(
            (0..100_000).all(|page| index.find(key(page)) == Some(Place { page, extent: None }))
        );
        assert_eq!(index.find(key(100_000)), None);
    }

    #[test]
    fn a_larger_disk_stays_within_the_budget_and_is_covered_to_its_end() {
        let (budget, pages) = (budget(1 << 20), 1_000_000);
        let mut index = filled(pages, &budget);
        assert!(held_bytes(&index) <= (512 + 128) << 10);
        let mut is_covered = vec![false; pages as usize + 256];
        for place in (0..pages).filter_map(|page| index.find(key(page))) {
            let extent = place.extent.unwrap();
            assert!(extent.contains(&place.page));
            extent.for_each(|page| is_covered[page as usize] = true);
        }
        assert!(is_covered[..pages as usize].iter().all(|it| *it));

        let second = filled(pages, &budget);
        assert!((256 << 10..=384 << 10).contains(&held_bytes(&second)));
        drop((index, second));
        assert_eq!(budget.used.load(Relaxed), 0);
    }

    #[test]
    fn a_page_that_repeats_takes_one_entry() {
        let mut index = Index::new(budget(0));
        (0..100_000).for_each(|page| index.insert(key(0), page));
        assert!(index.find(key(0)).is_some_and(|it| it.extent.is_none()));
    }

    #[test]
    fn rewrites_of_one_page_cannot_grow_it() {
        let mut index = Index::new(budget(0));
        (0..100_000).for_each(|version| index.insert(key(version), 0));
        assert!(held_bytes(&index) <= 128 << 10);
    }
}
