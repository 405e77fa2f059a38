//! Supplies an arriving guest's pages from its own images, since much of its memory is its page cache.
//!
//! Invariants:
//! - a migration reads only the images that the daemon has named for it, and the disks that it has copied;
//! - slow or hung storage costs savings, and does not hold a migration up;
//! - no image stays open beyond its scan or its migration.

mod copied;
mod index;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    os::{
        fd::OwnedFd,
        unix::fs::{FileExt, FileTypeExt},
    },
    path::PathBuf,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};
use tokio::{sync::Mutex as Turn, task::spawn_blocking, time::timeout};
use tracing::debug;

pub(crate) use self::copied::Indexer;
use self::{
    copied::CopiedDisk,
    index::{Index, Reader},
};
use crate::dedup::{Fingerprint, PAGE, Supplied};

/// How long an offer waits for its pages.
const READ_WITHIN: Duration = Duration::from_millis(50);
/// Pause after a late read. It is spent without the disk.
const REST_IF_LATE: Duration = Duration::from_millis(200);
const POLL: Duration = Duration::from_millis(200);

/// A file or block device with data of a VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Image {
    path: PathBuf,
    is_shared: bool,
}

impl Image {
    /// `is_shared` says whether another host may write to it.
    pub fn new(path: PathBuf, is_shared: bool) -> Self {
        Self { path, is_shared }
    }

    pub(crate) fn path(&self) -> &std::path::Path {
        &self.path
    }

    /// Shared storage is read past this host's page cache, where QEMU could later find outdated data.
    pub(crate) fn open(&self) -> io::Result<OwnedFd> {
        let kind = self.path.metadata()?.file_type();
        if !kind.is_file() && !kind.is_block_device() {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let direct = if self.is_shared { OFlags::DIRECT } else { OFlags::empty() };
        Ok(rustix::fs::open(&self.path, OFlags::CLOEXEC | direct, Mode::empty())?)
    }
}

/// The memory of several indexes together, in bytes.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    limit: AtomicU64,
    used: AtomicU64,
}

impl Budget {
    /// It stops growth, and frees nothing.
    pub(crate) fn set_limit(&self, bytes: u64) {
        self.limit.store(bytes, Relaxed);
    }
}

type ByIdentity = BTreeMap<(u64, u64), Arc<Index>>;

/// The indexes that are made ahead of time.
#[derive(Clone, Default)]
pub(crate) struct Indexes {
    known: Arc<Mutex<ByIdentity>>,
    budget: Arc<Budget>,
    scanning: Arc<Turn<()>>,
}

impl Indexes {
    /// Brings the indexes of these images up to date and drops the others, unless an earlier call is still at work.
    pub(crate) fn keep(&self, images: Vec<Image>, limit_bytes: u64) {
        if self.budget.limit.swap(limit_bytes, Relaxed) != limit_bytes {
            lock(&self.known).clear();
        }
        let Ok(turn) = self.scanning.clone().try_lock_owned() else { return };
        let Self { known, budget, .. } = self.clone();
        background(move || {
            // On Linux this concerns one thread, and its disk reads too. It is only a courtesy.
            let _ = rustix::process::nice(10);
            let readers = || images.iter().filter_map(open);
            let wanted = BTreeSet::from_iter(readers().map(|it| it.identity));
            lock(&known).retain(|identity, _| wanted.contains(identity));
            for reader in readers() {
                if lock(&known).get(&reader.identity).is_some_and(|it| !it.is_due(&reader)) {
                    continue;
                }
                if budget.used.load(Relaxed) > limit_bytes / 2 {
                    lock(&known).remove(&reader.identity);
                }
                if let Ok(index) = Index::scan(&reader, &budget, &|| true) {
                    lock(&known).insert(reader.identity, index.into());
                    debug!(inode = reader.identity.1, "an image is indexed");
                }
            }
            drop(turn);
        });
    }

    /// Gives a migration its images, for as long as it `is_open`.
    pub(crate) fn supply(
        &self,
        supply: Arc<Supply>,
        images: Vec<Image>,
        is_open: impl Fn() -> bool + Send + 'static,
    ) {
        let Self { known, budget, .. } = self.clone();
        background(move || {
            let indexed = |reader: Reader| (lock(&known).get(&reader.identity).cloned(), reader);
            let mut all = Vec::from_iter(images.iter().filter_map(open).map(indexed));
            all.sort_by_key(|(index, _)| index.is_none());
            for (index, reader) in all {
                let index =
                    index.or_else(|| Some(Index::scan(&reader, &budget, &is_open).ok()?.into()));
                lock(&supply.images).extend(index.map(|index| (index, reader.into())));
            }
            while is_open() {
                thread::sleep(POLL);
            }
            drop(std::mem::take(&mut *lock(&supply.images)));
        });
    }
}

/// The images of one incoming migration.
#[derive(Default)]
pub(crate) struct Supply {
    images: Mutex<Vec<(Arc<Index>, Arc<Reader>)>>,
    copied: Mutex<Vec<Arc<CopiedDisk>>>,
    reading: Arc<Turn<()>>,
}

#[repr(align(4096))]
struct Aligned([u8; PAGE]);

impl Supply {
    /// What the images have where these pages were. The caller verifies it.
    ///
    /// Only memory is looked up in the copied disks. A disk that repeats itself would slow its own copy down.
    pub(crate) async fn read(&self, wanted: &[Fingerprint], is_disk: bool) -> Supplied {
        let images = lock(&self.images).clone();
        let place = |page: &Fingerprint| {
            images
                .iter()
                .find_map(|(index, reader)| Some((index.offset_of(*page)?, reader.clone(), *page)))
        };
        let places = Vec::from_iter(wanted.iter().filter_map(place));
        let copied = if is_disk { Vec::new() } else { lock(&self.copied).clone() };
        if places.is_empty() && (copied.is_empty() || wanted.is_empty()) {
            return Supplied::new();
        }
        let Ok(turn) = self.reading.clone().try_lock_owned() else { return Supplied::new() };
        let wanted = wanted.to_vec();
        let mut reads = tokio::spawn(async move {
            let mut supplied = Supplied::new();
            if !places.is_empty() {
                supplied = spawn_blocking(|| read_images(places)).await.unwrap_or_default();
            }
            for disk in copied {
                disk.read(&wanted, &mut supplied).await;
            }
            supplied
        });
        if let Ok(pages) = timeout(READ_WITHIN, &mut reads).await {
            return pages.unwrap_or_default();
        }
        tokio::spawn(async move {
            drop(reads.await);
            tokio::time::sleep(REST_IF_LATE).await;
            drop(turn);
        });
        Supplied::new()
    }
}

fn read_images(mut places: Vec<(u64, Arc<Reader>, Fingerprint)>) -> Supplied {
    places.sort_by_key(|(offset, ..)| *offset);
    let mut page = Aligned([0; PAGE]);
    let read = |(offset, reader, fingerprint): (u64, Arc<Reader>, _)| {
        reader.file.read_exact_at(&mut page.0, offset).ok().map(|()| (fingerprint, page.0.to_vec()))
    };
    places.into_iter().filter_map(read).collect()
}

fn open(image: &Image) -> Option<Reader> {
    Reader::open(image).inspect_err(|error| debug!(?image, %error, "it supplies no pages")).ok()
}

/// Not on the runtime, whose end would wait for it.
fn background(work: impl FnOnce() + Send + 'static) {
    if let Err(error) = thread::Builder::new().name("index-images".into()).spawn(work) {
        debug!(%error, "images are not indexed");
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nothing panics under this lock")
}
