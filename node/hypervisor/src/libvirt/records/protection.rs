//! The source's durable record of a protected VM, and when it trusts what it knows about the VM's writes.
//!
//! Each recovery point has a random *lineage* number, which both hosts store. A disk is compared in full unless the
//! replica names a lineage for which this record has a [`Mark`] that still holds.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
};

use lifeboat_replica::verification::Verification;
use serde::{Deserialize, Serialize};

use super::saved_bitmaps::Directory;
use crate::{
    VmId,
    files::{
        paths,
        signs::{Signs, boot_id},
        status::{Stamp, stamp_at},
        store::{Fault, Store},
    },
    libvirt::{
        api::names,
        disks::overlay::Overlay,
        needs::{Item, Manifest},
        support::now_ms,
    },
    replicas::{Round, Terms},
};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Protection {
    pub(crate) name: String,
    pub(crate) terms: Option<Terms>,
    pub(crate) obsolete: BTreeSet<String>,
    /// The lineages whose bitmaps may be in the VM's images. Noted before they are created.
    pub(crate) bitmaps: BTreeSet<u64>,
    /// The last recovery point that the replica confirmed, the captures that its positions name, and the last capture.
    pub(crate) baselines: Vec<Baseline>,
    /// Whether the guest's file systems may be frozen. Noted before they are.
    pub(crate) frozen: bool,
    /// The scratch files of a backup job that may be running. Noted before it starts.
    pub(crate) scratch: Vec<PathBuf>,
    pub(crate) last: Option<Round>,
    /// Set while the guest may be paused to leave an overlay, or together with its group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pause: Option<Pause>,
    /// The images that may have such bitmaps, whether or not the VM still has them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) tracked: BTreeSet<PathBuf>,
    /// Other tools' checkpoints that a migration has lost. Their bitmaps would block new ones of the same name.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) lost_checkpoints: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) shutdown: Option<Shutdown>,
    /// That of the last recovery point, which a replica on another host continues.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) sequence: Option<u64>,
    /// The QEMU process that may have [bitmaps in memory](crate::libvirt::disks::memory_bitmaps). Noted before it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) memory_bitmaps: Option<String>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(crate) verification: Verification,
    /// The time of the last [saved bitmaps](super::saved_bitmaps) that this record has taken in.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(crate) saved_at_ms: Option<u64>,
    /// The temporary overlays that its definition cannot be relied on to name. Noted before they are created.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) overlays: Vec<Overlay>,
    /// The targets of its disks that stay templates until it runs, even on a host without their clones.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) templates: BTreeSet<String>,
}

/// A QEMU process that a restart migration ends. Its bitmaps are trusted a little longer, for the last round.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Shutdown {
    pub(crate) run: String,
    /// Unix time.
    pub(crate) until_ms: u64,
}

impl lifeboat_store::Format for Protection {
    const KIND: &'static str = "protected";
    const VERSION: u32 = 1;
}

/// The VM's disks, by name, at one capture.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Baseline {
    pub(crate) lineage: u64,
    pub(crate) disks: BTreeMap<String, Mark>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Mark {
    shape: Shape,
    since: Since,
    /// The length of a qcow2 file, or the allocated part of a raw one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    data_bytes: Option<u64>,
    /// For a recovery point: an offset beyond which the disk had no data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) data_end: Option<u64>,
    /// While the image has this stamp, its changes are in a [saved bitmap](super::saved_bitmaps).
    #[serde(default, skip_serializing_if = "crate::is_default")]
    saved: Option<Stamp>,
    /// For a block device or a volume: its [`Item::rest`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rest: Option<Signs>,
    /// For a disk that no guest had open: the [`period`] of the capture.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stopped: Option<u64>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
enum Since {
    /// No guest had the file open.
    Resting(Stamp),
    /// This QEMU process had written so many bytes to this target.
    Running {
        run: String,
        target: String,
        written: u64,
        /// Whether it has a bitmap that is stored in the image.
        has_bitmap: bool,
        #[serde(default, skip_serializing_if = "crate::is_default")]
        has_memory_bitmap: bool,
    },
}

/// What a dirty bitmap does not record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Shape {
    inode: u64,
    size: u64,
    snapshots: u64,
    backing: Vec<(String, Option<Stamp>)>,
    /// Whether the capture took it for all zeros.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    is_blank: bool,
    /// Whether it is on a volume, so that no file has its name.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    is_volume: bool,
}

/// What is known to have changed on a disk since a capture.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Changes {
    None,
    /// What is set in that capture's bitmap, which the image stores.
    InBitmap,
    /// The same for a bitmap that only QEMU has.
    InMemory,
    /// The same for the saved bitmap of a shut-off VM.
    Saved,
    Unknown,
}

impl Mark {
    /// `None` if nothing would show a write to the disk.
    pub(crate) fn resting(manifest: &Manifest, item: &Item) -> Option<Self> {
        let (is_blank, rest) = (manifest.is_blank(item), manifest.trusted_rest(item).cloned());
        let mut stamp =
            item.top_stamp().filter(|_| is_blank || item.is_plain_file() || rest.is_some())?;
        if is_blank || rest.is_some() {
            // No file has this stamp, so nothing takes the replica for equal, not even an earlier release.
            stamp.size = u64::MAX;
        }
        Some(Self {
            rest,
            stopped: period(manifest),
            ..Self::new(manifest, item, Since::Resting(stamp))?
        })
    }

    fn new(manifest: &Manifest, item: &Item, since: Since) -> Option<Self> {
        let data_bytes =
            item.local().map(|it| if it.header.is_some() { it.size } else { it.allocated });
        Some(Self {
            shape: shape(manifest, item)?,
            since,
            data_bytes,
            data_end: None,
            saved: None,
            rest: None,
            stopped: None,
        })
    }

    /// Whether the disk is deleted, or it or a backing image is another file now or has lost half of its data.
    fn is_lost(&self, name: &str) -> bool {
        // Deleting a snapshot commits the top image into one below it.
        let is_written = |(name, then): &(String, Option<Stamp>)| {
            stamp_at(Path::new(name)).is_ok_and(|now| Some(now) != *then)
        };
        if !Path::new(name).exists() && !self.shape.backing.iter().any(is_written) {
            return true;
        }
        let file = |name: &str| fs::metadata(name).ok().filter(fs::Metadata::is_file);
        let mut backing =
            self.shape.backing.iter().filter_map(|(name, then)| file(name).zip(*then));
        backing.any(|(now, then)| now.ino() != then.inode || now.len() < then.size / 2)
            || file(name).is_some_and(|now| {
                let is_raw = now.len() == self.shape.size;
                let data_bytes = if is_raw { now.blocks() * 512 } else { now.len() };
                now.ino() != self.shape.inode || data_bytes < self.data_bytes.unwrap_or(0) / 2
            })
    }

    /// `tracking` says where the disk's later changes will be found.
    pub(crate) fn running(
        manifest: &Manifest,
        item: &Item,
        run: &str,
        written: u64,
        tracking: Changes,
    ) -> Option<Self> {
        let since = Since::Running {
            run: run.into(),
            target: item.target.clone()?,
            written,
            has_bitmap: tracking == Changes::InBitmap,
            has_memory_bitmap: tracking == Changes::InMemory,
        };
        Self::new(manifest, item, since)
    }

    /// The QEMU process that has had the bitmap in the image.
    pub(crate) fn bitmap_run(&self) -> Option<&str> {
        match &self.since {
            Since::Running { run, has_bitmap: true, .. } => Some(run),
            _ => None,
        }
    }

    /// Whether an image with this stamp is as it was captured. `stopped` is as in [`Manifest::stopped`].
    pub(crate) fn rests_at(&self, stamp: Stamp, stopped: Option<u64>) -> bool {
        matches!(self.since, Since::Resting(then) if then == stamp) && self.has_not_run(stopped)
    }

    fn has_not_run(&self, stopped: Option<u64>) -> bool {
        stopped.is_some() && stopped == self.stopped
    }

    pub(crate) fn is_blank(&self) -> bool {
        self.shape.is_blank
    }

    pub(crate) fn note_saved(&mut self, stamp: Stamp) {
        self.saved = Some(stamp);
    }

    /// Another QEMU process has started with a complete bitmap in the image.
    pub(crate) fn continue_in(&mut self, run: &str, target: &str) {
        let (run, target) = (run.into(), target.into());
        self.since =
            Since::Running { run, target, written: 0, has_bitmap: true, has_memory_bitmap: false };
        self.saved = None;
    }

    /// A bitmap is trusted only within the QEMU process that the mark names. Whatever else can change an image
    /// unrecorded, such as an offline edit, a restored file or a reverted snapshot, ends that process.
    pub(crate) fn changes(&self, manifest: &Manifest, item: &Item, run: Option<&str>) -> Changes {
        match &self.since {
            _ if shape(manifest, item).as_ref() != Some(&self.shape) => Changes::Unknown,
            _ if self.is_blank() => Changes::None,
            _ if self.has_not_run(period(manifest))
                && self.rest.is_some()
                && self.rest.as_ref() == manifest.trusted_rest(item) =>
            {
                Changes::None
            }
            _ if !item.changing && item.top_stamp() == self.saved => Changes::Saved,
            _ if !item.changing
                && item.top_stamp().is_some_and(|it| self.rests_at(it, period(manifest))) =>
            {
                Changes::None
            }
            // The image's own bitmap lacks what is in the overlay, which only QEMU can tell.
            Since::Running { run: then, has_bitmap: true, .. } if item.overlay.is_some() => {
                if item.changing && run == Some(then) {
                    Changes::InMemory
                } else {
                    Changes::Unknown
                }
            }
            Since::Running { run: then, has_bitmap: true, .. }
                if (item.changing || manifest.run.is_none()) && run == Some(then) =>
            {
                Changes::InBitmap
            }
            Since::Running { run: then, has_memory_bitmap: true, .. }
                if item.changing && run == Some(then) =>
            {
                Changes::InMemory
            }
            _ => Changes::Unknown,
        }
    }

    /// An upper bound of what the running guest has changed since. `written` gives a target's counter.
    pub(crate) fn written_since(&self, run: Option<&str>, written: impl Fn(&str) -> u64) -> u64 {
        match &self.since {
            Since::Running { run: then, target, written: before, .. } => {
                written(target).saturating_sub(if run == Some(then) { *before } else { 0 })
            }
            Since::Resting(_) => 0,
        }
    }
}

/// Stays the same only while no write to a closed file can go without a new stamp. For a running VM, that is one boot.
fn period(manifest: &Manifest) -> Option<u64> {
    let Some(_) = manifest.run else { return manifest.stopped };
    let boot = blake3::hash(boot_id().ok()?.as_bytes());
    boot.as_bytes().first_chunk().copied().map(u64::from_le_bytes)
}

fn shape(manifest: &Manifest, item: &Item) -> Option<Shape> {
    let stamp = |one: &Item| (one.name.clone(), one.local().map(|local| local.stamp));
    Some(Shape {
        inode: item.local()?.stamp.inode,
        size: item.virtual_size()?,
        snapshots: item.header().map_or(0, |header| header.snapshots),
        backing: manifest.backing_chain(item).map(stamp).collect(),
        is_blank: manifest.is_blank(item),
        is_volume: item.volume.is_some(),
    })
}

/// Identifies a domain's QEMU process among all that ever ran on this host. It begins with the [`boot_id`].
pub(crate) fn run_of(run_directory: &Path, name: &str) -> Option<String> {
    let pid = fs::read_to_string(names::pid_file(run_directory, name)).ok()?;
    let stat = fs::read_to_string(format!("/proc/{}/stat", pid.trim())).ok()?;
    // The 22nd field; the second is a name in parentheses.
    let started = stat.rsplit_once(')')?.1.split_whitespace().nth(19)?;
    Some(format!("{} {} {started}", boot_id().ok()?, pid.trim()))
}

/// The records of this host's VMs.
pub(crate) struct Protections {
    records: Store<Protection>,
    writing: Mutex<()>,
    state_dir: PathBuf,
}

impl Protections {
    pub(crate) fn open(directory: PathBuf) -> Self {
        let state_dir = paths::directory(&directory).to_owned();
        Self { records: Store::open(directory), writing: Mutex::default(), state_dir }
    }

    pub(crate) fn saved_bitmaps(&self, vm: VmId) -> Directory {
        Directory::of(&self.state_dir, vm)
    }

    pub(crate) fn get(&self, vm: VmId) -> Option<Protection> {
        self.records.get(vm)
    }

    pub(crate) fn vms(&self) -> Vec<VmId> {
        self.records.vms()
    }

    pub(crate) fn check(&self, vm: VmId) -> Result<(), lifeboat_store::Error> {
        self.records.check(vm)
    }

    pub(crate) fn refresh(&self) -> Vec<Fault> {
        self.records.refresh()
    }

    /// Changes a record durably. One that has nothing left to say is removed.
    pub(crate) fn change(&self, vm: VmId, change: impl FnOnce(&mut Protection)) -> io::Result<()> {
        let _alone = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        self.check(vm)?;
        let mut record = self.records.get(vm).unwrap_or_default();
        change(&mut record);
        let is_spent = record.terms.is_none()
            && record.obsolete.is_empty()
            && record.bitmaps.is_empty()
            && record.tracked.is_empty()
            && record.lost_checkpoints.is_empty()
            && record.scratch.is_empty()
            && record.overlays.is_empty()
            && record.memory_bitmaps.is_none()
            && record.pause.is_none()
            && !record.frozen;
        if is_spent {
            // They only take a little space.
            let _ = self.saved_bitmaps(vm).remove();
        }
        if is_spent { self.records.remove(vm) } else { self.records.put(vm, &record) }
    }
}

impl Protection {
    /// The QEMU process of a current [`Shutdown`].
    pub(crate) fn stopped_run(&self) -> Option<&str> {
        self.shutdown.as_ref().filter(|it| now_ms() < it.until_ms).map(|it| &*it.run)
    }

    /// A replica on another host than the new terms name becomes obsolete.
    pub(crate) fn set_terms(&mut self, terms: Option<Terms>) {
        let host = |terms: &Option<Terms>| terms.as_ref().map(|terms| terms.host.clone());
        if host(&self.terms) != host(&terms) {
            self.obsolete.extend(host(&self.terms));
            self.obsolete.retain(|other| Some(other) != host(&terms).as_ref());
            (self.baselines, self.last) = (Vec::new(), None);
            self.verification = Verification::default();
        }
        self.terms = terms;
    }

    /// The bitmaps that no baseline needs while this QEMU process runs.
    pub(crate) fn spare_bitmaps(&self, run: Option<&str>) -> Vec<u64> {
        let tracks = |mark: &Mark| matches!(&mark.since, Since::Running { run: then, has_bitmap: true, .. } if run == Some(then));
        let is_needed = |lineage: &u64| {
            self.baselines
                .iter()
                .any(|one| one.lineage == *lineage && one.disks.values().any(tracks))
        };
        self.bitmaps.iter().copied().filter(|lineage| !is_needed(lineage)).collect()
    }

    /// Whether some QEMU process may have bitmaps in memory, of which none is needed while this one runs.
    pub(crate) fn has_spare_memory_bitmaps(&self, run: Option<&str>) -> bool {
        let tracks = |mark: &Mark| matches!(&mark.since, Since::Running { run: then, has_memory_bitmap: true, .. } if run == Some(then));
        self.memory_bitmaps.is_some()
            && !self.baselines.iter().any(|one| one.disks.values().any(tracks))
    }

    /// The lineages of the chosen marks of one disk.
    pub(crate) fn lineages(
        &self,
        name: &str,
        is_chosen: impl Fn(u64, &Mark) -> bool,
    ) -> BTreeSet<u64> {
        let marks = self.baselines.iter().filter_map(|it| Some((it.lineage, it.disks.get(name)?)));
        marks.filter(|(lineage, mark)| is_chosen(*lineage, mark)).map(|it| it.0).collect()
    }

    /// The images of its baselines.
    pub(crate) fn images(&self, only_tracked: bool) -> impl Iterator<Item = &Path> {
        let marks = self.baselines.iter().flat_map(|baseline| &baseline.disks);
        let is_tracked =
            |mark: &Mark| matches!(mark.since, Since::Running { has_bitmap: true, .. });
        marks
            .filter(move |(_, mark)| !mark.shape.is_volume && (!only_tracked || is_tracked(mark)))
            .map(|(name, _)| Path::new(name))
    }

    /// Whether its replica may be the last copy of a disk.
    pub(crate) fn has_lost_disk(&self) -> bool {
        let mut marks = self.baselines.iter().take(1).flat_map(|baseline| &baseline.disks);
        marks.any(|(name, mark)| !mark.is_blank() && !mark.shape.is_volume && mark.is_lost(name))
    }

    /// Whether the last capture took a disk for all zeros.
    pub(crate) fn is_blank(&self, name: &str) -> bool {
        self.baselines.last().and_then(|it| it.disks.get(name)).is_some_and(Mark::is_blank)
    }

    /// The disks of its baselines whose files are gone.
    pub(crate) fn deleted_disks(&self) -> BTreeSet<String> {
        self.images(false).filter(|it| !it.exists()).map(|it| it.to_string_lossy().into()).collect()
    }

    /// Whether another QEMU process made a lineage's bitmaps, so that only the images can still have them.
    pub(crate) fn is_of_earlier_run(&self, lineage: u64, run: Option<&str>) -> bool {
        let mut marks = self
            .baselines
            .iter()
            .filter(|it| it.lineage == lineage)
            .flat_map(|it| it.disks.values());
        marks.any(
            |mark| matches!(&mark.since, Since::Running { run: then, .. } if run != Some(then)),
        )
    }

    /// The data of each disk that a migration may have to read. A bitmap in memory does not outlast a restart.
    pub(crate) fn untracked_bytes(
        &self,
        manifest: &Manifest,
        run: Option<&str>,
    ) -> BTreeMap<String, u64> {
        let is_untracked = |item: &&Item| {
            let mark = self.baselines.first().and_then(|it| it.disks.get(&item.name));
            let changes = mark.map(|it| it.changes(manifest, item, run.or(self.stopped_run())));
            item.writable
                && !matches!(changes, Some(Changes::None | Changes::InBitmap | Changes::Saved))
        };
        let untracked = manifest.items.iter().filter(is_untracked);
        untracked.map(|item| (item.name.clone(), manifest.data_bytes(item))).collect()
    }

    /// The next round compares the volumes and block devices of a shut-off VM in full.
    pub(crate) fn doubt_rest(&mut self) {
        for mark in self.baselines.iter_mut().flat_map(|baseline| baseline.disks.values_mut()) {
            mark.rest = None;
        }
    }

    /// No bitmap is trusted from now on.
    pub(crate) fn stop_tracking(&mut self) {
        for mark in self.baselines.iter_mut().flat_map(|baseline| baseline.disks.values_mut()) {
            if let Since::Running { has_bitmap, has_memory_bitmap, .. } = &mut mark.since {
                (*has_bitmap, *has_memory_bitmap) = (false, false);
            }
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Pause {
    pub(crate) overlay: Option<Overlay>,
    /// The QEMU process.
    pub(crate) run: Option<String>,
    /// False if the guest was paused already, and stays so.
    pub(crate) was_running: bool,
}

#[cfg(test)]
mod tests {
    #[test]
    fn stored_records_open_whole_and_unreadable_ones_fail_closed() {
        crate::files::store::tests::check::<super::Protection>("a1/protected");
        lifeboat_store::testing::check_optional::<super::Protection>();
    }
}
