//! Makes room for a round by the bytes that it really writes.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use super::{ReplicaHost, Target, record::top_of};
use crate::{
    names::{backlog_of, delta_of, directory},
    ranges::{length, overlap},
    storage::{Files, Images, Layer},
};

/// For an image's tables, and for the small files of a round.
const HEADROOM: u64 = 1 << 20;

/// Admits the blocks of one disk as they arrive.
#[derive(Debug)]
pub struct Intake {
    file: PathBuf,
    may_delete: bool,
    /// What other arrivals had reserved when that was last counted. It shrinks as they write.
    reserved: u64,
}

impl Intake {
    /// `dirty_bytes` is what the disk's dirty bitmap marks. Blocks that are rewritten unchanged count there too, so a
    /// round goes on even if that cannot fit. But it then deletes nothing.
    pub fn new(
        target: Target<'_, impl ReplicaHost>,
        file: &Path,
        dirty_bytes: Option<u64>,
    ) -> io::Result<Self> {
        let space = target.files().space(file)?;
        let (filesystem, spare_bytes) = (space.filesystem, space.spare_bytes());
        let most = || {
            spare_bytes + target.reclaimable(filesystem) + target.files().allocated(&delta_of(file))
        };
        let may_delete = dirty_bytes.is_none_or(|dirty| dirty <= spare_bytes || dirty <= most());
        let reserved = target.host.reserved(target.vm, filesystem);
        Ok(Self { file: file.into(), may_delete, reserved })
    }

    /// Fails if so many more bytes do not fit.
    pub fn admit(&mut self, target: Target<'_, impl ReplicaHost>, bytes: u64) -> io::Result<()> {
        let space = target.files().space(&self.file)?;
        if space.spare_bytes() >= bytes + HEADROOM + self.reserved {
            return Ok(());
        }
        self.reserved = target.host.reserved(target.vm, space.filesystem);
        let needed = bytes + HEADROOM + self.reserved;
        if self.may_delete {
            target.make_room(&self.file, needed)?;
        }
        match target.files().space(&self.file)?.spare_bytes() >= needed {
            true => Ok(()),
            false => Err(no_space(&self.file, "for the blocks that have changed")),
        }
    }
}

/// What the merge of a complete delta takes.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct Merge {
    /// By which the replica grows.
    growth: u64,
    /// The old blocks that an undo image saves.
    undo: u64,
}

impl<H: ReplicaHost> Target<'_, H> {
    /// An upper bound, which is cheap to find.
    fn merge_at_most(self, replica: &Layer, saves_point: bool) -> io::Result<Merge> {
        let (files, delta) = (self.files(), delta_of(&replica.file));
        // A trimmed range takes no space in the delta.
        let undo = match saves_point && files.try_exists(&delta)? {
            true => length(&self.images().present(&delta)?) + HEADROOM,
            false => 0,
        };
        Ok(Merge {
            growth: files.allocated(&delta) + files.allocated(&backlog_of(&replica.file)),
            undo,
        })
    }

    /// Reads the replica's tables.
    fn measure_merge(self, replica: &Layer, saves_point: bool) -> io::Result<Merge> {
        let (files, images, delta) = (self.files(), self.images(), delta_of(&replica.file));
        let (mut undo, top) =
            (self.merge_at_most(replica, saves_point)?.undo, top_of(files, replica));
        if undo > 0 {
            undo = undo.min(
                length(&overlap(&images.present(&delta)?, &images.data(&top, false)?)) + HEADROOM,
            );
        }
        let growth = match files.is_open(&replica.file)? {
            true => files.allocated(&delta),
            false if top == *replica => self.growth(&delta, replica)?,
            false => files.allocated(&delta) + self.growth(&top.file, replica)?,
        };
        Ok(Merge { growth, undo })
    }

    /// By how much the image below grows when an overlay is merged into it.
    fn growth(self, overlay: &Path, below: &Layer) -> io::Result<u64> {
        let (images, most) = (self.images(), self.files().allocated(overlay));
        if most == 0 || !self.files().space(&below.file)?.writes_in_place {
            return Ok(most);
        }
        let rewritten =
            overlap(&images.data(&Layer::qcow2(overlay), true)?, &images.data(below, true)?);
        Ok(most.saturating_sub(length(&rewritten)))
    }

    /// Fails unless the merge of a replica's backlog fits. A recovery may need any point, so none makes room. It may use
    /// the reserve, because it frees more than it takes.
    pub(super) fn require_room_for_backlog(self, replica: &Layer) -> io::Result<()> {
        let (backlog, free_bytes) =
            (backlog_of(&replica.file), self.files().space(&replica.file)?.free_bytes);
        match free_bytes >= self.files().allocated(&backlog)
            || free_bytes >= self.growth(&backlog, replica)?
        {
            true => Ok(()),
            false => Err(no_space(&backlog, "to merge what has arrived during a test")),
        }
    }

    /// False if the undo images do not fit too. A merge that ran out of space could not be undone.
    pub(super) fn make_room_for_merge(
        self,
        replicas: &[Layer],
        saves_point: bool,
    ) -> io::Result<bool> {
        let mut by_filesystem = BTreeMap::<u64, Vec<&Layer>>::new();
        for one in replicas {
            by_filesystem.entry(self.files().space(&one.file)?.filesystem).or_default().push(one);
        }
        let mut fits = true;
        for replicas in by_filesystem.values() {
            let path = &replicas[0].file;
            let total = |of: fn(Self, &Layer, bool) -> io::Result<Merge>| {
                replicas.iter().try_fold(Merge::default(), |sum, replica| {
                    let Merge { growth, undo } = of(self, replica, saves_point)?;
                    io::Result::Ok(Merge { growth: sum.growth + growth, undo: sum.undo + undo })
                })
            };
            let has = |bytes: u64| self.files().space(path).map(|it| it.spare_bytes() >= bytes);
            let most = total(Self::merge_at_most)?;
            // With nothing to spare, points may have to give way to the reserve.
            if has((most.growth + most.undo).max(1))? {
                continue;
            }
            let Merge { growth, undo } = total(Self::measure_merge)?;
            self.make_room(path, growth + undo)?;
            if !has(growth + undo)? {
                fits = false;
                self.make_room(path, growth)?;
            }
            if !has(growth)? {
                return Err(no_space(path, &format!("to merge {} MiB", growth.div_ceil(1 << 20))));
            }
        }
        Ok(fits)
    }

    /// The space that the earlier recovery points and test copies of all VMs take on a file system.
    pub(super) fn reclaimable(self, filesystem: u64) -> u64 {
        let histories = self.host.histories().into_iter().filter_map(|vm| self.host.history(vm));
        let images = histories.flat_map(|it| it.points).flat_map(|it| it.images.into_values());
        let copies = self.host.test_copies().into_iter().flat_map(|(_, files)| files);
        exclusive_bytes(self.files(), images.chain(copies), filesystem)
    }
}

/// What deleting these paths would free on a file system.
pub fn exclusive_bytes(
    files: &impl Files,
    paths: impl Iterator<Item = PathBuf>,
    filesystem: u64,
) -> u64 {
    let found = paths.filter_map(|it| files.status(&it).ok()?);
    found.filter(|it| it.filesystem == filesystem && it.names == 1).map(|it| it.allocated).sum()
}

/// The error for a file that has no room for a `purpose`.
pub fn no_space(file: &Path, purpose: &str) -> io::Error {
    let directory = directory(file).display();
    let text =
        format!("not enough disk space in {directory} {purpose}; free space there [no-space]");
    io::Error::new(io::ErrorKind::StorageFull, text)
}
