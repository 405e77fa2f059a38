//! Turns a replica into a recovered VM's files.
//!
//! Invariants:
//! - A promotion is recorded before any file is put in place, and does not change the replica's contents.
//! - Defining the VM commits it. After a crash or an error, [`settle`] finishes it if the VM is defined, and undoes it
//!   otherwise. Both can be repeated.

use std::{fs, io, os::unix::fs::MetadataExt, path::Path};

use virt::{connect::Connect, domain::Domain};

use super::{seal, storage};
use crate::{
    VmId,
    files::{
        at, if_present, image,
        local::LocalFiles,
        paths::{self, dated},
        removal,
        status::stamp_at,
    },
    libvirt::{
        activity::phase::Work,
        admission,
        api::{calls, failure::Failure},
        disks::{overlay, retired, staging},
        durable,
        host::Host,
        records::replica::{Held, Layered, Point, Promotion, Replica},
    },
};

fn plan(point: &Point, layered: Option<&Layered>) -> io::Result<Promotion> {
    let mut promotion = Promotion::default();
    promotion.layered = layered.cloned().map(Box::new);
    let others = layered.into_iter().flat_map(|it| it.overlays.iter().chain(&it.unattached));
    for held in point.disks.iter().chain(&point.state).chain(others) {
        // A replaced instance may have left the very image that a layered point is built on.
        if held.path.try_exists()? && (layered.is_some() || !held.is_in_place(&LocalFiles)) {
            promotion.asides.insert(held.path.clone(), dated(&held.path, "kept"));
        }
    }
    Ok(promotion)
}

fn overlays(promotion: &Promotion) -> &[Held] {
    promotion.layered.as_ref().map_or(&[], |it| &it.overlays)
}

/// Each overlay that is in the way together with its disk: its path and new name, and those of the disk.
fn pairs<'a>(
    promotion: &'a Promotion,
    point: &'a Point,
) -> impl Iterator<Item = [(&'a Held, &'a Path); 2]> {
    let with_aside = |held: &'a Held| Some((held, &**promotion.asides.get(&held.path)?));
    let pairs = overlays(promotion).iter().zip(&point.disks);
    pairs.filter_map(move |(overlay, disk)| Some([with_aside(overlay)?, with_aside(disk)?]))
}

fn place(promotion: &Promotion, point: &Point, qemu: Option<(u32, u32)>) -> io::Result<()> {
    for [(overlay, _), (disk, aside)] in pairs(promotion, point) {
        overlay::follow_rename(&overlay.path, &disk.path, aside)?;
    }
    for Held { path, .. } in overlays(promotion) {
        promotion.asides.get(path).map(|aside| paths::rename_new(path, aside)).transpose()?;
    }
    let set_aside = |Held { path, .. }: &Held| {
        let Some(aside) = promotion.asides.get(path) else { return Ok(()) };
        overlay::keep_with_image(path, admission::list_overlays(path)?.into_iter())?;
        paths::rename_new(path, aside)
    };
    promotion.layered.iter().flat_map(|it| &it.unattached).try_for_each(set_aside)?;
    let disks = point.disks.iter().map(|it| (it, true));
    for (held, is_disk) in disks.chain(point.state.iter().map(|it| (it, false))) {
        set_aside(held).and_then(|()| put_in_place(point, held, is_disk, qemu))?;
    }
    overlays(promotion).iter().try_for_each(|held| put_in_place(point, held, true, qemu))
}

/// A file that a guest has written to stays.
fn undo(promotion: &Promotion, point: &Point) -> io::Result<()> {
    let was_free = |held: &Held| promotion.asides.get(&held.path).is_none_or(|it| it.exists());
    let is_unchanged = |held: &Held| stamp_at(&held.path).ok() == held.stamp;
    for (index, held) in point.disks.iter().enumerate() {
        let overlay = overlays(promotion).get(index).filter(|it| it.is_in_place(&LocalFiles));
        if overlay.is_none_or(is_unchanged) {
            overlay.map(|it| durable::remove(&it.path)).transpose()?;
            if held.is_in_place(&LocalFiles) && was_free(held) && is_unchanged(held) {
                durable::remove(&held.path)?;
            }
        }
    }
    for held in &point.state {
        if was_free(held) && if_present(fs::read(&held.path))? == if_present(fs::read(&held.file))?
        {
            durable::remove(&held.path)?;
        }
    }
    for (path, aside) in &promotion.asides {
        if aside.try_exists()? && !path.try_exists()? {
            paths::rename_new(aside, path)?;
        }
    }
    for [(overlay, _), (disk, aside)] in pairs(promotion, point).filter(|it| !it[1].1.exists()) {
        overlay::follow_rename(&overlay.path, aside, &disk.path)?;
    }
    removal::remove_all(promotion.layered.iter().flat_map(|it| it.files()))
}

fn put_in_place(
    point: &Point,
    held: &Held,
    is_disk: bool,
    qemu: Option<(u32, u32)>,
) -> io::Result<()> {
    let local = point.item(held)?.local();
    let local = local.ok_or_else(|| io::Error::other("a held file is not local"))?;
    let (path, directory) = (&held.path, paths::directory(&held.path));
    staging::create_directory(directory, Some(&local.directory_access), qemu)?;
    if !is_disk {
        let partial = paths::partial(path);
        if_present(fs::remove_file(&partial))?;
        fs::copy(&held.file, &partial).map_err(at(path))?;
        fs::File::open(&partial)?.sync_all()?;
        paths::rename_new(&partial, path)?;
    } else if !held.is_in_place(&LocalFiles) {
        fs::hard_link(&held.file, path).map_err(at(path))?;
    }
    let file = fs::File::open(path)?;
    local.access.apply(&file, qemu)?;
    file.sync_all()?;
    fs::File::open(directory)?.sync_all()
}

/// Records a layered point before its files are made, so that [`settle`] removes them. The caller has the VM's turn.
pub(super) fn announce(host: &Host, vm: VmId, layered: &Layered) -> io::Result<Promotion> {
    let mut replica = host.target(vm).recorded();
    let promotion = plan(&layered.point, Some(layered))?;
    replica.owned.extend(layered.point.disks.iter().map(|held| held.file.clone()));
    replica.promotion = Some(promotion.clone());
    host.records.replicas.put(vm, &replica).map(|()| promotion)
}

/// Puts the files of a `layered` point in place, or else those of the VM's replica, if it has one. The caller has the
/// VM's turn.
pub(super) fn begin(
    host: &Host,
    vm: VmId,
    layered: Option<&Layered>,
    qemu: Option<(u32, u32)>,
) -> Result<(), Failure> {
    if let Some(layered) = layered {
        return Ok(place(&announce(host, vm, layered)?, &layered.point, qemu)?);
    }
    let Some(mut replica) = host.records.replicas.get(vm) else { return Ok(()) };
    let point = replica.point.as_ref();
    let promotion = point.map(|it| plan(it, None)).transpose()?.unwrap_or_default();
    replica.promotion = Some(promotion.clone());
    host.records.replicas.put(vm, &replica)?;
    Ok(point.map_or(Ok(()), |point| place(&promotion, point, qemu))?)
}

/// Finishes or undoes a promotion, if there is one. The caller has the VM's turn.
pub(super) fn settle(host: &Host, connection: &Connect, vm: VmId) -> Result<(), Failure> {
    let replica = host.records.replicas.get(vm).filter(|it| it.is_promoted(&LocalFiles));
    // A migration puts the replica in place too, and concludes that itself.
    let Some(mut replica) = replica.filter(|_| !host.activity.is_migrating(vm)) else {
        return Ok(());
    };
    host.records.check(vm)?;
    if let Some(domain) = calls::find(connection, vm)? {
        return finish(host, vm, &domain, replica);
    }
    if let Some(promotion) = replica.promotion.take() {
        storage::refuse_if_used(host, connection, &replica)?;
        let point = promotion.layered.as_ref().map(|it| &it.point).or(replica.point.as_ref());
        point.map(|point| undo(&promotion, point)).transpose()?;
        for held in promotion.layered.iter().flat_map(|it| &it.point.disks) {
            replica.owned.remove(&held.file);
        }
        match promotion.layered.is_some() && replica.point.is_none() && replica.owned.is_empty() {
            true => host.records.replicas.remove(vm)?,
            false => host.records.replicas.put(vm, &replica)?,
        }
    }
    Ok(())
}

/// For callers that can go on without it. [`maintain`] tries again.
pub(super) fn try_settle(host: &Host, connection: &Connect, vm: VmId) {
    if let Err(failure) = settle(host, connection, vm) {
        tracing::warn!(%vm, %failure, "cannot clean up after a recovery; retrying");
    }
}

/// The VMs that may need [`settle`]. Does not touch the disk.
pub(super) fn candidates(host: &Host) -> Vec<VmId> {
    let replicas = &host.records.replicas;
    let mut vms = replicas.vms();
    vms.retain(|vm| {
        host.listed.vm(*vm).is_some() || replicas.get(*vm).is_some_and(|it| it.promotion.is_some())
    });
    vms
}

/// Settles each promotion that nothing else is working on.
pub(super) fn maintain(host: &Host, connection: &Connect) {
    for vm in candidates(host) {
        if let Ok(_turn) = host.activity.begin(vm, Work::CleanUp) {
            try_settle(host, connection, vm);
        }
    }
}

fn finish(host: &Host, vm: VmId, domain: &Domain, replica: Replica) -> Result<(), Failure> {
    durable::sync_definitions()?;
    let Promotion { asides, layered, .. } = replica.promotion.clone().unwrap_or_default();
    if let Some(layered) = layered {
        host.target(vm).note_layered(&replica, &layered)?;
    }
    keep_unplaced(&replica)?;
    retired::follow_renames(&host.config.definitions, vm, asides.clone());
    retired::rebase_snapshots(&host.config.definitions, vm, &asides, domain)?;
    if let Some(terms) = replica.source {
        let name = domain.name()?;
        host.records.protections.change(vm, |record| {
            record.name = name;
            record.set_terms(Some(terms));
            record.templates =
                replica.point.iter().flat_map(|it| it.described.manifest.templates()).collect();
        })?;
    }
    storage::keep_points(host, vm, Some(domain));
    if !domain.is_active()? && !seal::is_pending(host, vm) {
        for held in replica.point.iter().flat_map(|point| &point.disks) {
            // An aborted migration leaves a bitmap, which costs only a little space. A raw image has none.
            let _ = image::reset_bitmaps(&held.file, None);
        }
    }
    storage::delete(host, vm, None)
}

/// Renames the disks that the VM did not get, such as one whose first round was interrupted.
fn keep_unplaced(replica: &Replica) -> io::Result<()> {
    for file in replica.disk_files() {
        if if_present(file.metadata())?.is_some_and(|it| it.nlink() == 1) {
            let kept = dated(file, "incomplete");
            paths::rename_new(file, &kept)?;
            tracing::warn!(
                "VM {} was recovered without the replica {}, which is kept",
                replica.name,
                kept.display()
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::libvirt::records::replica::{self, tests::stored_in};

    fn contents(directory: &Path) -> Vec<String> {
        let read = |entry: io::Result<fs::DirEntry>| fs::read_to_string(entry.unwrap().path());
        let mut all = Vec::from_iter(fs::read_dir(directory).unwrap().map(|it| read(it).unwrap()));
        all.sort();
        all
    }

    #[test]
    fn a_promotion_is_undone_after_any_step() {
        for steps in 0..3 {
            let top = tempfile::tempdir().unwrap();
            let point = stored_in(top.path()).point.unwrap();
            let held = &point.disks[0];
            fs::write(&held.path, "old").unwrap();
            let promotion = plan(&point, None).unwrap();
            match steps {
                0 => {}
                1 => fs::rename(&held.path, &promotion.asides[&held.path]).unwrap(),
                _ => place(&promotion, &point, None).unwrap(),
            }
            assert_eq!(held.is_in_place(&LocalFiles), steps == 2);
            undo(&promotion, &point).and_then(|()| undo(&promotion, &point)).unwrap();
            assert_eq!(fs::read_to_string(&held.path).unwrap(), "old");
            assert_eq!(contents(top.path()), ["old", "replica"]);
            assert_eq!(point.damage(&LocalFiles, &[]), None);
        }
    }

    #[test]
    fn a_layered_point_is_undone_and_leaves_a_replaced_instance_its_overlay() {
        let backing = |file: &Path| {
            let header = image::Qcow2::read(&fs::File::open(file).unwrap()).unwrap().unwrap();
            header.backing_path(file).unwrap()
        };
        for is_placed in [false, true] {
            let top = tempfile::tempdir().unwrap();
            let point = stored_in(top.path()).point.unwrap();
            let (disk, path) = (&point.disks[0], overlay::path(&point.disks[0].path));
            fs::hard_link(&disk.file, &disk.path).unwrap();
            let file = replica::delta_of(&disk.file);
            for name in [&path, &file] {
                image::create_overlay(name, 512, &disk.path, "raw", false).unwrap();
            }
            let old = stamp_at(&path).unwrap().inode;
            let mut layered = Layered::plan(point.clone(), |_| Some(path.clone()));
            layered.overlays[0].stamp = stamp_at(&file).ok();
            let promotion = plan(&point, Some(&layered)).unwrap();
            if is_placed {
                place(&promotion, &point, None).unwrap();
                assert_eq!(backing(&promotion.asides[&path]), promotion.asides[&disk.path]);
                assert!(
                    disk.is_in_place(&LocalFiles) && layered.overlays[0].is_in_place(&LocalFiles)
                );
            }
            undo(&promotion, &point).and_then(|()| undo(&promotion, &point)).unwrap();
            assert_eq!((stamp_at(&path).unwrap().inode, backing(&path)), (old, disk.path.clone()));
            assert_eq!(fs::read_to_string(&disk.path).unwrap(), "replica");
            assert_eq!(fs::read_dir(&top).unwrap().count(), 2);
        }
    }

    #[test]
    fn a_disk_that_was_written_to_is_not_taken_back() {
        let top = tempfile::tempdir().unwrap();
        let point = stored_in(top.path()).point.unwrap();
        let promotion = plan(&point, None).unwrap();
        place(&promotion, &point, None).unwrap();
        fs::write(&point.disks[0].path, "written since").unwrap();
        undo(&promotion, &point).unwrap();
        assert!(
            point.disks[0].is_in_place(&LocalFiles) && point.damage(&LocalFiles, &[]).is_some()
        );
    }

    #[test]
    fn a_replica_file_that_the_vm_does_not_get_is_kept() {
        let top = tempfile::tempdir().unwrap();
        let mut replica = stored_in(top.path());
        let extra = top.path().join(format!(".extra{}0", replica::MARK));
        fs::write(&extra, "extra").unwrap();
        replica.owned.insert(extra);
        place(&Promotion::default(), replica.point.as_ref().unwrap(), None).unwrap();
        keep_unplaced(&replica).unwrap();
        for file in &replica.owned {
            if_present(fs::remove_file(file)).unwrap();
        }
        assert_eq!(contents(top.path()), ["extra", "replica"]);
    }
}
