//! Space that is set aside in a directory, so that its stores can be written while its file system is full.
//!
//! Space that is released can be taken by whatever has filled the disk. So the reserve consists of spare files and
//! directories that are overwritten and renamed into place, and the file that a spare replaces becomes a spare. Only a
//! directory that must grow, or a record that fits no spare, needs space to be released, a little at a time.
//!
//! Invariant: a spare has no other name, and its leaving a store is durable before it is overwritten.

use std::{
    fs::{self, File, Permissions},
    io::{self, ErrorKind, Write},
    os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
};

use rustix::{
    fs::{CWD, FallocateFlags, RenameFlags, fallocate, renameat_with, statvfs},
    io::Errno,
};

use crate::disk::{parent, sync_parent};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const NAME: &str = "reserve";
/// How many spare files have each size.
const SPARES: [(usize, u64); 3] = [(256, 16 * KIB), (48, 128 * KIB), (4, MIB)];
const DIRECTORIES: usize = 16;
/// The file that is shortened to release space.
const BALLAST: &str = "ballast";
const BALLAST_BYTES: u64 = 16 * MIB;
/// More than XFS asks for before it creates or renames a file.
const STEP_BYTES: u64 = 512 * KIB;
/// How far a database may grow.
const GROWTH_BYTES: u64 = 4 * MIB;
/// A refill leaves this much to other programs.
const LEFT_FREE_BYTES: u64 = 16 * MIB;
/// No file system has smaller blocks by default.
const BLOCK_BYTES: u64 = 4 * KIB;

/// The directories that have a reserve. Locked while one is used.
static KEPT: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// Gives this process's stores below `directory` a reserve, and replaces what has been used of it.
///
/// # Errors
/// If it is incomplete. What there is of it is used all the same.
pub fn keep(directory: &Path) -> io::Result<()> {
    let mut kept = lock();
    if !kept.iter().any(|it| it == directory) {
        kept.push(directory.to_owned());
    }
    Reserve { directory: directory.join(NAME), _alone: kept }.refill()
}

/// Deletes a directory's reserve, if it has one.
pub fn delete(directory: &Path) -> io::Result<()> {
    let mut kept = lock();
    kept.retain(|it| it != directory);
    match fs::remove_dir_all(directory.join(NAME)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Allocates a database's holes and the space after its end, if its directory has a reserve. Its size stays.
///
/// Call it after each change, which may have shortened the file.
pub fn allow_growth(path: &Path) {
    let allocate = || -> io::Result<()> {
        let file = File::options().write(true).open(path)?;
        let metadata = file.metadata()?;
        let wanted = metadata.len() + GROWTH_BYTES;
        if metadata.blocks() * 512 < wanted {
            fallocate(&file, FallocateFlags::KEEP_SIZE, 0, wanted)?;
        }
        Ok(())
    };
    if lock().iter().any(|it| path.starts_with(it)) {
        // A write that lacks the space fails by itself.
        let _ = allocate();
    }
}

/// Releases a little space, for a write to `path` that is repeated at once. False if there is none.
pub fn release(path: &Path) -> bool {
    Reserve::of(path).is_some_and(|reserve| reserve.release())
}

/// Whether an error means that there is no space.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

fn lock() -> MutexGuard<'static, Vec<PathBuf>> {
    KEPT.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) struct Reserve {
    directory: PathBuf,
    _alone: MutexGuard<'static, Vec<PathBuf>>,
}

impl Reserve {
    pub(crate) fn of(path: &Path) -> Option<Self> {
        let kept = lock();
        let directory = kept.iter().find(|it| path.starts_with(it))?.join(NAME);
        Some(Self { directory, _alone: kept })
    }

    /// Replaces a file with a spare, or else with `plainly` and released space.
    pub(crate) fn replace(
        &self,
        path: &Path,
        contents: &[u8],
        mode: u32,
        plainly: impl Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        loop {
            let replaced = self.provide_directory(parent(path)).and_then(|()| {
                match self.smallest_spare(contents.len() as u64) {
                    Some(spare) => self.replace_with(&spare, path, contents, mode),
                    None => plainly(),
                }
            });
            if !replaced.as_ref().is_err_and(is_full) || !self.release() {
                return replaced;
            }
        }
    }

    /// Removes a file by making it a spare. False, without a change, if none is missing.
    pub(crate) fn recycle(&self, path: &Path) -> io::Result<bool> {
        let vacant = self.spares().map(|(spare, _)| spare).find(|it| !it.exists());
        match vacant {
            Some(spare) if fs::rename(path, &spare).is_ok() => {
                sync_parent(path).and(sync_parent(&spare)).map(|()| true)
            }
            _ => Ok(false),
        }
    }

    fn replace_with(
        &self,
        spare: &Path,
        path: &Path,
        contents: &[u8],
        mode: u32,
    ) -> io::Result<()> {
        // An earlier exchange may have failed before its syncs.
        sync_parent(spare)?;
        let file = File::options().write(true).open(spare)?;
        file.write_all_at(contents, 0)?;
        file.set_len(contents.len() as u64)?;
        file.set_permissions(Permissions::from_mode(mode))?;
        file.sync_all()?;
        let is_exchanged = capacity(path).is_some()
            && renameat_with(CWD, spare, CWD, path, RenameFlags::EXCHANGE).is_ok();
        if !is_exchanged {
            // The directory may have to grow. No sync comes between, in which the space would be taken.
            while let Err(error) = fs::rename(spare, path) {
                if !is_full(&error) || !self.release() {
                    return Err(error);
                }
            }
        }
        sync_parent(path)
    }

    fn spares(&self) -> impl Iterator<Item = (PathBuf, u64)> {
        let sizes = SPARES.into_iter().flat_map(|(count, bytes)| std::iter::repeat_n(bytes, count));
        sizes.enumerate().map(|(index, bytes)| (self.directory.join(index.to_string()), bytes))
    }

    fn spare_directories(&self) -> impl Iterator<Item = PathBuf> {
        (0..DIRECTORIES).map(|index| self.directory.join(format!("d{index}")))
    }

    fn smallest_spare(&self, bytes: u64) -> Option<PathBuf> {
        let sized = self.spares().filter_map(|(spare, _)| Some((capacity(&spare)?, spare)));
        sized.filter(|(capacity, _)| *capacity >= bytes).min().map(|(_, spare)| spare)
    }

    fn provide_directory(&self, directory: &Path) -> io::Result<()> {
        if directory.try_exists()? {
            return Ok(());
        }
        self.provide_directory(parent(directory))?;
        match self.spare_directories().find(|it| it.is_dir()) {
            Some(spare) => fs::rename(spare, directory).and_then(|()| sync_parent(directory)),
            None => crate::create_directory(directory, 0o700),
        }
    }

    fn release(&self) -> bool {
        let shorten = || -> io::Result<bool> {
            let ballast = File::options().write(true).open(self.directory.join(BALLAST))?;
            let bytes = ballast.metadata()?.len();
            ballast.set_len(bytes.saturating_sub(STEP_BYTES)).map(|()| bytes > 0)
        };
        shorten().unwrap_or(false)
    }

    fn refill(&self) -> io::Result<()> {
        let files = self.spares().chain([(self.directory.join(BALLAST), BALLAST_BYTES)]);
        let used = Vec::from_iter(files.filter(|(file, bytes)| capacity(file) < Some(*bytes)));
        let directories = Vec::from_iter(self.spare_directories().filter(|it| !it.is_dir()));
        if used.is_empty() && directories.is_empty() {
            return Ok(());
        }
        let space = statvfs(parent(&self.directory))?;
        let needed = used.iter().map(|(_, bytes)| bytes).sum::<u64>() + LEFT_FREE_BYTES;
        // Some file systems give no figures.
        if space.f_blocks > 0 && space.f_bfree.saturating_mul(space.f_frsize) < needed {
            return Err(ErrorKind::StorageFull.into());
        }
        crate::create_directory(&self.directory, 0o700)?;
        for directory in directories {
            std::os::unix::fs::DirBuilderExt::mode(&mut fs::DirBuilder::new(), 0o700)
                .create(directory)?;
        }
        used.iter().try_for_each(|(file, bytes)| allocate(file, *bytes))?;
        File::open(&self.directory)?.sync_all()
    }
}

/// The bytes that can be written to a spare without new space. `None` if it is missing or not ours alone.
fn capacity(spare: &Path) -> Option<u64> {
    let metadata = spare.symlink_metadata().ok().filter(|it| it.is_file() && it.nlink() == 1)?;
    Some(metadata.len().next_multiple_of(BLOCK_BYTES))
}

fn allocate(path: &Path, bytes: u64) -> io::Result<()> {
    // It may be a former record that somebody has linked. If it stays, the next step fails.
    let _ = fs::remove_file(path);
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    match fallocate(&file, FallocateFlags::empty(), 0, bytes) {
        Err(Errno::OPNOTSUPP) => file.write_all(&vec![0; bytes as usize]),
        allocated => Ok(allocated?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn without_space(path: &Path, contents: &[u8]) -> io::Result<()> {
        let full = || Err(ErrorKind::StorageFull.into());
        Reserve::of(path).unwrap().replace(path, contents, 0o600, full)
    }

    #[test]
    fn spares_outlast_any_number_of_changes_and_are_refilled() {
        let top = tempfile::tempdir().unwrap();
        keep(top.path()).unwrap();
        let inodes = || {
            let all = crate::list(&top.path().join(NAME)).unwrap().into_iter();
            Vec::from_iter(all.map(|it| it.metadata().unwrap().ino()))
        };
        let (before, record) = (inodes(), top.path().join("kept/a1/record"));
        // More than there are spares of this size.
        for round in 0..6 {
            for contents in [vec![round; 200_000], vec![round + 1; 199_990]] {
                without_space(&record, &contents).unwrap();
                assert_eq!(fs::read(&record).unwrap(), contents);
                assert!(before.contains(&record.metadata().unwrap().ino()));
            }
            crate::disk::remove(&record).unwrap();
            assert!(!record.exists());
        }
        let ballast = top.path().join(NAME).join(BALLAST);
        assert_eq!(capacity(&ballast), Some(BALLAST_BYTES), "no space was released");

        assert!(is_full(&without_space(&record, &vec![0; 2 << 20]).unwrap_err()));
        assert_eq!(capacity(&ballast), Some(0));
        keep(top.path()).unwrap();
        assert_eq!((inodes().len(), capacity(&ballast)), (before.len(), Some(BALLAST_BYTES)));
    }

    #[test]
    fn a_record_with_another_name_is_not_overwritten() {
        let top = tempfile::tempdir().unwrap();
        keep(top.path()).unwrap();
        let (record, backup) = (top.path().join("record"), top.path().join("backup"));
        without_space(&record, b"first").unwrap();
        fs::hard_link(&record, &backup).unwrap();
        crate::disk::remove(&record).unwrap();
        without_space(&record, b"second").unwrap();
        assert_eq!(fs::read(backup).unwrap(), b"first");
    }
}
