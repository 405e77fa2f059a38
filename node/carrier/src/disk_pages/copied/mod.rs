//! Supplies an arriving guest's pages from the disks that the same migration has copied.
//!
//! A disk is indexed while it passes through, with the fingerprints of its offers. Its pages are read back from the NBD
//! export that the daemon writes it to. That listens at the path of the substream's socket, followed by the disk's number.

mod index;
mod nbd;

use std::{
    collections::BTreeMap,
    io,
    ops::Range,
    sync::{Arc, Mutex},
};

use tokio::sync::Mutex as AsyncMutex;
use tracing::debug;

use self::{index::Index, nbd::Export};
use super::{Budget, Supply, lock};
use crate::{
    Channel,
    broker::Request,
    dedup::{Entry, Finder, Fingerprint, Supplied},
    endpoint,
};

const MOST_DISKS: usize = 64;

/// Follows one incoming substream, in case it copies disks. They supply pages until this is dropped.
pub(crate) struct Indexer {
    supply: Arc<Supply>,
    budget: Arc<Budget>,
    move_id: String,
    channel: Channel,
    /// `None` until the first block.
    has_files: Option<bool>,
    /// `None` until the first offer, since a migration without deduplication needs no index.
    finder: Option<Finder>,
    disks: BTreeMap<u64, Arc<CopiedDisk>>,
}

impl Indexer {
    pub(crate) fn new(
        supply: Arc<Supply>,
        budget: Arc<Budget>,
        move_id: &str,
        channel: &Channel,
    ) -> Self {
        Self {
            supply,
            budget,
            move_id: move_id.into(),
            channel: channel.clone(),
            has_files: None,
            finder: None,
            disks: BTreeMap::new(),
        }
    }

    pub(crate) fn has_files(&self) -> bool {
        self.has_files == Some(true)
    }

    /// Takes each block with its offered pages.
    pub(crate) fn note(&mut self, block: &[u8], offered: &[Entry]) {
        let has_files = *self.has_files.get_or_insert_with(|| Finder::begins_files(block));
        if !has_files || self.finder.is_none() && offered.is_empty() {
            return;
        }
        let found = self.finder.get_or_insert_with(Finder::in_files).scan(block, true);
        for (offset, (disk, page)) in found.disk_pages {
            let at = offered.binary_search_by_key(&offset, |it| it.offset);
            if let (Ok(at), Ok(page)) = (at, u32::try_from(page))
                && let Some(disk) = self.disk(disk)
            {
                lock(&disk.index).insert(offered[at].fingerprint, page);
            }
        }
    }

    fn disk(&mut self, number: u64) -> Option<&Arc<CopiedDisk>> {
        if self.disks.len() < MOST_DISKS && !self.disks.contains_key(&number) {
            let mut channel = self.channel.clone();
            channel.path.as_mut_os_string().push(number.to_string());
            let [index, neighbours] = [(); 2].map(|()| Mutex::new(Index::new(self.budget.clone())));
            let connection = AsyncMutex::new(Connection::Due(self.move_id.clone(), channel));
            let disk = Arc::new(CopiedDisk { index, neighbours, connection });
            lock(&self.supply.copied).push(disk.clone());
            self.disks.insert(number, disk);
        }
        self.disks.get(&number)
    }
}

impl Drop for Indexer {
    fn drop(&mut self) {
        lock(&self.supply.copied).retain(|it| !self.disks.values().any(|own| Arc::ptr_eq(it, own)));
    }
}

pub(super) struct CopiedDisk {
    index: Mutex<Index>,
    /// The pages around those that the guest has asked for, where the index has not kept all.
    neighbours: Mutex<Index>,
    connection: AsyncMutex<Connection>,
}

enum Connection {
    /// The migration's id, and the export's socket. The daemon opens that before any memory arrives.
    Due(String, Channel),
    Open(Export),
    Failed,
}

impl Connection {
    async fn read(
        &mut self,
        ranges: &[Range<u32>],
        found: impl FnMut(u32, &[u8]),
    ) -> io::Result<()> {
        if let Self::Due(move_id, channel) = self {
            let request = Request::Connect { move_id: move_id.clone(), channel: channel.clone() };
            *self = Self::Open(Export::open(endpoint::connect(request).await?).await?);
        }
        match self {
            Self::Open(export) => export.read(ranges, found).await,
            Self::Due(..) | Self::Failed => Ok(()),
        }
    }
}

impl CopiedDisk {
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
        if ranges.is_empty() {
            return;
        }
        let mut connection = self.connection.lock().await;
        let found = |page, bytes: &[u8]| {
            let fingerprint = Fingerprint::of(&blake3::hash(bytes));
            if wanted.contains(&fingerprint) {
                supplied.insert(fingerprint, bytes.into());
            }
            if is_thinned {
                lock(&self.neighbours).insert(fingerprint, page);
            }
        };
        if let Err(error) = connection.read(&merged(ranges), found).await {
            debug!(%error, "a copied disk supplies no more pages");
            *connection = Connection::Failed;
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
