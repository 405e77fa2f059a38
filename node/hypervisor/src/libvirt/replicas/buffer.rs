//! Keeps what a round has read of one disk, until it is sent. A little stays in memory, and the rest in a file without a
//! name.

use std::{collections::BTreeMap, io, path::PathBuf};

use lifeboat_replica::live::Scratch;

use super::backup;
use crate::files::scratch::ScratchFile;

/// Enough for most rounds.
const MEMORY_BYTES: usize = 16 << 20;
/// The file stops growing well before the backup job would end for lack of space.
const SPARE_BYTES: u64 = backup::SPARE_BYTES + (64 << 20);

pub(super) struct Buffer {
    /// The file is on the file system of this path.
    beside: PathBuf,
    memory: Vec<u8>,
    file: Option<ScratchFile>,
    file_bytes: u64,
    /// By their start and end on the disk. Those of a verification may overlap those of the changes.
    pieces: BTreeMap<(u64, u64), Place>,
    longest_bytes: u64,
}

enum Place {
    Memory(usize),
    File(u64),
}

impl Buffer {
    pub(super) fn beside(path: PathBuf) -> Self {
        Self {
            beside: path,
            memory: Vec::new(),
            file: None,
            file_bytes: 0,
            pieces: BTreeMap::new(),
            longest_bytes: 0,
        }
    }

    /// False if there is no room for it.
    pub(super) fn add(&mut self, offset: u64, bytes: &[u8]) -> io::Result<bool> {
        let place = if self.memory.len() + bytes.len() <= MEMORY_BYTES {
            self.memory.extend_from_slice(bytes);
            Place::Memory(self.memory.len() - bytes.len())
        } else {
            match self.append(bytes) {
                Err(error) if error.kind() == io::ErrorKind::StorageFull => return Ok(false),
                appended => Place::File(appended?),
            }
        };
        self.pieces.insert((offset, offset + bytes.len() as u64), place);
        self.longest_bytes = self.longest_bytes.max(bytes.len() as u64);
        Ok(true)
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<u64> {
        let new = || ScratchFile::beside(&self.beside, SPARE_BYTES);
        let file = self.file.take().map_or_else(new, Ok)?;
        let at = self.file_bytes;
        self.file.insert(file).write(at, bytes)?;
        self.file_bytes += bytes.len() as u64;
        Ok(at)
    }

    /// False if it lacks some of these bytes.
    pub(super) fn read(&self, mut offset: u64, mut bytes: &mut [u8]) -> io::Result<bool> {
        while !bytes.is_empty() {
            let near = (offset.saturating_sub(self.longest_bytes), 0)..=(offset, u64::MAX);
            let piece = self.pieces.range(near).rfind(|((_, end), _)| *end > offset);
            let Some((&(start, end), place)) = piece else { return Ok(false) };
            let skipped = (offset - start) as usize;
            let (part, rest) = bytes.split_at_mut(bytes.len().min((end - offset) as usize));
            match (place, &self.file) {
                (Place::Memory(at), _) => {
                    part.copy_from_slice(&self.memory[at + skipped..][..part.len()]);
                }
                (Place::File(at), Some(file)) => file.read(at + skipped as u64, part)?,
                (Place::File(_), None) => return Ok(false),
            }
            (offset, bytes) = (offset + part.len() as u64, rest);
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_spans_pieces_in_memory_and_in_the_file_but_no_gap() {
        let directory = tempfile::tempdir().unwrap();
        let (mut buffer, far) = (Buffer::beside(directory.path().join("disk")), 4 << 40);
        assert!(buffer.add(far, &vec![1; MEMORY_BYTES]).unwrap());
        let end = far + MEMORY_BYTES as u64;
        assert!(buffer.add(end, &[2, 3]).unwrap() && buffer.add(end + 2, &[4, 5]).unwrap());
        assert!(buffer.add(far, &[1]).unwrap() && buffer.add(far + 9, &[1]).unwrap());
        let mut bytes = [0; 4];
        assert!(buffer.read(end - 1, &mut bytes).unwrap());
        assert_eq!(bytes, [1, 2, 3, 4]);
        for offset in [far - 1, end + 1, 0] {
            assert!(!buffer.read(offset, &mut bytes).unwrap());
        }
    }
}
