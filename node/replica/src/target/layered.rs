//! Boots an earlier point on overlays, where the replica cannot be [rewound](super::rewind) to it.
//!
//! The VM's disks are further names of the images that the point is built on, and each overlay has the blocks that
//! differ. So no file of a point changes. The overlays are merged when [all other names](super::sharing) have been copied.

use std::{io, path::PathBuf};

use serde::{Deserialize, Serialize};

use super::{Form, Held, Item, Layered, Point, Replica, ReplicaHost, Schema, Selected, Target};
use crate::{
    names::{self, delta_of, partial},
    ranges::length,
    storage::{Files, Images, Layer, if_present},
};

/// A disk of a recovered point that the VM does not boot with. It is copied to its path in the background.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Unattached {
    /// The image below its overlay.
    base: Held,
    format: String,
}

impl Unattached {
    /// The last one is its copy.
    pub(super) fn files(&self) -> [PathBuf; 3] {
        [self.base.file.clone(), delta_of(&self.base.file), partial(&self.base.file)]
    }
}

impl<S: Schema> Layered<S> {
    /// For the point of [`Target::layered`]. Nothing exists yet. `overlay_path` says where the VM has a disk's overlay, or
    /// that it does not boot with that disk.
    pub fn plan(mut point: Point<S>, overlay_path: impl Fn(&Held) -> Option<PathBuf>) -> Self {
        let unattached = point.disks.extract_if(.., |it| overlay_path(it).is_none()).collect();
        let overlay =
            |it: &Held| Some(Held::new(&it.name, &overlay_path(it)?, &delta_of(&it.file)));
        Self { overlays: point.disks.iter().filter_map(overlay).collect(), point, unattached }
    }

    /// The hidden names of all its files.
    pub fn files(&self) -> impl Iterator<Item = PathBuf> {
        let bases = self.point.disks.iter().chain(&self.unattached);
        bases.flat_map(|it| [it.file.clone(), delta_of(&it.file)])
    }
}

impl<H: ReplicaHost> Target<'_, H> {
    /// The replica that a recovery's checks go by, with files that are named by a random `key`. `None` if the point has to
    /// be rewound or copied.
    pub fn layered(
        self,
        selected: &Selected<H::Schema>,
        key: u64,
    ) -> io::Result<Option<Replica<H::Schema>>> {
        let (mut replica, mut point) = (self.recorded(), selected.point.clone());
        // Only a protected VM has its overlays merged.
        if selected.is_latest || replica.source.is_none() || self.can_rewind(selected) {
            return Ok(None);
        }
        if selected.base == Some(Form::Whole) {
            point.describe_as_copy(key)?;
        }
        let bases = Vec::from_iter(selected.chains.iter().filter_map(|it| it.last()));
        let has_formats =
            point.layers()?.iter().zip(&bases).all(|(own, it)| own.format == it.format);
        if !has_formats || !point.moved_backings(self.files()).is_empty() {
            return Ok(None);
        }
        for (held, base) in point.disks.iter_mut().zip(bases) {
            held.stamp = Some(self.files().stamp(&base.file)?);
            held.file = names::replica_of(&held.path, key);
            replica.owned.insert(held.file.clone());
        }
        replica.needs.extend(point.loaded.values().cloned());
        replica.needs.extend(point.backings.iter().map(|(path, _)| path.clone()));
        Ok(Some(Replica { point: Some(point), is_discarded: false, ..replica }))
    }

    /// Makes its files, under their hidden names. Each overlay's header names the path that `below` gives for its own.
    pub fn build(
        self,
        layered: &mut Layered<H::Schema>,
        selected: &Selected<H::Schema>,
        below: impl Fn(&Held) -> PathBuf,
    ) -> io::Result<()> {
        let Layered { point, overlays, unattached } = layered;
        for (stored, chain) in selected.point.disks.iter().zip(&selected.chains) {
            let disk = point.disks.iter().chain(&*unattached).find(|it| it.name == stored.name);
            let (Some(disk), Some(base)) = (disk, chain.last()) else { continue };
            self.files().link(&base.file, &disk.file)?;
            self.write_overlay(&point.layer(disk)?, point.item(disk)?.size(), chain)?;
            if let Some(overlay) = overlays.iter_mut().find(|it| it.name == disk.name) {
                self.images().attach(&overlay.file, &Layer::new(&below(overlay), &base.format))?;
                overlay.stamp = Some(self.files().sync(&overlay.file)?);
            }
        }
        Ok(())
    }

    /// Call it when the VM has the disks, and before their overlays can be merged. Can be repeated.
    pub fn note_layered(
        self,
        replica: &Replica<H::Schema>,
        layered: &Layered<H::Schema>,
    ) -> io::Result<()> {
        self.seal_or_drop(replica)?;
        let (shared, mut unattached) = (self.find_shared(replica, &layered.point)?, Vec::new());
        for base in layered.unattached.iter().filter(|it| self.files().exists(&it.file)) {
            let format = layered.point.item(base)?.format().into();
            unattached.push(Unattached { base: base.clone(), format });
        }
        self.change(|history| {
            history.shared.extend(shared);
            unattached
                .retain(|new| history.unattached.iter().all(|it| it.base.file != new.base.file));
            history.owned.extend(unattached.iter().flat_map(Unattached::files));
            history.unattached.extend(unattached);
        })
    }

    /// A file that has the disk's path by now stays, and the disk gets a name beside it.
    pub(super) fn place(self, disk: &Unattached) -> io::Result<()> {
        let (files, [base, overlay, copy]) = (self.files(), disk.files());
        let chain = [Layer::qcow2(&overlay), Layer::new(&base, &disk.format)];
        self.require_mounted(&base)?;
        let is_intact = || {
            let stamps = if_present(files.stamp(&base))?.zip(disk.base.stamp);
            io::Result::Ok(stamps.is_some_and(|(now, then)| now.is_version(then)))
        };
        // The overlay goes when the copy is complete.
        if is_intact()? && files.try_exists(&overlay)? {
            self.make_room_for_copy(&copy, length(&self.images().data(&chain[0], false)?))?;
            self.images().flatten(&chain, &Layer::new(&copy, &disk.format))?;
            if is_intact()? {
                files.remove([&overlay])?;
            }
        }
        let path = &disk.base.path;
        if files.try_exists(&overlay)? {
            tracing::warn!(vm = %self.vm, "{} was changed, so it is not recovered; use `lifeboat export`", path.display());
        } else if files.try_exists(&copy)? {
            let beside = || names::dated(path, "recovered", self.host.now_ms());
            let path = if files.try_exists(path)? { beside() } else { path.clone() };
            files.rename(&copy, &path)?;
            tracing::info!(vm = %self.vm, "recovered the unattached disk {}", path.display());
        }
        self.change(|history| history.unattached.retain(|it| it.base.file != base))
    }
}
