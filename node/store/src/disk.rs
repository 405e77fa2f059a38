//! Durable changes to files, whatever they contain.

use std::{
    fs::{self, DirBuilder, File, Permissions},
    io::{self, ErrorKind, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};

use crate::{
    Error,
    reserve::{Reserve, is_full},
};

/// Replaces a file atomically and durably, by way of `PATH.new`. Creates missing directories with mode 0700.
pub fn replace(path: &Path, contents: &[u8], mode: u32) -> Result<(), Error> {
    replace_plainly(path, contents, mode).map_err(|error| Error::writing(path, error))
}

/// As [`replace`], but uses the [reserve](crate::reserve) if the file system is full. For what a migration needs.
pub fn replace_from_reserve(path: &Path, contents: &[u8], mode: u32) -> Result<(), Error> {
    let plainly = || replace_plainly(path, contents, mode);
    let replaced = plainly().or_else(|error| match is_full(&error).then(|| Reserve::of(path)) {
        Some(Some(reserve)) => reserve.replace(path, contents, mode, plainly),
        _ => Err(error),
    });
    replaced.map_err(|error| Error::writing(path, error))
}

fn replace_plainly(path: &Path, contents: &[u8], mode: u32) -> io::Result<()> {
    let new = path.with_added_extension("new");
    let replace = || {
        create_directory(parent(path), 0o700)?;
        // A leftover may be a link, or open in another process. If it stays, the next step fails.
        let _ = fs::remove_file(&new);
        let mut file = File::options().write(true).create_new(true).mode(mode).open(&new)?;
        // Only to undo the umask, since some network file systems refuse it.
        if file.metadata()?.permissions().mode() & mode != mode {
            file.set_permissions(Permissions::from_mode(mode))?;
        }
        file.write_all(contents)?;
        file.sync_all()?;
        fs::rename(&new, path)?;
        sync_parent(path)
    };
    replace().inspect_err(|_| {
        // It may hold space that the next attempt needs.
        let _ = fs::remove_file(&new);
    })
}

/// The entries of a directory, sorted. A missing directory has none.
pub fn list(directory: &Path) -> Result<Vec<PathBuf>, Error> {
    let paths = fs::read_dir(directory).and_then(|all| all.map(|it| Ok(it?.path())).collect());
    let mut paths: Vec<PathBuf> = if_present(directory, paths)?.unwrap_or_default();
    paths.sort();
    Ok(paths)
}

pub(crate) fn remove(path: &Path) -> Result<(), Error> {
    let recycled = Reserve::of(path).map_or(Ok(false), |reserve| reserve.recycle(path));
    let removed = recycled.and_then(|is_done| match is_done {
        true => Ok(()),
        false => fs::remove_file(path).and_then(|()| sync_parent(path)),
    });
    removed.map_err(|error| Error::writing(path, error))
}

/// `None` if nothing is at `path`. A dangling link is an error, since its target may only be unmounted.
pub(crate) fn if_present<T>(path: &Path, result: io::Result<T>) -> Result<Option<T>, Error> {
    let dangles = |path: &Path| path.is_symlink() && !path.exists();
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => match path.ancestors().any(dangles) {
            true => Err(io::Error::other("a symbolic link points to nothing")),
            false => Ok(None),
        },
        result => result.map(Some),
    }
    .map_err(|error| Error::reading(path, error))
}

/// Creates a directory and its missing parents durably.
pub fn create_directory(directory: &Path, mode: u32) -> io::Result<()> {
    if directory.is_dir() || directory == Path::new("") {
        return Ok(());
    }
    create_directory(parent(directory), mode)?;
    // Recursive, so that it succeeds if another thread was faster.
    DirBuilder::new().recursive(true).mode(mode).create(directory)?;
    sync_parent(directory)
}

/// Makes a new, renamed or removed name durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(parent(path))?.sync_all()
}

pub(crate) fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."))
}
