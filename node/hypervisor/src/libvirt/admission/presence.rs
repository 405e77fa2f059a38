//! Tells a replica that was deleted from one whose storage is not mounted or cannot be read.
//!
//! Invariant: while a replica's files may come back, nothing forgets them, replaces them, or writes to the directory
//! that has taken the place of theirs.

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::{
    VmId,
    files::{paths, status::Stamp},
    libvirt::{
        host::Host,
        records::replica::{Directory, Replica},
    },
    preflight::Finding,
};

const CODE: &str = "replica-missing";

impl Replica {
    /// Notes which directories its files are in.
    pub(crate) fn note_directories(&mut self) {
        let directories = self.files().map(|file| paths::directory(file));
        let known = directories.filter_map(|it| Some((it.to_owned(), Directory::at(it)?)));
        self.directories = known.collect();
    }

    fn files(&self) -> impl Iterator<Item = &PathBuf> {
        self.disk_files().chain(&self.needs)
    }

    /// Whether the directory is known to be the one that its files were written to.
    fn has_seen(&self, directory: &Path) -> bool {
        self.directories.get(directory).is_some_and(|it| Directory::at(directory) == Some(*it))
    }
}

/// A blocker if a file of the recovery point cannot be read. One that was deleted is sent again, unless earlier points
/// depend on it.
pub(crate) fn check(host: &Host, vm: VmId, replica: &Replica) -> Option<Finding> {
    let (point, history) = (replica.point.as_ref()?, host.records.histories.get(vm));
    let has_dependants = history.independent() < history.points.len();
    let backings = point.backings.iter().map(|(path, _)| path);
    let backings =
        backings.filter(|it| !replica.replaced.get(*it).is_some_and(|it| it.aside.exists()));
    let state = point.state.iter().filter(|_| has_dependants);
    point.disks.iter().chain(state).map(|held| &held.file).chain(backings).find_map(|file| {
        let error = Stamp::read(file).err()?;
        let is_deleted =
            error.kind() == io::ErrorKind::NotFound && replica.has_seen(paths::directory(file));
        (has_dependants || !is_deleted)
            .then(|| blocker(host, replica, format!("{} cannot be read ({error})", file.display())))
    })
}

/// The same as an error.
pub(crate) fn require(host: &Host, vm: VmId, replica: &Replica) -> io::Result<()> {
    check(host, vm, replica).map_or(Ok(()), |it| Err(io::Error::other(it.to_string())))
}

/// A blocker if `path` lies in a directory that has replaced one with replicas, as an empty mount point does.
pub(crate) fn check_target(host: &Host, path: &Path) -> Option<Finding> {
    let replicas = &host.records.replicas;
    replicas.vms().into_iter().filter_map(|vm| replicas.get(vm)).find_map(|replica| {
        let is_empty = |directory: &Path| {
            let mut files = replica.files().filter(|it| paths::directory(it) == directory);
            !files.any(|file| file.exists())
        };
        let directory = replica
            .directories
            .keys()
            .find(|it| path.starts_with(it) && !replica.has_seen(it) && is_empty(it))?;
        let problem =
            format!("{} is not the directory that it was written to", directory.display());
        Some(blocker(host, &replica, problem))
    })
}

fn blocker(host: &Host, Replica { name, .. }: &Replica, why: String) -> Finding {
    Finding::blocker(
        CODE,
        format!("the replica of {name} on {} is unavailable: {why}", host.settings().host),
        format!(
            "mount or repair that storage, or if it is gone for good, run `lifeboat unprotect {name}` and protect the VM again"
        ),
    )
}
