//! Supplies an arriving guest's pages from the disks that the same migration has copied.
//!
//! A disk is indexed while it passes through, with the fingerprints of its offers. Its pages are read back through a second
//! connection to its NBD export.

mod index;
mod nbd;

use std::{
    io,
    ops::Range,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{net::UnixStream, sync::Mutex as AsyncMutex, time::timeout};
use tracing::debug;

use self::{
    index::Index,
    nbd::{Export, export_name},
};
use super::{Budget, Supply, lock};
use crate::dedup::{Entry, Finder, Fingerprint, Supplied};

/// An NBD client has chosen its export within this many bytes.
const HANDSHAKE_BYTES: usize = 16 * 1024;
/// A disk with fewer pages is not worth a connection.
const LEAST_PAGES: usize = 1024;
const CONNECT_WITHIN: Duration = Duration::from_secs(2);

/// Follows one incoming substream, in case it copies a disk. The disk supplies pages until this is dropped.
pub(crate) struct Indexer {
    supply: Arc<Supply>,
    budget: Arc<Budget>,
    finder: Finder,
    handshake: Vec<u8>,
    disk: Option<Arc<CopiedDisk>>,
    indexed_pages: usize,
}

impl Indexer {
    pub(crate) fn new(supply: Arc<Supply>, budget: Arc<Budget>) -> Self {
        let (finder, handshake) = (Finder::default(), Vec::new());
        Self { supply, budget, finder, handshake, disk: None, indexed_pages: 0 }
    }

    pub(crate) fn is_disk(&self) -> bool {
        self.disk.is_some()
    }

    /// Takes each block with its offered pages. `connect` opens another connection to the substream's socket.
    ///
    /// Await it before the block is written. An unpatched QEMU before 9.1 can crash if its server stops during a client's handshake
    /// (CVE-2024-7409), and the server does not stop while a write is outstanding.
    pub(crate) async fn note(
        &mut self,
        block: &[u8],
        offered: &[Entry],
        connect: impl Future<Output = io::Result<UnixStream>>,
    ) {
        if self.disk.is_none() {
            let room = HANDSHAKE_BYTES - self.handshake.len();
            if room == 0 {
                return;
            }
            self.handshake.extend(&block[..room.min(block.len())]);
            self.disk =
                export_name(&self.handshake).map(|name| CopiedDisk::new(name, &self.budget));
        }
        let found = self.finder.scan(block, true);
        let Some(disk) = &self.disk else { return };
        let before = self.indexed_pages;
        {
            let mut index = lock(&disk.index);
            for (offset, page) in found.pages.iter().zip(found.disk_pages) {
                let at = offered.binary_search_by_key(offset, |it| it.offset);
                if let (Ok(at), Ok(page)) = (at, u32::try_from(page)) {
                    index.insert(offered[at].fingerprint, page);
                    self.indexed_pages += 1;
                }
            }
        }
        if before < LEAST_PAGES && self.indexed_pages >= LEAST_PAGES {
            let open = async { Export::open(connect.await?, &disk.name).await };
            match timeout(CONNECT_WITHIN, open).await.unwrap_or_else(|late| Err(late.into())) {
                Ok(export) => {
                    *disk.export.lock().await = Some(export);
                    lock(&self.supply.copied).push(disk.clone());
                }
                Err(error) => debug!(%error, "a copied disk supplies no pages"),
            }
        }
    }
}

impl Drop for Indexer {
    fn drop(&mut self) {
        if let Some(disk) = &self.disk {
            lock(&self.supply.copied).retain(|it| !Arc::ptr_eq(it, disk));
        }
    }
}

pub(super) struct CopiedDisk {
    name: Vec<u8>,
    index: Mutex<Index>,
    /// The pages around those that the guest has asked for, where the index has not kept all.
    neighbours: Mutex<Index>,
    export: AsyncMutex<Option<Export>>,
}

impl CopiedDisk {
    fn new(name: &[u8], budget: &Arc<Budget>) -> Arc<Self> {
        let [index, neighbours] = [(); 2].map(|()| Mutex::new(Index::new(budget.clone())));
        Arc::new(Self { name: name.into(), index, neighbours, export: AsyncMutex::default() })
    }

    /// Adds those of the wanted pages that the disk has.
    pub(super) async fn read(&self, wanted: &[Fingerprint], supplied: &mut Supplied) {
        let (mut ranges, mut is_thinned) = (Vec::new(), false);
        for page in wanted.iter().filter(|page| !supplied.contains_key(page)) {
            if let Some(near) = lock(&self.neighbours).find(*page) {
                ranges.push(near.page..near.page.saturating_add(1));
            } else if let Some(place) = lock(&self.index).find(*page) {
                is_thinned |= place.extent.is_some();
                ranges.push(place.extent.unwrap_or(place.page..place.page.saturating_add(1)));
            }
        }
        let mut connection = self.export.lock().await;
        let Some(export) = connection.as_mut().filter(|_| !ranges.is_empty()) else { return };
        let found = |page, bytes: &[u8]| {
            let fingerprint = Fingerprint::of(&blake3::hash(bytes));
            if wanted.contains(&fingerprint) {
                supplied.insert(fingerprint, bytes.into());
            }
            if is_thinned {
                lock(&self.neighbours).insert(fingerprint, page);
            }
        };
        if let Err(error) = export.read(&merged(ranges), found).await {
            debug!(%error, "a copied disk supplies no more pages");
            *connection = None;
        }
    }
}

/// Joins ranges that touch, up to a length that every server accepts.
fn merged(mut ranges: Vec<Range<u32>>) -> Vec<Range<u32>> {
    const MOST_PAGES: u32 = 1024;
    ranges.sort_by_key(|it| it.start);
    ranges.dedup_by(|next, last| {
        let joins = next.start <= last.end && next.end - last.start <= MOST_PAGES;
        if joins {
            last.end = last.end.max(next.end);
        }
        joins
    });
    ranges
}
