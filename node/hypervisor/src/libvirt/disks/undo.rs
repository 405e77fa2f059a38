//! Saves the blocks of a volume before they are overwritten.

use std::{
    fs::File,
    io,
    ops::Range,
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::PathBuf,
};

use lifeboat_replica::disks::{Disk, WritableDisk};

use crate::files::{at, chunks::is_zero, paths, status::Filesystem};

/// So much is written after each sync of the saved blocks.
const BATCH_BYTES: u64 = 16 << 20;

/// A disk whose earlier data goes to a sparse file, at the same offsets. No range may be read again before a flush.
pub(crate) struct Undoable<'a, D> {
    disk: &'a mut D,
    /// `None` saves nothing. The file is created when it gets its first block.
    path: Option<PathBuf>,
    file: Option<File>,
    /// Offsets, lengths, and data unless that is zeros.
    waiting: Vec<(u64, u64, Option<Vec<u8>>)>,
    waiting_bytes: u64,
}

impl<'a, D: WritableDisk> Undoable<'a, D> {
    pub(crate) fn new(disk: &'a mut D, path: Option<PathBuf>) -> Self {
        Self { disk, path, file: None, waiting: Vec::new(), waiting_bytes: 0 }
    }

    fn change(&mut self, offset: u64, length: u64, bytes: Option<&[u8]>) -> io::Result<()> {
        self.waiting.push((offset, length, bytes.map(Into::into)));
        self.waiting_bytes += length;
        if self.waiting_bytes >= BATCH_BYTES { self.apply() } else { Ok(()) }
    }

    fn apply(&mut self) -> io::Result<()> {
        let waiting = std::mem::take(&mut self.waiting);
        self.waiting_bytes = 0;
        if let Some(path) = self.path.clone() {
            let ranges = waiting.iter().map(|(offset, length, _)| (*offset, *length));
            self.save(&path, ranges).map_err(at(&path))?;
        }
        waiting.into_iter().try_for_each(|(offset, length, bytes)| match bytes {
            Some(bytes) => self.disk.write(offset, &bytes),
            None => self.disk.write_zeros(offset, length),
        })
    }

    fn save(&mut self, path: &PathBuf, ranges: impl Iterator<Item = (u64, u64)>) -> io::Result<()> {
        for (offset, length) in ranges {
            let mut old = vec![0; length as usize];
            self.disk.read(offset, &mut old)?;
            if is_zero(&old) {
                continue;
            }
            if Filesystem::of(path)?.spare_bytes < length {
                return Err(io::Error::new(
                    io::ErrorKind::StorageFull,
                    "no space for the blocks that the return overwrites; free some, or set accept-loss='home-writes' in the VM's policy",
                ));
            }
            let file = match &mut self.file {
                Some(file) => file,
                none => {
                    let file =
                        File::options().write(true).create_new(true).mode(0o600).open(path)?;
                    File::open(paths::directory(path))?.sync_all()?;
                    none.insert(file)
                }
            };
            file.write_all_at(&old, offset)?;
        }
        self.file.as_ref().map_or(Ok(()), File::sync_data)
    }
}

impl<D: WritableDisk> Disk for Undoable<'_, D> {
    fn size(&self) -> u64 {
        self.disk.size()
    }

    fn zeros(&mut self, range: Range<u64>) -> io::Result<Vec<Range<u64>>> {
        self.disk.zeros(range)
    }

    fn read(&mut self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.disk.read(offset, bytes)
    }
}

impl<D: WritableDisk> WritableDisk for Undoable<'_, D> {
    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.change(offset, bytes.len() as u64, Some(bytes))
    }

    fn write_zeros(&mut self, offset: u64, length: u64) -> io::Result<()> {
        self.change(offset, length, None)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.apply().and_then(|()| self.disk.flush())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::files::export::{Export, Mode};

    #[test]
    fn nothing_is_overwritten_unless_it_has_been_saved() {
        let top = tempfile::tempdir().unwrap();
        let volume = top.path().join("volume");
        let before = [[1; 4096], [2; 4096], [3; 4096]].concat();
        for (saved, succeeds) in
            [(top.path().join("missing/saved"), false), (top.path().join("saved"), true)]
        {
            fs::write(&volume, &before).unwrap();
            let mut export =
                Export::open(&top.path().join("sockets"), &volume, "raw", Mode::Write).unwrap();
            let mut disk = Undoable::new(&mut export.nbd, Some(saved.clone()));
            disk.write_zeros(0, 4096).and_then(|()| disk.write(8192, &[9; 4096])).unwrap();
            assert_eq!(disk.flush().is_ok(), succeeds);
            drop(export);
            if succeeds {
                assert!(fs::read(&volume).unwrap() == [[0; 4096], [2; 4096], [9; 4096]].concat());
                assert!(fs::read(&saved).unwrap() == [[1; 4096], [0; 4096], [3; 4096]].concat());
            } else {
                assert!(fs::read(&volume).unwrap() == before);
            }
        }
    }
}
