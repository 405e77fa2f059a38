//! How many bytes of each VM's files will probably be copied. Used for scheduling only.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard},
    time::{Duration, Instant},
};

use super::{Declared, Item, Kind, Manifest, Role};
use crate::{
    VmId,
    files::status::Filesystem,
    preflight::{Assessment, Disposition},
};

/// How long measured sizes are used while a VM's definition stays the same.
const FRESH_FOR: Duration = Duration::from_secs(30);
/// The least that a replica is taken to lack, since the guest may write at any time.
const SMALLEST_DELTA: u64 = 1 << 20;

#[derive(Default)]
pub(in crate::libvirt) struct Estimates(Mutex<BTreeMap<VmId, Estimate>>);

#[derive(Default)]
struct Estimate {
    /// When it was last due, and the hash of the definition then.
    checked: Option<(Instant, blake3::Hash)>,
    /// Each item's name and size, and whether it seems to need copying.
    items: Option<Vec<(String, u64, bool)>>,
    /// Whether some destination needs a copy, for the items that destinations have answered about.
    answers: BTreeMap<String, bool>,
    /// The items whose checksums destinations wait for.
    compared: Vec<String>,
    /// What the VM's replica lacks of each item that it has.
    pending: BTreeMap<String, u64>,
    /// Whether the destinations that answered last would not use a replica.
    lacks_replica: bool,
}

impl Estimates {
    /// Whether to measure the VM now. Says so once for each change or interval.
    pub(in crate::libvirt) fn take_due(&self, vm: VmId, definition: blake3::Hash) -> bool {
        let mut table = self.table();
        let checked = &mut table.entry(vm).or_default().checked;
        let due = checked.is_none_or(|(at, known)| known != definition || at.elapsed() > FRESH_FOR);
        if due {
            *checked = Some((Instant::now(), definition));
        }
        due
    }

    pub(in crate::libvirt) fn measure(&self, manifest: &Manifest) {
        let size = |item: &Item| {
            let local = item.local()?;
            let is_local = local.kind == Kind::File
                && !Filesystem::of(&local.resolved).is_ok_and(|fs| fs.networked);
            let travels =
                item.role == Role::SavedMemory || item.role == Role::Disk && manifest.copy_storage;
            let likely =
                travels && item.declared.map_or(is_local, |declared| declared == Declared::Copy);
            Some((item.name.clone(), local.allocated.max(1), likely))
        };
        let items = manifest.items.iter().filter_map(size).collect();
        self.table().entry(manifest.vm).or_default().items = Some(items);
    }

    pub(in crate::libvirt) fn learn(&self, vm: VmId, assessments: &[Assessment]) {
        let (mut answers, mut compared) = (BTreeMap::new(), Vec::new());
        // Placement prefers the replica's host.
        let is_preferred =
            |assessment: &Assessment| assessment.uses_replica() && assessment.passes();
        let lacks_replica = !assessments.iter().any(is_preferred);
        let likely = assessments.iter().filter(|it| lacks_replica || is_preferred(it));
        for file in likely.flat_map(|assessment| &assessment.files) {
            if file.disposition != Disposition::Blocked {
                *answers.entry(file.source.clone()).or_default() |=
                    file.disposition == Disposition::Copy;
            }
            if file.disposition == Disposition::Comparing {
                compared.push(file.source.clone());
            }
        }
        if let Some(estimate) = self.table().get_mut(&vm) {
            estimate.answers.extend(answers);
            (estimate.compared, estimate.lacks_replica) = (compared, lacks_replica);
        }
    }

    /// A round has ended, so the replica's host has all files that the VM only reads.
    pub(in crate::libvirt) fn learn_from_round(&self, vm: VmId, assessment: &Assessment) {
        let mut assessment = assessment.clone();
        for file in assessment.files.iter_mut().filter(|file| !file.writable) {
            file.disposition = Disposition::Identical;
        }
        self.learn(vm, &[assessment]);
    }

    pub(in crate::libvirt) fn set_pending(&self, vm: VmId, pending: BTreeMap<String, u64>) {
        self.table().entry(vm).or_default().pending = pending;
    }

    pub(in crate::libvirt) fn compared(&self, vm: VmId) -> Vec<String> {
        self.table().get(&vm).map(|estimate| estimate.compared.clone()).unwrap_or_default()
    }

    /// `None` until the VM has been measured.
    pub(in crate::libvirt) fn bytes(&self, vm: VmId) -> Option<u64> {
        let table = self.table();
        let Estimate { items, answers, pending, lacks_replica, .. } = table.get(&vm)?;
        let copied =
            items.as_ref()?.iter().filter(|(name, _, likely)| *answers.get(name).unwrap_or(likely));
        let lacking =
            |name| pending.get(name).filter(|_| !lacks_replica).map_or(u64::MAX, |it| *it);
        Some(
            copied
                .map(|(name, bytes, _)| lacking(name).max(SMALLEST_DELTA).min(*bytes))
                .fold(0, u64::saturating_add),
        )
    }

    pub(in crate::libvirt) fn keep(&self, present: &BTreeSet<VmId>) {
        self.table().retain(|vm, _| present.contains(vm));
    }

    fn table(&self) -> MutexGuard<'_, BTreeMap<VmId, Estimate>> {
        self.0.lock().expect("nothing panics under this lock")
    }
}
