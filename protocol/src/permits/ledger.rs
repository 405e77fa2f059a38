//! This host's durable state, and the digests by which two hosts find the records that differ.
//!
//! A record is never forgotten, because the guarantees follow a VM's UUID even when it is defined nowhere.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use serde::{Deserialize, Serialize};

use super::{
    frame::{self, Purpose, Shared},
    notes::Notes,
    record::{Member, Number},
    rules::Rules,
};
use crate::{
    effects::Effects,
    ids::{Incarnation, MoveId, NodeId, VmId, fnv1a, mixed},
    journal::Change,
    owner_terms::Recovery,
    wire::DecodeError,
};

pub(super) const BUCKETS: usize = 256;

#[derive(Serialize, Deserialize)]
enum Key {
    /// Its presence means that this host has converted its records. The value is its [`Member::journal`].
    Journal,
    Vm(VmId),
    /// The members that another host has acknowledged.
    Members(NodeId),
}

/// The other end of this host's reservation or offer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Handover {
    pub(super) peer: NodeId,
    pub(super) purpose: Purpose,
    /// Whether the commit is sent before the journal has it, to keep the guest's pause short.
    pub(super) commits_early: bool,
}

/// A recovery that has its generation, and not yet its definition.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Recovering {
    pub(super) recovery: Recovery,
    pub(super) boots: bool,
    /// Whether a migration has left a paused guest here whose memory may be older than a shared disk.
    pub(super) has_stale_guest: bool,
}

/// The journal's value for one VM. The order of its fields is the stored format.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Stored {
    pub(super) rules: Rules,
    pub(super) notes: Notes,
    /// The boot in which it was written. A lapse of its lease counts as a boot.
    pub(super) boot: u64,
    pub(super) handover: Option<Handover>,
    /// This host's open migration, with the source's generation that it moves.
    pub(super) migration: Option<(MoveId, Member, Number)>,
    pub(super) recovering: Option<Recovering>,
    /// Whether the copy here has been overtaken, and is yet to be undefined.
    pub(super) is_displaced: bool,
}

impl Stored {
    pub(crate) fn new(rules: Rules, notes: Notes, boot: u64, is_displaced: bool) -> Self {
        Self { rules, notes, boot, handover: None, migration: None, recovering: None, is_displaced }
    }

    pub(super) fn shared(&self, vm: VmId) -> Shared {
        Shared { vm, record: self.rules.record().clone(), notes: self.notes.clone() }
    }
}

#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Ledger {
    journal: Option<Incarnation>,
    all: BTreeMap<VmId, Stored>,
    /// Each VM's part of its bucket's digest. A VM without a generation has none.
    digests: BTreeMap<VmId, u64>,
    summary: u64,
    members: BTreeMap<NodeId, BTreeSet<NodeId>>,
}

pub(super) fn bucket(vm: VmId) -> usize {
    (vm.spread() % BUCKETS as u64) as usize
}

fn put(key: &Key, value: &impl Serialize, fx: &mut Effects) {
    fx.changes.push(Change { key: frame::encode(key), value: Some(frame::encode(value)) });
}

/// Checks that a node can read a pair of its journal.
pub(crate) fn check(key: &[u8], value: &[u8]) -> Result<(), DecodeError> {
    Ledger::default().restore(key, value)
}

impl Ledger {
    pub(super) fn restore(&mut self, key: &[u8], value: &[u8]) -> Result<(), DecodeError> {
        match frame::decode(key)? {
            Key::Journal => self.journal = Some(frame::decode(value)?),
            Key::Vm(vm) => {
                self.all.insert(vm, frame::decode(value)?);
                self.update_digest(vm);
            }
            Key::Members(host) => _ = self.members.insert(host, frame::decode(value)?),
        }
        Ok(())
    }

    /// `None` until this host has converted its records.
    pub(super) fn journal(&self) -> Option<Incarnation> {
        self.journal
    }

    pub(super) fn begin(&mut self, journal: Incarnation, fx: &mut Effects) {
        self.journal = Some(journal);
        put(&Key::Journal, &journal, fx);
    }

    pub(super) fn get(&self, vm: VmId) -> Option<&Stored> {
        self.all.get(&vm)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (VmId, &Stored)> {
        self.all.iter().map(|(vm, stored)| (*vm, stored))
    }

    /// Changes are not durable until [`Self::save`].
    pub(super) fn entry(&mut self, vm: VmId, me: Member, boot: u64) -> &mut Stored {
        self.all
            .entry(vm)
            .or_insert_with(|| Stored::new(Rules::new(me), Notes::default(), boot, false))
    }

    /// Ends what lasts for only one boot.
    pub(super) fn note_boot(&mut self, boot_of: impl Fn(VmId, &Stored) -> u64) {
        for (vm, stored) in &mut self.all {
            let boot = boot_of(*vm, stored);
            if stored.boot != boot {
                stored.rules.power_cut();
                (stored.boot, stored.handover) = (boot, None);
            }
        }
    }

    pub(super) fn save(&mut self, vm: VmId, fx: &mut Effects) {
        self.all.get(&vm).inspect(|stored| put(&Key::Vm(vm), stored, fx));
        self.update_digest(vm);
    }

    fn update_digest(&mut self, vm: VmId) {
        let Some(stored) = self.get(vm).filter(|it| it.rules.record().has_generation()) else {
            return;
        };
        let digest =
            mixed(vm.spread(), fnv1a(&frame::encode(&(stored.rules.record(), &stored.notes))));
        self.summary ^= digest ^ self.digests.insert(vm, digest).unwrap_or(0);
    }

    pub(super) fn summary(&self) -> u64 {
        self.summary
    }

    pub(super) fn buckets(&self) -> Vec<u64> {
        let mut all = alloc::vec![0; BUCKETS];
        self.digests.iter().for_each(|(vm, digest)| all[bucket(*vm)] ^= digest);
        all
    }

    /// Whether `host` has said that it knows `member`.
    pub(super) fn has_acknowledged(&self, host: NodeId, member: NodeId) -> bool {
        host == member || self.members.get(&host).is_some_and(|known| known.contains(&member))
    }

    pub(super) fn knows_any_members(&self) -> bool {
        !self.members.is_empty()
    }

    /// Returns whether that is news.
    pub(super) fn set_members(
        &mut self,
        host: NodeId,
        members: &BTreeSet<NodeId>,
        fx: &mut Effects,
    ) -> bool {
        let is_news = self.members.get(&host) != Some(members);
        if is_news {
            self.members.insert(host, members.clone());
            put(&Key::Members(host), members, fx);
        }
        is_news
    }
}
