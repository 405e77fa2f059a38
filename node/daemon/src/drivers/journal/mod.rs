//! What must survive a restart: a small set of records, keyed, durable once it says so.
//!
//! - *durable means on the disk*: every commit is synced, and in two phases, so that a power cut at
//!   any moment leaves either all of it or none;
//! - *one writer*: a second daemon on the same directory is refused;
//! - *lose nothing*: a file that cannot be read in full is refused and left as it is. It is never
//!   truncated, repaired at the cost of records, or deleted. An empty file is refused too: a new
//!   journal gets its name only when it is complete;
//! - *one format*: an older journal is migrated in one commit when it is opened, and a newer one is
//!   refused and left as it is.
//!
//! It does not know what the records mean.

mod format;
mod open;
mod writer;

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::thread;

use lifeboat_store::reserve;
use redb::backends::InMemoryBackend;
use redb::{
    Database, DatabaseError, ReadableDatabase, ReadableTable, StorageBackend, TableDefinition,
    WriteTransaction,
};
use thiserror::Error;

use format::Format;
pub(crate) use open::open_in_time;
pub use writer::{JournalState, JournalWriter};

const RECORDS: TableDefinition<&[u8], &[u8]> = TableDefinition::new("records");
/// The journal is some hundred kilobytes at most.
const CACHE_BYTES: usize = 4 << 20;
/// It names the VMs of others.
const OWNER_ONLY: u32 = 0o600;

/// One step of a commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Set a record.
    Put {
        /// Its key.
        key: Vec<u8>,
        /// What it holds from now on.
        value: Vec<u8>,
    },
    /// Take a record away; nothing happens if there is none.
    Remove {
        /// Its key.
        key: Vec<u8>,
    },
}

/// Why a journal cannot be used, or a commit was not made.
#[derive(Debug, Error)]
pub enum JournalError {
    /// Another process holds it.
    #[error(
        "the journal {0} is in use by another lifeboat daemon; stop that one, or give this one \
         its own state_dir"
    )]
    InUse(PathBuf),
    /// The file is damaged, is no journal, or has a format that this release cannot read.
    #[error(
        "the journal {path} cannot be read in full: {reason}. Nothing was changed in it. {}",
        remedy(.path, .reason)
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// The system refused; the disk may be full.
    #[error(
        "cannot {doing} the journal {path}: {reason}. Nothing was changed in it; see that its disk has \
         space left and that the daemon may write there"
    )]
    Io {
        /// What was tried.
        doing: &'static str,
        /// The file.
        path: PathBuf,
        /// What the system said.
        reason: String,
    },
}

impl JournalError {
    /// The same for readers who know already that the journal could not be written.
    fn why(&self) -> String {
        match self {
            Self::Io { path, reason, .. } => format!("{}: {reason}", path.display()),
            other => other.to_string(),
        }
    }
}

/// What to do about [`JournalError::Damaged`].
fn remedy(path: &Path, reason: &str) -> String {
    if reason.starts_with(format::NEWER) {
        return "The file is intact: install that release again, or a later one".to_owned();
    }
    let path = lifeboat_protocol::shell::word(&path.to_string_lossy());
    format!(
        "To continue, move it aside, for example `mv {path} {path}.damaged`, and start \
         again: the daemon recovers its state from the hypervisor"
    )
}

type OpenStore = Box<dyn Fn(&Path) -> Result<Database, DatabaseError> + Send>;

/// The records on the disk. Calls block for as long as the disk takes.
pub struct Journal {
    path: PathBuf,
    open_store: OpenStore,
    /// Closed after a failure, since its state is then unknown; opened anew by the next call.
    store: Option<Database>,
    /// Held as long as the journal is.
    _lock: File,
}

/// A record: its key and what it holds.
pub type Record = (Vec<u8>, Vec<u8>);

impl Journal {
    /// Opens the journal, or begins one if there is none. Reads the whole file once, to be sure
    /// of it. The directory is made if needed.
    pub fn open(path: &Path) -> Result<Self, JournalError> {
        Self::open_with(path, Box::new(open_file), Format::CURRENT)
    }

    fn open_with(path: &Path, open_store: OpenStore, format: Format) -> Result<Self, JournalError> {
        let failed = |doing| {
            move |error: io::Error| JournalError::Io {
                doing,
                path: path.to_owned(),
                reason: error.to_string(),
            }
        };
        if let Some(directory) = path.parent() {
            lifeboat_store::create_directory(directory, 0o777)
                .map_err(failed("make the directory of"))?;
        }
        let lock = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(OWNER_ONLY)
            .open(path.with_extension("lock"))
            .map_err(failed("lock"))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(fs::TryLockError::WouldBlock) => return Err(JournalError::InUse(path.to_owned())),
            Err(fs::TryLockError::Error(error)) => return Err(failed("lock")(error)),
        }
        if path.symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            begin(path, format.version())?;
        }
        let mut journal = Self { path: path.to_owned(), open_store, store: None, _lock: lock };
        let (version, records) = journal.rehearse()?;
        if version != format.version() {
            let changes = format
                .migrate(version, records)
                .map_err(|reason| JournalError::Damaged { path: path.to_owned(), reason })?;
            journal.with_store("migrate", |store| write_as(store, format.version(), &changes))?;
            tracing::info!(from = version, to = format.version(), "migrated the journal's format");
        }
        journal.load()?;
        Ok(journal)
    }

    /// Opens and reads a copy in memory. The store repairs what it opens, and may find only then that
    /// it cannot: what is refused must stay as it was found. Returns the format version and the records.
    fn rehearse(&self) -> Result<(u8, Vec<Record>), JournalError> {
        if self.path.is_dir() {
            let reason = "it is a directory".to_owned();
            return Err(JournalError::Damaged { path: self.path.clone(), reason });
        }
        let bytes =
            fs::read(&self.path).map_err(|error| describe("read", &self.path, error.into()))?;
        if bytes.is_empty() {
            // A store would begin anew in it.
            let reason = "it is empty".to_owned();
            return Err(JournalError::Damaged { path: self.path.clone(), reason });
        }
        let rehearsal = crate::panics::catch(AssertUnwindSafe(|| -> Result<_, redb::Error> {
            let copy = InMemoryBackend::new();
            copy.set_len(bytes.len() as u64)?;
            copy.write(0, &bytes)?;
            let store = Database::builder()
                .set_check_integrity_on_open(true)
                .set_cache_size(CACHE_BYTES)
                .create_with_backend(copy)?;
            Ok((format::stored_version(&store)?, read(&store)?))
        }));
        // Memory does not fail as a disk may: whatever the copy meets is in the bytes.
        let rehearsal = rehearsal.map(|ran| {
            ran.map_err(|error| match error {
                redb::Error::Io(error) => redb::Error::Corrupted(error.to_string()),
                other => other,
            })
        });
        self.judge("read", rehearsal)
    }

    /// What a step of the store came to. A damaged file may drive the store into a panic; it is then
    /// damaged, not our program.
    fn judge<T>(
        &self,
        doing: &'static str,
        ran: thread::Result<Result<T, redb::Error>>,
    ) -> Result<T, JournalError> {
        match ran {
            Ok(done) => done.map_err(|error| describe(doing, &self.path, error)),
            Err(_) => Err(JournalError::Damaged {
                path: self.path.clone(),
                reason: "the database is inconsistent".to_owned(),
            }),
        }
    }

    /// All records, by key.
    pub fn load(&mut self) -> Result<Vec<Record>, JournalError> {
        self.with_store("read", read)
    }

    /// Makes all changes durable together, in order, or none of them.
    pub fn commit(&mut self, changes: &[Change]) -> Result<(), JournalError> {
        loop {
            let mut is_full = false;
            let written = self.with_store("write", |store| {
                write(store.begin_write()?, changes).inspect_err(|error| {
                    is_full = matches!(error, redb::Error::Io(it) if reserve::is_full(it));
                })
            });
            let repeats = is_full && reserve::release(&self.path);
            reserve::allow_growth(&self.path);
            if !repeats {
                return written;
            }
        }
    }

    /// Sets one record.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), JournalError> {
        self.commit(&[Change::Put { key: key.to_vec(), value: value.to_vec() }])
    }

    /// Takes one record away.
    pub fn remove(&mut self, key: &[u8]) -> Result<(), JournalError> {
        self.commit(&[Change::Remove { key: key.to_vec() }])
    }

    /// Runs a step on the open store, and closes it if the step fails.
    fn with_store<T>(
        &mut self,
        doing: &'static str,
        step: impl FnOnce(&Database) -> Result<T, redb::Error>,
    ) -> Result<T, JournalError> {
        let store = self.store.take();
        let ran = crate::panics::catch(AssertUnwindSafe(|| {
            let store = match store {
                Some(store) => store,
                None => (self.open_store)(&self.path)?,
            };
            let result = step(&store)?;
            Ok((store, result))
        }));
        let (store, result) = self.judge(doing, ran)?;
        self.store = Some(store);
        Ok(result)
    }
}

impl std::fmt::Debug for Journal {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "Journal({})", self.path.display())
    }
}

fn open_file(path: &Path) -> Result<Database, DatabaseError> {
    Database::builder().set_check_integrity_on_open(true).set_cache_size(CACHE_BYTES).open(path)
}

/// Makes an empty journal beside the path and gives it its name when it is whole.
fn begin(path: &Path, version: u8) -> Result<(), JournalError> {
    let unfinished = path.with_extension("new");
    let made = (|| -> Result<(), redb::Error> {
        // What an interrupted beginning has left; it never held a record.
        match fs::remove_file(&unfinished) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
            _ => {}
        }
        OpenOptions::new().write(true).create_new(true).mode(OWNER_ONLY).open(&unfinished)?;
        let store = Database::builder().set_cache_size(CACHE_BYTES).create(&unfinished)?;
        write_as(&store, version, &[])?;
        drop(store);
        fs::rename(&unfinished, path)?;
        if let Some(directory) = path.parent() {
            File::open(directory)?.sync_all()?;
        }
        Ok(())
    })();
    made.map_err(|error| describe("begin", path, error))
}

fn read(store: &Database) -> Result<Vec<Record>, redb::Error> {
    let records = store.begin_read()?.open_table(RECORDS)?;
    let mut all = Vec::new();
    for record in records.iter()? {
        let (key, value) = record?;
        all.push((key.value().to_vec(), value.value().to_vec()));
    }
    Ok(all)
}

/// Commits the changes and the format version together.
fn write_as(store: &Database, version: u8, changes: &[Change]) -> Result<(), redb::Error> {
    let transaction = store.begin_write()?;
    format::store_version(&transaction, version)?;
    write(transaction, changes)
}

fn write(mut transaction: WriteTransaction, changes: &[Change]) -> Result<(), redb::Error> {
    // One phase would fall back to the commit before, should the last one be damaged later: a
    // loss that nobody notices. With two, that is an error.
    transaction.set_two_phase_commit(true);
    {
        let mut records = transaction.open_table(RECORDS)?;
        for change in changes {
            match change {
                Change::Put { key, value } => {
                    records.insert(key.as_slice(), value.as_slice())?;
                }
                Change::Remove { key } => {
                    records.remove(key.as_slice())?;
                }
            }
        }
    }
    transaction.commit()?;
    Ok(())
}

fn describe(doing: &'static str, path: &Path, error: redb::Error) -> JournalError {
    let path = path.to_owned();
    match error {
        redb::Error::DatabaseAlreadyOpen => JournalError::InUse(path),
        redb::Error::Io(error)
            if !matches!(
                error.kind(),
                io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidData
            ) =>
        {
            JournalError::Io { doing, path, reason: error.to_string() }
        }
        redb::Error::PreviousIo => {
            let reason = "an earlier error of the disk".to_owned();
            JournalError::Io { doing, path, reason }
        }
        error => JournalError::Damaged { path, reason: error.to_string() },
    }
}

#[cfg(test)]
mod tests;
