//! A **model** of a daemon's journal on a disk that may lie, be full, or lose everything.

use std::collections::{BTreeMap, VecDeque};

use lifeboat_protocol::journal::Change;

/// How many writes are remembered for undoing.
const UNDOABLE: usize = 64;

type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

/// What is on disk.
#[derive(Debug, Clone, Default)]
pub(crate) struct Journal {
    pairs: Pairs,
    /// Writes that are under way with their numbers, oldest first.
    under_way: VecDeque<(u64, Vec<Change>)>,
    /// What each of the newest writes replaced, oldest first.
    replaced: Vec<Vec<Change>>,
    /// How many of the newest writes the disk will have lost when the host crashes.
    pub(crate) unsynced: usize,
    /// Whether all that it held was lost once.
    pub(crate) was_lost: bool,
    /// Until when nothing can be written.
    pub(crate) full_until: u64,
    /// Whether the daemon was told that nothing can be written.
    pub(crate) told_full: bool,
    /// Until when writes take long.
    pub(crate) slow_until: u64,
    /// When the last write that has begun is over.
    pub(crate) busy_until: u64,
    /// Until when it cannot be read, so that no daemon starts.
    pub(crate) unreadable_until: u64,
}

impl Journal {
    /// A write begins.
    pub(crate) fn begin(&mut self, sequence: u64, changes: Vec<Change>) {
        self.under_way.push_back((sequence, changes));
    }

    /// How many writes are under way.
    pub(crate) fn under_way(&self) -> usize {
        self.under_way.len()
    }

    /// The number of the newest write that is under way.
    #[cfg(test)]
    pub(crate) fn newest_under_way(&self) -> Option<u64> {
        self.under_way.back().map(|(sequence, _)| *sequence)
    }

    /// A write and all before it become durable, or the disk says so.
    pub(crate) fn finish(&mut self, sequence: u64) {
        while let Some((_, changes)) =
            self.under_way.pop_front_if(|(number, _)| *number <= sequence)
        {
            self.write(changes);
        }
    }

    /// The daemon is killed while it writes: the first `written` writes are whole on disk without its having heard
    /// so, and of the others there is nothing.
    pub(crate) fn tear(&mut self, written: usize) {
        for (_, changes) in std::mem::take(&mut self.under_way).into_iter().take(written) {
            self.write(changes);
        }
    }

    fn write(&mut self, changes: Vec<Change>) {
        let mut replaced = Vec::with_capacity(changes.len());
        for Change { key, value } in changes {
            let before = match value {
                Some(value) => self.pairs.insert(key.clone(), value),
                None => self.pairs.remove(&key),
            };
            replaced.push(Change { key, value: before });
        }
        self.replaced.push(replaced);
        if self.replaced.len() > UNDOABLE {
            self.replaced.remove(0);
        }
    }

    /// The daemon is killed while the disk held writes back: they are gone.
    pub(crate) fn lose_unsynced(&mut self) {
        self.was_lost |= self.unsynced > 0;
        for _ in 0..std::mem::take(&mut self.unsynced) {
            let Some(replaced) = self.replaced.pop() else { break };
            for Change { key, value } in replaced.into_iter().rev() {
                match value {
                    Some(value) => self.pairs.insert(key, value),
                    None => self.pairs.remove(&key),
                };
            }
        }
    }

    /// Everything is gone.
    pub(crate) fn lose_everything(&mut self) {
        self.was_lost = true;
        self.pairs.clear();
        self.replaced.clear();
    }

    /// All that a new life of the daemon reads.
    pub(crate) fn entries(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        self.pairs.iter().map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    /// What it holds under a key.
    pub(crate) fn get(&self, key: &[u8]) -> Option<&[u8]> {
        self.pairs.get(key).map(Vec::as_slice)
    }

    pub(crate) fn len(&self) -> usize {
        self.pairs.len()
    }
}
