//! The names of the files that lie beside a VM's disks. They are part of the stored format.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
};

/// Part of the name of every replica, and of every image that belongs to one.
pub const MARK: &str = ".lifeboat-replica-";
/// Ends the name of the file with the blocks that verifications have overwritten.
pub const KEPT_BLOCKS: &str = ".lifeboat-kept-blocks";
/// The same, with a time, for a full comparison with a disk that has not been verified since a migration.
pub const EARLIER_BLOCKS: &str = ".lifeboat-earlier-blocks-";

/// The directory that holds a file.
pub fn directory(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

/// A file beside `path`, with more text before and after the name.
pub fn sibling(path: &Path, prefix: &str, suffix: &str) -> PathBuf {
    let mut name = OsString::from(prefix);
    name.extend([path.file_name().unwrap_or_default(), suffix.as_ref()]);
    path.with_file_name(name)
}

/// Where a file is written until it is complete.
pub fn partial(path: &Path) -> PathBuf {
    sibling(path, ".", ".lifeboat-part")
}

/// `PATH.lifeboat-LABEL-TIME`, with a Unix time in seconds.
pub fn dated(path: &Path, label: &str, time_ms: u64) -> PathBuf {
    sibling(path, "", &format!(".lifeboat-{label}-{}", time_ms / 1000))
}

/// A replica of the disk that will be at `path`. The first twelve hexadecimal digits of the `key` tell it from others.
pub fn replica_of(path: &Path, key: u64) -> PathBuf {
    sibling(path, ".", &format!("{MARK}{:012x}", key >> 16))
}

/// The image that rounds write to, on top of a replica.
pub fn delta_of(file: &Path) -> PathBuf {
    sibling(file, "", ".delta")
}

/// The image that rounds merge into while something reads a replica.
pub fn backlog_of(file: &Path) -> PathBuf {
    sibling(file, "", ".backlog")
}

/// `path` is where the VM will have the disk.
pub fn kept_blocks_of(path: &Path) -> PathBuf {
    sibling(path, "", KEPT_BLOCKS)
}

pub(crate) fn is_marked(file: &Path) -> bool {
    file.to_string_lossy().contains(MARK)
}
