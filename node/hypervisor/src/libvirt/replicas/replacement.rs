//! Replaces the files of a recovery point without losing that point.
//!
//! A read-only file that has changed at the source takes its path for the round, since the disks are compared on top of
//! it. The earlier file waits beside it, and is put back unless the round commits.

use std::{fs, io, mem, path::Path};

use super::history::media;
use crate::{
    VmId,
    files::{
        at, if_present, image,
        paths::{self, dated},
        provenance::Origin,
        status::Stamp,
    },
    libvirt::{
        admission::presence,
        disks::retired,
        durable,
        host::Host,
        records::replica::{Replacement, Replica},
        transfer::receiver::{Ready, check_unchanged},
    },
};

impl Replica {
    /// Puts new read-only files in place. No other VM can use them until [`Self::keep_replacements`].
    pub(super) fn replace_files(
        &mut self,
        host: &Host,
        vm: VmId,
        files: Vec<Ready<'_>>,
    ) -> io::Result<()> {
        let provenance = &host.records.provenance;
        for Ready { path, occupant, staged, origin, .. } in files {
            let Some(occupant) = occupant else { continue };
            check_unchanged(&path, occupant)?;
            let aside = paths::sibling(&path, ".", ".lifeboat-replaced");
            let replacement = Replacement {
                aside: aside.clone(),
                is_own: occupant.own,
                old_origin: provenance.get(&path)?,
                new_origin: origin,
            };
            self.replaced.insert(path.clone(), replacement);
            let point =
                self.point.iter().filter(|point| point.backings.iter().any(|(it, _)| *it == path));
            self.doubted.extend(point.flat_map(|point| &point.disks).map(|held| held.file.clone()));
            host.records.replicas.put(vm, self)?;
            paths::rename_new(&path, &aside)?;
            provenance.set(
                &path,
                Stamp::read(&staged.path)?,
                Origin::Pending { vm, attempt: 0 },
            )?;
            paths::rename_new(&staged.path, &path)?;
        }
        Ok(())
    }

    /// The round has committed. Can be repeated; the caller stores the record.
    pub(super) fn keep_replacements(&mut self, host: &Host, vm: VmId) -> io::Result<()> {
        for (path, Replacement { aside, is_own, new_origin, .. }) in mem::take(&mut self.replaced) {
            set_origin(host, &path, &path, new_origin)?;
            if aside.try_exists()? {
                media::keep_version(host, &path, &aside)?;
            }
            if is_own {
                durable::remove(&aside)?;
            } else if aside.try_exists()? {
                let kept = dated(&path, "kept");
                paths::rename_new(&aside, &kept)?;
                retired::follow_renames(&host.config.definitions, vm, [(path, kept)].into());
            }
        }
        Ok(())
    }

    /// The round has not committed. The next one resumes from the new files. Can be repeated.
    pub(super) fn undo_replacements(&mut self, host: &Host, vm: VmId) -> io::Result<()> {
        if self.replaced.is_empty() {
            return Ok(());
        }
        presence::require(host, vm, self)?;
        for (path, Replacement { aside, old_origin, .. }) in mem::take(&mut self.replaced) {
            if aside.try_exists()? {
                if_present(fs::rename(&path, paths::partial(&path))).map_err(at(&path))?;
                set_origin(host, &path, &aside, old_origin)?;
                paths::rename_new(&aside, &path)?;
            }
        }
        host.records.replicas.put(vm, self)
    }

    /// Puts its disks on the backing images that another VM's round has brought, with their contents unchanged.
    /// Can be repeated, because a rebased disk reads the same on either.
    pub(super) fn rebase(&mut self, host: &Host, vm: VmId) -> io::Result<()> {
        let Some(mut point) = self.point.clone().filter(|_| self.damage(None).is_none()) else {
            return Ok(());
        };
        let moved = point.moved_backings();
        if moved.is_empty() {
            return Ok(());
        }
        self.take_back(host, vm).map_err(io::Error::other)?;
        point.disks.iter_mut().for_each(|held| held.stamp = None);
        self.doubted.extend(point.disks.iter().map(|held| held.file.clone()));
        self.point = Some(point.clone());
        host.records.replicas.put(vm, self)?;

        let mut backings = point.backings.iter().map(|(path, _)| path);
        for held in &point.disks {
            let chain = point.described.manifest.backing_chain(point.item(held)?);
            let chain = Vec::from_iter(chain.filter(|it| it.local().is_some()).zip(&mut backings));
            if chain.iter().any(|(_, path)| moved.contains_key(*path)) {
                let earlier = chain.iter().map(|(item, path)| {
                    (moved.get(*path).unwrap_or(path).as_path(), &*item.format)
                });
                image::rebase(&held.file, &Vec::from_iter(earlier), chain[0].1)
                    .map_err(at(&held.file))?;
            }
        }
        for held in &mut point.disks {
            held.stamp = Some(super::storage::durable_stamp(&held.file)?);
        }
        for (path, stamp) in &mut point.backings {
            *stamp = Stamp::read(path)?;
        }
        self.point = Some(point);
        host.records.replicas.put(vm, self)
    }
}

/// Records the origin that `path` has once `file` is there.
fn set_origin(host: &Host, path: &Path, file: &Path, origin: Option<Origin>) -> io::Result<()> {
    match origin {
        Some(origin) => host.records.provenance.set(path, Stamp::read(file)?, origin),
        None => host.records.provenance.clear(path),
    }
}
