//! Starts a replica from copies of the VM's disks that the operator has carried to this host.
//!
//! A copy is only a guess at the contents: the first pass compares all of it.

use std::{
    fs::{self, Permissions},
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::Path,
};

use crate::{
    files::{at, image, paths},
    libvirt::{
        admission::{Decision, list_overlays},
        api::failure::Failure,
        disks::retired,
        host::Host,
        needs::{Item, Manifest, survey},
        transfer::receiver::check_unchanged,
    },
};

/// Whether a file can become the replica of a disk.
pub(super) fn is_usable(path: &Path, item: &Item) -> bool {
    let is_plain = |header: &image::Qcow2| {
        header.snapshots == 0 && header.data_file.is_none() && !header.encrypted
    };
    // Under another name, it may hold writes that are nowhere else.
    path.metadata().is_ok_and(|it| it.nlink() == 1)
        && survey::examine(path, item.header().is_some())
            .is_ok_and(|own| own.header.as_ref().map_or(item.header().is_none(), is_plain))
        && image::is_sound(path, &item.format)
}

/// Gives the carried copies the names of their replicas, if the operator has asked for that. Can be repeated.
pub(super) fn take_over(
    host: &Host,
    manifest: &Manifest,
    decision: &Decision,
) -> Result<(), Failure> {
    let terms = manifest.protection.as_ref().and_then(|it| it.terms.as_ref());
    if !manifest.is_round() || !terms.is_some_and(|it| it.has_seed) {
        return Ok(());
    }
    let disks = Vec::from_iter(manifest.items.iter().zip(&decision.actions).filter_map(
        |(item, action)| {
            let to = action.placement()?;
            Some((item, to, to.replica.as_deref()?))
        },
    ));
    let refuse = |why: String| {
        Err(Failure::Refused(format!("{why}, or repeat `lifeboat protect --to` without --seed")))
    };
    for (item, to, file) in &disks {
        let (Some(occupant), path) = (&to.occupant, to.path.display()) else { continue };
        if file.try_exists()? {
            return refuse(format!(
                "the VM has a replica already, so {path} is not used; run `lifeboat unprotect` first"
            ));
        } else if decision.inspector.enforces() {
            // Another site must not have a file of this host overwritten.
            return refuse(format!(
                "the replica's host is confined; rename {path} to {} there",
                file.display()
            ));
        } else if let Some(overlay) = list_overlays(&to.path.canonicalize()?)?.first() {
            return refuse(format!(
                "{path} is the backing file of {}; move both away and put the carried copy there",
                overlay.display()
            ));
        } else if retired::exists(&host.config.definitions, manifest.vm) {
            return refuse(format!(
                "{path} may be a disk that was kept after a recovery; rename the carried copy to {}",
                file.display()
            ));
        } else if !is_usable(&to.path, item) {
            return refuse(format!(
                "{path} has another format, an internal snapshot, a second name or damage; copy it with `qemu-img convert`"
            ));
        }
        check_unchanged(&to.path, occupant)?;
        fs::set_permissions(&to.path, Permissions::from_mode(0o600)).map_err(at(&to.path))?;
        paths::rename_new(&to.path, file)?;
    }
    match disks.first().filter(|_| disks.iter().all(|(_, _, file)| !file.exists())) {
        Some((_, to, _)) => refuse(format!(
            "the replica's host has no {}; put the carried copy there",
            to.path.display()
        )),
        None => Ok(()),
    }
}
