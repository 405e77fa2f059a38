//! Stores how far the copy of an unchanging file has got, so that no host reads that part again.
//!
//! The record follows the data in the unfinished copy itself, and so is deleted with it. It has the hash of each finished
//! chunk, or zeros, and then one sector of JSON. Whatever else uses the file sets its length first, which voids the record.
//!
//! Invariant: the chunks before the cursor and their hashes are durable before the cursor is stored.

use std::{fs::File, io, os::unix::fs::FileExt};

use serde::{Deserialize, Serialize};

use super::chunks::{CHUNK_BYTES, Hashes};

const FORMAT: &str = "copy-cursor";
const VERSION: u32 = 1;
const SECTOR_BYTES: usize = 512;
const HASH_BYTES: u64 = blake3::OUT_LEN as u64;

#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct Stored {
    format: String,
    version: u32,
    /// The hash of what identifies the original's version.
    source: String,
    next_chunk: u64,
}

pub(crate) struct Cursor<'a> {
    file: &'a File,
    size: u64,
    stored: Stored,
}

impl<'a> Cursor<'a> {
    /// Continues the copy of the same `source`, or else begins at the start. The file's data stays either way.
    pub(crate) fn open(file: &'a File, size: u64, source: &[u8]) -> io::Result<Self> {
        let source = blake3::hash(source).to_string();
        let stored = Stored { format: FORMAT.into(), version: VERSION, source, next_chunk: 0 };
        let mut cursor = Self { file, size, stored };
        if let Some(found) = cursor.read()? {
            cursor.stored = found;
        } else {
            file.set_len(size)?;
            cursor.write()?;
        }
        Ok(cursor)
    }

    /// All chunks before this one are equal to the original's.
    pub(crate) fn next_chunk(&self) -> u64 {
        self.stored.next_chunk
    }

    /// `hashes` has all chunks with data between the stored cursor and the new one.
    pub(super) fn advance(&mut self, next_chunk: u64, hashes: &Hashes) -> io::Result<()> {
        if next_chunk <= self.next_chunk() {
            return Ok(());
        }
        for (index, hash) in hashes.range(self.next_chunk()..next_chunk) {
            self.file.write_all_at(hash.as_bytes(), self.offset_of_hash(*index))?;
        }
        self.file.sync_data()?;
        self.stored.next_chunk = next_chunk;
        self.write()
    }

    /// Removes the record from a complete copy, and adds the hashes that it had.
    pub(super) fn finish(&self, hashes: &mut Hashes) -> io::Result<()> {
        let mut table = vec![0; (self.next_chunk() * HASH_BYTES) as usize];
        self.file.read_exact_at(&mut table, self.offset_of_hash(0))?;
        let all = (0..).zip(table.as_chunks().0).filter(|(_, it)| **it != [0; blake3::OUT_LEN]);
        hashes.extend(all.map(|(index, hash)| (index, blake3::Hash::from_bytes(*hash))));
        self.file.set_len(self.size)
    }

    fn offset_of_hash(&self, index: u64) -> u64 {
        self.size + index * HASH_BYTES
    }

    fn offset_of_sector(&self) -> u64 {
        self.offset_of_hash(self.size.div_ceil(CHUNK_BYTES)).next_multiple_of(SECTOR_BYTES as u64)
    }

    fn read(&self) -> io::Result<Option<Stored>> {
        if self.file.metadata()?.len() != self.offset_of_sector() + SECTOR_BYTES as u64 {
            return Ok(None);
        }
        let mut sector = [0; SECTOR_BYTES];
        self.file.read_exact_at(&mut sector, self.offset_of_sector())?;
        Ok(serde_json::from_slice::<Stored>(&sector).ok().filter(|it| {
            (&*it.format, it.version, &it.source) == (FORMAT, VERSION, &self.stored.source)
                && it.next_chunk <= self.size.div_ceil(CHUNK_BYTES)
        }))
    }

    fn write(&self) -> io::Result<()> {
        let mut sector = serde_json::to_vec(&self.stored)?;
        sector.resize(SECTOR_BYTES, b' ');
        self.file.write_all_at(&sector, self.offset_of_sector())?;
        self.file.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = 3 * CHUNK_BYTES + 100;

    fn stored() -> File {
        let name = "../stores-v1/optional-0.3.0/copy-cursor.bin";
        let (record, file) =
            (std::fs::read(lifeboat_store::testing::released(name)), tempfile::tempfile().unwrap());
        file.write_all_at(&record.unwrap(), SIZE).unwrap();
        file
    }

    #[test]
    fn a_stored_cursor_opens_whole() {
        let (file, mut hashes) = (stored(), Hashes::new());
        let cursor = Cursor::open(&file, SIZE, b"").unwrap();
        cursor.finish(&mut hashes).unwrap();
        assert_eq!((cursor.next_chunk(), file.metadata().unwrap().len()), (2, SIZE));
        assert_eq!(hashes, [(1, blake3::Hash::from_bytes([7; 32]))].into());
    }

    #[test]
    fn a_copy_of_anything_else_voids_the_cursor() {
        for size in [SIZE - 1, SIZE, 2 * SIZE] {
            let file = stored();
            assert_eq!(Cursor::open(&file, size, b"other").unwrap().next_chunk(), 0);
            assert_eq!(Cursor::open(&file, SIZE, b"").unwrap().next_chunk(), 0);
        }
    }
}
