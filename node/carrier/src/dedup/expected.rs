//! The pages that this host has asked a source for and not yet received.
//!
//! Similar guests that migrate together offer the same pages at the same time, before any is cached. The later offer then
//! waits for the earlier one's patch.

use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard},
};

use super::Fingerprint;

/// A few common pages are not worth delaying a block for, least of all that of an urgent VM.
const LEAST_PART: usize = 2;

/// Each page with the substream that will bring it. The credit of all substreams bounds their number.
#[derive(Debug, Default)]
pub(crate) struct Expected(Mutex<HashMap<Fingerprint, u64>>);

impl Expected {
    /// Whether other substreams bring at least half of these missing pages.
    pub(crate) fn is_worth_waiting(&self, substream: u64, missing: &[Fingerprint]) -> bool {
        let pages = self.pages();
        let comes = |page: &&Fingerprint| pages.get(page).is_some_and(|it| *it != substream);
        !missing.is_empty() && missing.iter().filter(comes).count() * LEAST_PART >= missing.len()
    }

    pub(crate) fn insert(&self, substream: u64, missing: &[Fingerprint]) {
        self.pages().extend(missing.iter().map(|page| (*page, substream)));
    }

    /// These pages have arrived, or never will.
    pub(crate) fn remove(&self, missing: &[Fingerprint]) {
        let mut pages = self.pages();
        missing.iter().for_each(|page| _ = pages.remove(page));
        if pages.is_empty() {
            pages.shrink_to(1024);
        }
    }

    fn pages(&self) -> MutexGuard<'_, HashMap<Fingerprint, u64>> {
        self.0.lock().expect("nothing panics under this lock")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offer_waits_only_for_many_pages_of_another_substream() {
        let pages = [0, 1, 2, 3].map(|byte| Fingerprint::of(&blake3::hash(&[byte])));
        let expected = Expected::default();
        expected.insert(1, &pages[..1]);
        assert!(!expected.is_worth_waiting(2, &pages));
        expected.insert(1, &pages[1..2]);
        assert!(expected.is_worth_waiting(2, &pages));
        assert!(!expected.is_worth_waiting(1, &pages) && !expected.is_worth_waiting(2, &[]));
        expected.remove(&pages[..2]);
        assert!(!expected.is_worth_waiting(2, &pages));
    }
}
