//! The directory of this host's operations. Every call blocks.

use std::path::{Path, PathBuf};

use lifeboat_hypervisor::VmId;
use lifeboat_store::{Error, PRIVATE};

use super::record::{Inputs, Record};
use crate::api::points::Screen;

#[derive(Debug, Clone)]
pub(crate) struct Store {
    directory: PathBuf,
}

impl Store {
    pub(crate) fn new(state_dir: &Path) -> Self {
        Self { directory: state_dir.join("operations") }
    }

    fn record_file(&self, id: &str) -> PathBuf {
        self.directory.join(format!("{id}.json"))
    }

    fn inputs_file(&self, id: &str) -> PathBuf {
        self.directory.join(format!("{id}.inputs"))
    }

    fn screens(&self, id: &str) -> PathBuf {
        self.directory.join(format!("{id}.screens"))
    }

    pub(super) fn put_screen(&self, id: &str, vm: VmId, screen: &Screen) -> Result<(), Error> {
        lifeboat_store::write(&self.screens(id).join(format!("{vm}.json")), screen, PRIVATE)
    }

    pub(super) fn screen(&self, id: &str, vm: VmId) -> Result<Option<Screen>, Error> {
        lifeboat_store::read(&self.screens(id).join(format!("{vm}.json")))
    }

    /// The record comes last, so that there is none without its inputs.
    pub(super) fn create(&self, record: &Record, inputs: &Inputs) -> Result<(), Error> {
        let created = lifeboat_store::write(&self.inputs_file(&record.id), inputs, PRIVATE)
            .and_then(|()| self.update(record));
        // A write that has failed may have replaced its file, and the next daemon would carry that out.
        created.inspect_err(|_| drop(self.remove(&record.id)))
    }

    pub(super) fn update(&self, record: &Record) -> Result<(), Error> {
        lifeboat_store::write(&self.record_file(&record.id), record, PRIVATE)?;
        if record.has_ended {
            // The next daemon tries again.
            let _ = lifeboat_store::remove::<Inputs>(&self.inputs_file(&record.id));
        }
        Ok(())
    }

    pub(super) fn remove(&self, id: &str) -> Result<(), Error> {
        // Only tests have them, and they only take space.
        let _ = std::fs::remove_dir_all(self.screens(id));
        lifeboat_store::remove::<Record>(&self.record_file(id))?;
        lifeboat_store::remove::<Inputs>(&self.inputs_file(id))
    }

    fn ids(&self, extension: &str) -> Result<Vec<String>, Error> {
        let files = lifeboat_store::list(&self.directory)?.into_iter();
        let files = files.filter(|file| file.extension().is_some_and(|it| it == extension));
        Ok(files.filter_map(|file| Some(file.file_stem()?.to_str()?.to_owned())).collect())
    }

    fn read(&self, id: &str) -> Result<Option<(Record, Inputs)>, Error> {
        let read = || lifeboat_store::read::<Record>(&self.record_file(id));
        let Some(record) = read()? else { return Ok(None) };
        if record.has_ended {
            return Ok(Some((record, Inputs::default())));
        }
        match lifeboat_store::read(&self.inputs_file(id))? {
            Some(inputs) => Ok(Some((record, inputs))),
            // It may just have ended.
            None if read()?.is_none_or(|it| it.has_ended) => Ok(None),
            None => Err(Error::reading(
                &self.record_file(id),
                std::io::Error::other(format!("{id}.inputs is missing beside it")),
            )),
        }
    }

    /// The readable operations. Deletes the inputs that a crash has left behind.
    pub(super) fn open(&self) -> Vec<(Record, Inputs)> {
        for id in self.ids("inputs").unwrap_or_default() {
            let record = lifeboat_store::read::<Record>(&self.record_file(&id));
            if record.is_ok_and(|it| it.is_none_or(|it| it.has_ended)) {
                // They only take space.
                let _ = lifeboat_store::remove::<Inputs>(&self.inputs_file(&id));
            }
        }
        let ids = self.ids("json").unwrap_or_default();
        ids.iter().filter_map(|id| self.read(id).ok()?).collect()
    }

    /// Why [`Self::open`] leaves operations out.
    pub(crate) fn unreadable(&self) -> Vec<Error> {
        match self.ids("json") {
            Ok(ids) => ids.iter().filter_map(|id| self.read(id).err()).collect(),
            Err(error) => vec![error],
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::fs;

    use super::*;

    /// An active replacement of `db`, which is stopped, and of `web`.
    pub(crate) fn sample() -> Record {
        let stored = include_str!("../../../../../tests/compat/stores-v1/optional/operation.json");
        serde_json::from_str(stored).unwrap()
    }

    #[test]
    fn screens_stay_as_long_as_their_operation() {
        lifeboat_store::testing::check_unreleased::<Screen>();
        let (state_dir, vm) = (tempfile::tempdir().unwrap(), VmId([1; 16]));
        let (store, record) = (Store::new(state_dir.path()), sample());
        store.create(&record, &Inputs::default()).unwrap();
        store.put_screen(&record.id, vm, &Screen::default()).unwrap();
        assert_eq!(
            (store.open().len(), store.screen(&record.id, vm).unwrap()),
            (1, Some(Screen::default()))
        );
        store.remove(&record.id).unwrap();
        assert_eq!(fs::read_dir(&store.directory).unwrap().count(), 0);
    }

    #[test]
    fn an_operation_is_continued_only_whole_and_its_inputs_end_with_it() {
        let state_dir = tempfile::tempdir().unwrap();
        let (store, record) = (Store::new(state_dir.path()), sample());
        let (file, inputs) = (store.record_file(&record.id), store.inputs_file(&record.id));
        let found = || (store.open().len(), store.unreadable().len(), inputs.exists());

        store.create(&record, &Inputs::default()).unwrap();
        assert_eq!(found(), (1, 0, true));
        for text in lifeboat_store::testing::unreadable(&fs::read_to_string(&file).unwrap()) {
            fs::write(&file, text).unwrap();
            assert_eq!(found(), (0, 1, true));
        }
        fs::remove_file(&file).unwrap();
        assert_eq!(found(), (0, 0, false));

        store.update(&record).unwrap();
        assert_eq!(found(), (0, 1, false));
        store.create(&record, &Inputs::default()).unwrap();
        store.update(&Record { has_ended: true, ..record }).unwrap();
        assert!(!inputs.exists());
        assert_eq!(found(), (1, 0, false));
    }
}
