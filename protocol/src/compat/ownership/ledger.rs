//! This host's durable copy of all records, and the digests by which two hosts find the records that differ.

use alloc::{collections::BTreeMap, vec::Vec};
use core::time::Duration;

use super::{
    frame::{self, Stored},
    record::Record,
};
use crate::{
    effects::Effects,
    ids::{VmId, fnv1a, mixed},
    journal::Change,
    time::Instant,
    wire::DecodeError,
};

pub(super) const BUCKETS: usize = 256;
/// How long the record of a VM that exists nowhere is kept, to correct hosts that missed its end.
const TOMBSTONE_LIFE: Duration = Duration::from_secs(7 * 24 * 3600);

#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Ledger {
    all: BTreeMap<VmId, Stored>,
    /// By bucket. Tombstones do not count, so that each host can forget them in its own time.
    digests: BTreeMap<usize, u64>,
    tombstones: BTreeMap<VmId, Instant>,
    /// The epochs that the journal had when this daemon started.
    restored_epochs: BTreeMap<VmId, u64>,
}

pub(super) fn bucket(vm: VmId) -> usize {
    (vm.spread() % BUCKETS as u64) as usize
}

fn digest(vm: VmId, record: &Record) -> u64 {
    if record.is_tombstone() { 0 } else { mixed(vm.spread(), fnv1a(&frame::encode(record))) }
}

impl Ledger {
    pub(super) fn get(&self, vm: VmId) -> Option<&Stored> {
        self.all.get(&vm)
    }

    pub(super) fn records(&self) -> impl Iterator<Item = (VmId, &Record)> {
        self.all.iter().map(|(vm, stored)| (*vm, &stored.record))
    }

    /// Whether an epoch is later than all that this host had stored of a VM before this daemon started.
    pub(super) fn is_new_since_start(&self, vm: VmId, epoch: u64) -> bool {
        self.restored_epochs.get(&vm).is_some_and(|restored| epoch > *restored)
    }

    pub(super) fn summary(&self) -> u64 {
        self.digests.values().fold(0, |all, one| all ^ one)
    }

    pub(super) fn buckets(&self) -> Vec<u64> {
        (0..BUCKETS).map(|at| self.digests.get(&at).copied().unwrap_or(0)).collect()
    }

    pub(super) fn restore(
        &mut self,
        now: Instant,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), DecodeError> {
        let (vm, stored) = (frame::decode(key)?, Stored::decode(value)?);
        self.restored_epochs.insert(vm, stored.record.epoch());
        self.insert(now, vm, stored);
        Ok(())
    }

    pub(super) fn put(&mut self, now: Instant, vm: VmId, stored: Stored, fx: &mut Effects) {
        fx.changes.push(Change { key: frame::encode(&vm), value: Some(stored.encode()) });
        self.insert(now, vm, stored);
    }

    pub(super) fn expire(&mut self, now: Instant, fx: &mut Effects) {
        for (vm, _) in self.tombstones.extract_if(.., |_, since| now.since(*since) > TOMBSTONE_LIFE)
        {
            self.all.remove(&vm);
            fx.changes.push(Change { key: frame::encode(&vm), value: None });
        }
    }

    fn insert(&mut self, now: Instant, vm: VmId, stored: Stored) {
        match stored.record.is_tombstone() {
            true => self.tombstones.insert(vm, now),
            false => self.tombstones.remove(&vm),
        };
        let added = digest(vm, &stored.record);
        let removed = self.all.insert(vm, stored).map_or(0, |old| digest(vm, &old.record));
        *self.digests.entry(bucket(vm)).or_default() ^= added ^ removed;
    }
}
