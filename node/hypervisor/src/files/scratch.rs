//! Files without names, which no crash leaves behind.

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use lifeboat_replica::live::Scratch;

use super::{at, paths, status::Filesystem};

/// How much is written between two looks at the free space.
const CHECKS_EVERY_BYTES: u64 = 4 << 20;

/// On the file system of `path`.
pub(crate) fn unnamed_beside(path: &Path) -> io::Result<File> {
    let directory = paths::directory(path);
    tempfile::tempfile_in(directory).map_err(at(directory))
}

pub(crate) struct ScratchFile {
    file: File,
    beside: PathBuf,
    spare_bytes: u64,
    /// Up to this length, the free space has been checked.
    checked_bytes: u64,
}

impl ScratchFile {
    /// It fails rather than leave less than `spare_bytes` free.
    pub(crate) fn beside(path: &Path, spare_bytes: u64) -> io::Result<Self> {
        Ok(Self { file: unnamed_beside(path)?, beside: path.into(), spare_bytes, checked_bytes: 0 })
    }
}

impl Scratch for ScratchFile {
    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if offset >= self.checked_bytes {
            if Filesystem::of(&self.beside)?.spare_bytes < self.spare_bytes {
                return Err(at(paths::directory(&self.beside))(io::ErrorKind::StorageFull.into()));
            }
            self.checked_bytes = offset + CHECKS_EVERY_BYTES;
        }
        self.file.write_all_at(bytes, offset)
    }

    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(bytes, offset)
    }

    fn clear(&mut self) -> io::Result<()> {
        self.checked_bytes = 0;
        self.file.set_len(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_spare_space_stays_free() {
        let top = tempfile::tempdir().unwrap();
        let write = |spare| ScratchFile::beside(&top.path().join("disk"), spare)?.write(0, &[1]);
        assert_eq!(write(u64::MAX).unwrap_err().kind(), io::ErrorKind::StorageFull);
        write(0).unwrap();
    }
}
