//! Carries a VM's dirty bitmaps from one run of its QEMU to the next, so that a cold start needs no full comparison.
//!
//! The images of a shut-off VM have no bitmap, which would break a snapshot revert. So libvirt's hook moves the bitmaps
//! to the state directory when QEMU ends, and puts them back before it starts. The daemon need not run meanwhile.
//!
//! Invariants:
//! - a bitmap is saved only if a QEMU of this boot has closed it in order;
//! - it is put back only into an image that is unchanged since;
//! - every step may fail or be cut off, since the record is written last. That disk is then compared in full.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::MetadataExt,
    path::Path,
    time::UNIX_EPOCH,
};

use roxmltree::Node;

use lifeboat_replica::storage::Files;

use crate::{
    VmId,
    files::{
        access, chain,
        image::{self, Qcow2},
        local::LocalFiles,
        paths, signs,
        status::{Filesystem, stamp_at},
    },
    libvirt::{
        api::{names, xml::Query},
        disks::{bitmaps, overlay},
        host::Host,
        records::{
            protection::{self, Protection},
            saved_bitmaps::{Directory, Image, SavedBitmaps},
        },
        support::now_ms,
    },
};

/// A QEMU whose start is further from the hook's call may have been started without the hook.
const STARTS_WITHIN_MS: u64 = 120_000;

/// An image that the guest writes to, and that can have a bitmap.
pub(super) struct Disk {
    name: String,
    target: String,
    size: u64,
}

/// Those of a definition that a capture has had.
pub(super) fn disks<'a>(domain: Node<'a, 'a>, record: &Protection) -> Vec<Disk> {
    let disk = |node: Node<'a, 'a>| {
        node.attribute_at("driver", "type").filter(|it| *it == "qcow2")?;
        node.first("readonly").or(node.first("transient")).is_none().then_some(())?;
        // The hook cannot ask libvirt for the path of a volume.
        let path =
            record.images(false).find(|path| match node.attribute_at("source", "volume") {
                Some(volume) => path.ends_with(volume),
                None => node.attribute_at("source", "file").map(Path::new) == Some(path),
            })?;
        // Under another name it may be a recovery point, whose stamp must stay.
        path.metadata().ok().filter(|it| it.is_file() && it.nlink() == 1)?;
        let is_local = !Filesystem::of(path).ok()?.networked;
        let header = Qcow2::read(&access::open(path).ok()?).ok()??;
        (is_local && header.snapshots == 0 && !overlay::is_open(path).ok()?).then_some(Disk {
            name: path.to_str()?.into(),
            target: node.attribute_at("target", "dev")?.into(),
            size: header.virtual_size,
        })
    };
    domain.all("devices/disk").into_iter().filter_map(disk).collect()
}

/// Hook: QEMU has ended, or its start was refused.
pub(super) fn save(directory: &Directory, record: &Protection, disks: &[Disk]) -> io::Result<()> {
    let (before, boot) = (directory.read().unwrap_or_default(), signs::boot_id()?);
    let mut images = BTreeMap::new();
    if before.restored_in.is_some() {
        directory.remove()?;
    }
    for Disk { name, target, size } in disks {
        let (path, file) = (Path::new(name), directory.file(name));
        let restored =
            before.images.get(name).filter(|_| before.restored_in.as_ref() == Some(&boot));
        let complete = image::complete_bitmaps(path)?;
        let lineages = record.lineages(name, |lineage, mark| {
            // A restart migration leaves its bitmap in the image, which may have been edited since.
            let is_left =
                record.shutdown.as_ref().is_some_and(|it| Some(&*it.run) == mark.bitmap_run());
            complete.contains(&bitmaps::name(lineage))
                && !is_left
                && (mark.bitmap_run().is_some_and(|run| run.starts_with(&boot))
                    || restored.is_some_and(|it| it.lineages.contains(&lineage)))
        });
        let copy = || {
            lifeboat_store::create_directory(paths::directory(&file), 0o700)?;
            chain::create_layer(&file, *size)?;
            for lineage in &lineages {
                image::add_bitmap(&file, &bitmaps::name(*lineage), Some(path))?;
            }
            fs::File::open(&file)?.sync_all()
        };
        let is_copied = !lineages.is_empty() && copy().is_ok();
        if bitmaps::strip(path)? && is_copied {
            let image = Image { target: target.clone(), stamp: LocalFiles.sync(path)?, lineages };
            images.insert(name.clone(), image);
        }
    }
    write(directory, None, images)
}

/// Hook: QEMU is about to start, and its images have no bitmap. `stopped` is the number of the period that ends now.
pub(super) fn restore(
    directory: &Directory,
    record: &Protection,
    disks: &[Disk],
    stopped: Option<u64>,
) -> io::Result<()> {
    let before = directory.read().filter(|it| it.restored_in.is_none()).unwrap_or_default();
    let restore_disk = |Disk { name, target, .. }: &Disk| {
        let (path, file) = (Path::new(name), directory.file(name));
        let stamp = stamp_at(path).ok()?;
        let saved = before.images.get(name).filter(|it| it.stamp == stamp);
        let is_saved = |lineage: u64| saved.is_some_and(|it| it.lineages.contains(&lineage));
        let lineages =
            record.lineages(name, |it, mark| is_saved(it) || mark.rests_at(stamp, stopped));
        let added = lineages.iter().try_for_each(|it| {
            image::add_bitmap(path, &bitmaps::name(*it), is_saved(*it).then_some(&*file))
        });
        added.inspect_err(|_| drop(bitmaps::strip(path))).ok().filter(|()| !lineages.is_empty())?;
        Some((name.clone(), Image { target: target.clone(), stamp, lineages }))
    };
    let images = disks.iter().filter_map(restore_disk).collect();
    directory
        .remove()
        .and_then(|()| write(directory, Some(signs::boot_id()?), images))
        // Nothing would remove bitmaps that no record has.
        .inspect_err(|_| disks.iter().for_each(|it| drop(bitmaps::strip(it.name.as_ref()))))
}

fn write(
    directory: &Directory,
    restored_in: Option<String>,
    images: BTreeMap<String, Image>,
) -> io::Result<()> {
    if images.is_empty() {
        return Ok(());
    }
    directory.write(&SavedBitmaps { at_ms: now_ms(), restored_in, images })
}

/// Daemon: what the hook has done that the VM's record does not have yet.
pub(super) fn news(host: &Host, vm: VmId, record: &Protection) -> Option<SavedBitmaps> {
    let runs = || protection::run_of(&host.config.run_directory, &record.name).is_some();
    let saved = host.records.protections.saved_bitmaps(vm).read();
    saved.filter(|it| Some(it.at_ms) != record.saved_at_ms && (it.restored_in.is_none() || runs()))
}

/// Daemon: adds those news to the record. The caller has the VM's turn.
pub(super) fn take_in(host: &Host, vm: VmId) -> io::Result<()> {
    let Some(record) = host.records.protections.get(vm) else { return Ok(()) };
    // The hook writes its record before QEMU starts, so in this order the record is not that of an earlier run.
    let run = protection::run_of(&host.config.run_directory, &record.name);
    let Some(saved) =
        news(host, vm, &record).filter(|it| it.restored_in.is_none() || run.is_some())
    else {
        return Ok(());
    };
    let run = run.filter(|run| {
        saved.restored_in.as_ref().is_some_and(|boot| run.starts_with(boot))
            && started_at_ms(host, &record.name)
                .is_some_and(|at| at.abs_diff(saved.at_ms) < STARTS_WITHIN_MS)
    });
    host.records.protections.change(vm, |record| {
        record.saved_at_ms = Some(saved.at_ms);
        for (name, Image { target, stamp, lineages }) in &saved.images {
            if saved.restored_in.is_none() {
                marks(record, name, lineages).for_each(|mark| mark.note_saved(*stamp));
                continue;
            }
            record.bitmaps.extend(lineages);
            record.tracked.insert(name.into());
            if let Some(run) = &run {
                marks(record, name, lineages).for_each(|mark| mark.continue_in(run, target));
            }
        }
    })
}

fn marks<'a>(
    record: &'a mut Protection,
    name: &str,
    lineages: &BTreeSet<u64>,
) -> impl Iterator<Item = &'a mut protection::Mark> {
    let baselines = record.baselines.iter_mut().filter(move |it| lineages.contains(&it.lineage));
    baselines.filter_map(move |it| it.disks.get_mut(name))
}

fn started_at_ms(host: &Host, name: &str) -> Option<u64> {
    let file = fs::metadata(names::pid_file(&host.config.run_directory, name)).ok()?;
    file.modified().ok()?.duration_since(UNIX_EPOCH).ok()?.as_millis().try_into().ok()
}
