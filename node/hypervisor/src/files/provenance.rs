//! Remembers which files a migration delivered or left behind.
//!
//! A record holds only while its file is unchanged. Losing one is safe: the file then counts as unknown.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use super::{
    digests::Digest,
    paths,
    status::{Filesystem, Stamp},
    store,
};
use crate::VmId;

/// How a file came to be here.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Origin {
    /// This VM wrote to it until it migrated away with a copy.
    LeftBy(VmId),
    /// It is a copy of another host's file, which had this stamp and checksum.
    CopyOf { source: Stamp, digest: Digest },
    /// This attempt to receive the VM put it here, and may still take it back. Holds while the file is written, too.
    Pending { vm: VmId, attempt: u64 },
}

#[derive(Serialize, Deserialize)]
struct Record {
    stamp: Stamp,
    origin: Origin,
}

pub(crate) struct Provenance {
    directory: PathBuf,
}

impl Provenance {
    pub(crate) fn new(directory: PathBuf) -> Self {
        Self { directory }
    }

    pub(crate) fn get(&self, path: &Path) -> Option<Origin> {
        let bytes = fs::read(self.record_path(path).ok()?).ok()?;
        let record: Record = serde_json::from_slice(&bytes).ok()?;
        let stamp = Stamp::read(path).ok()?;
        let is_pending =
            matches!(record.origin, Origin::Pending { .. }) && stamp.inode == record.stamp.inode;
        (is_pending || stamp == record.stamp).then_some(record.origin)
    }

    /// `stamp` is that of the file which is at `path`, or is about to be renamed to it.
    pub(crate) fn set(&self, path: &Path, stamp: Stamp, origin: Origin) -> io::Result<()> {
        store::write_private(
            &self.record_path(path)?,
            &serde_json::to_vec(&Record { stamp, origin })?,
        )
    }

    pub(crate) fn clear(&self, path: &Path) -> io::Result<()> {
        super::if_present(fs::remove_file(self.record_path(path)?)).map(drop)
    }

    /// On a network file system the record is beside the file, where all hosts of the site find it.
    fn record_path(&self, path: &Path) -> io::Result<PathBuf> {
        let path = paths::resolve(path)?;
        if Filesystem::of(&path)?.networked {
            return Ok(paths::sibling(&path, ".", ".lifeboat-origin"));
        }
        Ok(self
            .directory
            .join(format!("{}.json", blake3::hash(path.as_os_str().as_encoded_bytes()))))
    }
}
