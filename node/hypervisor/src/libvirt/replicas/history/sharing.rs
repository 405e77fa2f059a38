//! Gives files data of their own, while they are further names of a disk whose overlay is yet to be merged.
//!
//! They are whole images of points, and the kept disks of an instance that was [replaced](super::layered).

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io,
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use super::prune;
use crate::{
    VmId,
    files::{
        access::Access,
        at, if_present, paths, sparse,
        status::{Filesystem, Stamp, allocated_at},
    },
    libvirt::{
        durable,
        host::Host,
        records::{
            history::{Earlier, Reason},
            replica::{MARK, Point, Replica},
        },
    },
};

fn inode_of(file: &Path) -> Option<u64> {
    file.symlink_metadata().ok().map(|it| it.ino())
}

/// Call it when the VM has the disks of a `point`, and before their overlays can be merged. Can be repeated.
pub(crate) fn note(host: &Host, vm: VmId, replica: &Replica, point: &Point) -> io::Result<()> {
    let history = host.records.histories.get(vm);
    let linked = history.linked_images().collect::<BTreeSet<_>>();
    let mut shared = BTreeMap::new();
    for disk in &point.disks {
        let Some(stamp) = disk.stamp else { continue };
        let directory = paths::directory(&disk.path);
        for entry in fs::read_dir(directory).map_err(at(directory))? {
            let file = entry?.path();
            let goes = replica.owned.contains(&file) || linked.contains(&file);
            if file != disk.path && !goes && inode_of(&file) == Some(stamp.inode) {
                shared.insert(file, stamp);
            }
        }
    }
    host.records.histories.change(vm, |history| history.shared.extend(shared))
}

/// Ends the sharing of one file, and of the names of its kind that it has.
pub(super) fn end_one(host: &Host, vm: VmId) -> io::Result<()> {
    let shared = host.records.histories.get(vm).shared;
    let Some((first, stamp)) = shared.first_key_value() else { return Ok(()) };
    // An operator may write to a kept disk.
    let is_point = |file: &Path| file.to_string_lossy().contains(MARK);
    let is_alike = |file: &&PathBuf| shared[*file] == *stamp && is_point(file) == is_point(first);
    let names = Vec::from_iter(shared.keys().filter(is_alike));
    // Its storage may not be mounted.
    if_present(fs::read_dir(paths::directory(first)))?.and_then(|mut it| it.next()).ok_or_else(
        || at(first)(io::Error::other("its directory is missing or empty; mount that storage")),
    )??;
    let present = Vec::from_iter(names.iter().filter(|it| inode_of(it) == Some(stamp.inode)));
    let copy = paths::partial(first);
    durable::remove(&copy)?;
    if let Some(file) = present.first()
        && file.metadata()?.nlink() > present.len() as u64
    {
        write_copy(host, file, &copy).inspect_err(|_| drop(fs::remove_file(&copy)))?;
        let next = paths::partial(&copy);
        for name in present.iter().filter(|it| inode_of(it) == Some(stamp.inode)) {
            super::link(&copy, &next)?;
            fs::rename(&next, name).map_err(at(name))?;
        }
        durable::remove(&copy)?;
    }
    let is_changed = |it: &&&PathBuf| Stamp::read(it).is_ok_and(|it| !it.is_version(*stamp));
    let changed = Vec::from_iter(names.iter().filter(is_changed).copied());
    for file in changed.iter().filter(|it| !is_point(it)) {
        tracing::warn!(%vm, "the kept disk {} was changed together with the VM's own", file.display());
    }
    let why = format!("{} was changed", first.display());
    host.records.histories.remove(vm, Reason::Lost(&why), |history| {
        history.shared.retain(|file, it| it != stamp || !names.contains(&file));
        let is_lost = |it: &Earlier| it.images.values().any(|file| changed.contains(&file));
        history.points.iter().position(is_lost).into_iter().for_each(|it| history.drop_base(it));
    })
}

fn write_copy(host: &Host, file: &Path, copy: &Path) -> io::Result<()> {
    let bytes = allocated_at(file);
    prune::make_room(host, copy, bytes)?;
    // Filling the disk would stop the guests on it.
    if Filesystem::of(copy)?.free_bytes < bytes {
        let (name, mib) = (file.display(), bytes.div_ceil(1 << 20));
        let text =
            format!("a copy of {name} needs {mib} MiB; free space there, or delete that file");
        return Err(io::Error::new(io::ErrorKind::StorageFull, text));
    }
    let original = File::open(file).map_err(at(file))?;
    let new = File::options().write(true).create_new(true).mode(0o600).open(copy)?;
    sparse::copy(&original, &new).map_err(at(copy))?;
    let metadata = original.metadata()?;
    Access::of(&metadata).apply(&new, Some((metadata.uid(), metadata.gid())))?;
    // An overlay that is older than its base counts as outdated.
    new.set_modified(metadata.modified()?)?;
    new.sync_all()
}
