//! The names, paths and disk space that the VMs of one plan take at one destination.
//!
//! A destination assesses each VM alone, so conflicts between arrivals show only here.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::String,
    vec::Vec,
};

use super::{FileCopy, Verdict};
use crate::arrivals::too_little;
use crate::texts::Blocker;

#[derive(Debug, Clone, Default)]
pub(crate) struct Bookings {
    names: BTreeSet<String>,
    /// By path: the VM that brings the file, and whether it writes to it.
    files: BTreeMap<String, (String, bool)>,
    /// By file system.
    used_bytes: BTreeMap<u64, u64>,
}

impl Bookings {
    /// Why a VM does not fit beside those already booked.
    pub(crate) fn conflicts(&self, name: &str, verdict: &Verdict) -> Vec<String> {
        let mut conflicts = Vec::new();
        if self.names.contains(name) {
            conflicts.push(Blocker::NameTaken { name }.text());
        }
        for copy in &verdict.copies {
            if let Some((other, writable)) = self.files.get(&copy.path)
                && (copy.writable || *writable)
            {
                conflicts.push(Blocker::FileInUse { other, path: &copy.path }.text());
            }
        }
        for (filesystem, used) in &self.used_bytes {
            let Some(free) = verdict.free_bytes.get(filesystem) else { continue };
            let copies =
                || self.missing(verdict).filter(|copy| copy.filesystem == Some(*filesystem));
            let (needed, left) = (total(copies()), free.saturating_sub(*used));
            if let Some(largest) = copies().max_by_key(|copy| copy.bytes).filter(|_| needed > left)
            {
                let (needed, left) = too_little(needed, left);
                conflicts.push(Blocker::NoSpace { needed, path: &largest.path, left }.text());
            }
        }
        conflicts
    }

    /// Books a VM and returns the bytes of the files that it has to bring.
    pub(crate) fn book(&mut self, name: &str, verdict: &Verdict) -> u64 {
        self.names.insert(name.into());
        let bytes = total(self.missing(verdict));
        for copy in &verdict.copies {
            let known = self.files.insert(copy.path.clone(), (name.into(), copy.writable));
            if let (None, Some(filesystem)) = (known, copy.filesystem) {
                let used = self.used_bytes.entry(filesystem).or_default();
                *used = used.saturating_add(copy.bytes);
            }
        }
        bytes
    }

    fn missing<'a>(&self, verdict: &'a Verdict) -> impl Iterator<Item = &'a FileCopy> {
        verdict.copies.iter().filter(|copy| !self.files.contains_key(&copy.path))
    }
}

fn total<'a>(copies: impl Iterator<Item = &'a FileCopy>) -> u64 {
    copies.map(|copy| copy.bytes).fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_vms_cannot_take_one_name() {
        let (mut bookings, verdict) = (Bookings::default(), Verdict::default());
        bookings.book("web", &verdict);
        assert!(bookings.conflicts("web", &verdict)[0].ends_with("[name-taken]"));
        assert!(bookings.conflicts("db", &verdict).is_empty());
    }
}
