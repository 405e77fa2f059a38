//! The replicas on this host: their files, and a durable record of each one's recovery point.
//!
//! A disk's replica lies beside the path that the disk will have, under a hidden name. A round writes to a qcow2
//! *delta* on top of it.
//!
//! Invariants:
//! - a file is recorded before it is created, so that it can be deleted;
//! - while `merging` is set, the recovery point is the replicas with their deltas, and merging can be repeated.
//!   Otherwise it is the replicas alone, and a delta is only what an interrupted round has sent.

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use virt::connect::Connect;

use super::{bitmaps, definitions::Described, promotion::Promotion};
use crate::{
    VmId,
    files::{
        at, if_present, image, paths,
        provenance::Origin,
        sharing,
        status::{Filesystem, Stamp},
    },
    libvirt::{
        Inner, admission,
        calls::Failure,
        needs::{Item, pools::Pool, residents::Use},
        records,
        transfer::arrival::Arrival,
    },
    preflight::Finding,
    standby,
};

/// Part of the name of every replica and delta.
pub(in crate::libvirt) const MARK: &str = ".lifeboat-replica-";

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Replica {
    pub(super) name: String,
    pub(super) memory_bytes: u64,
    /// The terms that lead back to the source.
    pub(super) source: Option<standby::Terms>,
    pub(super) point: Option<Point>,
    /// Every replica and state file that may exist.
    pub(super) owned: BTreeSet<PathBuf>,
    /// The read-only files that it needs, at their final paths.
    pub(super) needs: BTreeSet<PathBuf>,
    /// The read-only files that its rounds have copied.
    pub(super) brought: BTreeSet<PathBuf>,
    /// Replicas that only a full comparison can bring up to date.
    pub(super) doubted: BTreeSet<PathBuf>,
    /// Set while a recovery gives its files to the VM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) promotion: Option<Promotion>,
}

impl lifeboat_store::Format for Replica {
    const KIND: &'static str = "replica";
    const VERSION: u32 = 1;
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Point {
    /// Random, and new for each recovery point, so a missed round shows as well as a foreign replica.
    pub(super) lineage: u64,
    /// Unix time on this host.
    pub(super) captured_at_ms: u64,
    pub(super) quiesced: bool,
    pub(super) described: Described,
    pub(super) disks: Vec<Held>,
    pub(super) state: Vec<Held>,
    /// The images that the disks are backed by.
    pub(super) backings: Vec<(PathBuf, Stamp)>,
    /// The items that were proven to be on storage that this host shares.
    pub(super) shared: BTreeSet<String>,
    pub(super) merging: bool,
}

/// One item of a recovery point.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Held {
    /// Its name in the point's manifest.
    pub(super) name: String,
    /// Where the VM will have it, with all links followed.
    pub(super) path: PathBuf,
    /// Where it is until then.
    pub(super) file: PathBuf,
    /// `None` while it is being merged.
    pub(super) stamp: Option<Stamp>,
}

/// The replica of a disk that will be at `path`. A disk of another VM, format or backing image has another, so that
/// a round never has to replace the file of a recovery point.
pub(super) fn file_of(vm: VmId, path: &Path, item: &Item, backing: Option<&Path>) -> PathBuf {
    let backing = backing.map(|path| paths::resolve(path).unwrap_or_else(|_| path.to_owned()));
    let backing = backing.unwrap_or_default();
    let key = blake3::hash(format!("{vm} {} {}", item.format, backing.display()).as_bytes());
    paths::sibling(path, ".", &format!("{MARK}{}", &key.to_hex()[..12]))
}

pub(super) fn delta_of(file: &Path) -> PathBuf {
    paths::sibling(file, "", ".delta")
}

/// Where a recovery point keeps an item of device state.
pub(super) fn state_file(inner: &Inner, vm: VmId, key: u64, index: usize) -> PathBuf {
    super::directory(inner, "replicas").join(format!("{vm}.{key:016x}.{index}"))
}

impl Held {
    /// Whether its file has the VM's path too.
    pub(super) fn is_in_place(&self) -> bool {
        let id = |path: &Path| path.symlink_metadata().ok().map(|it| (it.dev(), it.ino()));
        id(&self.path).is_some_and(|named| Some(named) == id(&self.file))
    }
}

impl Point {
    /// What has happened to its files, if anything.
    pub(super) fn damage(&self) -> Option<String> {
        let own = self.disks.iter().chain(&self.state).filter_map(|it| Some((&it.file, it.stamp?)));
        let mut files = own.chain(self.backings.iter().map(|(path, stamp)| (path, *stamp)));
        files.find_map(|(path, stamp)| match Stamp::read(path) {
            Ok(now) if now == stamp => None,
            Ok(_) => Some(format!("{} was changed", path.display())),
            Err(error) => Some(format!("{} cannot be read: {error}", path.display())),
        })
    }

    pub(super) fn item(&self, held: &Held) -> io::Result<&Item> {
        let item = self.described.manifest.items.iter().find(|item| item.name == held.name);
        item.ok_or_else(|| io::Error::other(format!("the definition does not have {}", held.name)))
    }

    pub(super) fn age_ms(&self) -> u64 {
        super::now_ms().saturating_sub(self.captured_at_ms)
    }
}

impl Replica {
    /// Whether its files are the VM's own, if the VM is defined here.
    pub(super) fn is_promoted(&self) -> bool {
        self.promotion.is_some()
            || self.point.iter().flat_map(|point| &point.disks).any(Held::is_in_place)
    }

    pub(super) fn disk_files(&self) -> impl Iterator<Item = &PathBuf> {
        self.owned.iter().filter(|file| file.to_string_lossy().contains(MARK))
    }

    /// A blocker if one of its files is a VM's disk, under any name.
    pub(super) fn check_unused(&self, uses: &[Use]) -> Option<Finding> {
        self.disk_files().find_map(|file| {
            let identity = sharing::identity(&file.metadata().ok()?).ok()?;
            let user = uses.iter().find(|it| it.identity.as_ref() == Some(&identity))?;
            Some(admission::in_use(file, &format!("VM {}", user.vm_name)))
        })
    }

    /// Fails if one of its files is a disk of any VM of this host, its own included.
    pub(super) fn refuse_if_used(
        &self,
        inner: &Inner,
        connection: &Connect,
    ) -> Result<(), Failure> {
        if self.disk_files().next().is_none() {
            return Ok(());
        }
        // libvirt gives no domain the nil UUID.
        let uses = admission::uses(inner, connection, VmId([0; 16]), &Pool::all(connection)?)?;
        self.check_unused(&uses).map_or(Ok(()), |it| Err(Failure::Refused(it.to_string())))
    }

    pub(super) fn report(&self, vm: VmId) -> standby::Replica {
        let point = self.point.as_ref();
        standby::Replica {
            vm,
            name: self.name.clone(),
            memory_bytes: self.memory_bytes,
            source: self.source.as_ref().map(|terms| terms.host.clone()).unwrap_or_default(),
            every_s: self.source.as_ref().map_or(0, |terms| terms.every_s),
            age_ms: point.map(Point::age_ms),
            quiesced: point.is_some_and(|point| point.quiesced),
            damage: point.and_then(Point::damage),
        }
    }

    /// Merges the deltas of a new recovery point. `tracked` gives each qcow2 replica an empty bitmap of that point.
    pub(super) fn merge(&mut self, inner: &Inner, vm: VmId, tracked: bool) -> io::Result<()> {
        let Some(point) = self.point.as_mut().filter(|point| point.merging) else { return Ok(()) };
        let mut stamps = Vec::new();
        for held in &point.disks {
            let (item, delta) = (point.item(held)?, delta_of(&held.file));
            if delta.try_exists()? {
                image::commit(&delta).map_err(at(&held.file))?;
                image::resize(&held.file, &item.format, item.virtual_size().unwrap_or(0))?;
                remove_durably(&delta)?;
            }
            if tracked && item.header().is_some() {
                image::reset_bitmaps(&held.file, Some(&bitmaps::name(point.lineage)))?;
            }
            fs::File::open(&held.file).and_then(|file| file.sync_all()).map_err(at(&held.file))?;
            stamps.push(Stamp::read(&held.file)?);
        }
        point.disks.iter_mut().zip(stamps).for_each(|(held, stamp)| held.stamp = Some(stamp));
        point.merging = false;
        let kept = point.disks.iter().chain(&point.state).map(|held| held.file.clone()).collect();
        self.remove_files(&kept)?;
        inner.standby.replicas.put(vm, self)
    }

    /// Completes a merge that a crash has interrupted. Nothing vouches for the files meanwhile.
    pub(super) fn resume_merge(&mut self, inner: &Inner, vm: VmId) -> io::Result<()> {
        if let Some(point) = self.point.as_ref().filter(|point| point.merging) {
            self.doubted.extend(point.disks.iter().map(|held| held.file.clone()));
        }
        self.merge(inner, vm, false)
    }

    fn remove_files(&mut self, kept: &BTreeSet<PathBuf>) -> io::Result<()> {
        for file in self.owned.difference(kept) {
            for one in [delta_of(file), paths::partial(file), file.clone()] {
                if_present(fs::remove_file(&one)).map_err(at(&one))?;
            }
        }
        self.owned.retain(|file| kept.contains(file));
        self.doubted.retain(|file| kept.contains(file));
        Ok(())
    }

    /// Deletes the read-only files that it brought and no longer needs, unless something else may use them.
    pub(super) fn release_brought(
        &mut self,
        inner: &Inner,
        connection: &Connect,
        vm: VmId,
    ) -> Result<(), Failure> {
        let spare: Vec<PathBuf> = self.brought.difference(&self.needs).cloned().collect();
        if spare.is_empty() || records::hide_uses(inner) {
            return Ok(());
        }
        let _alone = inner.incoming.admit_alone();
        let mut uses = admission::uses(inner, connection, vm, &Pool::all(connection)?)?;
        uses.extend(inner.incoming.others(vm).iter().flat_map(Arrival::uses));
        for path in spare {
            // Other hosts may use a file on a network file system.
            let is_spare = matches!(inner.provenance.get(&path), Ok(Some(Origin::CopyOf { .. })))
                && !Filesystem::of(&path)?.networked
                && uses.iter().all(|other| other.path != path && !other.unreadable)
                && admission::overlays_beside(&path).next().is_none();
            if is_spare {
                fs::remove_file(&path).map_err(at(&path))?;
                inner.provenance.clear(&path)?;
            }
            if_present(fs::remove_file(paths::partial(&path)))?;
            self.brought.remove(&path);
        }
        Ok(inner.standby.replicas.put(vm, self)?)
    }
}

/// Stands for a replica whose record cannot be read. It has no recovery point.
pub(super) fn report_unreadable(
    inner: &Inner,
    vm: VmId,
    error: &lifeboat_store::Error,
) -> standby::Replica {
    let known = inner.standby.replicas.get(vm);
    let known = known.unwrap_or_else(|| Replica { name: vm.to_string(), ..Replica::default() });
    standby::Replica {
        damage: Some(error.to_string()),
        ..Replica { point: None, ..known }.report(vm)
    }
}

/// Deletes a replica. A disk that the VM has taken over keeps its other name. With a connection, the read-only
/// files that it brought go too.
pub(super) fn delete(inner: &Inner, vm: VmId, connection: Option<&Connect>) -> Result<(), Failure> {
    let Some(mut replica) = inner.standby.replicas.get(vm) else { return Ok(()) };
    for Held { path, stamp, .. } in replica.point.iter().flat_map(|point| &point.disks) {
        // An aborted migration may have left the replica this further name.
        if stamp.is_some() && Stamp::read(&paths::partial(path)).ok() == *stamp {
            fs::remove_file(paths::partial(path))?;
        }
    }
    (replica.point, replica.needs) = (None, BTreeSet::new());
    inner.standby.replicas.put(vm, &replica)?;
    replica.remove_files(&BTreeSet::new())?;
    connection.map(|connection| replica.release_brought(inner, connection, vm)).transpose()?;
    Ok(inner.standby.replicas.remove(vm)?)
}

/// The read-only files that the replicas of other VMs need.
pub(in crate::libvirt) fn uses(inner: &Inner, except: VmId) -> Vec<Use> {
    let mut uses = Vec::new();
    for vm in inner.standby.replicas.vms().into_iter().filter(|vm| *vm != except) {
        let Some(Replica { name, needs, .. }) = inner.standby.replicas.get(vm) else { continue };
        uses.extend(needs.into_iter().map(|path| Use {
            vm,
            vm_name: format!("{name} (its replica)"),
            path,
            identity: None,
            writes: false,
            unreadable: false,
        }));
    }
    uses
}

/// A delta that came back after a power cut would pass for part of the next round.
pub(super) fn remove_durably(file: &Path) -> io::Result<()> {
    if if_present(fs::remove_file(file)).map_err(at(file))?.is_some() {
        fs::File::open(paths::directory(file))?.sync_all()?;
    }
    Ok(())
}

#[cfg(test)]
pub(super) mod tests {
    use std::process::Command;

    use lifeboat_store::testing;

    use super::*;
    use crate::{files::access::Access, libvirt::needs::Backend};

    /// A released record with one disk, whose file is in `directory`.
    pub(in crate::libvirt::standby) fn stored_in(directory: &Path) -> Replica {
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
