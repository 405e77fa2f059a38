//! Different things, in their order.

use alloc::vec::{self, Vec};
use core::ops::Deref;

/// Different things, in their order. It is read as a slice.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Set<T>(Vec<T>);

impl<T: Ord> Set<T> {
    /// An empty one; it allocates nothing.
    pub const fn new() -> Self {
        Self(Vec::new())
    }

    /// Whether it has this one.
    pub fn contains(&self, one: &T) -> bool {
        self.0.binary_search(one).is_ok()
    }

    /// Whether `other` has all of these.
    pub fn is_subset(&self, other: &Self) -> bool {
        self.iter().all(|one| other.contains(one))
    }

    /// Adds one. Returns whether it is new.
    pub fn insert(&mut self, one: T) -> bool {
        self.0.binary_search(&one).map_err(|place| self.0.insert(place, one)).is_err()
    }

    /// Removes one. Returns whether it was there.
    pub fn remove(&mut self, one: &T) -> bool {
        self.0.binary_search(one).map(|place| self.0.remove(place)).is_ok()
    }

    /// Removes everything.
    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Removes what is not to be kept.
    pub fn retain(&mut self, keeps: impl FnMut(&T) -> bool) {
        self.0.retain(keeps);
    }
}

impl<T> Default for Set<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> Deref for Set<T> {
    type Target = [T];
    fn deref(&self) -> &[T] {
        &self.0
    }
}

impl<T: Ord> FromIterator<T> for Set<T> {
    fn from_iter<I: IntoIterator<Item = T>>(all: I) -> Self {
        let mut all = Vec::from_iter(all);
        all.sort_unstable();
        all.dedup();
        Self(all)
    }
}

impl<T: Ord> Extend<T> for Set<T> {
    fn extend<I: IntoIterator<Item = T>>(&mut self, more: I) {
        for one in more {
            self.insert(one);
        }
    }
}

impl<T> IntoIterator for Set<T> {
    type Item = T;
    type IntoIter = vec::IntoIter<T>;
    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}
