//! The replicas on this host: their files, and a durable record of each one's recovery point.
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
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use lifeboat_replica::position::Position;
use serde::{Deserialize, Serialize};

use super::arrival::Arrival;
use crate::{
    VmId,
    files::{chain::Layer, paths, provenance::Origin, status::Stamp},
    guests::Address,
    libvirt::{
        api::failure::Failure,
        needs::{Item, Manifest},
        support::now_ms,
    },
    preflight::Finding,
    replicas::{self, Definition, Summary},
};

/// Part of the name of every replica and delta.
pub(crate) const MARK: &str = ".lifeboat-replica-";
/// Ends the name of the file with the blocks that verifications have overwritten.
pub(crate) const KEPT_BLOCKS: &str = ".lifeboat-kept-blocks";
/// The same, with a time, for a full comparison with a disk that has not been verified since a migration.
pub(crate) const EARLIER_BLOCKS: &str = ".lifeboat-earlier-blocks-";

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Replica {
    pub(crate) name: String,
    pub(crate) memory_bytes: u64,
    /// The terms that lead back to the source.
    pub(crate) source: Option<replicas::Terms>,
    pub(crate) point: Option<Point>,
    /// Every replica and state file that may exist.
    pub(crate) owned: BTreeSet<PathBuf>,
    /// The read-only files that it needs, at their final paths.
    pub(crate) needs: BTreeSet<PathBuf>,
    /// Those that it needed earlier, and that are still there.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) needed: BTreeSet<PathBuf>,
    /// The read-only files that its rounds have copied.
    pub(crate) brought: BTreeSet<PathBuf>,
    /// Replicas that only a full comparison can bring up to date.
    pub(crate) doubted: BTreeSet<PathBuf>,
    /// Set while a recovery gives its files to the VM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) promotion: Option<Promotion>,
    /// The read-only files that the present round replaces, by their paths.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) replaced: BTreeMap<PathBuf, Replacement>,
    /// The directories that its files were written to.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) directories: BTreeMap<PathBuf, Directory>,
    /// It is to be deleted once its files can be read again.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(crate) is_discarded: bool,
    /// How far the rounds since its recovery point have got, by replica file.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) cursors: BTreeMap<PathBuf, Cursor>,
    /// The files of [`EARLIER_BLOCKS`] that may exist. They count towards its quota, and only an operator deletes them.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(crate) earlier_blocks: BTreeSet<PathBuf>,
    /// The disks that the VM left here and that have not been compared in full since, each with the path that it had.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(crate) originals: BTreeMap<PathBuf, PathBuf>,
}

/// The position of one disk's copy, and what must be unchanged for it to hold.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cursor {
    pub(crate) position: Position,
    pub(crate) basis: Basis,
    /// That of the file that rounds write to.
    pub(crate) inode: u64,
    /// Its stamp, unless a round may have written to it since.
    pub(crate) closed: Option<Stamp>,
}

/// What a disk's copy is built on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Basis {
    /// That of the replica's recovery point.
    pub(crate) lineage: Option<u64>,
    pub(crate) size: u64,
    /// Whether rounds write to the delta, and not to the replica itself.
    pub(crate) is_delta: bool,
    /// The images below the one that they write to.
    pub(crate) below: Vec<Stamp>,
}

/// Tells a directory from the mount point below it. Device numbers may change with each boot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Directory {
    inode: u64,
    /// Unix time, if the file system has it.
    created_s: Option<u64>,
}

impl Directory {
    pub(crate) fn at(path: &Path) -> Option<Self> {
        let metadata = path.metadata().ok()?;
        let created = metadata.created().ok().and_then(|it| it.duration_since(UNIX_EPOCH).ok());
        Some(Self { inode: metadata.ino(), created_s: created.map(|it| it.as_secs()) })
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Replacement {
    /// Where the earlier file is meanwhile.
    pub(crate) aside: PathBuf,
    /// Whether that file may be deleted.
    pub(crate) is_own: bool,
    pub(crate) old_origin: Option<Origin>,
    pub(crate) new_origin: Option<Origin>,
}

impl lifeboat_store::Format for Replica {
    const KIND: &'static str = "replica";
    const VERSION: u32 = 1;
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Point {
    /// Random, and new for each recovery point, so a missed round shows as well as a foreign replica.
    pub(crate) lineage: u64,
    /// Unix time on this host.
    pub(crate) captured_at_ms: u64,
    pub(crate) quiesced: bool,
    pub(crate) described: Described,
    pub(crate) disks: Vec<Held>,
    pub(crate) state: Vec<Held>,
    /// The images that the disks are backed by.
    pub(crate) backings: Vec<(PathBuf, Stamp)>,
    /// The items that were proven to be on storage that this host shares.
    pub(crate) shared: BTreeSet<String>,
    pub(crate) merging: bool,
    /// When its whole group was paused, by the clock of one of their hosts.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(crate) instant_ms: Option<u64>,
    /// Higher for each later point of the VM, on any host.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(crate) sequence: Option<u64>,
    /// This host's [running time](super::running_time) at its capture.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(crate) running_ms: Option<u64>,
    /// Where this host has the read-only items, by their names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) loaded: BTreeMap<String, PathBuf>,
    /// Unix time on this host at which the source last found the VM unchanged since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) confirmed_at_ms: Option<u64>,
    /// One of its images that has turned out to be corrupt, although its stamp is the same.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) corrupt: Option<PathBuf>,
    /// Why this host would have refused the definition that the VM had then. Those that block concern the earlier
    /// definition that stands in for it.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(crate) unbootable: Vec<Finding>,
}

/// One item of a recovery point.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Held {
    /// Its name in the point's manifest.
    pub(crate) name: String,
    /// Where the VM will have it, with all links followed.
    pub(crate) path: PathBuf,
    /// Where it is until then.
    pub(crate) file: PathBuf,
    /// `None` while it is being merged.
    pub(crate) stamp: Option<Stamp>,
}

/// The replica of a disk that will be at `path`. A disk of another VM, format or backing image has another, so that
/// a round never has to replace the file of a recovery point.
pub(crate) fn file_of(vm: VmId, path: &Path, item: &Item, backing: Option<&Path>) -> PathBuf {
    let backing = backing.map(|path| paths::resolve(path).unwrap_or_else(|_| path.to_owned()));
    let backing = backing.unwrap_or_default();
    let key = blake3::hash(format!("{vm} {} {}", item.format, backing.display()).as_bytes());
    paths::sibling(path, ".", &format!("{MARK}{}", &key.to_hex()[..12]))
}

pub(crate) fn delta_of(file: &Path) -> PathBuf {
    paths::sibling(file, "", ".delta")
}

pub(crate) fn backlog_of(file: &Path) -> PathBuf {
    paths::sibling(file, "", ".backlog")
}

/// `path` is where the VM will have the disk.
pub(crate) fn kept_blocks_of(path: &Path) -> PathBuf {
    paths::sibling(path, "", KEPT_BLOCKS)
}

/// The image that reads as a replica's recovery point.
pub(crate) fn top_of(file: &Path, format: &str) -> Layer {
    let backlog = backlog_of(file);
    if backlog.exists() {
        Layer::qcow2(&backlog)
    } else {
        Layer { file: file.into(), format: format.into() }
    }
}

impl Held {
    pub(crate) fn top(&self, format: &str) -> Layer {
        top_of(&self.file, format)
    }

    /// Whether its file has the VM's path too.
    pub(crate) fn is_in_place(&self) -> bool {
        let id = |path: &Path| path.symlink_metadata().ok().map(|it| (it.dev(), it.ino()));
        id(&self.path).is_some_and(|named| Some(named) == id(&self.file))
    }
}

impl Point {
    /// What has happened to its files, if anything.
    pub(crate) fn damage(&self, set_aside: &[Stamp]) -> Option<String> {
        if let Some(file) = &self.corrupt {
            return Some(format!("{} is corrupt", file.display()));
        }
        let own = self.disks.iter().chain(&self.state).filter_map(|it| Some((&it.file, it.stamp?)));
        let moved = self.moved_backings();
        let mut files = own.chain(
            self.backings
                .iter()
                .filter(|(path, _)| !moved.contains_key(path))
                .map(|(path, stamp)| (path, *stamp)),
        );
        files.find_map(|(path, stamp)| match Stamp::read(path) {
            _ if set_aside.contains(&stamp) => None,
            Ok(now) if now == stamp => None,
            Ok(_) => Some(format!("{} was changed", path.display())),
            Err(error) => Some(format!("{} cannot be read: {error}", path.display())),
        })
    }

    /// The present names of the backing images that have made way for newer ones, by their paths.
    pub(crate) fn moved_backings(&self) -> BTreeMap<PathBuf, PathBuf> {
        let moved = |(path, stamp): &(PathBuf, Stamp)| {
            Stamp::read(path).ok().filter(|now| now != stamp)?;
            let beside = paths::directory(&path.canonicalize().ok()?).read_dir().ok()?;
            let mut beside = beside.flatten().map(|entry| entry.path());
            Some((path.clone(), beside.find(|it| Stamp::read(it).ok() == Some(*stamp))?))
        };
        self.backings.iter().filter_map(moved).collect()
    }

    pub(crate) fn item(&self, held: &Held) -> io::Result<&Item> {
        let item = self.described.manifest.items.iter().find(|item| item.name == held.name);
        item.ok_or_else(|| io::Error::other(format!("the definition does not have {}", held.name)))
    }

    /// Whether this host had accepted its definition, as far as is known.
    pub(crate) fn can_boot(&self) -> bool {
        self.unbootable.is_empty()
            || self.described.is_outdated && self.unbootable.iter().all(|it| !it.blocks)
    }

    /// What would keep a recovery from it from working, or be different afterwards.
    fn findings(&self) -> Vec<Finding> {
        let refusals = self.unbootable.iter().cloned();
        let refusals = refusals.map(|it| Finding { blocks: !self.can_boot(), ..it });
        refusals.chain(self.described.warnings()).collect()
    }

    /// What identifies it.
    pub(crate) fn time_ms(&self) -> u64 {
        self.instant_ms.unwrap_or(self.captured_at_ms)
    }

    /// The age of its data.
    pub(crate) fn age_ms(&self) -> u64 {
        now_ms().saturating_sub(self.confirmed_at_ms.unwrap_or(self.captured_at_ms))
    }
}

impl Replica {
    /// What has happened to its recovery point. A file that a round or an `arrival` has set aside can be put back.
    pub(crate) fn damage(&self, arrival: Option<&Arrival>) -> Option<String> {
        let asides = self
            .replaced
            .values()
            .map(|it| &it.aside)
            .chain(arrival.into_iter().flat_map(Arrival::asides));
        self.point.as_ref()?.damage(&Vec::from_iter(asides.filter_map(|it| Stamp::read(it).ok())))
    }

    pub(crate) fn sound_point(&self) -> Option<&Point> {
        self.point.as_ref().filter(|_| self.damage(None).is_none())
    }

    /// Whether its files are the VM's own, if the VM is defined here.
    pub(crate) fn is_promoted(&self) -> bool {
        self.promotion.is_some()
            || self.point.iter().flat_map(|point| &point.disks).any(Held::is_in_place)
    }

    pub(crate) fn disk_files(&self) -> impl Iterator<Item = &PathBuf> {
        self.owned.iter().filter(|file| file.to_string_lossy().contains(MARK))
    }

    pub(crate) fn report(&self, vm: VmId) -> replicas::Replica {
        let point = self.point.as_ref();
        replicas::Replica {
            vm,
            name: self.name.clone(),
            memory_bytes: self.memory_bytes,
            source: self.source.as_ref().map(|terms| terms.host.clone()).unwrap_or_default(),
            every_s: self.source.as_ref().map_or(0, |terms| terms.every_s),
            age_ms: point.map(Point::age_ms),
            quiesced: point.is_some_and(|point| point.quiesced),
            damage: self.damage(None),
            findings: point.map(Point::findings).unwrap_or_default(),
        }
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Promotion {
    /// The new name of each file that is in the way, by its path.
    pub(crate) asides: BTreeMap<PathBuf, PathBuf>,
    /// What the VM gets instead of the replica's own point.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) layered: Option<Box<Layered>>,
}

/// An earlier point whose disks are images of a later one, with overlays.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Layered {
    pub(crate) point: Point,
    /// One for each of its disks.
    pub(crate) overlays: Vec<Held>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Commit {
    pub(crate) lineage: u64,
    /// The time since the capture. The hosts' clocks may differ.
    pub(crate) age_ms: u64,
    pub(crate) quiesced: bool,
    pub(crate) described: Described,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(crate) instant_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(crate) sequence: Option<u64>,
}

/// A VM as it would boot.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Described {
    pub(crate) summary: Summary,
    /// As of a shut-off VM. Its definition has its passwords.
    pub(crate) manifest: Manifest,
    /// The items that are on network file systems.
    pub(crate) networked: BTreeSet<String>,
    /// What the guest has reported, by MAC. Only in a recovery point of a VM with a readiness check.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(crate) addresses: BTreeMap<String, BTreeSet<Address>>,
    /// Whether the definition is that of an earlier point, since this host would refuse the VM's own.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(crate) is_outdated: bool,
    /// The disks that are left out of replication, and read as zeros.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(crate) blank: BTreeSet<String>,
}

impl Described {
    /// Takes an earlier definition, if that has the same files apart from its CD-ROMs.
    pub(crate) fn fall_back_on(&mut self, earlier: &Self) {
        let files = |it: &Self| {
            let fixed = it.manifest.items.iter().filter(|item| !item.is_in_drive());
            BTreeSet::from_iter(fixed.map(|it| {
                (
                    it.name.clone(),
                    it.target.clone(),
                    it.format.clone(),
                    it.backing.clone(),
                    it.writable,
                )
            }))
        };
        let fits = self.manifest.name == earlier.manifest.name && files(self) == files(earlier);
        if fits && self.text() != earlier.text() {
            let Manifest { items, persistent_xml, pools, .. } = earlier.manifest.clone();
            self.manifest.items.retain(|item| !item.is_in_drive());
            self.manifest.items.extend(items.into_iter().filter(Item::is_in_drive));
            (self.manifest.persistent_xml, self.manifest.pools) = (persistent_xml, pools);
            (self.summary.memory_bytes, self.is_outdated) = (earlier.summary.memory_bytes, true);
        }
    }

    /// How a VM that is recovered from it differs from the original.
    pub(crate) fn warnings(&self) -> Vec<Finding> {
        let outdated = self.is_outdated.then(|| {
            Finding::warning(
                "definition-outdated",
                "a recovery uses an earlier definition, because the replica's host refuses the latest one",
                "check the VM's devices afterwards",
            )
        });
        let blank = self.blank.iter().map(|name| {
            Finding::warning(
                "disk-blank",
                format!("{name} is not replicated, so a recovery puts a blank disk in its place"),
                "the guest must boot without its contents, and format it again",
            )
        });
        outdated.into_iter().chain(blank).collect()
    }

    pub(crate) fn text(&self) -> &str {
        self.manifest.persistent_xml.as_deref().unwrap_or_default()
    }

    pub(crate) fn into_definition(mut self) -> Result<Definition, Failure> {
        let text = self.manifest.persistent_xml.take().unwrap_or_default();
        let details = serde_json::to_value(&self).map_err(std::io::Error::from)?;
        Ok(Definition { summary: self.summary, text, details, predates_point: false })
    }

    pub(crate) fn from_definition(definition: Definition) -> Result<Self, Failure> {
        let mut described: Self = serde_json::from_value(definition.details).map_err(|error| {
            Failure::Refused(format!("its stored definition is unreadable: {error}"))
        })?;
        described.manifest.persistent_xml = Some(definition.text);
        Ok(described)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::process::Command;

    use lifeboat_store::testing;

    use std::fs;

    use super::*;
    use crate::{files::access::Access, libvirt::needs::Backend};
    use crate::{
        files::{image, sharing},
        libvirt::needs::residents::Use,
    };

    /// A released record with one disk, whose file is in `directory`.
    pub(crate) fn stored_in(directory: &Path) -> Replica {
        let name = "b1/replicas/00000000-0000-4000-8000-000000000001.json";
        let text = fs::read_to_string(testing::released(name)).unwrap();
        let text = text.replace("/var/lib/libvirt/images", directory.to_str().unwrap());
        let mut replica: Replica = serde_json::from_str(&text).unwrap();
        let point = replica.point.as_mut().unwrap();
        let (held, item) = (&mut point.disks[0], &mut point.described.manifest.items[0]);
        fs::write(&held.file, "replica").unwrap();
        held.stamp = Stamp::read(&held.file).ok();
        item.format = "raw".into();
        let Backend::Local(local) = &mut item.backend else { panic!("the disk is a file") };
        local.access = Access::of(&held.file.metadata().unwrap());
        point.backings.clear();
        replica
    }

    #[test]
    fn a_replica_is_in_use_under_any_name() {
        let top = tempfile::tempdir().unwrap();
        let replica = stored_in(top.path());
        let file = &replica.point.as_ref().unwrap().disks[0].file;
        let (link, copy) = (top.path().join("link"), top.path().join("copy"));
        fs::hard_link(file, &link).and_then(|()| fs::copy(file, &copy)).unwrap();
        let blocks = |path: PathBuf| {
            let identity = sharing::identity(&path.metadata().unwrap()).ok();
            let (vm, vm_name) = (VmId([2; 16]), "other".into());
            replica
                .check_unused(&[Use {
                    vm,
                    vm_name,
                    path,
                    identity,
                    writes: true,
                    unreadable: false,
                }])
                .is_some()
        };
        assert_eq!([link, copy].map(blocks), [true, false]);
    }

    #[test]
    fn stored_replica_files_are_found_under_the_same_names() {
        let point = testing::check::<Replica>("b1/replicas").remove(0).point.unwrap();
        let (held, base) = (&point.disks[0], &point.backings[0].0);
        let item = point.item(held).unwrap();
        assert_eq!(file_of(point.described.manifest.vm, &held.path, item, Some(base)), held.file);

        let packed = testing::released(&format!(
            "b1/images/{}.gz",
            held.file.file_name().unwrap().display()
        ));
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, Command::new("gzip").arg("-dc").arg(packed).output().unwrap().stdout)
            .unwrap();
        let header = image::Qcow2::read(file.as_file()).unwrap().unwrap();
        assert_eq!(Some(header.virtual_size), item.virtual_size());
        assert_eq!(header.backing_path(&held.file).as_ref(), Some(base));
    }

    #[test]
    fn stored_records_open_whole_and_unreadable_ones_fail_closed() {
        crate::files::store::tests::check::<Replica>("b1/replicas");
        lifeboat_store::testing::check_optional::<Replica>();
    }
}
