//! What the hook tells the daemon about a guest's run: that it is about to begin, and how it has left its disks.

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use lifeboat_protocol::ids::VmId;
use serde::{Deserialize, Serialize};

use super::{
    Domain, Gate,
    formats::{Stopped, parse_id, update},
    marks::Mark,
};

/// libvirt lists a guest as active by then, or has died during its start.
const LISTED_WITHIN: Duration = Duration::from_secs(120);

/// A file's size and modification time, which a shared file system and many copies preserve.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stamp {
    bytes: u64,
    /// Unix time.
    modified_s: i64,
}

impl Stamp {
    /// `None` for a device, whose times say nothing about its contents.
    fn of(path: &Path) -> Option<Self> {
        let file = fs::metadata(path).ok().filter(fs::Metadata::is_file)?;
        Some(Self { bytes: file.len(), modified_s: file.mtime() })
    }
}

/// A stopped VM's disks on the host where it last ran.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastWrites {
    disks: Vec<Stamp>,
    /// The Unix time on that host.
    now_s: i64,
}

impl LastWrites {
    /// Whether the disks here, in the same order, are those or copies of them. `now_s` is the Unix time here.
    ///
    /// A copy that has not kept its modification time must have been created after the last write, and be no smaller.
    /// A later modification proves nothing, since even the removal of a dirty bitmap is one.
    pub(crate) fn are_in(&self, paths: &[PathBuf], now_s: i64) -> bool {
        let is_copy = |(theirs, path): (&Stamp, &PathBuf)| {
            let age_s = created_s(path).map(|it| now_s - it);
            // A file from the future shows only that the clock was set back.
            let is_new = age_s.is_some_and(|it| (0..=self.now_s - theirs.modified_s).contains(&it));
            Stamp::of(path)
                .is_some_and(|file| file == *theirs || is_new && file.bytes >= theirs.bytes)
        };
        (1..=paths.len()).contains(&self.disks.len()) && self.disks.iter().zip(paths).all(is_copy)
    }
}

/// Unix time. Not every file system has it.
fn created_s(path: &Path) -> Option<i64> {
    let created = fs::metadata(path).and_then(|it| it.created()).ok()?;
    created.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_secs().try_into().ok()
}

impl Gate {
    /// Call it before asking. Then either this start sees a new fence, or the daemon that has published it sees this.
    pub(crate) fn begin_start(&self, domain: &Domain) -> io::Result<()> {
        domain.id.map_or(Ok(()), |vm| self.marks.set(Mark::Starting, &vm.to_string(), ""))
    }

    pub(crate) fn end_start(&self, domain: &Domain) {
        if let Some(vm) = domain.id {
            self.marks.take(Mark::Starting, &vm.to_string());
        }
    }

    /// The VMs whose start may have passed the gate unseen by the daemon.
    pub(crate) fn starting(&self) -> BTreeSet<VmId> {
        let is_over = |name: &String| {
            let since =
                fs::metadata(self.marks.path(Mark::Starting, name)).and_then(|it| it.modified());
            since.is_ok_and(|it| it.elapsed().is_ok_and(|age| age >= LISTED_WITHIN))
        };
        let names = self.marks.names(Mark::Starting);
        names.iter().filter(|it| !is_over(it)).filter_map(|it| parse_id(it)).collect()
    }

    /// Notes how a guest has left its disks, since a manager may move them away before it starts the VM elsewhere.
    pub(crate) fn note_stop(&self, domain: &Domain, disks: &[PathBuf]) -> io::Result<()> {
        let Some(vm) = domain.id else { return Ok(()) };
        let disks = disks.iter().map(|it| Stamp::of(it)).collect::<Option<_>>().unwrap_or_default();
        self.marks.create_directory()?;
        update(&self.marks.path(Mark::Stopped, &vm.to_string()), &Stopped { disks })
    }

    /// `disks` are those that the VM's definition names now.
    pub(crate) fn last_writes(&self, vm: VmId, disks: &[PathBuf], now_s: i64) -> LastWrites {
        let noted =
            || lifeboat_store::read(&self.marks.path(Mark::Stopped, &vm.to_string())).ok()?;
        let present: Option<Vec<Stamp>> = disks.iter().map(|it| Stamp::of(it)).collect();
        let disks =
            present.filter(|it| !it.is_empty()).or_else(|| noted().map(|it: Stopped| it.disks));
        LastWrites { disks: disks.unwrap_or_default(), now_s }
    }
}
