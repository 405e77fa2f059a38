//! Remembers which files a migration delivered or left behind.
//!
//! A record holds only while its file is unchanged. Losing one is safe: the file then counts as unknown.

use std::{
    io,
    path::{Path, PathBuf},
};

use lifeboat_store::{Error, PRIVATE};
use serde::{Deserialize, Serialize};

use super::{
    digests::Digest,
    paths,
    status::{Filesystem, Stamp, stamp_at},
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

impl lifeboat_store::Format for Record {
    const KIND: &'static str = "origin";
    const VERSION: u32 = 1;
}

pub(crate) struct Provenance {
    directory: PathBuf,
}

impl Provenance {
    pub(crate) fn new(directory: PathBuf) -> Self {
        Self { directory }
    }

    pub(crate) fn get(&self, path: &Path) -> Result<Option<Origin>, Error> {
        let file = self.record_path(path).map_err(|error| Error::reading(path, error))?;
        let Some(record) = lifeboat_store::read::<Record>(&file)? else { return Ok(None) };
        let Ok(stamp) = stamp_at(path) else { return Ok(None) };
        let is_pending =
            matches!(record.origin, Origin::Pending { .. }) && stamp.inode == record.stamp.inode;
        Ok((is_pending || stamp == record.stamp).then_some(record.origin))
    }

    /// The unreadable records of the directory. Those on network file systems are found only when they are needed.
    pub(crate) fn faults(&self) -> Vec<Error> {
        let paths = match lifeboat_store::list(&self.directory) {
            Ok(paths) => paths,
            Err(error) => return vec![error],
        };
        let records = paths.iter().filter(|path| path.extension() == Some("json".as_ref()));
        records.filter_map(|path| lifeboat_store::read::<Record>(path).err()).collect()
    }

    /// `stamp` is that of the file which is at `path`, or is about to be renamed to it.
    pub(crate) fn set(&self, path: &Path, stamp: Stamp, origin: Origin) -> io::Result<()> {
        Ok(lifeboat_store::write(&self.record_path(path)?, &Record { stamp, origin }, PRIVATE)?)
    }

    pub(crate) fn clear(&self, path: &Path) -> io::Result<()> {
        Ok(lifeboat_store::remove::<Record>(&self.record_path(path)?)?)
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

#[cfg(test)]
mod tests {
    use std::fs;

    use lifeboat_store::testing;

    use super::*;

    #[test]
    fn stored_origins_open_whole_and_unreadable_ones_fail_closed() {
        let all = ["a1/origins", "b1/origins"].into_iter().flat_map(testing::check::<Record>);
        for Record { origin, .. } in all {
            let top = tempfile::tempdir().unwrap();
            let (origins, disk) =
                (Provenance::new(top.path().join("origins")), top.path().join("disk"));
            fs::write(&disk, "").unwrap();
            let set = || origins.set(&disk, stamp_at(&disk).unwrap(), origin.clone());
            set().unwrap();
            let path = origins.record_path(&disk).unwrap();
            let sound = fs::read_to_string(&path).unwrap();
            for text in testing::unreadable(&sound) {
                fs::write(&path, &text).unwrap();
                assert!(
                    set().is_err() && origins.clear(&disk).is_err() && origins.get(&disk).is_err()
                );
                assert_eq!(origins.faults()[0].path, path);
                assert_eq!(origins.get(&top.path().join("other")).unwrap(), None);
            }
            fs::write(&path, sound).unwrap();
            assert_eq!(origins.get(&disk).unwrap(), Some(origin));
        }
    }
}
