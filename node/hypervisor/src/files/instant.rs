//! Copies files that another process is writing, as they all were at one instant.
//!
//! A pass that finds no difference from the one before shows that the copy was current between the two. So this needs
//! a gap in the writes that is as long as one pass.

use std::{
    collections::BTreeSet,
    fs::File,
    io, mem,
    os::unix::fs::FileExt,
    path::Path,
    time::{Duration, Instant},
};

use rustix::fs::{OFlags, fcntl_setfl};
use serde::{Deserialize, Serialize};

use super::{access, chunks::BLOCK_BYTES, status::Stamp};

/// For all files together. Copies are kept in memory.
const MOST_BYTES: usize = 128 << 20;
const READ_BYTES: usize = 1 << 20;

pub(crate) struct Follower(Vec<Followed>);

struct Followed {
    file: File,
    copy: Vec<u8>,
    changed: BTreeSet<usize>,
}

/// The length of each file, and its changed blocks. Both count blocks, and their data follows.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Patch(Vec<(usize, BTreeSet<usize>)>);

impl Follower {
    pub(crate) fn open(paths: impl Iterator<Item = impl AsRef<Path>>) -> io::Result<Self> {
        let open = |path: &Path| {
            let file = access::open(path)?;
            // Cached pages can be stale beside direct writes. A file system that refuses this has none of those.
            let _ = fcntl_setfl(&file, OFlags::DIRECT);
            Ok(Followed { file, copy: Vec::new(), changed: BTreeSet::new() })
        };
        paths.map(|path| open(path.as_ref())).collect::<io::Result<_>>().map(Self)
    }

    /// Waits for a gap in the writes.
    pub(crate) fn capture(&mut self, within: Duration) -> io::Result<Option<(Patch, Vec<u8>)>> {
        let began = Instant::now();
        loop {
            let captured = self.try_capture()?;
            if captured.is_some() || began.elapsed() >= within {
                return Ok(captured);
            }
        }
    }

    /// Makes one pass. Returns the changes since the last patch, unless the files have changed since the last pass.
    fn try_capture(&mut self) -> io::Result<Option<(Patch, Vec<u8>)>> {
        let (before, mut is_same) = (self.stamps()?, true);
        if before.iter().map(|it| it.size).sum::<u64>() > MOST_BYTES as u64 {
            return Err(io::Error::other(format!("the changes exceed {} MiB", MOST_BYTES >> 20)));
        }
        for (one, stamp) in self.0.iter_mut().zip(&before) {
            is_same &= !one.update(stamp.size as usize)?;
        }
        if !is_same || self.stamps()? != before {
            return Ok(None);
        }
        let mut data = Vec::new();
        let files = self.0.iter_mut().map(|Followed { copy, changed, .. }| {
            changed
                .iter()
                .for_each(|block| data.extend(&copy[block * BLOCK_BYTES..][..BLOCK_BYTES]));
            (copy.len() / BLOCK_BYTES, mem::take(changed))
        });
        Ok(Some((Patch(files.collect()), data)))
    }

    fn stamps(&self) -> io::Result<Vec<Stamp>> {
        self.0.iter().map(|it| Ok(Stamp::of(&it.file.metadata()?))).collect()
    }
}

impl Followed {
    /// Returns whether the copy was outdated. It never shrinks, and has zeros after the file's end.
    fn update(&mut self, length: usize) -> io::Result<bool> {
        self.copy.resize(length.next_multiple_of(BLOCK_BYTES).max(self.copy.len()), 0);
        let mut room = vec![0; READ_BYTES + BLOCK_BYTES];
        let aligned = room.as_ptr().align_offset(BLOCK_BYTES);
        let mut was_outdated = false;
        for (offset, part) in (0..).step_by(READ_BYTES).zip(self.copy.chunks_mut(READ_BYTES)) {
            let buffer = &mut room[aligned..][..part.len()];
            let read = self.file.read_at(buffer, offset as u64)?;
            was_outdated |= read < buffer.len() && offset + read < length;
            buffer[read..].fill(0);
            let blocks = part.chunks_mut(BLOCK_BYTES).zip(buffer.chunks(BLOCK_BYTES));
            for (block, (old, new)) in (offset / BLOCK_BYTES..).zip(blocks) {
                if old != new {
                    old.copy_from_slice(new);
                    self.changed.insert(block);
                    was_outdated = true;
                }
            }
        }
        Ok(was_outdated)
    }
}

impl Patch {
    /// The length of its data. Fails if it cannot be applied.
    pub(crate) fn check(&self) -> io::Result<usize> {
        let blocks = self.0.iter().fold(0, |sum: usize, it| sum.saturating_add(it.0));
        if blocks > MOST_BYTES / BLOCK_BYTES
            || self.0.iter().any(|(length, changed)| changed.last() >= Some(length))
        {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the other host sent changes beyond a file's end",
            ));
        }
        Ok(self.0.iter().map(|it| it.1.len() * BLOCK_BYTES).sum())
    }

    /// It must have passed [`Self::check`].
    pub(crate) fn apply(&self, data: &[u8], copies: &mut Vec<Vec<u8>>) {
        let mut data = data.chunks(BLOCK_BYTES);
        copies.resize(self.0.len(), Vec::new());
        for ((length, changed), copy) in self.0.iter().zip(copies) {
            copy.resize(length * BLOCK_BYTES, 0);
            for (block, new) in changed.iter().zip(&mut data) {
                copy[block * BLOCK_BYTES..][..BLOCK_BYTES].copy_from_slice(new);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn a_copy_never_has_a_write_without_those_before_it() {
        let top = tempfile::tempdir().unwrap();
        let paths = ["a", "b"].map(|name| top.path().join(name));
        let files = paths.each_ref().map(|path| File::create(path).unwrap());
        let (mut follower, mut copies) = (Follower::open(paths.iter()).unwrap(), Vec::new());
        let places = [(0, 0), (0, 3 * READ_BYTES), (1, READ_BYTES + 5)];
        let writer = thread::spawn(move || {
            for value in 1..=250 {
                places.iter().for_each(|(file, at)| {
                    files[*file].write_all_at(&[value], *at as u64).unwrap()
                });
                thread::sleep(Duration::from_millis(u64::from(value % 8)));
            }
        });
        let mut found = [0; 3];
        while found != [250; 3] {
            let was_finished = writer.is_finished();
            let Some((patch, data)) = follower.try_capture().unwrap() else { continue };
            assert_eq!(patch.check().unwrap(), data.len());
            patch.apply(&data, &mut copies);
            found = places.map(|(file, at)| copies[file].get(at).copied().unwrap_or(0));
            assert!(found.is_sorted_by(|a, b| a >= b) && found[0] - found[2] <= 1, "{found:?}");
            assert!(!was_finished || found == [250; 3], "{found:?}");
        }
    }

    #[test]
    fn a_patch_beyond_the_limits_is_refused() {
        for text in ["[[2,[2]]]", "[[30000,[]],[30000,[]]]", "[[18446744073709551615,[]],[2,[]]]"] {
            assert!(serde_json::from_str::<Patch>(text).unwrap().check().is_err(), "{text}");
        }
    }
}
