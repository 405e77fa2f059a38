//! Finds pages in an image by their fingerprints.
//!
//! The file is read as it lies, whatever its format: raw and qcow2 both align a guest's blocks. An entry is only a hint,
//! so an outdated index costs savings and nothing else.

use std::{
    fs::File,
    io,
    os::unix::fs::{FileExt, MetadataExt},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant, SystemTime},
};

use memmap2::MmapMut;
use rustix::fs::SeekFrom;

use super::{Budget, Image};
use crate::dedup::{Fingerprint, PAGE};

const CHUNK_BYTES: usize = 1 << 20;
const ENTRY_BYTES: u64 = 8;
/// Slower shared storage may lie behind the link that is to be spared.
const SLOWEST_CHUNK: Duration = Duration::from_millis(20);
const GRACE: Duration = Duration::from_secs(1);
/// A changed image is read again after so many times as long as it took.
const RESTS_PER_SCAN: u32 = 200;

pub(super) struct Reader {
    pub(super) file: File,
    /// Device and inode, which a new name leaves alone.
    pub(super) identity: (u64, u64),
    modified: SystemTime,
    is_shared: bool,
}

impl Reader {
    pub(super) fn open(image: &Image) -> io::Result<Self> {
        let file: File = crate::broker::open(&crate::broker::Request::Read(image.clone()))?;
        let found = file.metadata()?;
        Ok(Self {
            file,
            identity: (found.dev(), found.ino()),
            modified: found.modified()?,
            is_shared: image.is_shared,
        })
    }
}

pub(super) struct Index {
    /// The start of each fingerprint, and the number of its page. Sorted.
    entries: Vec<(u32, u32)>,
    budget: Arc<Budget>,
    modified: SystemTime,
    rests_until: Instant,
}

impl Index {
    /// Covers the start of the image, as far as the budget allows.
    pub(super) fn scan(
        reader: &Reader,
        budget: &Arc<Budget>,
        is_wanted: &dyn Fn() -> bool,
    ) -> io::Result<Self> {
        let began = Instant::now();
        let mut index = Self {
            entries: Vec::new(),
            budget: budget.clone(),
            modified: reader.modified,
            rests_until: began,
        };
        // Direct reads need an aligned buffer. Its last page stays unused: QEMU's CPU emulation reads beyond the operand of
        // one of BLAKE3's instructions.
        let (mut chunk, mut offset, mut allowed) =
            (MmapMut::map_anon(CHUNK_BYTES + PAGE)?, 0, GRACE);
        'chunks: while is_wanted() && !(reader.is_shared && allowed.is_zero()) {
            offset = match rustix::fs::seek(&reader.file, SeekFrom::Data(offset)) {
                Ok(data) => data - data % PAGE as u64,
                Err(rustix::io::Errno::NXIO) => break,
                Err(_) => offset,
            };
            let asked = Instant::now();
            let length = reader.file.read_at(&mut chunk[..CHUNK_BYTES], offset)?;
            allowed = (allowed + SLOWEST_CHUNK).saturating_sub(asked.elapsed());
            for page in chunk[..length].as_chunks::<PAGE>().0 {
                if *page != [0; PAGE] && index.add(page, offset).is_none() {
                    break 'chunks;
                }
                offset += PAGE as u64;
            }
            if length < PAGE {
                break;
            }
        }
        index.entries.shrink_to_fit();
        index.entries.sort_unstable();
        index.rests_until += began.elapsed() * RESTS_PER_SCAN;
        Ok(index)
    }

    fn add(&mut self, page: &[u8], offset: u64) -> Option<()> {
        let number = u32::try_from(offset / PAGE as u64).ok()?;
        let fits = |used: u64| {
            Some(used + ENTRY_BYTES).filter(|it| *it <= self.budget.limit.load(Relaxed))
        };
        self.budget.used.try_update(Relaxed, Relaxed, fits).ok()?;
        self.entries.push((Fingerprint::of(&blake3::hash(page)).prefix(), number));
        Some(())
    }

    pub(super) fn is_due(&self, reader: &Reader) -> bool {
        (reader.modified != self.modified || self.entries.is_empty())
            && Instant::now() >= self.rests_until
    }

    pub(super) fn offset_of(&self, fingerprint: Fingerprint) -> Option<u64> {
        let at = self.entries.binary_search_by_key(&fingerprint.prefix(), |it| it.0).ok()?;
        Some(u64::from(self.entries[at].1) * PAGE as u64)
    }
}

impl Drop for Index {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.entries.len() as u64 * ENTRY_BYTES, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_skips_holes_and_zeros_and_stays_within_its_budget() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (byte, offset) in [(0, 0), (1, 8192), (2, 1 << 36), (3, 1 << 37)] {
            file.as_file().write_all_at(&[byte; PAGE], offset).unwrap();
        }
        let budget = Arc::new(Budget { limit: (2 * ENTRY_BYTES).into(), ..Budget::default() });
        let reader = Reader::open(&Image::new(file.path().into(), false)).unwrap();
        let index = Index::scan(&reader, &budget, &|| true).unwrap();
        let found =
            [0, 1, 2, 3].map(|byte| index.offset_of(Fingerprint::of(&blake3::hash(&[byte; PAGE]))));
        assert_eq!(found, [None, Some(8192), Some(1 << 36), None]);
        drop(index);
        assert_eq!(budget.used.load(Relaxed), 0);
    }
}
