//! Inspects, compares and copies the files of VMs. Knows nothing of libvirt.
//!
//! Everything here blocks for as long as the storage does, so it runs on threads that nothing else waits for.

pub(crate) mod access;
pub(crate) mod activity;
pub(crate) mod chain;
pub(crate) mod channel;
pub(crate) mod chunks;
pub(crate) mod contents;
pub(crate) mod copy;
pub(crate) mod cursor;
pub(crate) mod digests;
pub(crate) mod export;
pub(crate) mod image;
pub(crate) mod local;
pub(crate) mod nbd;
pub(crate) mod paths;
pub(crate) mod position;
pub(crate) mod provenance;
pub(crate) mod removal;
pub(crate) mod save;
pub(crate) mod scratch;
pub(crate) mod sharing;
pub(crate) mod signs;
pub(crate) mod sparse;
pub(crate) mod status;
pub(crate) mod store;

pub(crate) use lifeboat_replica::storage::{at, if_present};

pub(crate) fn has_program(name: &str) -> bool {
    let search = std::env::var_os("PATH").unwrap_or_else(|| "/usr/bin".into());
    std::env::split_paths(&search).any(|directory| directory.join(name).exists())
}
