//! The durable record of a replica and its recovery point.
//!
//! A disk's replica lies beside the path that the disk will have, under a hidden name. A round writes to a qcow2
//! *delta* on top of it.
//!
//! Invariants:
//! - a file is recorded before it is created, so that it can be deleted;
//! - while `merging` is set, the recovery point is the replicas with their deltas, and merging can be repeated.
//!   Otherwise it is the replicas alone, and a delta is only what the rounds since have sent;
//! - a replica that something reads, such as a test copy, does not change. Rounds then merge into its *backlog*, which
//!   lies between it and the delta, and is part of the recovery point.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use super::{Description, Item, Schema, presence::Directory, reception::Cursor};
use crate::{
    names::{self, backlog_of},
    position::Lineage,
    storage::{Files, Layer, Stamp},
};

/// What a host has of one VM's latest recovery point.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(bound = "")]
#[non_exhaustive]
pub struct Replica<S: Schema> {
    /// The VM's name.
    pub name: String,
    /// Its memory.
    pub memory_bytes: u64,
    /// The terms that lead back to the source.
    pub source: Option<<S as Schema>::Terms>,
    /// `None` until the first copy is complete.
    pub point: Option<Point<S>>,
    /// Every replica and state file that may exist.
    pub owned: BTreeSet<PathBuf>,
    /// The read-only files that it needs, at their final paths.
    pub needs: BTreeSet<PathBuf>,
    /// Those that it needed earlier, and that are still there.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub needed: BTreeSet<PathBuf>,
    /// The read-only files that its rounds have copied.
    pub brought: BTreeSet<PathBuf>,
    /// Replicas that only a full comparison can bring up to date.
    pub doubted: BTreeSet<PathBuf>,
    /// Set while a recovery gives its files to the VM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promotion: Option<Promotion<S>>,
    /// The read-only files that the present round replaces, by their paths.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub replaced: BTreeMap<PathBuf, Replacement<S>>,
    /// The directories that its files were written to.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) directories: BTreeMap<PathBuf, Directory>,
    /// It is to be deleted once its files can be read again.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub is_discarded: bool,
    /// How far the rounds since its recovery point have got, by replica file.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) cursors: BTreeMap<PathBuf, Cursor>,
    /// The files of [`names::EARLIER_BLOCKS`] that may exist. They count towards its quota, and only an operator deletes
    /// them.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub earlier_blocks: BTreeSet<PathBuf>,
    /// The disks that the VM left here and that have not been compared in full since, each with the path that it had.
    /// After a migration, the VM runs on its former replica. If a block of that was damaged, only these have it right.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub originals: BTreeMap<PathBuf, PathBuf>,
    /// The copies of each disk from before a round replaced most of it, the oldest first. They outlast the replica.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(super) kept: BTreeMap<PathBuf, Vec<PathBuf>>,
}

/// A read-only file that a round has set aside for a newer one.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(bound = "")]
#[non_exhaustive]
pub struct Replacement<S: Schema> {
    /// Where the earlier file is meanwhile.
    pub aside: PathBuf,
    /// Whether that file may be deleted.
    pub is_own: bool,
    /// That of the earlier file.
    pub old_origin: Option<<S as Schema>::Origin>,
    /// That of the new one.
    pub new_origin: Option<<S as Schema>::Origin>,
}

/// A VM at one instant.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(bound = "")]
#[non_exhaustive]
pub struct Point<S: Schema> {
    /// Random, and new for each recovery point, so a missed round shows as well as a foreign replica.
    pub lineage: Lineage,
    /// Unix time on this host.
    pub captured_at_ms: u64,
    /// Whether a guest agent had frozen the file systems.
    pub quiesced: bool,
    /// The VM as it would boot.
    pub described: S::Description,
    /// Its writable disks.
    pub disks: Vec<Held>,
    /// Its firmware variables and TPM state.
    pub state: Vec<Held>,
    /// The images that the disks are backed by.
    pub backings: Vec<(PathBuf, Stamp)>,
    /// The items that were proven to be on storage that this host shares.
    pub shared: BTreeSet<String>,
    /// Whether its deltas are still part of it.
    pub merging: bool,
    /// When its whole group was paused, by the clock of one of their hosts.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub instant_ms: Option<u64>,
    /// Higher for each later point of the VM, on any host.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub sequence: Option<u64>,
    /// This host's [running time](super::ReplicaHost::running_ms) at its capture.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub running_ms: Option<u64>,
    /// Where this host has the read-only items, by their names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub loaded: BTreeMap<String, PathBuf>,
    /// Unix time on this host at which the source last found the VM unchanged since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confirmed_at_ms: Option<u64>,
    /// One of its images that has turned out to be corrupt, although its stamp is the same.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub corrupt: Option<PathBuf>,
    /// Why this host would have refused the definition that the VM had then. Those that block concern the earlier
    /// definition that stands in for it.
    #[serde(default = "Vec::new", skip_serializing_if = "Vec::is_empty")]
    pub unbootable: Vec<S::Finding>,
}

/// One item of a recovery point.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Held {
    /// Its name in the point's description.
    pub name: String,
    /// Where the VM will have it, with all links followed.
    pub path: PathBuf,
    /// Where it is until then.
    pub file: PathBuf,
    /// `None` while it is being merged.
    pub stamp: Option<Stamp>,
}

/// How a recovery gives a replica's files to the VM.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(bound = "")]
#[non_exhaustive]
pub struct Promotion<S: Schema> {
    /// The new name of each file that is in the way, by its path.
    pub asides: BTreeMap<PathBuf, PathBuf>,
    /// What the VM gets instead of the replica's own point.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub layered: Option<Box<Layered<S>>>,
}

/// An earlier point whose disks are images of a later one, with overlays.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(bound = "")]
#[non_exhaustive]
pub struct Layered<S: Schema> {
    /// Its disks are the images below the overlays.
    pub point: Point<S>,
    /// One for each of its disks.
    pub overlays: Vec<Held>,
    /// The disks that the VM does not boot with. Their overlays have the names of deltas.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unattached: Vec<Held>,
}

impl<S: Schema> lifeboat_store::Format for Replica<S> {
    const KIND: &'static str = "replica";
    const VERSION: u32 = 1;
}

impl<S: Schema> lifeboat_store::Format for Point<S> {
    const KIND: &'static str = "point";
    const VERSION: u32 = 1;
}

/// The image that reads as a replica's recovery point.
pub(super) fn top_of(files: &impl Files, replica: &Layer) -> Layer {
    let backlog = backlog_of(&replica.file);
    if files.exists(&backlog) { Layer::qcow2(&backlog) } else { replica.clone() }
}

impl Held {
    /// Without a stamp.
    pub fn new(name: &str, path: &Path, file: &Path) -> Self {
        Self { name: name.into(), path: path.into(), file: file.into(), stamp: None }
    }

    /// Whether its file has the VM's path too.
    pub fn is_in_place(&self, files: &impl Files) -> bool {
        let id = |path: &Path| {
            let status = files.status(path).ok()?.filter(|it| !it.is_link)?;
            Some((status.filesystem, status.inode))
        };
        id(&self.path).is_some_and(|named| Some(named) == id(&self.file))
    }
}

impl<S: Schema> Point<S> {
    /// Without any files.
    pub fn new(lineage: Lineage, captured_at_ms: u64, described: S::Description) -> Self {
        Self {
            lineage,
            captured_at_ms,
            quiesced: false,
            described,
            disks: Vec::new(),
            state: Vec::new(),
            backings: Vec::new(),
            shared: BTreeSet::new(),
            merging: false,
            instant_ms: None,
            sequence: None,
            running_ms: None,
            loaded: BTreeMap::new(),
            confirmed_at_ms: None,
            corrupt: None,
            unbootable: Vec::new(),
        }
    }

    /// What has happened to its files, if anything.
    pub fn damage(&self, files: &impl Files, set_aside: &[Stamp]) -> Option<String> {
        if let Some(file) = &self.corrupt {
            return Some(format!("{} is corrupt", file.display()));
        }
        let own = self.disks.iter().chain(&self.state).filter_map(|it| Some((&it.file, it.stamp?)));
        let moved = self.moved_backings(files);
        let backings = self.backings.iter().filter(|(path, _)| !moved.contains_key(path));
        let mut all = own.chain(backings.map(|(path, stamp)| (path, *stamp)));
        all.find_map(|(path, stamp)| match files.stamp(path) {
            _ if set_aside.contains(&stamp) => None,
            Ok(now) if now == stamp => None,
            Ok(_) => Some(format!("{} was changed", path.display())),
            Err(error) => Some(format!("{} cannot be read: {error}", path.display())),
        })
    }

    /// The present names of the backing images that have made way for newer ones, by their paths.
    pub fn moved_backings(&self, files: &impl Files) -> BTreeMap<PathBuf, PathBuf> {
        let moved = |(path, stamp): &(PathBuf, Stamp)| {
            files.stamp(path).ok().filter(|now| now != stamp)?;
            let beside = files.list(names::directory(&files.resolve(path).ok()?)).ok()?;
            let earlier = beside.into_iter().find(|it| files.stamp(it).ok() == Some(*stamp))?;
            Some((path.clone(), earlier))
        };
        self.backings.iter().filter_map(moved).collect()
    }

    /// Fails if its description does not fit it.
    pub fn item(&self, held: &Held) -> io::Result<&<S::Description as Description>::Item> {
        let missing = || io::Error::other(format!("the definition does not have {}", held.name));
        self.described.item(&held.name).ok_or_else(missing)
    }

    /// The replica file of one of its disks.
    pub(super) fn layer(&self, held: &Held) -> io::Result<Layer> {
        Ok(Layer::new(&held.file, self.item(held)?.format()))
    }

    pub(super) fn layers(&self) -> io::Result<Vec<Layer>> {
        self.disks.iter().map(|held| self.layer(held)).collect()
    }

    /// What identifies it.
    pub fn time_ms(&self) -> u64 {
        self.instant_ms.unwrap_or(self.captured_at_ms)
    }

    /// The age of its data at a Unix time.
    pub fn age_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.confirmed_at_ms.unwrap_or(self.captured_at_ms))
    }
}

impl<S: Schema> Replica<S> {
    /// What has happened to its recovery point. A file that a round has set aside can be put back, and so can the others
    /// that are `set_aside`.
    pub fn damage(&self, files: &impl Files, set_aside: &[&PathBuf]) -> Option<String> {
        let asides = self.replaced.values().map(|it| &it.aside).chain(set_aside.iter().copied());
        let stamps = Vec::from_iter(asides.filter_map(|it| files.stamp(it).ok()));
        self.point.as_ref()?.damage(files, &stamps)
    }

    /// Its recovery point, unless that is damaged.
    pub fn sound_point(&self, files: &impl Files) -> Option<&Point<S>> {
        self.point.as_ref().filter(|_| self.damage(files, &[]).is_none())
    }

    /// Whether its files are the VM's own, if the VM is defined here.
    pub fn is_promoted(&self, files: &impl Files) -> bool {
        self.promotion.is_some()
            || self.point.iter().flat_map(|point| &point.disks).any(|it| it.is_in_place(files))
    }

    /// The replicas of its disks that may exist.
    pub fn disk_files(&self) -> impl Iterator<Item = &PathBuf> {
        self.owned.iter().filter(|file| names::is_marked(file))
    }
}
