//! Deletes files so that a power cut cannot bring them back.

use std::{collections::BTreeSet, fs, io, path::Path};

use super::{at, if_present, paths};

/// Also syncs the directory of a file that is gone already, since an earlier call may have been interrupted.
pub(crate) fn remove_all(files: impl IntoIterator<Item = impl AsRef<Path>>) -> io::Result<()> {
    let mut directories = BTreeSet::new();
    for file in files {
        let file = file.as_ref();
        if_present(fs::remove_file(file)).map_err(at(file))?;
        directories.insert(paths::directory(file).to_owned());
    }
    directories.iter().try_for_each(|directory| {
        let synced = fs::File::open(directory).and_then(|it| it.sync_all());
        if_present(synced).map(drop).map_err(at(directory))
    })
}
