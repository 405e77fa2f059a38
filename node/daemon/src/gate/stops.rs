//! How a guest has left its disks. A manager may move them aside before it starts the VM on another host.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::SystemTime,
};

use lifeboat_hypervisor::replicas::LocalDisk;
use lifeboat_protocol::ids::VmId;
use serde::{Deserialize, Serialize};

use super::{
    Domain, Gate,
    formats::{Stopped, update},
    marks::Mark,
};

/// A file's size and modification time, which a shared file system and many copies preserve.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    bytes: u64,
    /// Unix time, in seconds and nanoseconds.
    modified: (i64, i64),
}

impl Stamp {
    /// `None` for a device, whose times say nothing about its contents.
    fn of(path: &Path) -> Option<Self> {
        let file = fs::metadata(path).ok().filter(fs::Metadata::is_file)?;
        Some(Self { bytes: file.len(), modified: (file.mtime(), file.mtime_nsec()) })
    }

    /// Whether these disks begin with the stamped files, or with copies that have kept their times.
    pub(crate) fn are_kept(stamps: &[Self], disks: &[LocalDisk]) -> bool {
        (1..=disks.len()).contains(&stamps.len())
            && stamps.iter().zip(disks).all(|(stamp, disk)| Self::of(&disk.path) == Some(*stamp))
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct StoppedDisk {
    #[serde(flatten)]
    disk: LocalDisk,
    stamp: Option<Stamp>,
}

impl StoppedDisk {
    /// Where the file is now, if it or its directory has been renamed in place, as OpenStack Nova does.
    fn find(mut self) -> LocalDisk {
        let path = self.disk.path.clone();
        let beside = |path: Option<&Path>| {
            let entries = path.and_then(Path::parent).and_then(|it| fs::read_dir(it).ok());
            entries.into_iter().flatten().flatten().map(|it| it.path())
        };
        let in_renamed =
            beside(path.parent()).map(|it| it.join(path.file_name().unwrap_or_default()));
        let is_it = |it: &PathBuf| self.stamp.is_some() && Stamp::of(it) == self.stamp;
        if !path.exists()
            && let Some(found) = beside(Some(&path)).chain(in_renamed).find(is_it)
        {
            self.disk.path = found;
        }
        self.disk
    }
}

impl Gate {
    pub fn note_stop(&self, domain: &Domain, disks: &[LocalDisk]) -> io::Result<()> {
        let Some(vm) = domain.id else { return Ok(()) };
        let disks =
            disks.iter().map(|it| StoppedDisk { disk: it.clone(), stamp: Stamp::of(&it.path) });
        self.marks.create_directory()?;
        let path = self.marks.path(Mark::Stopped, &vm.to_string());
        update(&path, &Stopped { disks: disks.collect() })?;
        // The contents do not change if the disks are devices.
        fs::File::open(path)?.set_modified(SystemTime::now())
    }

    /// When the VM last stopped or failed to start, in this boot.
    pub(crate) fn stopped_at(&self, vm: VmId) -> Option<SystemTime> {
        fs::metadata(self.marks.path(Mark::Stopped, &vm.to_string())).ok()?.modified().ok()
    }

    /// The disks of the VM's last run, unless all those that its definition names are there.
    fn moved_disks(&self, vm: VmId, defined: &[LocalDisk]) -> Option<Vec<StoppedDisk>> {
        let are_there = !defined.is_empty() && defined.iter().all(|it| it.path.exists());
        let read =
            || lifeboat_store::read(&self.marks.path(Mark::Stopped, &vm.to_string())).ok()?;
        (!are_there).then(|| read().map(|it: Stopped| it.disks).unwrap_or_default())
    }

    /// The stamps of a stopped VM's disks, or none if one is a device.
    pub(crate) fn last_writes(&self, vm: VmId, defined: &[LocalDisk]) -> Vec<Stamp> {
        let stamps: Option<Vec<Stamp>> = match self.moved_disks(vm, defined) {
            Some(moved) => moved.iter().map(|it| it.stamp).collect(),
            None => defined.iter().map(|it| Stamp::of(&it.path)).collect(),
        };
        stamps.unwrap_or_default()
    }

    /// Where those disks are.
    pub(crate) fn last_disks(&self, vm: VmId, defined: Vec<LocalDisk>) -> Vec<LocalDisk> {
        let moved = self.moved_disks(vm, &defined);
        moved.map_or(defined, |all| all.into_iter().map(StoppedDisk::find).collect())
    }
}
