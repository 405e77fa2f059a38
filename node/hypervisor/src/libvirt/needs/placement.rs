//! What a destination does with each item.

use std::path::{Path, PathBuf};

use super::volumes::Volume;
use crate::files::status::{Filesystem, Stamp};

#[derive(Debug)]
pub(crate) enum Action {
    Shared,
    Identical(PathBuf),
    Comparing,
    Copy(Placement),
    Blocked,
    /// It overwrites the volume that it has stood in for.
    Restore(Box<Volume>),
    /// It belongs to a disk that returns to its volume, which has all of that disk.
    Unneeded,
}

impl Action {
    pub(crate) fn placement(&self) -> Option<&Placement> {
        if let Self::Copy(placement) = self { Some(placement) } else { None }
    }

    /// Where this host has the item, or will, unless it is shared.
    pub(crate) fn path(&self) -> Option<&Path> {
        match self {
            Self::Identical(path) | Self::Copy(Placement { path, .. }) => Some(path),
            _ => None,
        }
    }
}

/// Where a copy goes.
#[derive(Debug)]
pub(crate) struct Placement {
    /// With all links followed.
    pub(crate) path: PathBuf,
    pub(crate) bytes: u64,
    /// Where space is reserved. `None` for a block device, which is written in place, and for the changes to a replica.
    pub(crate) filesystem: Option<Filesystem>,
    pub(crate) occupant: Option<Occupant>,
    /// The replica that the copy starts from.
    pub(crate) replica: Option<PathBuf>,
}

/// An unused file that has the path now. It is renamed to make way.
#[derive(Debug)]
pub(crate) struct Occupant {
    pub(crate) stamp: Stamp,
    pub(crate) bytes: u64,
    /// It is the VM's own earlier copy, and is deleted once the VM has arrived.
    pub(crate) own: bool,
    /// There is no room for both, so that earlier copy is deleted beforehand.
    pub(crate) delete_first: bool,
}
