//! Checksums of whole files, computed in the background and kept until the file changes.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock},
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

#[derive(Default)]
struct Computation {
    result: OnceLock<io::Result<Digest>>,
    ended: (Mutex<()>, Condvar),
}

impl Computation {
    fn end(&self, result: io::Result<Digest>) {
        let _waiters = self.ended.0.lock();
        self.result.get_or_init(|| result);
        self.ended.1.notify_all();
    }

    fn wait(&self, within: Duration) -> Option<&io::Result<Digest>> {
        let waiters = self.ended.0.lock().expect("nothing panics under this lock");
        drop(self.ended.1.wait_timeout_while(waiters, within, |()| self.result.get().is_none()));
        self.result.get()
    }
}

#[derive(Default)]
pub(crate) struct Digests(Mutex<BTreeMap<PathBuf, (Stamp, Arc<Computation>)>>);

impl Digests {
    /// The checksum of a regular file; `None` while it is being computed.
    pub(crate) fn get(&self, path: &Path) -> io::Result<Option<Digest>> {
        self.wait(path, Duration::ZERO)
    }

    /// The same, but waits until it is computed or `within` has passed.
    pub(crate) fn wait(&self, path: &Path, within: Duration) -> io::Result<Option<Digest>> {
        let file = access::open(path)?;
        let stamp = stamp_of(&file.metadata()?);
        self.wait_for(path, stamp, within, move || chunks::checksum(&file, status::length(&file)?))
    }

    /// The same for anything that has a path and a version. `compute` runs on a thread of its own, if at all.
    pub(crate) fn wait_for(
        &self,
        path: &Path,
        stamp: Stamp,
        mut within: Duration,
        compute: impl FnOnce() -> io::Result<Digest> + Send + 'static,
    ) -> io::Result<Option<Digest>> {
        let mut table = self.table();
        let computation = match table.get(path) {
            Some((known, computation)) if *known == stamp => Arc::clone(computation),
            _ => {
                let computation = Arc::<Computation>::default();
                let own = Arc::clone(&computation);
                thread::Builder::new().name("checksum".into()).spawn(move || own.end(compute()))?;
                table.insert(path.to_owned(), (stamp, Arc::clone(&computation)));
                within = within.max(BRIEF_WAIT);
                computation
            }
        };
        drop(table);
        match computation.wait(within) {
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
        computation.result.get()?.as_ref().ok().cloned()
    }

    /// Keeps a checksum that was computed during a copy.
    pub(crate) fn remember(&self, path: &Path, stamp: Stamp, digest: Digest) {
        let computation = Computation { result: Ok(digest).into(), ..Computation::default() };
        self.table().insert(path.to_owned(), (stamp, Arc::new(computation)));
    }

    fn table(&self) -> MutexGuard<'_, BTreeMap<PathBuf, (Stamp, Arc<Computation>)>> {
        self.0.lock().expect("nothing panics under this lock")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_ends_with_the_computation() {
        let computation = Computation::default();
        assert!(computation.wait(Duration::ZERO).is_none());
        thread::scope(|scope| {
            let waiter = scope.spawn(|| computation.wait(Duration::from_secs(86_400)).is_some());
            computation.end(Ok(blake3::hash(b"").into()));
            assert!(waiter.join().unwrap());
        });
    }
}
