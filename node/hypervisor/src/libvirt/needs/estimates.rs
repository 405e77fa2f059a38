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
pub(crate) struct Estimates(Mutex<BTreeMap<VmId, Estimate>>);

#[derive(Default)]
struct Estimate {
    /// When it was last due, and the hash of the definition then.
    checked: Option<(Instant, blake3::Hash)>,
    /// Each item's name and size, and whether it seems to need copying.
    items: Option<Vec<(String, u64, bool)>>,
    /// Whether some destination needs a copy, for the items that destinations have answered about.
    answers: BTreeMap<String, bool>,
    /// The name of each volume's stand-in, by the volume's own.
    stand_ins: BTreeMap<String, String>,
    /// The items whose checksums destinations wait for.
    compared: Vec<String>,
    /// What the VM's replica lacks of each item that it has.
    pending: BTreeMap<String, u64>,
    /// Whether the destinations that answered last would not use a replica.
    lacks_replica: bool,
    /// What the present round has gone through.
    done: u64,
    /// What is left of a pass that may take several rounds.
    left: Option<u64>,
}

impl Estimates {
    /// Whether to measure the VM now. Says so once for each change or interval.
    pub(crate) fn take_due(&self, vm: VmId, definition: blake3::Hash) -> bool {
        let mut table = self.table();
        let checked = &mut table.entry(vm).or_default().checked;
        let due = checked.is_none_or(|(at, known)| known != definition || at.elapsed() > FRESH_FOR);
        if due {
            *checked = Some((Instant::now(), definition));
        }
        due
    }

    /// Has [`Self::take_due`] say yes.
    pub(crate) fn outdate(&self, vm: VmId) {
        self.table().entry(vm).and_modify(|it| it.checked = None);
    }

    pub(crate) fn measure(&self, manifest: &Manifest) {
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
        let volumes = manifest.volumes().iter();
        let stand_ins =
            volumes.map(|it| (it.name.clone(), it.stand_in.to_string_lossy().into())).collect();
        let mut table = self.table();
        let estimate = table.entry(manifest.vm).or_default();
        (estimate.items, estimate.stand_ins) = (Some(items), stand_ins);
    }

    pub(crate) fn learn(&self, vm: VmId, assessments: &[Assessment]) {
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
            for (volume, stand_in) in &estimate.stand_ins {
                if let Some(is_copied) = answers.get(volume).copied() {
                    *answers.entry(stand_in.clone()).or_default() |= is_copied;
                }
            }
            estimate.answers.extend(answers);
            (estimate.compared, estimate.lacks_replica) = (compared, lacks_replica);
        }
    }

    /// A round has ended, so the replica's host has all files that the VM only reads.
    pub(crate) fn learn_from_round(&self, vm: VmId, assessment: &Assessment) {
        let mut assessment = assessment.clone();
        for file in assessment.files.iter_mut().filter(|file| !file.writable) {
            file.disposition = Disposition::Identical;
        }
        self.learn(vm, &[assessment]);
    }

    pub(crate) fn set_pending(&self, vm: VmId, pending: Option<BTreeMap<String, u64>>) {
        let mut table = self.table();
        let estimate = table.entry(vm).or_default();
        (estimate.pending, estimate.done) = (pending.unwrap_or_default(), 0);
    }

    pub(crate) fn pending(&self, vm: VmId) -> BTreeMap<String, u64> {
        self.table().get(&vm).map(|estimate| estimate.pending.clone()).unwrap_or_default()
    }

    /// A round has gone through so many more bytes.
    pub(crate) fn count_down(&self, vm: VmId, bytes: u64) {
        let mut table = self.table();
        let Estimate { done, left, .. } = table.entry(vm).or_default();
        (*done, *left) = (*done + bytes, left.map(|it| it.saturating_sub(bytes)));
    }

    pub(crate) fn set_left(&self, vm: VmId, bytes: Option<u64>) {
        self.table().entry(vm).or_default().left = bytes;
    }

    /// What the present or next round has left to do. `is_blank` tells the disks that it leaves out.
    pub(crate) fn left_in_round(&self, vm: VmId, is_blank: impl Fn(&str) -> bool) -> Option<u64> {
        let (done, left) = self.table().get(&vm).map(|it| (it.done, it.left))?;
        left.or_else(|| Some(self.bytes_without(vm, is_blank)?.saturating_sub(done)))
    }

    pub(crate) fn compared(&self, vm: VmId) -> Vec<String> {
        self.table().get(&vm).map(|estimate| estimate.compared.clone()).unwrap_or_default()
    }

    /// `None` until the VM has been measured.
    pub(crate) fn bytes(&self, vm: VmId) -> Option<u64> {
        self.bytes_without(vm, |_| false)
    }

    fn bytes_without(&self, vm: VmId, is_left_out: impl Fn(&str) -> bool) -> Option<u64> {
        let table = self.table();
        let Estimate { items, answers, pending, lacks_replica, .. } = table.get(&vm)?;
        let copied =
            items.as_ref()?.iter().filter(|(name, _, likely)| *answers.get(name).unwrap_or(likely));
        let lacking =
            |name| pending.get(name).filter(|_| !lacks_replica).map_or(u64::MAX, |it| *it);
        Some(
            copied
                .filter(|(name, _, _)| !is_left_out(name))
                .map(|(name, bytes, _)| lacking(name).max(SMALLEST_DELTA).min(*bytes))
                .fold(0, u64::saturating_add),
        )
    }

    pub(crate) fn keep(&self, present: &BTreeSet<VmId>) {
        self.table().retain(|vm, _| present.contains(vm));
    }

    fn table(&self) -> MutexGuard<'_, BTreeMap<VmId, Estimate>> {
        self.0.lock().expect("nothing panics under this lock")
    }
}
