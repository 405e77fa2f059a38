//! Merges a migration's overlays into the images below. Every step can be repeated after a crash.
//!
//! QEMU and the persistent definition cannot leave an overlay at the same instant, and a boot on an outdated overlay
//! would hide newer writes. So the guest is paused from before QEMU's switch until nothing can boot on the overlay.
//! Meanwhile the disk has the same contents with it and without.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use quick_xml::escape::escape;
use virt::{domain::Domain, sys};

use super::{Replication, apparmor, pause, unmerged};
use crate::{
    VmId,
    files::{
        access, at, if_present,
        image::{self, Qcow2},
        paths,
    },
    libvirt::{
        api::{
            domain::definition_of,
            failure::Failure,
            jobs, monitor, raw,
            xml::{self, Query},
        },
        disks::{
            memory_bitmaps,
            overlay::{self, Overlay},
        },
        durable, hold,
        host::describe,
        needs::{self, rewrite, survey},
    },
    preflight::Finding,
};

/// Merges all of a domain's overlays, and gives it its own chains back.
pub(super) fn all(replication: &Replication, vm: VmId, domain: &Domain) -> Result<(), Failure> {
    for overlay in overlay::unconfirmed(domain)? {
        // libvirt answers this only after a snapshot that it is still taking.
        domain.block_stats(&overlay.target)?;
        if overlay::unconfirmed(domain)?.contains(&overlay) {
            merge_unconfirmed(replication, vm, domain, &overlay)?;
        }
    }
    overlay::refuse_if_lost(domain)?;
    for overlay in overlay::named_in(&domain.xml_desc(0)?)? {
        if let Some(Finding { problem, fix, .. }) = obstacle(domain)? {
            return Err(Failure::Refused(format!("{problem}; {fix}")));
        }
        if domain.is_active()? {
            commit_until_ready(replication, vm, domain, &overlay)?;
            switch(replication, vm, domain, &overlay, || {
                Ok(jobs::pivot(domain, &overlay.target)?)
            })?;
        } else if unmerged::volume(&replication.host, vm, &overlay).is_some() {
            // Only the VM's owner may write to a volume.
            continue;
        } else {
            merge_shut_off(domain, &overlay)?;
        }
        let file = &overlay.file;
        if is_named(domain, file)? {
            return Err(Failure::Refused(format!("its definition still names {}", file.display())));
        }
        durable::remove(file)?;
    }
    Ok(())
}

/// Why a domain's overlays stay. A merge would destroy the snapshot.
pub(super) fn obstacle(domain: &Domain) -> Result<Option<Finding>, Failure> {
    Ok(overlay::in_snapshot(domain)?.map(|file| {
        let problem = format!(
            "a snapshot needs the temporary overlay {}, so that is not merged, and a migration copies the disks in full",
            file.display()
        );
        Finding::warning("overlay-in-snapshot", problem, "delete the snapshot when you no longer need it")
    }))
}

/// Merges the overlay of an image whose VM has left.
pub(super) fn file_of(image: &Path) -> io::Result<()> {
    let file = overlay::path(image);
    if file.try_exists()? {
        image::commit(&file)?;
        durable::remove(&file)?;
    }
    Ok(())
}

/// Has `complete` end a commit job that is ready.
fn switch(
    replication: &Replication,
    vm: VmId,
    domain: &Domain,
    overlay: &Overlay,
    complete: impl FnOnce() -> Result<(), Failure>,
) -> Result<(), Failure> {
    // Under `cache='unsafe'`, QEMU flushes nothing. This keeps the sync in the pause short.
    durable::sync(&overlay.image())?;
    let record = replication.host.records.protections.get(vm).unwrap_or_default();
    let switched = pause::begin(&replication.host, vm, domain, Some(overlay)).and_then(|()| {
        record.memory_bitmaps.map(|_| memory_bitmaps::hand_down(domain, overlay)).transpose()?;
        complete()
    });
    finish_switch(replication, vm, Some(domain))?;
    switched
}

/// Lets the guest continue, on whichever image a switch has left it. Does nothing unless one has begun.
pub(super) fn finish_switch(
    replication: &Replication,
    vm: VmId,
    domain: Option<&Domain>,
) -> Result<(), Failure> {
    let (Some(domain), Some(overlay)) = (domain, pause::overlay(&replication.host, vm)) else {
        return pause::end(replication, vm, domain);
    };
    if !domain.is_active()? {
        return pause::end(replication, vm, None);
    }
    let file = &overlay.file;
    // After a crash of libvirtd, only QEMU knows which image the guest is on.
    let is_in_doubt = is_named(domain, file)? || overlay::is_open(file)?;
    if is_in_doubt && (!monitor::close(domain, file)? || overlay::is_open(file)?) {
        return pause::end(replication, vm, Some(domain));
    }
    if is_in_doubt {
        match return_to_overlay(replication, vm, domain, &overlay) {
            Ok(true) => return pause::end(replication, vm, Some(domain)),
            Ok(false) => {}
            // Whether QEMU has switched is unknown, and is found out again.
            Err(failure @ Failure::Libvirt(_)) => return Err(failure),
            Err(failure) => {
                tracing::warn!(%vm, %failure, "cannot repeat a merge that libvirt has lost track of")
            }
        }
    }
    // While it is open, its blocks are not freed. That can take long, and waits until the guest runs.
    let _open = if_present(access::open(file)).map_err(at(file))?;
    if let Err(failure) = shrink(domain, &overlay) {
        tracing::warn!(%vm, %failure, "the disk {} stays larger than it was", overlay.target);
    }
    // QEMU has left the overlay, so that has to go even if this fails.
    let synced = durable::sync(&overlay.image());
    // Either step keeps a boot off the overlay. The second also covers a managed save.
    let dropped = drop_from_definition(domain, &overlay);
    let removed = durable::remove(file);
    if dropped.is_ok() || removed.is_ok() {
        pause::end(replication, vm, Some(domain))?;
    }
    dropped.and(removed.and(synced).map_err(Failure::from))
}

/// The size of an overlay, if the image below is larger. A merge only grows that.
fn smaller_size(overlay: &Overlay) -> io::Result<Option<(u64, String)>> {
    let header = if_present(access::open(&overlay.file))?.map(|it| Qcow2::read(&it)).transpose()?;
    let Some(Qcow2 { virtual_size, backing_format: Some(format), .. }) = header.flatten() else {
        return Ok(None);
    };
    let below = survey::examine(&overlay.image(), format == "qcow2")?;
    let is_larger = below.header.map_or(below.size, |it| it.virtual_size) > virtual_size;
    Ok(is_larger.then_some((virtual_size, format)))
}

/// Gives a guest that has left an overlay the size that it had there, unless it may have used the rest since.
fn shrink(domain: &Domain, overlay: &Overlay) -> Result<(), Failure> {
    let Some((size, _)) = smaller_size(overlay)? else { return Ok(()) };
    if raw::state(domain)?.0 != sys::VIR_DOMAIN_PAUSED {
        return Err(Failure::Refused("somebody has resumed the guest".into()));
    }
    Ok(domain.block_resize(&overlay.target, size, sys::VIR_DOMAIN_BLOCK_RESIZE_BYTES)?)
}

/// If libvirt has missed that QEMU left an overlay, gives QEMU a new one, so that libvirt is right again.
fn return_to_overlay(
    replication: &Replication,
    vm: VmId,
    domain: &Domain,
    overlay: &Overlay,
) -> Result<bool, Failure> {
    if jobs::block_job_left(domain, &overlay.target)?.is_some() {
        return Ok(false);
    }
    let (live, file) = (domain.xml_desc(0)?, &overlay.file);
    let document = xml::parse(&live)?;
    let mut disks = document.root_element().all("devices/disk").into_iter();
    let disk = disks.find(|disk| overlay::of_disk(*disk).map(Path::new) == Some(file));
    // A boot must find the writes to the new overlay.
    let is_defined = overlay::named_in(&definition_of(domain)?)?.contains(overlay);
    let Some(index) =
        disk.filter(|_| is_defined).and_then(|disk| disk.attribute_at("source", "index"))
    else {
        return Ok(false);
    };
    let manifest = describe::manifest(&replication.host, domain, vm)?;
    let Some(image) = manifest.items.iter().find(|item| item.path() == overlay.image()) else {
        return Ok(false);
    };
    // The old one is outdated if somebody has resumed the guest.
    overlay::create_image(image, &paths::partial(file))?;
    fs::rename(paths::partial(file), file).map_err(at(file))?;
    fs::File::open(paths::directory(file))?.sync_all()?;

    monitor::attach(domain, file, image.path(), index).map(|()| true)
}

fn is_named(domain: &Domain, file: &Path) -> Result<bool, Failure> {
    let definitions = [domain.xml_desc(0)?, definition_of(domain)?];
    Ok(definitions.iter().any(|text| text.contains(&*escape(file.to_string_lossy()))))
}

fn drop_from_definition(domain: &Domain, overlay: &Overlay) -> Result<(), Failure> {
    let definition = definition_of(domain)?;
    if overlay::named_in(&definition)?.contains(overlay) && domain.is_persistent()? {
        let definition = rewrite::drop_top_image(&definition, &overlay.target)?;
        return durable::define(&domain.connect()?, &definition).map(drop);
    }
    // libvirt has changed it.
    Ok(durable::sync_definitions()?)
}

fn merge_unconfirmed(
    replication: &Replication,
    vm: VmId,
    domain: &Domain,
    overlay: &Overlay,
) -> Result<(), Failure> {
    let file = &overlay.file;
    let was_open = overlay::is_open(file)?;
    if was_open {
        if !monitor::close(domain, file)? {
            let (is_ready, left) = (|| monitor::is_ready(domain), || monitor::bytes_left(domain));
            if is_ready()?.is_none() {
                let commit = || monitor::commit(domain, file, &overlay.image());
                begin_paused(replication, vm, domain, commit, is_ready, left)?;
            }
            monitor::await_ready(is_ready, left)?;
            return switch(replication, vm, domain, overlay, || monitor::complete(domain));
        }
        if overlay::is_open(file)? {
            return Err(Failure::Refused(format!("{} is in use", file.display())));
        }
    } else if !overlay::unconfirmed(domain)?.contains(overlay) {
        // The guest has stopped meanwhile, and may have left writes in it.
        return Ok(());
    }
    drop_from_definition(domain, overlay)?;
    Ok(if was_open { durable::remove(file) } else { overlay::set_aside(file) }?)
}

/// Starts a commit job, and keeps the guest paused until QEMU has mapped the overlay. From 8.1 on, QEMU loses a write
/// to a part that it has just mapped as empty (<https://gitlab.com/qemu-project/qemu/-/issues/3273>). A running guest's
/// QEMU may be older than the installed one, so this does not go by the version.
fn begin_paused(
    replication: &Replication,
    vm: VmId,
    domain: &Domain,
    commit: impl FnOnce() -> Result<(), Failure>,
    is_ready: impl Fn() -> Result<Option<bool>, Failure>,
    bytes_left: impl Fn() -> Result<Option<u64>, Failure>,
) -> Result<(), Failure> {
    // libvirt gives one byte for a job that has no size yet.
    let has_mapped = || match is_ready()? {
        Some(false) => Ok(Some(bytes_left()? > Some(1))),
        other => Ok(other),
    };
    hold::at("merge");
    let begun = pause::begin(&replication.host, vm, domain, None).and_then(|()| {
        commit()?;
        hold::at("merge-begun");
        monitor::await_ready(has_mapped, || Ok(None))
    });
    pause::end(replication, vm, Some(domain)).and(begun)
}

fn commit_until_ready(
    replication: &Replication,
    vm: VmId,
    domain: &Domain,
    overlay: &Overlay,
) -> Result<(), Failure> {
    let target = overlay.target.as_str();
    // `None` without a job.
    let is_ready = || -> Result<Option<bool>, Failure> {
        let live = domain.xml_desc(0)?;
        let document = xml::parse(&live)?;
        let disks = document.root_element().all("devices/disk");
        let disk =
            disks.into_iter().find(|disk| disk.attribute_at("target", "dev") == Some(target));
        match disk.and_then(|disk| disk.first("mirror")) {
            Some(job) if job.attribute("job") != Some("active-commit") => {
                Err(Failure::Refused("another block job is running".into()))
            }
            job => Ok(job.map(|job| job.attribute("ready") == Some("yes"))),
        }
    };
    let bytes_left = || Ok(jobs::block_job_left(domain, target)?);
    if is_ready()?.is_none() {
        if let Some(image) = file_below(&domain.xml_desc(0)?, overlay)? {
            apparmor::allow_commit(&apparmor::rules_of(&domain.uuid_string()?), &image)?;
        }
        let commit = || Ok(jobs::commit_top(domain, target)?);
        begin_paused(replication, vm, domain, commit, is_ready, bytes_left)?;
    } else if bytes_left()?.is_none() {
        return Err(Failure::Refused("libvirt has lost a block job in a crash, and starts no other; migrate the VM, or run `virsh managedsave` and `virsh start`".into()));
    }
    monitor::await_ready(is_ready, bytes_left)
}

/// `None` for a network disk.
fn file_below(live: &str, overlay: &Overlay) -> Result<Option<PathBuf>, Failure> {
    let document = xml::parse(live)?;
    let mut disks = document.root_element().all("devices/disk").into_iter();
    let disk = disks.find(|it| it.attribute_at("target", "dev") == Some(&overlay.target));
    let named = |key| disk?.attribute_at("backingStore/source", key).map(PathBuf::from);
    Ok(Some(overlay.image()).filter(|it| it.exists()).or(named("file")).or(named("dev")))
}

fn merge_shut_off(domain: &Domain, overlay: &Overlay) -> Result<(), Failure> {
    if needs::managed_save(&domain.name()?).try_exists()? {
        return Err(Failure::Refused("its managed save needs the overlay".into()));
    }
    let before = definition_of(domain)?;
    let after = rewrite::drop_top_image(&before, &overlay.target)?;
    image::commit(&overlay.file)?;
    if let Some((size, format)) = smaller_size(overlay)? {
        image::resize(&overlay.image(), &format, size)
            .and_then(|()| durable::sync(&overlay.image()))?;
    }
    let connection = domain.connect()?;
    durable::define(&connection, &after)?;
    // Started in between, it writes to the overlay.
    if overlay::named_in(&domain.xml_desc(0)?)?.contains(overlay) {
        durable::define(&connection, &before)?;
        return Err(Failure::Refused("it was started meanwhile".into()));
    }
    Ok(())
}
