//! Checksums of whole files, computed in the background and kept until the file changes.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, OnceLock, mpsc},
    thread,
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::{
    access, chunks,
    status::{self, Stamp, stamp_of},
};

/// Long enough for a kernel or a seed image, so that small files are compared at once.
const BRIEF_WAIT: Duration = Duration::from_millis(200);

/// A BLAKE3 hash in hexadecimal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Digest(String);

impl From<blake3::Hash> for Digest {
    fn from(hash: blake3::Hash) -> Self {
        Self(hash.to_string())
    }
}

type Computation = Arc<OnceLock<io::Result<Digest>>>;

#[derive(Default)]
pub(crate) struct Digests(Mutex<BTreeMap<PathBuf, (Stamp, Computation)>>);

impl Digests {
    /// The checksum of a regular file; `None` while it is being computed.
    pub(crate) fn get(&self, path: &Path) -> io::Result<Option<Digest>> {
        let file = access::open(path)?;
        let stamp = stamp_of(&file.metadata()?);
        let mut table = self.table();
        let computation = match table.get(path) {
            Some((known, computation)) if *known == stamp => {
                let computation = Arc::clone(computation);
                drop(table);
                computation
            }
            _ => {
                let (computation, (running, finished)) =
                    (Computation::default(), mpsc::channel::<()>());
                let result = Arc::clone(&computation);
                thread::Builder::new().name("checksum".into()).spawn(move || {
                    result.get_or_init(|| {
                        let size = status::length(&file)?;
                        Ok(chunks::digest(size, &chunks::hash_from(&file, size, 0, |_, _| Ok(()))?))
                    });
                    drop(running);
                })?;
                table.insert(path.to_owned(), (stamp, Arc::clone(&computation)));
                drop(table);
                // Returns early when the thread ends.
                let _ = finished.recv_timeout(BRIEF_WAIT);
                computation
            }
        };
        match computation.get() {
            None => Ok(None),
            Some(Ok(digest)) => Ok(Some(digest.clone())),
            Some(Err(error)) => {
                self.table().remove(path);
                Err(io::Error::new(error.kind(), error.to_string()))
            }
        }
    }

    /// The checksum of this version of a file, if it has been computed.
    pub(crate) fn known(&self, path: &Path, stamp: Stamp) -> Option<Digest> {
        let table = self.table();
        let (_, computation) = table.get(path).filter(|(known, _)| *known == stamp)?;
        computation.get()?.as_ref().ok().cloned()
    }

    /// Keeps a checksum that was computed during a copy.
    pub(crate) fn remember(&self, path: &Path, stamp: Stamp, digest: Digest) {
        self.table().insert(path.to_owned(), (stamp, Arc::new(Ok(digest).into())));
    }

    fn table(&self) -> MutexGuard<'_, BTreeMap<PathBuf, (Stamp, Computation)>> {
        self.0.lock().expect("nothing panics under this lock")
    }
}
