//! Decides whether a file that no VM of this host uses may make way for a copy.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use super::files::{Destination, in_use};
use crate::{
    files::{access, if_present, image::Qcow2, paths, provenance::Origin, status::Filesystem},
    libvirt::{
        disks::overlay,
        needs::{Item, Kind, Local, Role, placement::Occupant},
        records::replica,
    },
    preflight::Finding,
};

/// `theirs` is the item at the source, `own` the file here, and `origin` where that came from.
pub(super) fn check(
    destination: &Destination<'_>,
    item: &Item,
    theirs: &Local,
    own: &Local,
    origin: Option<&Origin>,
    filesystem: Filesystem,
    findings: &mut Vec<Finding>,
) -> Result<Occupant, Finding> {
    let (manifest, path) = (destination.manifest, own.resolved.display());
    // Other hosts may use a read-only file on a network file system.
    let is_earlier = destination.earlier.files.contains(&own.resolved) && !filesystem.networked;
    let is_own = origin == Some(&Origin::LeftBy(manifest.vm))
        || is_earlier && matches!(origin, Some(Origin::CopyOf { .. }));
    // Left by a host of this site that failed while it received the VM.
    let is_abandoned = matches!(origin, Some(Origin::Pending { vm, .. }) if *vm == manifest.vm);
    let shape =
        |local: &Local| local.header.as_ref().map(|header| header.virtual_size).ok_or(local.size);
    // The VM's disk may have another size since, or have become a backing image. An overlay would not follow such an image.
    let is_kept_disk = destination.earlier.kept_disks.contains(&own.resolved)
        && (item.writable || !overlay::path(&own.resolved).exists());
    let resembles = own.kind == Kind::File
        && (is_kept_disk
            || item.writable && (item.role != Role::Disk || shape(own) == shape(theirs)));
    // On a network file system an unknown file may belong to a shut-off VM of another host.
    if !(is_own || is_earlier || is_abandoned || resembles && !filesystem.networked) {
        let problem = format!("the destination has a different file at {path}");
        return Err(Finding::blocker(
            "file-exists",
            problem,
            "move it away if nothing needs it, or map the directory with [[mapping]]",
        ));
    }
    // Such an image does not hold the path, but the file is then kept with it.
    let is_kept = |image: &PathBuf| {
        image.to_string_lossy().contains(".lifeboat-kept-")
            || is_own && item.writable && overlay::is_outdated(image, &own.resolved)
            || destination
                .provenance
                .get(image)
                .is_ok_and(|it| it == Some(Origin::LeftBy(manifest.vm)))
    };
    let may_make_way = is_earlier || manifest.protection.is_some() && !filesystem.networked;
    let is_foreign = |overlay: &PathBuf| {
        let mut own_paths = manifest
            .items
            .iter()
            .filter_map(|item| paths::resolve(&destination.mapping.path(item.path())).ok());
        let is_ours = destination.earlier.files.contains(overlay)
            || paths::is_set_aside(overlay)
            || may_make_way && is_kept(overlay);
        !is_ours && own_paths.all(|path| path != *overlay && paths::partial(&path) != *overlay)
    };
    // An interrupted migration can leave its temporary overlay. That is kept with an image that is kept.
    let overlays = list_overlays(&own.resolved).map_err(|error| unlisted(&own.resolved, &error))?;
    if let Some(overlay) =
        overlays.iter().find(|it| is_foreign(it) && !overlay::is_leftover(it, &own.resolved))
    {
        // A round writes the disk under another name, and leaves this file alone.
        if manifest.is_round() && item.writable {
            return Ok(Occupant {
                stamp: own.stamp,
                bytes: own.allocated,
                own: false,
                delete_first: false,
            });
        }
        return Err(in_use(&own.resolved, &format!("the image {}", overlay.display())));
    }
    let may_delete =
        is_own && !destination.has_hidden_uses && !(may_make_way && overlays.iter().any(is_kept));
    if !may_delete {
        findings.push(Finding::warning(
            "file-kept",
            format!("the destination has an unused file at {path}, which will be renamed to {path}.lifeboat-kept-TIME"),
            "nothing is lost by that; `lifeboat kept` lists such files afterwards",
        ));
    }
    Ok(Occupant { stamp: own.stamp, bytes: own.allocated, own: may_delete, delete_first: false })
}

/// The images in the same directory that have this backing file, whether or not a VM uses them. Replicas say
/// themselves what they need.
pub(crate) fn list_overlays(path: &Path) -> io::Result<Vec<PathBuf>> {
    let backing = |image: &Path| {
        Qcow2::read(&access::open(image).ok()?).ok()??.backing_path(image)?.canonicalize().ok()
    };
    let directory = paths::directory(path);
    let list = || fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>();
    let files = if_present(access::or_as_owner(directory, list))?
        .into_iter()
        .flatten()
        .filter(|entry| !entry.file_name().to_string_lossy().contains(replica::MARK))
        .map(|entry| entry.path());
    Ok(files.filter(|file| file.is_file() && backing(file).as_deref() == Some(path)).collect())
}

/// The blocker for a failure of [`list_overlays`].
pub(crate) fn unlisted(path: &Path, error: &io::Error) -> Finding {
    in_use(
        path,
        &format!("an image beside it, perhaps, since its directory cannot be listed ({error})"),
    )
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_directory_that_cannot_be_listed_is_not_taken_for_empty() {
        let top = tempfile::tempdir().unwrap();
        let directory = top.path().join("images");
        let list = || super::list_overlays(&directory.join("base"));
        assert!(list().unwrap().is_empty());
        std::os::unix::fs::symlink(&directory, &directory).unwrap();
        assert!(list().is_err());
    }
}
