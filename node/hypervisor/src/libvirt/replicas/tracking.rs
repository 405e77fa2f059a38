//! Decides whether a VM's images get dirty bitmaps, and removes those that have outlived their use.
//!
//! QEMU cannot revert to an internal snapshot of an image with a bitmap, and libvirt has ended the guest by the time
//! that shows. So libvirt's hook [takes it out](super::cold_start) between two runs of QEMU. Without that
//! hook, and for an image that cannot store one, the bitmap is only in QEMU's memory.

use std::{
    collections::BTreeSet,
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use virt::domain::Domain;

use super::cold_start;
use crate::{
    VmId,
    files::{access, image::Qcow2, status::Filesystem},
    libvirt::{
        api::{
            failure::Failure,
            xml::{self, Query},
        },
        disks::{bitmaps, memory_bitmaps, overlay},
        host::{Host, describe},
        needs::{Item, Manifest, policy, references},
        records::{
            protection::{self, Changes, Protection, Shutdown},
            saved_bitmaps::Directory,
            stopped::Stopped,
        },
        support::now_ms,
    },
    preflight::Finding,
};

/// How long after the last request to shut down a restart may take to begin its transfer.
const SHUTDOWN_MS: u64 = 600_000;

/// Lets a restart's last round use the bitmaps that QEMU stores when it exits.
pub(crate) fn keep_through_shutdown(host: &Host, vm: VmId) -> io::Result<()> {
    let record = host.records.protections.get(vm);
    let Some(run) = record.and_then(|it| protection::run_of(&host.config.run_directory, &it.name))
    else {
        return Ok(());
    };
    host.records
        .protections
        .change(vm, |it| it.shutdown = Some(Shutdown { run, until_ms: now_ms() + SHUTDOWN_MS }))
}

/// Whether the VM's images may store bitmaps.
pub(super) fn is_on(host: &Host, manifest: &Manifest) -> bool {
    policy::replication(manifest).track_changes.unwrap_or_else(|| host.has_hook())
}

/// Whether all writes to a running guest's disk can be seen. Neither QEMU nor the kernel counts another host's writes.
pub(super) fn is_plain(manifest: &Manifest, item: &Item) -> bool {
    !item.shareable && manifest.shows_all_writes(item)
}

/// Where to track the changes of a running guest's disk, whose image `stores` a bitmap or not.
pub(super) fn choose(manifest: &Manifest, item: &Item, stores: bool) -> Changes {
    if stores {
        Changes::InBitmap
    } else if policy::replication(manifest).track_changes != Some(false) && is_plain(manifest, item)
    {
        Changes::InMemory
    } else {
        Changes::Unknown
    }
}

/// What the operator should know about a VM's rounds.
pub(super) fn warning(host: &Host, manifest: &Manifest) -> Option<Finding> {
    manifest
        .items
        .iter()
        .find(|item| item.writable && item.header().is_some() && !host.has_hook())?;
    let (problem, fix) = match policy::replication(manifest).track_changes {
        Some(false) => return None,
        Some(true) => (
            "reverting to an internal snapshot can shut the VM off",
            "install the hook and restart libvirt",
        ),
        None => (
            "a restart migration reads all of its data",
            "install the hook and restart libvirt, or, if the VM never reverts to internal snapshots, run `lifeboat policy VM --track-changes yes`",
        ),
    };
    Some(Finding::warning(
        "tracking-limited",
        format!("libvirt has not called Lifeboat's hook, so {problem}"),
        fix,
    ))
}

/// Removes Lifeboat's dirty bitmaps from the images of a VM whose QEMU has ended or is about to start. Those that are
/// complete are saved, and put back for the start. For libvirt's hook, which must not call libvirt. `definition` is the
/// XML that the hook gets.
///
/// # Errors
/// The first image that keeps a bitmap. The others are still dealt with.
pub fn remove_bitmaps(state_dir: &Path, definition: &str, is_starting: bool) -> io::Result<()> {
    let document = xml::parse(definition).map_err(io::Error::other)?;
    let domain = document.root_element();
    let Some(vm) = domain.text_at("uuid").and_then(|it| it.parse::<VmId>().ok()) else {
        return Ok(());
    };
    // The record knows the paths of volumes, and the definition those of a recent block copy.
    let record =
        lifeboat_store::read::<Protection>(&state_dir.join(format!("protected/{vm}.json")));
    let record = record.ok().flatten().unwrap_or_default();
    if !is_starting && record.stopped_run().is_some() && !has_snapshot(record.images(false)) {
        return Ok(());
    }
    let (directory, mut carried) =
        (Directory::of(state_dir, vm), cold_start::disks(domain, &record));
    if policy::replication_in(definition).track_changes == Some(false) {
        carried.clear();
    }
    let mut images = record.tracked.clone();
    let restored = directory.read().filter(|it| it.restored_in.is_some()).unwrap_or_default();
    images.extend(restored.images.into_keys().map(PathBuf::from));
    let saved = if is_starting { Ok(()) } else { cold_start::save(&directory, &record, &carried) };
    let disks = references::of_domain(domain, &[]);
    let qcow2 = disks
        .iter()
        .filter(|it| it.layers.first().is_some_and(|top| top.format.as_deref() == Some("qcow2")));
    images.extend(qcow2.filter_map(|it| it.written_path()).map(Path::to_owned));
    images.retain(|path| (is_starting || !may_be_shared(path)) && !may_be_a_point(path));
    let mut results = Vec::from_iter(images.iter().map(|path| bitmaps::strip(path).map(drop)));
    results.push(if is_starting {
        cold_start::restore(&directory, &record, &carried, Stopped::of(state_dir).get(vm))
    } else {
        saved
    });
    results.into_iter().collect()
}

/// Records durably that a VM is about to run. For libvirt's hook, after [`remove_bitmaps`].
///
/// # Errors
/// The VM must not start, since its disks could later pass for unchanged.
pub fn note_start(state_dir: &Path, vm: VmId) -> io::Result<()> {
    Stopped::of(state_dir).end(vm)
}

/// Whether [`clean_up`] has anything to do.
pub(super) fn is_due(host: &Host, vm: VmId, record: &Protection) -> bool {
    has_snapshot(record.images(true))
        || cold_start::news(host, vm, record).is_some()
        || !record.lost_checkpoints.is_empty()
        || !spare(host, record).is_empty()
        || record.has_spare_memory_bitmaps(run_of(host, record).as_deref())
        || closed(host, record).next().is_some()
}

/// The caller has the VM's turn.
pub(super) fn clean_up(host: &Host, vm: VmId, domain: Option<&Domain>) -> Result<(), Failure> {
    let protections = &host.records.protections;
    cold_start::take_in(host, vm)?;
    if has_snapshot(protections.get(vm).unwrap_or_default().images(true)) {
        protections.change(vm, Protection::stop_tracking)?;
    }
    let Some(record) = protections.get(vm).filter(|record| is_due(host, vm, record)) else {
        return Ok(());
    };
    let (spare, mut clean) = (spare(host, &record), BTreeSet::new());
    let run = run_of(host, &record);
    let drops_memory_bitmaps = record.has_spare_memory_bitmaps(run.as_deref());
    if let Some(domain) = domain.filter(|_| drops_memory_bitmaps && record.memory_bitmaps == run) {
        memory_bitmaps::Nodes::keeping(domain, &[])?;
    }
    // A QEMU that is starting has yet to open these.
    let mut written = BTreeSet::new();
    if let Some(domain) = domain {
        let (manifest, in_use) =
            (describe::manifest(host, domain, vm)?, bitmaps::foreign_checkpoints(domain)?);
        written
            .extend(manifest.items.iter().filter(|it| it.changing).map(|it| it.path().to_owned()));
        let lost = record.lost_checkpoints.difference(&in_use).cloned();
        // The hook has usually removed these, and libvirt would show a checkpoint for the attempt.
        let is_gone = |lineage| {
            record.is_of_earlier_run(lineage, run.as_deref())
                && !bitmaps::may_be_stored(&manifest, lineage)
        };
        spare
            .iter()
            .copied()
            .filter(|lineage| !is_gone(*lineage))
            .map(bitmaps::name)
            .chain(lost)
            .try_for_each(|name| bitmaps::remove(domain, &manifest, &name))?;
        if spare.len() == record.bitmaps.len() && manifest.run.is_some() {
            let tops = manifest.items.iter().filter(|item| item.changing);
            clean.extend(
                tops.flat_map(|top| manifest.backing_chain(top).chain([top]))
                    .map(|item| item.path().to_owned()),
            );
        }
    }
    for path in closed(host, &record).filter(|path| !written.contains(*path)) {
        let has_left = domain.is_none() && may_be_shared(path);
        clean.extend((has_left || bitmaps::strip(path)?).then(|| path.clone()));
    }
    Ok(protections.change(vm, |it| {
        it.bitmaps.retain(|one| !spare.contains(one));
        it.tracked.retain(|path| !clean.contains(path));
        it.lost_checkpoints.clear();
        it.memory_bitmaps.take_if(|_| drops_memory_bitmaps);
    })?)
}

fn run_of(host: &Host, record: &Protection) -> Option<String> {
    protection::run_of(&host.config.run_directory, &record.name)
}

/// The lineages whose bitmaps to remove now.
fn spare(host: &Host, record: &Protection) -> Vec<u64> {
    let run = run_of(host, record);
    if awaits_start(host, record) { Vec::new() } else { record.spare_bitmaps(run.as_deref()) }
}

/// The images that may have a bitmap and that QEMU has closed, such as detached disks.
fn closed<'a>(host: &Host, record: &'a Protection) -> impl Iterator<Item = &'a PathBuf> + use<'a> {
    let waits = awaits_start(host, record) || record.stopped_run().is_some();
    record
        .tracked
        .iter()
        .filter(move |path| !waits && overlay::is_open(path).is_ok_and(|is_open| !is_open))
}

/// Removing a bitmap locks the images of a shut-off VM, which could make its start fail. So it waits for that start,
/// unless the bitmaps would stay for good or keep a snapshot from being reverted.
fn awaits_start(host: &Host, record: &Protection) -> bool {
    run_of(host, record).is_none() && record.terms.is_some() && !has_snapshot(record.images(false))
}

fn has_snapshot<'a>(mut images: impl Iterator<Item = &'a Path>) -> bool {
    let header = |path| Qcow2::read(&access::open(path).ok()?).ok()?;
    images.any(|path| header(path).is_some_and(|header| header.snapshots > 0))
}

/// Whether an image below a temporary overlay has another name. Any write would void the recovery points that use it, so
/// its bitmaps stay until the merge.
fn may_be_a_point(image: &Path) -> bool {
    overlay::path(image).exists() && image.metadata().is_ok_and(|it| it.nlink() > 1)
}

/// Whether a VM that has left may be using the image on another host, where no lock need show that.
fn may_be_shared(path: &Path) -> bool {
    !path.is_file() || !Filesystem::of(path).is_ok_and(|it| !it.networked)
}
