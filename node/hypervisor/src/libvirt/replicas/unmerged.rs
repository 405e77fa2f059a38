//! Temporary overlays that no persistent definition can be relied on to name, or that lie on a volume.
//!
//! A manager replaces definitions, and a transient VM has none. So these overlays are noted in the VM's record, and the
//! libvirt hook refuses a start without them.
//!
//! Invariant: an overlay is written to a volume only if no other host can have run the VM on that volume since.

use std::{io, path::Path};

use virt::{connect::Connect, domain::Domain};

use super::{merge, seal};
use crate::{
    VmId,
    files::{
        at,
        chain::{self, Layer},
        export::{Export, Mode},
        nbd::Context,
        status::{self, stamp_at},
    },
    libvirt::{
        activity::phase::Work,
        api::{calls, domain::definition_of, failure::Failure, xml},
        disks::{
            overlay::{self, Overlay},
            volume::{self, Opener},
        },
        durable,
        host::Host,
        needs::{Manifest, managed_save, rewrite, volumes::Volume},
        records::protection::{Protection, run_of},
    },
};

/// The volume below an overlay.
pub(super) fn volume(host: &Host, vm: VmId, overlay: &Overlay) -> Option<Volume> {
    host.records.homes.ties(vm)?.volumes.into_iter().find(|it| it.stand_in == overlay.image())
}

fn noted(host: &Host, vm: VmId) -> Vec<Overlay> {
    host.records.protections.get(vm).unwrap_or_default().overlays
}

fn forget(host: &Host, vm: VmId, overlay: &Overlay) -> io::Result<()> {
    host.records.protections.change(vm, |it| it.overlays.retain(|one| one != overlay))
}

/// Notes the overlays that a VM has come home with.
pub(super) fn note_named(host: &Host, vm: VmId, domain: &Domain) -> Result<(), Failure> {
    let (name, overlays) = (domain.name()?, overlay::named_in(&definition_of(domain)?)?);
    if overlays.is_empty() {
        return Ok(());
    }
    Ok(host.records.protections.change(vm, |it| (it.name, it.overlays) = (name, overlays))?)
}

/// The VMs that do not run here, and have such an overlay. Does not ask libvirt.
pub(crate) fn vms(host: &Host) -> Vec<VmId> {
    let waits = |it: Protection| {
        !it.overlays.is_empty() && run_of(&host.config.run_directory, &it.name).is_none()
    };
    let mut all = host.records.protections.vms();
    all.retain(|vm| host.records.protections.get(*vm).is_some_and(waits));
    all
}

/// Fails if the disks, as the manifest has them, lack the writes in such an overlay.
pub(crate) fn refuse_reading(host: &Host, manifest: &Manifest) -> Result<(), Failure> {
    let is_unnamed =
        |it: &Overlay| it.file.exists() && manifest.items.iter().all(|item| item.path() != it.file);
    match manifest.volumes().iter().any(|it| it.is_overlaid)
        || noted(host, manifest.vm).iter().any(is_unnamed)
    {
        true => Err(Failure::Busy("waiting for the merge of a temporary overlay")),
        false => Ok(()),
    }
}

/// Forgets the overlays that are gone, and keeps those that a running guest does without. The caller has the VM's turn.
pub(super) fn tidy(host: &Host, vm: VmId, domain: Option<&Domain>) -> Result<(), Failure> {
    for overlay in noted(host, vm) {
        if let Some(domain) = domain
            && domain.is_active()?
            && !overlay::is_on(domain)?
            && run_of(&host.config.run_directory, &domain.name()?).is_some()
        {
            overlay::set_aside(&overlay.file)?;
        }
        if !overlay.file.try_exists()? {
            forget(host, vm, &overlay)?;
        }
    }
    Ok(())
}

/// For a VM that does not run. The caller knows that this host is still its owner.
pub(crate) fn merge_stopped(host: &Host, connection: &Connect, vm: VmId) -> Result<(), Failure> {
    let _turn = host.activity.begin(vm, Work::CleanUp)?;
    let domain = calls::find(connection, vm)?;
    let name = host.records.protections.get(vm).unwrap_or_default().name;
    if seal::is_pending(host, vm) || managed_save(&name).try_exists()? {
        return Ok(());
    }
    if let Some(domain) = &domain
        && (domain.is_active()? || merge::obstacle(domain)?.is_some())
    {
        return Ok(());
    }
    let definition = domain.as_ref().map(definition_of).transpose()?;
    let named = definition.as_deref().map(overlay::named_in).transpose()?.unwrap_or_default();
    for overlay in noted(host, vm) {
        let naming = domain.as_ref().filter(|_| named.contains(&overlay));
        match (volume(host, vm, &overlay), naming) {
            // The upkeep merges it.
            (None, Some(_)) => continue,
            (None, None) if overlay::is_outdated(&overlay.file, &overlay.image()) => {
                overlay::set_aside(&overlay.file)?
            }
            (None, None) => merge::file_of(&overlay.image())?,
            (Some(volume), _) => {
                // The hook refuses a start on the volume while the overlay exists, and the lock one on the overlay.
                write_to(host, connection, &overlay.file, &volume, || {
                    let Some(domain) = naming else { return Ok(()) };
                    let text = rewrite::drop_top_image(&definition_of(domain)?, &overlay.target)?;
                    durable::define(connection, &text).map(drop)
                })?;
            }
        }
        forget(host, vm, &overlay)?;
    }
    Ok(())
}

/// The VM has migrated away with all its writes. Leaves its disks here as it had them then. Can be repeated.
pub(crate) fn departed(
    host: &Host,
    connection: &Connect,
    vm: VmId,
    is_on_files: bool,
) -> Result<(), Failure> {
    for overlay in noted(host, vm) {
        let Some(volume) = volume(host, vm, &overlay) else {
            // Only a running guest gets one. A shut-off VM's leftover is outdated.
            if !overlay::is_outdated(&overlay.file, &overlay.image()) {
                merge::file_of(&overlay.image())?;
            }
            continue;
        };
        // Its storage may have failed by now.
        if let Err(failure) = write_to(host, connection, &overlay.file, &volume, || Ok(())) {
            tracing::warn!(%vm, %failure, "{} lacks the writes from during the migration", volume.name);
            overlay::set_aside(&overlay.file)?;
        }
    }
    let volumes = host.records.homes.ties(vm).filter(|_| is_on_files).unwrap_or_default().volumes;
    let stamp = |volume: &Volume| {
        let file = Opener::new(connection, volume).ok()?.path.filter(|it| it.is_file())?;
        stamp_at(&file).ok()
    };
    let superseded = volumes.iter().map(|it| (it.target.clone(), stamp(it))).collect();
    Ok(host
        .records
        .homes
        .change(vm, |it| (it.superseded, it.lent_definition) = (superseded, None))?)
}

/// Another host has had the VM, so its volumes may have newer writes than these overlays.
pub(super) fn give_up(host: &Host, vm: VmId) -> io::Result<()> {
    let mut on_volumes = noted(host, vm).into_iter().filter(|it| volume(host, vm, it).is_some());
    on_volumes.try_for_each(|it| overlay::set_aside(&it.file))
}

/// Removes the overlay after `done` has succeeded.
fn write_to(
    host: &Host,
    connection: &Connect,
    overlay: &Path,
    volume: &Volume,
    done: impl FnOnce() -> Result<(), Failure>,
) -> Result<(), Failure> {
    if !overlay.try_exists()? {
        return done();
    }
    let locked = status::forbid_writers(overlay).map_err(at(overlay))?;
    if status::has_writer(&locked) {
        return Err(Failure::Refused("it was started meanwhile".into()));
    }
    let sockets = host.nbd_sockets();
    let mut to = Opener::new(connection, volume)?.open(&sockets, Mode::Write)?;
    let mut from =
        Export::open_chain(&sockets, &[Layer::qcow2(overlay)], Mode::Read(Context::Zeros))?;
    volume::copy(&mut from.nbd, &mut to.nbd, &chain::present(overlay)?)?;
    done()?;
    Ok(durable::remove(overlay)?)
}

/// Why a VM must not start from this definition. For libvirt's hook, which must not call libvirt.
pub fn check_start(state_dir: &Path, definition: &str) -> Option<String> {
    let document = xml::parse(definition).ok()?;
    let vm: VmId = xml::Query::text_at(document.root_element(), "uuid")?.parse().ok()?;
    if let Some(record) =
        Some(state_dir.join(format!("overwriting/{vm}.json"))).filter(|it| it.exists())
    {
        return Some(format!(
            "an unfinished return has overwritten part of its volumes; repeat `lifeboat restore`, or run `lifeboat recover`; \
             to start it as it is, delete {}",
            record.display()
        ));
    }
    let record: Protection = match lifeboat_store::read(
        &state_dir.join(format!("protected/{vm}.json")),
    ) {
        Ok(record) => record?,
        Err(error) => {
            let remedy = error.remedy("then look for a temporary overlay beside its disks");
            return Some(format!(
                "its last writes may be in a temporary overlay, which is recorded in {error}; {remedy}"
            ));
        }
    };
    let named = overlay::named_in(definition).ok()?;
    let lacking = record.overlays.iter().find(|it| !named.contains(it) && it.file.exists())?;
    Some(format!(
        "its last writes are in {}, which this definition lacks; start it again when Lifeboat's daemon has merged that",
        lacking.file.display()
    ))
}
