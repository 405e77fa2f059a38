//! Tells a replica that was deleted from one whose storage is not mounted or cannot be read.
//!
//! Invariant: while a replica's files may come back, nothing forgets them, replaces them, or writes to the directory
//! that has taken the place of theirs.

use std::{
    fmt, io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use super::{History, Replica, ReplicaHost, Schema, Target};
use crate::{
    names::directory,
    storage::{Files, at, if_present},
};

/// Tells a directory from the mount point below it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Directory {
    inode: u64,
    created_s: Option<u64>,
}

impl Directory {
    fn at(files: &impl Files, path: &Path) -> Option<Self> {
        files.status(path).ok()?.map(|it| Self { inode: it.inode, created_s: it.created_s })
    }
}

/// A replica whose files may come back.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Unavailable {
    /// What is wrong.
    pub problem: String,
    /// What an operator can do.
    pub fix: String,
}

impl Unavailable {
    /// Identifies it in the manual.
    pub const CODE: &str = "replica-missing";

    fn new(host: &str, name: &str, why: &str) -> Self {
        Self {
            problem: format!("the replica of {name} on {host} is unavailable: {why}"),
            fix: "mount or repair that storage, or if it is gone for good, run `lifeboat unprotect` for the VM and protect it again".into(),
        }
    }
}

impl fmt::Display for Unavailable {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}; {} [{}]", self.problem, self.fix, Self::CODE)
    }
}

impl<S: Schema> Replica<S> {
    /// Notes which directories its files are in.
    pub fn note_directories(&mut self, files: &impl Files) {
        let directories = self.all_files().map(|file| directory(file));
        let known = directories.filter_map(|it| Some((it.to_owned(), Directory::at(files, it)?)));
        self.directories = known.collect();
    }

    fn all_files(&self) -> impl Iterator<Item = &PathBuf> {
        self.disk_files().chain(&self.needs)
    }

    /// Whether the directory is known to be the one that its files were written to.
    fn has_seen(&self, files: &impl Files, directory: &Path) -> bool {
        let seen = self.directories.get(directory);
        seen.is_some_and(|it| Directory::at(files, directory) == Some(*it))
    }

    /// Whether a file of the recovery point cannot be read on a `host`. One that was deleted is sent again, unless earlier
    /// points depend on it.
    pub fn unavailable(
        &self,
        files: &impl Files,
        host: &str,
        history: &History<S>,
    ) -> Option<Unavailable> {
        let (point, has_dependants) = (self.point.as_ref()?, history.needs_replica());
        let is_aside = |it: &Path| self.replaced.get(it).is_some_and(|it| files.exists(&it.aside));
        let backings = point.backings.iter().map(|(path, _)| path).filter(|it| !is_aside(it));
        let state = point.state.iter().filter(|_| has_dependants);
        point.disks.iter().chain(state).map(|held| &held.file).chain(backings).find_map(|file| {
            let error = files.stamp(file).err()?;
            let is_deleted =
                error.kind() == io::ErrorKind::NotFound && self.has_seen(files, directory(file));
            let why = format!("{} cannot be read ({error})", file.display());
            (has_dependants || !is_deleted).then(|| Unavailable::new(host, &self.name, &why))
        })
    }

    /// Whether `path` lies in a directory that has replaced one with its files, as an empty mount point does.
    pub fn hidden_by(&self, files: &impl Files, host: &str, path: &Path) -> Option<Unavailable> {
        let is_empty =
            |it: &Path| !self.all_files().any(|file| directory(file) == it && files.exists(file));
        let is_another = |it: &&PathBuf| !self.has_seen(files, it) && is_empty(it);
        let other = self.directories.keys().filter(|it| path.starts_with(it)).find(is_another)?;
        let why = format!("{} is not the directory that it was written to", other.display());
        Some(Unavailable::new(host, &self.name, &why))
    }
}

impl<H: ReplicaHost> Target<'_, H> {
    /// As [`Replica::unavailable`].
    pub fn unavailable(self, replica: &Replica<H::Schema>) -> Option<Unavailable> {
        replica.unavailable(self.files(), &self.host.name(), &self.history())
    }

    /// Fails unless a missing `file` would be gone for good.
    pub(super) fn require_mounted(self, file: &Path) -> io::Result<()> {
        let beside = if_present(self.files().list(directory(file)))?.unwrap_or_default();
        let empty =
            || at(file)(io::Error::other("its directory is missing or empty; mount that storage"));
        beside.first().map(drop).ok_or_else(empty)
    }

    pub(super) fn require(self, replica: &Replica<H::Schema>) -> io::Result<()> {
        self.unavailable(replica).map_or(Ok(()), |it| Err(io::Error::other(it.to_string())))
    }
}
