//! Copies files that another process is writing, as they all were at one instant.
//!
//! A pass that finds no difference from the one before shows that the copy was current between the two. So this needs
//! a gap in the writes that is as long as one pass. Both ends keep their data in files without names, which no crash
//! leaves behind.

use std::{
    collections::BTreeSet,
    fs::File,
    hash::{BuildHasher, RandomState},
    io, mem,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use rustix::fs::{OFlags, fcntl_setfl};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::{
    access, at,
    chunks::BLOCK_BYTES,
    paths,
    scratch::unnamed_beside,
    sparse,
    status::{Filesystem, Stamp, stamp_of},
};

const READ_BYTES: usize = 1 << 20;
/// Of one file: 64 TiB.
const MOST_BLOCKS: u64 = 1 << 34;

/// The source's end.
pub(crate) struct Follower {
    files: Vec<Followed>,
    /// How long the last pass has taken.
    pass_time: Duration,
}

struct Followed {
    path: PathBuf,
    file: File,
    /// What must stay free on its file system.
    spare_bytes: u64,
    seed: u64,
    /// Of each block, as the last pass has read it.
    digests: Vec<u128>,
    /// The blocks that no patch has had yet. `unsent` has each at its offset.
    changed: BTreeSet<u64>,
    unsent: File,
}

/// The length of each file, and its changed blocks. Both count blocks, and their data follows.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Patch(Vec<(u64, BTreeSet<u64>)>);

/// The destination's end of one file.
pub(crate) struct Copy {
    file: File,
    /// The data of the patch that is arriving.
    incoming: File,
}

fn offset(block: u64) -> u64 {
    block * BLOCK_BYTES as u64
}

impl Follower {
    /// It fails rather than leave less than `spare_bytes` free beside a file.
    pub(crate) fn open(paths: impl Iterator<Item = PathBuf>, spare_bytes: u64) -> io::Result<Self> {
        let open = |path: PathBuf| {
            let (file, unsent) = (access::open(&path)?, unnamed_beside(&path)?);
            // Cached pages can be stale beside direct writes. A file system that refuses this has none of those.
            let _ = fcntl_setfl(&file, OFlags::DIRECT);
            let (seed, digests, changed) =
                (RandomState::new().hash_one(&path), Vec::new(), BTreeSet::new());
            Ok(Followed { path, file, spare_bytes, seed, digests, changed, unsent })
        };
        Ok(Self { files: paths.map(open).collect::<io::Result<_>>()?, pass_time: Duration::ZERO })
    }

    /// Whether a gap of this length would be enough for a capture.
    pub(crate) fn captures_within(&self, gap: Duration) -> bool {
        self.pass_time * 2 <= gap
    }

    /// Waits for a gap in the writes. Returns the changes since the last patch, which must be [sent](Self::send) next.
    pub(crate) fn capture(&mut self, within: Duration) -> io::Result<Option<Patch>> {
        let (began, mut captured) = (Instant::now(), self.try_capture()?);
        while captured.is_none() {
            captured = self.try_capture()?;
            if began.elapsed() >= within {
                break;
            }
        }
        Ok(captured)
    }

    /// Makes one pass. Gives no patch if the files have changed since the last pass.
    fn try_capture(&mut self) -> io::Result<Option<Patch>> {
        let (began, before, mut is_same) = (Instant::now(), self.stamps()?, true);
        for (one, stamp) in self.files.iter_mut().zip(&before) {
            is_same &= !one.update(stamp.size)?;
        }
        self.pass_time = began.elapsed();
        if !is_same || self.stamps()? != before {
            return Ok(None);
        }
        let files = self.files.iter_mut();
        Ok(Some(Patch(
            files.map(|it| (it.digests.len() as u64, mem::take(&mut it.changed))).collect(),
        )))
    }

    fn stamps(&self) -> io::Result<Vec<Stamp>> {
        self.files.iter().map(|it| Ok(stamp_of(&it.file.metadata()?))).collect()
    }

    /// Gives the data of the last capture's patch, in pieces.
    pub(crate) fn send(
        &mut self,
        patch: &Patch,
        mut send: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        for (one, (_, changed)) in self.files.iter().zip(&patch.0) {
            for (offset, mut bytes) in pieces(changed) {
                one.unsent.read_exact_at(&mut bytes, offset)?;
                send(&bytes)?;
            }
            one.unsent.set_len(0)?;
        }
        Ok(())
    }
}

/// The offset of each run of these blocks, with a buffer of its length.
fn pieces(blocks: &BTreeSet<u64>) -> impl Iterator<Item = (u64, Vec<u8>)> {
    let mut blocks = blocks.iter().peekable();
    std::iter::from_fn(move || {
        let (first, mut count) = (*blocks.next()?, 1);
        while count * BLOCK_BYTES < READ_BYTES
            && blocks.next_if_eq(&&(first + count as u64)).is_some()
        {
            count += 1;
        }
        Some((offset(first), vec![0; count * BLOCK_BYTES]))
    })
}

impl Followed {
    /// Returns whether the copy was outdated. It never shrinks, and has zeros after the file's end.
    fn update(&mut self, length: u64) -> io::Result<bool> {
        let blocks = (length as usize).div_ceil(BLOCK_BYTES).max(self.digests.len());
        self.digests.resize(blocks, xxh3_128_with_seed(&[0; BLOCK_BYTES], self.seed));
        let mut room = vec![0; READ_BYTES + BLOCK_BYTES];
        let aligned = room.as_ptr().align_offset(BLOCK_BYTES);
        let (step, mut was_outdated) = (READ_BYTES / BLOCK_BYTES, false);
        for (first, digests) in (0..).step_by(step).zip(self.digests.chunks_mut(step)) {
            let (buffer, mut has_room) =
                (&mut room[aligned..][..digests.len() * BLOCK_BYTES], false);
            let read = self.file.read_at(buffer, offset(first))?;
            was_outdated |= read < buffer.len() && offset(first) + (read as u64) < length;
            buffer[read..].fill(0);
            for (block, (known, bytes)) in
                (first..).zip(digests.iter_mut().zip(buffer.chunks(BLOCK_BYTES)))
            {
                let digest = xxh3_128_with_seed(bytes, self.seed);
                if digest == *known {
                    continue;
                }
                has_room = has_room || Filesystem::of(&self.path)?.spare_bytes >= self.spare_bytes;
                if !has_room {
                    return Err(at(paths::directory(&self.path))(
                        io::ErrorKind::StorageFull.into(),
                    ));
                }
                self.unsent.write_all_at(bytes, offset(block))?;
                self.changed.insert(block);
                (*known, was_outdated) = (digest, true);
            }
        }
        Ok(was_outdated)
    }
}

impl Copy {
    /// An empty one, on the file system of `path`.
    pub(crate) fn beside(path: &Path) -> io::Result<Self> {
        Ok(Self { file: unnamed_beside(path)?, incoming: unnamed_beside(path)? })
    }

    /// Copies it to an empty file. Holes stay holes.
    pub(crate) fn write_to(&self, file: &File) -> io::Result<()> {
        sparse::copy(&self.file, file)
    }
}

impl Patch {
    /// The length of its data. Fails unless it can be applied to so many files.
    pub(crate) fn check(&self, files: usize) -> io::Result<u64> {
        let is_beyond = |(length, changed): &(u64, BTreeSet<u64>)| {
            *length > MOST_BLOCKS || changed.last() >= Some(length)
        };
        if self.0.len() != files || self.0.iter().any(is_beyond) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the other host sent changes beyond a file's end",
            ));
        }
        Ok(self.0.iter().map(|it| offset(it.1.len() as u64)).sum())
    }

    /// Takes its data, without changing what the copies read as. It must have passed [`Self::check`].
    pub(crate) fn receive(
        &self,
        copies: &[Copy],
        mut receive: impl FnMut(&mut [u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        for ((_, changed), copy) in self.0.iter().zip(copies) {
            for (offset, mut bytes) in pieces(changed) {
                receive(&mut bytes)?;
                copy.incoming.write_all_at(&bytes, offset)?;
            }
        }
        Ok(())
    }

    /// Call it after [`Self::receive`]. After an error, the copies are of no use.
    pub(crate) fn apply(&self, copies: &[Copy]) -> io::Result<()> {
        for ((length, changed), Copy { file, incoming }) in self.0.iter().zip(copies) {
            file.set_len(offset(*length))?;
            for (offset, mut bytes) in pieces(changed) {
                incoming.read_exact_at(&mut bytes, offset)?;
                file.write_all_at(&bytes, offset)?;
            }
            incoming.set_len(0)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::VecDeque, io::Read, thread};

    use super::*;

    struct Pair {
        _top: tempfile::TempDir,
        files: [File; 2],
        follower: Follower,
        copies: [Copy; 2],
    }

    impl Pair {
        fn new(spare_bytes: u64) -> Self {
            let top = tempfile::tempdir().unwrap();
            let paths = ["a", "b"].map(|name| top.path().join(name));
            let files = paths.each_ref().map(|path| File::create(path).unwrap());
            let copies = paths.each_ref().map(|path| Copy::beside(path).unwrap());
            let follower = Follower::open(paths.into_iter(), spare_bytes).unwrap();
            Self { _top: top, files, follower, copies }
        }

        /// The link carries at most so many bytes.
        fn transfer(&mut self, patch: &Patch, carried: usize) -> io::Result<()> {
            let mut link = VecDeque::new();
            self.follower.send(patch, |bytes| io::Write::write_all(&mut link, bytes))?;
            assert_eq!(patch.check(2)?, link.len() as u64);
            link.truncate(carried);
            patch.receive(&self.copies, |bytes| link.read_exact(bytes))?;
            patch.apply(&self.copies)
        }

        fn copied(&self, file: usize, at: u64) -> u8 {
            let (written, mut byte) = (tempfile::tempfile().unwrap(), [0]);
            self.copies[file].write_to(&written).unwrap();
            written.read_at(&mut byte, at).map(|_| byte[0]).unwrap()
        }
    }

    #[test]
    fn a_copy_never_has_a_write_without_those_before_it() {
        let mut pair = Pair::new(0);
        let files = pair.files.each_ref().map(|it| it.try_clone().unwrap());
        let places = [(0, 0), (0, 3 * READ_BYTES as u64), (1, READ_BYTES as u64 + 5)];
        let writer = thread::spawn(move || {
            for value in 1..=250 {
                places
                    .iter()
                    .for_each(|(file, at)| files[*file].write_all_at(&[value], *at).unwrap());
                thread::sleep(Duration::from_millis(u64::from(value % 8)));
            }
        });
        let mut found = [0; 3];
        while found != [250; 3] {
            let was_finished = writer.is_finished();
            let Some(patch) = pair.follower.try_capture().unwrap() else { continue };
            pair.transfer(&patch, usize::MAX).unwrap();
            found = places.map(|(file, at)| pair.copied(file, at));
            assert!(found.is_sorted_by(|a, b| a >= b) && found[0] - found[2] <= 1, "{found:?}");
            assert!(!was_finished || found == [250; 3], "{found:?}");
        }
    }

    #[test]
    fn a_patch_has_the_instant_of_its_capture_or_changes_nothing() {
        let mut pair = Pair::new(0);
        let write = |pair: &Pair, value| {
            pair.files.iter().for_each(|it| it.write_all_at(&[value], 0).unwrap());
        };
        write(&pair, 1);
        let patch = pair.follower.capture(Duration::ZERO).unwrap().unwrap();
        write(&pair, 2);
        pair.transfer(&patch, usize::MAX).unwrap();
        assert_eq!([pair.copied(0, 0), pair.copied(1, 0)], [1, 1]);

        let patch = pair.follower.capture(Duration::ZERO).unwrap().unwrap();
        pair.transfer(&patch, BLOCK_BYTES).unwrap_err();
        assert_eq!([pair.copied(0, 0), pair.copied(1, 0)], [1, 1]);
    }

    #[test]
    fn the_spare_space_stays_free() {
        let mut pair = Pair::new(u64::MAX);
        pair.files[0].write_all_at(&[1], 0).unwrap();
        let error = pair.follower.capture(Duration::ZERO).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    }

    #[test]
    fn a_patch_beyond_the_limits_is_refused() {
        for text in ["[[2,[2]]]", "[[2,[]],[2,[]]]", "[[18446744073709551615,[]]]"] {
            assert!(serde_json::from_str::<Patch>(text).unwrap().check(1).is_err(), "{text}");
        }
    }
}
