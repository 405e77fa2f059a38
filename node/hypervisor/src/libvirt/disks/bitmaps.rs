//! The dirty bitmaps that track a guest's writes since a recovery point.
//!
//! libvirt makes and uses them through checkpoints. Those exist only for the moment of a call: a checkpoint that
//! stayed would join other tools' checkpoint chains, and make libvirt refuse to undefine or rename the VM.

use std::{collections::BTreeSet, io, path::Path};

use quick_xml::escape::escape;
use virt::{domain::Domain, error::Error, sys};

use super::overlay;
use crate::{
    files::{at, image},
    libvirt::{
        api::{failure::Failure, jobs::Checkpoint, monitor},
        needs::{Item, Manifest},
    },
};

const PREFIX: &str = "lifeboat-";

/// The name of a lineage's checkpoint and bitmaps.
pub(crate) fn name(lineage: u64) -> String {
    format!("{PREFIX}{lineage:016x}")
}

/// Whether a bitmap or checkpoint of this name is Lifeboat's.
pub(crate) fn is_ours(name: &str) -> bool {
    name.starts_with(PREFIX)
}

/// Whether to give an image a bitmap. QEMU refuses to revert to an internal snapshot of an image that has one.
pub(crate) fn can_track(item: &Item) -> bool {
    let has_no_snapshots = item.header().is_some_and(|header| header.snapshots == 0);
    item.changing && item.target.is_some() && item.overlay.is_none() && has_no_snapshots
}

/// A checkpoint that covers these disks and no others. `None` without any.
pub(crate) fn checkpoint<'a>(
    lineage: u64,
    disks: impl Iterator<Item = &'a Item>,
) -> Option<String> {
    named_checkpoint(&name(lineage), disks)
}

fn named_checkpoint<'a>(name: &str, disks: impl Iterator<Item = &'a Item>) -> Option<String> {
    let name = escape(name);
    let disk = |target: &str| {
        format!("<disk name='{}' checkpoint='bitmap' bitmap='{name}'/>", escape(target))
    };
    let disks: String = disks.filter_map(|item| item.target.as_deref()).map(disk).collect();
    (!disks.is_empty()).then(|| {
        format!(
            "<domaincheckpoint><name>{name}</name><creationTime>0</creationTime>\
             <disks>{disks}</disks></domaincheckpoint>"
        )
    })
}

/// Tells libvirt of existing bitmaps, until [`forget_checkpoints`].
pub(crate) fn declare(domain: &Domain, checkpoint: &str) -> Result<Checkpoint, Error> {
    Checkpoint::create(domain, checkpoint, sys::VIR_DOMAIN_CHECKPOINT_CREATE_REDEFINE)
}

/// Removes Lifeboat's checkpoints and keeps their bitmaps.
pub(crate) fn forget_checkpoints(domain: &Domain) -> Result<(), Error> {
    let ours = Checkpoint::all(domain)?.into_iter().filter(|one| one.name().starts_with(PREFIX));
    ours.into_iter().try_for_each(|one| one.delete(sys::VIR_DOMAIN_CHECKPOINT_DELETE_METADATA_ONLY))
}

/// The names of the checkpoints that other tools have made.
pub(crate) fn foreign_checkpoints(domain: &Domain) -> Result<BTreeSet<String>, Error> {
    Ok(Checkpoint::all(domain)?
        .iter()
        .map(Checkpoint::name)
        .filter(|name| !name.starts_with(PREFIX))
        .collect())
}

/// Whether a file of the VM has a lineage's bitmap, or cannot be read.
pub(crate) fn may_be_stored(manifest: &Manifest, lineage: u64) -> bool {
    let mut images = manifest.items.iter().filter(|item| item.header().is_some());
    images.any(|item| {
        image::stored_bitmaps(item.path()).map_or(true, |all| all.contains(&name(lineage)))
    })
}

/// Removes the bitmaps of this name from all of a VM's images that have one.
pub(crate) fn remove(domain: &Domain, manifest: &Manifest, name: &str) -> Result<(), Failure> {
    let mut refusal = None;
    for item in manifest.items.iter().filter(|item| item.writable && item.header().is_some()) {
        if !item.changing {
            image::remove_bitmaps(item.path(), |it| it == name)?;
        } else if let Some(xml) = named_checkpoint(name, std::iter::once(item)) {
            // libvirt deletes nothing if one disk lacks the bitmap, so each disk has a call of its own.
            let checkpoint = declare(domain, &xml)?;
            if let Err(error) = checkpoint.delete(0) {
                checkpoint.delete(sys::VIR_DOMAIN_CHECKPOINT_DELETE_METADATA_ONLY)?;
                refusal = Some(error);
            }
        }
    }
    match refusal {
        Some(error) if monitor::has_bitmap(domain, name)? => Err(error.into()),
        _ => Ok(()),
    }
}

/// Removes all of Lifeboat's bitmaps from an image. False if a QEMU has it open.
pub(crate) fn strip(path: &Path) -> io::Result<bool> {
    if overlay::is_open(path)? {
        return Ok(false);
    }
    if path.try_exists()? {
        image::remove_bitmaps(path, |name| name.starts_with(PREFIX)).map_err(at(path))?;
    }
    Ok(true)
}
