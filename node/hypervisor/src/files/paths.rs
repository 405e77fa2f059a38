//! Resolves the paths that peers name, and renames files without ever replacing one.

use std::{
    fs::{self, File},
    io,
    path::{Component, Path, PathBuf},
};

pub(crate) use lifeboat_replica::names::{directory, partial, sibling};
use rustix::{
    fs::{CWD, RenameFlags, renameat_with},
    io::Errno,
};

use super::{at, if_present};

/// The path with all links followed. Its last components need not exist, but must be plain names.
///
/// A link still leads to its file when that is gone, as a departed VM's disk is. The file's directory must exist then,
/// since its file system may only be unmounted.
pub(crate) fn resolve(path: &Path) -> io::Result<PathBuf> {
    let invalid = |why: &str| io::Error::new(io::ErrorKind::InvalidInput, why);
    if !path.is_absolute() {
        return Err(invalid("the path is not absolute"));
    }
    if let Some(resolved) = if_present(fs::canonicalize(path))? {
        return Ok(resolved);
    }
    match (path.parent(), path.components().next_back()) {
        (Some(parent), _) if path.is_symlink() => match parent.join(path.read_link()?) {
            target if directory(&target).is_dir() => resolve(&target),
            _ => Err(invalid("a symbolic link points into a missing directory")),
        },
        (Some(parent), _) if parent.is_symlink() && !parent.exists() => {
            Err(invalid("a symbolic link points to a missing directory"))
        }
        (Some(parent), Some(Component::Normal(name))) => Ok(resolve(parent)?.join(name)),
        _ => Err(invalid("the path has `..` after a missing directory")),
    }
}

/// Removes `.` and `..` from a path where that does not change which file it names.
pub(crate) fn normalize(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for component in path.components() {
        if component != Component::ParentDir {
            plain.push(component);
            continue;
        }
        if plain.is_symlink() {
            plain = fs::canonicalize(&plain).unwrap_or(plain);
        }
        plain.pop();
    }
    plain
}

/// Whether a file has one of the hidden names of replicas, recovery points, probes and partial copies.
pub(crate) fn is_reserved(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with('.') && name.contains(".lifeboat-")
}

/// Renames a file durably. Fails if `to` exists.
pub(crate) fn rename_new(from: &Path, to: &Path) -> io::Result<()> {
    match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        // NFS does not support the flag, but a link does not replace either.
        Err(Errno::INVAL) => fs::hard_link(from, to).and_then(|()| fs::remove_file(from)),
        result => result.map_err(io::Error::from),
    }
    .and_then(|()| File::open(directory(to))?.sync_all())
    .map_err(at(to))
}

/// `PATH.lifeboat-LABEL-TIME`.
pub(crate) fn dated(path: &Path, label: &str) -> PathBuf {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    lifeboat_replica::names::dated(path, label, now.as_secs() * 1000)
}

/// Whether a file is an unfinished copy, or the version that a round is replacing.
pub(crate) fn is_set_aside(path: &Path) -> bool {
    [".lifeboat-part", ".lifeboat-replaced"].iter().any(|end| path.to_string_lossy().ends_with(end))
}
#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn links_and_dots_cannot_hide_where_a_path_leads() {
        let top = tempfile::tempdir().unwrap();
        let top = top.path().canonicalize().unwrap();
        let pool = top.join("pool");
        fs::create_dir(&pool).unwrap();
        symlink(&top, pool.join("out")).unwrap();
        symlink("../missing", pool.join("departed")).unwrap();
        symlink("departed", pool.join("twice")).unwrap();
        symlink(top.join("missing/disk"), pool.join("dangling")).unwrap();
        symlink("loop", pool.join("loop")).unwrap();
        assert_eq!(resolve(&pool.join("twice")).unwrap(), top.join("missing"));
        assert_eq!(resolve(&pool.join("new/disk")).unwrap(), pool.join("new/disk"));
        assert_eq!(resolve(&pool.join("out/disk")).unwrap(), top.join("disk"));
        assert_eq!(resolve(&pool.join("../disk")).unwrap(), top.join("disk"));
        let refused = ["new/../../disk", "dangling", "departed/disk", "departed/new/disk", "loop"];
        for refused in refused.map(|it| pool.join(it)).into_iter().chain(["disk".into()]) {
            assert!(resolve(&refused).is_err(), "{refused:?}");
        }
    }

    #[test]
    fn a_rename_never_replaces() {
        let top = tempfile::tempdir().unwrap();
        let (new, old) = (top.path().join("new"), top.path().join("old"));
        fs::write(&new, "new").unwrap();
        fs::write(&old, "old").unwrap();
        assert!(rename_new(&new, &old).is_err());
        assert_eq!(fs::read(&old).unwrap(), b"old");
    }
}
