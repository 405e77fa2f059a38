//! Small durable records, one JSON file for each VM.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard},
};

use serde::{Serialize, de::DeserializeOwned};

use super::{at, if_present, paths};
use crate::VmId;

/// Replaces a file atomically and durably. Only its owner can read it, since definitions hold passwords.
pub(crate) fn write_private(path: &Path, contents: &[u8]) -> io::Result<()> {
    let write = || {
        let (directory, fresh) = (paths::directory(path), paths::sibling(path, "", ".new"));
        if !directory.exists() {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
            File::open(paths::directory(directory))?.sync_all()?;
        }
        if_present(fs::remove_file(&fresh))?;
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&fresh)?;
        file.write_all(contents)?;
        file.sync_all()?;
        fs::rename(&fresh, path)?;
        File::open(directory)?.sync_all()
    };
    write().map_err(at(path))
}

/// The records of one directory. Reading never touches the disk.
pub(crate) struct Store<T> {
    directory: PathBuf,
    records: Mutex<BTreeMap<VmId, T>>,
}

impl<T: Clone + Serialize + DeserializeOwned> Store<T> {
    pub(crate) fn open(directory: PathBuf) -> Self {
        let read = |entry: fs::DirEntry| {
            let vm = entry.file_name().to_str()?.strip_suffix(".json")?.parse().ok()?;
            let path = entry.path();
            let record = fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
            let warn = |error: &io::Error| {
                tracing::warn!(
                    "cannot read {}: {error}; check the files of VM {vm} by hand",
                    path.display()
                );
            };
            Some((vm, record.inspect_err(warn).ok()?))
        };
        let records = fs::read_dir(&directory).into_iter().flatten().flatten().filter_map(read);
        Self { records: Mutex::new(records.collect()), directory }
    }

    pub(crate) fn get(&self, vm: VmId) -> Option<T> {
        self.records().get(&vm).cloned()
    }

    pub(crate) fn contains(&self, vm: VmId) -> bool {
        self.records().contains_key(&vm)
    }

    pub(crate) fn vms(&self) -> Vec<VmId> {
        self.records().keys().copied().collect()
    }

    pub(crate) fn put(&self, vm: VmId, record: &T) -> io::Result<()> {
        write_private(&self.path(vm), &serde_json::to_vec(record)?)?;
        self.records().insert(vm, record.clone());
        Ok(())
    }

    pub(crate) fn remove(&self, vm: VmId) -> io::Result<()> {
        if if_present(fs::remove_file(self.path(vm)))?.is_some() {
            File::open(&self.directory)?.sync_all()?;
        }
        self.records().remove(&vm);
        Ok(())
    }

    fn path(&self, vm: VmId) -> PathBuf {
        self.directory.join(format!("{vm}.json"))
    }

    fn records(&self) -> MutexGuard<'_, BTreeMap<VmId, T>> {
        self.records.lock().expect("nothing panics under this lock")
    }
}
