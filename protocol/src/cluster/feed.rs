//! The newest records of all hosts, ordered by when they changed here.
//!
//! A peer reads the feed from its last position. A record that changes moves to the end, so a slow reader skips
//! versions and the feed never holds more than one of each.

use alloc::{collections::BTreeMap, vec::Vec};
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    ids::{Incarnation, NodeId},
    time::{Instant, milliseconds},
    wire,
};

/// A page is closed at this size, so that it does not delay heartbeats on a slow link.
const PAGE_BYTES: usize = 16 * 1024;
/// Upper bound of a record's fields other than its body.
const HEADER_BYTES: usize = 64;
/// A larger body would not fit a message, and would block the feed.
const LARGEST_BODY: usize = wire::LIMIT - 4 * HEADER_BYTES;

/// Which of its host's records this is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) enum Slot {
    Status,
    /// One part of the inventory. A newer version of any part replaces all older parts.
    Inventory(u16),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Record {
    /// Its only writer.
    pub(super) host: NodeId,
    pub(super) slot: Slot,
    pub(super) version: (Incarnation, u64),
    /// Time since it was written. Clocks of different hosts are never compared.
    pub(super) age_ms: u64,
    pub(super) body: Vec<u8>,
}

/// The records at the positions `after + 1 ..= through` that concern one reader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Page {
    pub(super) after: u64,
    pub(super) through: u64,
    /// Whether the feed goes on beyond this page.
    pub(super) more: bool,
    pub(super) records: Vec<Record>,
}

/// One run of one daemon.
pub(super) type Daemon = (NodeId, Incarnation);

#[derive(Debug, Clone, Hash)]
struct Stored {
    record: Record,
    stored_at: Instant,
    /// Who sent it, and so does not need it back.
    from: Daemon,
}

impl Stored {
    fn aged(&self, now: Instant) -> Record {
        let age =
            Duration::from_millis(self.record.age_ms).saturating_add(now.since(self.stored_at));
        Record { age_ms: milliseconds(age), ..self.record.clone() }
    }
}

#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Feed {
    by_position: BTreeMap<u64, Stored>,
    positions: BTreeMap<(NodeId, Slot), u64>,
    end: u64,
    /// Only with [`Bug::EndlessInventory`](crate::planted::Bug::EndlessInventory).
    is_unbounded: bool,
}

impl Feed {
    pub(super) fn new(is_unbounded: bool) -> Self {
        Self { is_unbounded, ..Self::default() }
    }

    /// Whether [`Self::insert`] would keep this record.
    pub(super) fn accepts(&self, record: &Record) -> bool {
        let is_superseded = |(slot, position): (Slot, u64)| {
            let known = self.by_position[&position].record.version;
            known > record.version || known == record.version && slot == record.slot
        };
        (self.is_unbounded || record.body.len() <= LARGEST_BODY)
            && !self.siblings(record).any(is_superseded)
    }

    pub(super) fn insert(&mut self, now: Instant, from: Daemon, record: Record) {
        if !self.accepts(&record) {
            return;
        }
        for (slot, position) in self.siblings(&record).collect::<Vec<_>>() {
            if self.by_position[&position].record.version < record.version {
                self.by_position.remove(&position);
                self.positions.remove(&(record.host, slot));
            }
        }
        self.end += 1;
        self.positions.insert((record.host, record.slot), self.end);
        self.by_position.insert(self.end, Stored { record, stored_at: now, from });
    }

    /// Removes the records of some hosts, and returns them in order, with their senders and their present ages.
    pub(super) fn take(
        &mut self,
        now: Instant,
        of: impl Fn(NodeId) -> bool,
    ) -> Vec<(Daemon, Record)> {
        self.positions.retain(|(host, _), _| !of(*host));
        let taken = self.by_position.values().filter(|stored| of(stored.record.host));
        let taken = taken.map(|stored| (stored.from, stored.aged(now))).collect();
        self.by_position.retain(|_, stored| !of(stored.record.host));
        taken
    }

    /// Drops the oldest records beyond `most`.
    pub(super) fn truncate(&mut self, most: usize) {
        while self.by_position.len() > most
            && let Some((_, Stored { record, .. })) = self.by_position.pop_first()
        {
            self.positions.remove(&(record.host, record.slot));
        }
    }

    /// The next page for a reader, with the records of the hosts that it `wants`.
    pub(super) fn page(
        &self,
        now: Instant,
        reader: Daemon,
        after: u64,
        wants: impl Fn(NodeId) -> bool,
    ) -> Page {
        let mut page = Page { after, through: self.end, more: false, records: Vec::new() };
        let mut bytes = 0;
        for (position, stored) in self.by_position.range(after.saturating_add(1)..) {
            let record = &stored.record;
            if stored.from == reader || record.host == reader.0 || !wants(record.host) {
                continue;
            }
            bytes += HEADER_BYTES + record.body.len();
            if bytes > PAGE_BYTES && !page.records.is_empty() {
                return Page { through: position - 1, more: true, ..page };
            }
            page.records.push(stored.aged(now));
        }
        page
    }

    /// The stored records that share a version sequence with this one, and their positions.
    fn siblings(&self, record: &Record) -> impl Iterator<Item = (Slot, u64)> {
        let (first, last) = match record.slot {
            Slot::Status => (Slot::Status, Slot::Status),
            Slot::Inventory(_) => (Slot::Inventory(0), Slot::Inventory(u16::MAX)),
        };
        let range = self.positions.range((record.host, first)..=(record.host, last));
        range.map(|((_, slot), position)| (*slot, *position))
    }
}
