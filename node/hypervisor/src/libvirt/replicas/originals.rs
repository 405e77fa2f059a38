//! Keeps the disks that a VM has left, until they have been compared with those that it runs on.
//!
//! After a migration, the VM runs on its former replica. If a block of that was damaged, only the original has it right.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

use crate::{
    VmId,
    files::{at, if_present, paths, status::Stamp},
    libvirt::{durable, host::Host, records::replica::Replica},
};

impl Replica {
    /// Call it before all files but the `staying` ones are deleted. Can be repeated.
    pub(super) fn keep_originals(&mut self, staying: &BTreeSet<PathBuf>) -> io::Result<()> {
        for (file, path) in self.originals.iter().filter(|(file, _)| !staying.contains(*file)) {
            let Some(stamp) = if_present(Stamp::read(file))? else { continue };
            let kept = paths::sibling(path, "", &format!(".lifeboat-kept-{}", modified_s(file)?));
            // The VM may have returned to it.
            if [path, &kept]
                .iter()
                .all(|it| !Stamp::read(it).is_ok_and(|it| it.inode == stamp.inode))
            {
                let kept = if kept.exists() { paths::dated(path, "kept") } else { kept };
                fs::hard_link(file, &kept).map_err(at(&kept))?;
                durable::sync(paths::directory(&kept))?;
                tracing::warn!(
                    "the disk that {} left here has not been verified against the one that it runs on, and is kept as {}",
                    self.name,
                    kept.display()
                );
            }
        }
        self.originals.retain(|file, _| staying.contains(file));
        Ok(())
    }
}

fn modified_s(file: &Path) -> io::Result<u64> {
    Ok(file
        .metadata()?
        .modified()?
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs())
}

/// From now on, the chosen files of a replica may be overwritten and deleted like any other. The caller has the VM's turn.
pub(super) fn give_up(host: &Host, vm: VmId, is_chosen: impl Fn(&Path) -> bool) -> io::Result<()> {
    let Some(mut replica) = host.records.replicas.get(vm) else { return Ok(()) };
    match replica.originals.extract_if(.., |file, _| is_chosen(file)).count() {
        0 => Ok(()),
        _ => host.records.replicas.put(vm, &replica),
    }
}
