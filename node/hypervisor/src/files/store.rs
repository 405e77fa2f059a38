//! Small durable records, one JSON file for each VM.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
};

use lifeboat_store::{Cause, Error, Format, PRIVATE};

use crate::VmId;

/// Replaces a file that only its owner may read, since definitions hold passwords.
///
/// A definition may use the reserve of a full disk, since its VM cannot leave without it. Device state may not: every
/// round writes that anew, and would leave nothing for an evacuation.
pub(crate) fn write_private(path: &Path, contents: &[u8]) -> io::Result<()> {
    Ok(match path.extension().is_some_and(|it| it == "xml") {
        true => lifeboat_store::replace_from_reserve(path, contents, PRIVATE),
        false => lifeboat_store::replace(path, contents, PRIVATE),
    }?)
}

/// An unreadable record and its VM; `None` for a directory, which concerns every VM.
pub(crate) type Fault = (Option<VmId>, Error);

/// The records of one directory. Only changes and [`refresh`](Self::refresh) touch the disk.
///
/// A VM is known to have no record only if [`check`](Self::check) passes.
pub(crate) struct Store<T> {
    directory: PathBuf,
    known: Mutex<Known<T>>,
    /// Held from an access to a file until `known` has the result.
    disk: Mutex<()>,
}

struct Known<T> {
    /// A record outlasts damage to its file, so that a guest that it says is frozen is still thawed.
    records: BTreeMap<VmId, T>,
    faults: BTreeMap<Option<VmId>, Error>,
}

impl<T: Clone + Format> Store<T> {
    pub(crate) fn open(directory: PathBuf) -> Self {
        let known = Mutex::new(Known { records: BTreeMap::new(), faults: BTreeMap::new() });
        let store = Self { directory, known, disk: Mutex::default() };
        store.refresh();
        store
    }

    /// Notices damage, and takes up the files that were repaired or removed since. Returns what is unreadable now.
    pub(crate) fn refresh(&self) -> Vec<Fault> {
        match lifeboat_store::list(&self.directory) {
            Ok(paths) => {
                let mut vms: BTreeSet<VmId> = paths.iter().filter_map(|it| vm_of(it)).collect();
                vms.extend(self.vms());
                vms.extend(self.faults().into_iter().filter_map(|(vm, _)| vm));
                vms.into_iter().for_each(|vm| self.reread(vm));
                lock(&self.known).faults.remove(&None);
            }
            Err(error) => lock(&self.known).faults = [(None, error)].into(),
        }
        self.faults()
    }

    pub(crate) fn faults(&self) -> Vec<Fault> {
        lock(&self.known).faults.clone().into_iter().collect()
    }

    /// Fails if the VM may have a record that cannot be read.
    pub(crate) fn check(&self, vm: VmId) -> Result<(), Error> {
        let faults = &lock(&self.known).faults;
        faults.get(&None).or(faults.get(&Some(vm))).cloned().map_or(Ok(()), Err)
    }

    pub(crate) fn get(&self, vm: VmId) -> Option<T> {
        lock(&self.known).records.get(&vm).cloned()
    }

    pub(crate) fn contains(&self, vm: VmId) -> bool {
        lock(&self.known).records.contains_key(&vm)
    }

    pub(crate) fn vms(&self) -> Vec<VmId> {
        lock(&self.known).records.keys().copied().collect()
    }

    pub(crate) fn put(&self, vm: VmId, record: &T) -> io::Result<()> {
        Ok(self.change(vm, Some(record))?)
    }

    /// Changes a record only in memory, until it is next put. For what a crash may lose.
    pub(crate) fn amend(&self, vm: VmId, change: impl FnOnce(&mut T)) {
        if let Some(record) = lock(&self.known).records.get_mut(&vm) {
            change(record);
        }
    }

    pub(crate) fn remove(&self, vm: VmId) -> io::Result<()> {
        Ok(self.change(vm, None)?)
    }

    fn change(&self, vm: VmId, record: Option<&T>) -> Result<(), Error> {
        let _alone = lock(&self.disk);
        // The caller has not seen a file that was repaired after the last refresh.
        self.check(vm)?;
        let changed = match record {
            Some(record) => lifeboat_store::write(&self.path(vm), record, PRIVATE),
            None => lifeboat_store::remove::<T>(&self.path(vm)),
        };
        match &changed {
            Ok(()) => self.learn(vm, Ok(record.cloned())),
            Err(Error { cause: Cause::Write(_), .. }) => {}
            Err(unreadable) => self.learn(vm, Err(unreadable.clone())),
        }
        changed
    }

    fn reread(&self, vm: VmId) {
        let _alone = lock(&self.disk);
        let read = lifeboat_store::read(&self.path(vm));
        // Work in progress relies on a record that was never reported as unreadable.
        if read.is_err() || self.check(vm).is_err() || !self.contains(vm) {
            self.learn(vm, read);
        }
    }

    fn learn(&self, vm: VmId, file: Result<Option<T>, Error>) {
        let mut known = lock(&self.known);
        known.faults.remove(&Some(vm));
        match file {
            Ok(Some(record)) => drop(known.records.insert(vm, record)),
            Ok(None) => drop(known.records.remove(&vm)),
            Err(error) => drop(known.faults.insert(Some(vm), error)),
        }
    }

    fn path(&self, vm: VmId) -> PathBuf {
        self.directory.join(format!("{vm}.json"))
    }
}

fn vm_of(path: &Path) -> Option<VmId> {
    path.file_name()?.to_str()?.strip_suffix(".json")?.parse().ok()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
pub(crate) mod tests {
    use std::fs;

    use lifeboat_store::testing;

    use super::*;

    /// Checks the store of `T` with the records in a directory of the fixtures.
    pub(crate) fn check<T: Clone + Format>(fixture: &str) {
        let record = testing::check::<T>(fixture).remove(0);
        let (top, vm, other) = (tempfile::tempdir().unwrap(), VmId([1; 16]), VmId([2; 16]));
        let directory = top.path().join("records");
        let open = || Store::<T>::open(directory.clone());
        open().put(vm, &record).unwrap();
        let path = open().path(vm);
        let sound = fs::read_to_string(&path).unwrap();

        for text in testing::unreadable(&sound) {
            let (writing, scanning) = (open(), open());
            fs::write(&path, &text).unwrap();
            assert_eq!(scanning.refresh()[0].0, Some(vm));
            assert!(scanning.contains(vm));
            for store in [writing, scanning, open()] {
                fs::write(&path, &text).unwrap();
                assert!(store.put(vm, &record).is_err() && store.remove(vm).is_err());
                assert_eq!(store.check(vm).unwrap_err().path, path);
                assert_eq!(fs::read_to_string(&path).unwrap(), text);
                store.put(other, &record).unwrap();
                fs::write(&path, &sound).unwrap();
                assert!(store.refresh().is_empty() && store.contains(vm));
            }
        }

        let store = open();
        fs::write(&path, "").unwrap();
        assert_eq!(store.refresh().len(), 1);
        fs::rename(&path, path.with_extension("json.damaged")).unwrap();
        assert!(store.refresh().is_empty());
        assert_eq!(store.vms(), [other]);

        let aside = top.path().join("aside");
        fs::rename(&directory, &aside).and_then(|()| fs::write(&directory, "")).unwrap();
        let store = open();
        assert_eq!(store.check(vm).unwrap_err().path, directory);
        fs::remove_file(&directory).and_then(|()| fs::rename(&aside, &directory)).unwrap();
        assert!(store.refresh().is_empty());
        assert_eq!(store.vms(), [other]);
    }
}
