//! Inspects, compares and copies the files of VMs. Knows nothing of libvirt.
//!
//! Everything here blocks for as long as the storage does, so it runs on threads that nothing else waits for.

pub(crate) mod access;
pub(crate) mod activity;
pub(crate) mod chain;
pub(crate) mod channel;
mod chunks;
pub(crate) mod contents;
pub(crate) mod copy;
pub(crate) mod cursor;
pub(crate) mod digests;
pub(crate) mod export;
pub(crate) mod freeze;
pub(crate) mod image;
pub(crate) mod instant;
pub(crate) mod nbd;
pub(crate) mod paths;
pub(crate) mod provenance;
pub(crate) mod removal;
pub(crate) mod save;
pub(crate) mod scratch;
pub(crate) mod sharing;
pub(crate) mod sparse;
pub(crate) mod status;
pub(crate) mod store;

use std::{io, path::Path};

/// Adds the path to an error's message.
pub(crate) fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Turns "no such file" into `None`, and keeps every other error.
pub(crate) fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
