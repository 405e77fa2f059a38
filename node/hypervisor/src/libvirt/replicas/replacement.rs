//! Replaces the files of a recovery point without losing that point.
//!
//! A read-only file that has changed at the source takes its path for the round, since the disks are compared on top of
//! it. The earlier file waits beside it, and is put back unless the round commits.

use std::{fs, io, path::Path};

use lifeboat_replica::storage::Files;

use super::media;
use crate::{
    VmId,
    files::{
        at, if_present, image,
        local::LocalFiles,
        paths::{self, dated},
        provenance::Origin,
        status::stamp_at,
    },
    libvirt::{
        disks::retired,
        durable,
        host::Host,
        records::replica::{Replacement, Replica},
        transfer::receiver::{Ready, check_unchanged},
    },
};

/// Puts new read-only files in place. No other VM can use them until [`keep`]. The earlier version of one of the
/// `templates` may be the last copy of that disk, so it stays.
pub(super) fn begin(
    host: &Host,
    vm: VmId,
    files: Vec<Ready<'_>>,
    templates: &[&Path],
) -> io::Result<()> {
    let mut replica = host.target(vm).replica();
    let provenance = &host.records.provenance;
    for Ready { path, occupant, staged, origin, .. } in files {
        let Some(occupant) = occupant else { continue };
        check_unchanged(&path, occupant)?;
        let aside = paths::sibling(&path, ".", ".lifeboat-replaced");
        let mut replacement = Replacement::default();
        replacement.aside.clone_from(&aside);
        replacement.is_own = occupant.own && !templates.contains(&path.as_path());
        (replacement.old_origin, replacement.new_origin) = (provenance.get(&path)?, origin);
        replica.replaced.insert(path.clone(), replacement);
        let point =
            replica.point.iter().filter(|point| point.backings.iter().any(|(it, _)| *it == path));
        replica.doubted.extend(point.flat_map(|point| &point.disks).map(|held| held.file.clone()));
        host.records.replicas.put(vm, &replica)?;
        paths::rename_new(&path, &aside)?;
        provenance.set(&path, stamp_at(&staged.path)?, Origin::Pending { vm, attempt: 0 })?;
        paths::rename_new(&staged.path, &path)?;
    }
    Ok(())
}

/// The round has committed. Can be repeated.
pub(super) fn keep(host: &Host, vm: VmId, path: &Path, replacement: Replacement) -> io::Result<()> {
    let Replacement { aside, is_own, new_origin, .. } = replacement;
    set_origin(host, path, path, new_origin)?;
    if aside.try_exists()? {
        media::keep_version(host, path, &aside)?;
    }
    if is_own {
        durable::remove(&aside)?;
    } else if aside.try_exists()? {
        let kept = dated(path, "kept");
        paths::rename_new(&aside, &kept)?;
        retired::follow_renames(&host.config.definitions, vm, [(path.into(), kept)].into());
    }
    Ok(())
}

/// The round has not committed. The next one resumes from the new file. Can be repeated.
pub(super) fn undo(host: &Host, path: &Path, replacement: Replacement) -> io::Result<()> {
    let Replacement { aside, old_origin, .. } = replacement;
    if aside.try_exists()? {
        if_present(fs::rename(path, paths::partial(path))).map_err(at(path))?;
        set_origin(host, path, &aside, old_origin)?;
        paths::rename_new(&aside, path)?;
    }
    Ok(())
}

/// Puts a replica's disks on the backing images that another VM's round has brought, with their contents unchanged.
/// Can be repeated, because a rebased disk reads the same on either.
pub(super) fn rebase(host: &Host, vm: VmId, replica: &mut Replica) -> io::Result<()> {
    let Some(mut point) = replica.sound_point(&LocalFiles).cloned() else {
        return Ok(());
    };
    let moved = point.moved_backings(&LocalFiles);
    if moved.is_empty() {
        return Ok(());
    }
    host.target(vm).take_back(replica)?;
    point.disks.iter_mut().for_each(|held| held.stamp = None);
    replica.doubted.extend(point.disks.iter().map(|held| held.file.clone()));
    replica.point = Some(point.clone());
    host.records.replicas.put(vm, replica)?;

    let mut backings = point.backings.iter().map(|(path, _)| path);
    for held in &point.disks {
        let chain = point.described.manifest.backing_chain(point.item(held)?);
        let chain = Vec::from_iter(chain.filter(|it| it.local().is_some()).zip(&mut backings));
        if chain.iter().any(|(_, path)| moved.contains_key(*path)) {
            let earlier = chain
                .iter()
                .map(|(item, path)| (moved.get(*path).unwrap_or(path).as_path(), &*item.format));
            image::rebase(&held.file, &Vec::from_iter(earlier), chain[0].1)
                .map_err(at(&held.file))?;
        }
    }
    for held in &mut point.disks {
        held.stamp = Some(LocalFiles.sync(&held.file)?);
    }
    for (path, stamp) in &mut point.backings {
        *stamp = stamp_at(path)?;
    }
    replica.point = Some(point);
    host.records.replicas.put(vm, replica)
}

/// Records the origin that `path` has once `file` is there.
fn set_origin(host: &Host, path: &Path, file: &Path, origin: Option<Origin>) -> io::Result<()> {
    match origin {
        Some(origin) => host.records.provenance.set(path, stamp_at(file)?, origin),
        None => host.records.provenance.clear(path),
    }
}
