//! The names that release 0.3.0 gave to its NBD servers in a domain's directory. One may outlast that daemon.

use std::path::{Path, PathBuf};

pub(crate) const JOB_SOCKET: &str = "lifeboat.sock";
pub(crate) const BITMAP_SOCKET: &str = "lifeboat-bitmaps.sock";

/// The earlier name for as long as it exists, so that its server is found and stopped.
pub(crate) fn socket(directory: &Path, name: &str, earlier: &str) -> PathBuf {
    Some(directory.join(earlier)).filter(|it| it.exists()).unwrap_or_else(|| directory.join(name))
}
