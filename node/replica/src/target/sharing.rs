//! Gives files data of their own, while they are further names of a disk whose overlay is yet to be merged.
//!
//! They are whole images of points, and the kept disks of an instance that a [layered](super::layered) point has replaced.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use super::{Earlier, Point, Replica, ReplicaHost, Target, history::Reason};
use crate::{
    names::{directory, is_marked, partial},
    storage::{Files, Stamp, at},
};

impl<H: ReplicaHost> Target<'_, H> {
    fn inode_of(self, file: &Path) -> Option<u64> {
        self.files().status(file).ok()?.filter(|it| !it.is_link).map(|it| it.inode)
    }

    /// The further names of the disks of a `point` that are in place.
    pub(super) fn find_shared(
        self,
        replica: &Replica<H::Schema>,
        point: &Point<H::Schema>,
    ) -> io::Result<BTreeMap<PathBuf, Stamp>> {
        let (history, mut shared) = (self.history(), BTreeMap::new());
        let linked = BTreeSet::from_iter(history.linked_images());
        for disk in &point.disks {
            let (Some(stamp), directory) = (disk.stamp, directory(&disk.path)) else { continue };
            for file in self.files().list(directory).map_err(at(directory))? {
                let goes = replica.owned.contains(&file) || linked.contains(&file);
                if file != disk.path && !goes && self.inode_of(&file) == Some(stamp.inode) {
                    shared.insert(file, stamp);
                }
            }
        }
        Ok(shared)
    }

    /// Ends the sharing of one file, and of the names of its kind that it has.
    pub(super) fn end_sharing(self) -> io::Result<()> {
        let (files, shared) = (self.files(), self.history().shared);
        let Some((first, stamp)) = shared.first_key_value() else { return Ok(()) };
        // An operator may write to a kept disk.
        let is_alike =
            |file: &&PathBuf| shared[*file] == *stamp && is_marked(file) == is_marked(first);
        let names = Vec::from_iter(shared.keys().filter(is_alike));
        self.require_mounted(first)?;
        let present =
            Vec::from_iter(names.iter().filter(|it| self.inode_of(it) == Some(stamp.inode)));
        let (copy, next) = (partial(first), partial(&partial(first)));
        files.remove([&copy, &next])?;
        if let Some(file) = present.first()
            && files.status(file)?.is_some_and(|it| it.names > present.len() as u64)
        {
            let advice = |error: io::Error| {
                io::Error::new(error.kind(), format!("{error}, or delete {}", file.display()))
            };
            self.make_room_for_copy(&copy, files.allocated(file)).map_err(advice)?;
            // Its own point may have made the room.
            if !files.try_exists(file)? {
                return Ok(());
            }
            files.copy(file, &copy).inspect_err(|_| drop(files.remove([&copy])))?;
            for name in present.iter().filter(|it| self.inode_of(it) == Some(stamp.inode)) {
                files.link(&copy, &next)?;
                files.replace(&next, name)?;
            }
            files.remove([&copy])?;
        }
        let is_changed = |it: &&&PathBuf| files.stamp(it).is_ok_and(|it| !it.is_version(*stamp));
        let changed = Vec::from_iter(names.iter().filter(is_changed).copied());
        for file in changed.iter().filter(|it| !is_marked(it)) {
            tracing::warn!(vm = %self.vm, "the kept disk {} was changed together with the VM's own", file.display());
        }
        self.remove(Reason::Lost(&format!("{} was changed", first.display())), |history| {
            history.shared.retain(|file, it| it != stamp || !names.contains(&file));
            let is_lost = |it: &Earlier| it.images.values().any(|file| changed.contains(&file));
            history
                .points
                .iter()
                .position(is_lost)
                .into_iter()
                .for_each(|it| history.drop_base(it));
        })
    }
}
