//! Makes parts of one disk equal to another's, over a [`FileChannel`], and sends only the blocks that differ.
//!
//! ```text
//! sender                                     receiver
//!   Compare(ranges), a hash of each    ->
//!                                      <-    the ranges that differ, and the hashes of their blocks
//!   for each: what to do with each     ->    checks the result against the range's hash, then writes
//!   block, and the new data
//! ```
//!
//! A batch costs one round trip, so several are open at a time. What an interrupted copy has written compares equal, so a copy resumes.

use std::{collections::VecDeque, io, ops::Range};

use serde::{Deserialize, Serialize};

use super::{
    channel::FileChannel,
    chunks::{BLOCK_BYTES, CHUNK_BYTES, is_zero},
    copy::Step,
    nbd::Nbd,
};

/// Each end holds these in memory. Four fill 10 Gbit/s at 80 ms.
const OPEN_BATCHES: usize = 4;
const BATCH_BYTES: u64 = 32 << 20;
const BATCH_RANGES: usize = 4096;
/// A false match of these is caught by the range's full hash.
const BLOCK_HASH_BYTES: usize = 16;
/// Progress is reported this often, so that it shows at the smallest share too.
const STEP_BYTES: usize = 32 * 1024;

const KEEP: u8 = 0;
const WRITE: u8 = 1;
const ZERO: u8 = 2;

#[derive(Serialize, Deserialize)]
enum Order {
    /// Offsets and lengths. The answer is a list of [`Differs`].
    Compare(Vec<(u64, u64)>),
    /// The same, but the blocks follow only after a [`Self::Patch`]. For a peer that [pipelines](FileChannel::pipelines).
    CompareAhead(Vec<(u64, u64)>),
    Patch,
    /// This offset and length read as zeros.
    Zeros(u64, u64),
    /// The answer is the number of bytes changed, once they are durable.
    End,
}

/// The index of a range, and whether the hashes of its blocks follow. They do not if it is all zeros.
type Differs = (usize, bool);

/// The parts of a disk to go through.
#[derive(Debug, Default)]
pub(crate) struct Extents {
    data: Vec<Range<u64>>,
    zeros: Vec<Range<u64>>,
}

impl Extents {
    /// All of a disk that was opened with [`Context::Zeros`](super::nbd::Context::Zeros).
    pub(crate) fn whole(disk: &mut Nbd) -> io::Result<Self> {
        let zeros = disk.flagged(0..disk.size())?;
        Ok(Self { data: between(&zeros, 0..disk.size()), zeros })
    }

    /// Narrows all of a disk to what has changed, given the ordered ranges that are set in its bitmap.
    ///
    /// A disk that is shrunk and grown again loses its end without a trace in the bitmap. So all zeros after the last
    /// unchanged data count as changed.
    pub(crate) fn changed(self, dirty: &[Range<u64>]) -> Self {
        let clean = between(dirty, 0..u64::MAX);
        let tail = overlap(&self.data, &clean).last().map_or(0, |range| range.end);
        let (before, after) = self.zeros.split_at(self.zeros.partition_point(|it| it.start < tail));
        Self { data: overlap(&self.data, dirty), zeros: [&overlap(before, dirty), after].concat() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.data.is_empty() && self.zeros.is_empty()
    }

    /// The bytes to read.
    pub(crate) fn bytes(&self) -> u64 {
        self.data.iter().map(|range| range.end - range.start).sum()
    }
}

/// Returns the bytes that differed.
pub(crate) fn send(
    channel: &FileChannel,
    disk: &mut Nbd,
    extents: &Extents,
    mut report: impl FnMut(Step),
) -> io::Result<u64> {
    for range in &extents.zeros {
        channel.send(&Order::Zeros(range.start, range.end - range.start))?;
    }
    let mut ranges = extents.data.iter().flat_map(pieces).peekable();
    let mut open = VecDeque::new();
    while ranges.peek().is_some() {
        let (mut batch, mut contents, mut hashes, mut bytes) = (vec![], vec![], vec![], 0);
        while let Some((offset, length)) = ranges
            .next_if(|(_, length)| bytes + length <= BATCH_BYTES && batch.len() < BATCH_RANGES)
        {
            let content = read(disk, offset, length)?;
            hashes.extend_from_slice(blake3::hash(&content).as_bytes());
            batch.push((offset, length));
            contents.push(content);
            bytes += length;
            report(Step::Compared);
        }
        if open.is_empty() {
            channel.check_open()?;
        }
        channel.send(&if channel.pipelines() {
            Order::CompareAhead(batch)
        } else {
            Order::Compare(batch)
        })?;
        channel.send_bytes(&hashes)?;
        open.push_back(contents);
        if open.len() == OPEN_BATCHES || !channel.pipelines() {
            open.drain(..1)
                .try_for_each(|contents| send_patches(channel, &contents, &mut report))?;
        }
    }
    open.into_iter().try_for_each(|contents| send_patches(channel, &contents, &mut report))?;
    channel.send(&Order::End)?;
    channel.receive()
}

/// Completes the oldest open batch.
fn send_patches(
    channel: &FileChannel,
    contents: &[Vec<u8>],
    mut report: impl FnMut(Step),
) -> io::Result<()> {
    let (mut patches, mut bytes) =
        (Vec::new(), contents.iter().map(|it| it.len() as u64).sum::<u64>());
    for (index, has_hashes) in channel.receive::<Vec<Differs>>()? {
        let content = contents.get(index).ok_or_else(|| invalid("an unknown range"))?;
        patches.push((content, instructions(channel, content, has_hashes)?));
    }
    if channel.pipelines() {
        channel.send(&Order::Patch)?;
    }
    for (content, instructions) in patches {
        let blocks = content.chunks(BLOCK_BYTES).zip(&instructions);
        let written = blocks.filter(|(_, what)| **what == WRITE).map(|(block, _)| block);
        let data = Vec::from_iter(written).concat();
        channel.send_bytes(&instructions)?;
        for piece in data.chunks(STEP_BYTES) {
            channel.send_bytes(piece)?;
            bytes = bytes.saturating_sub(piece.len() as u64);
            report(Step::Sent(piece.len() as u64));
        }
    }
    report(Step::Skipped(bytes));
    Ok(())
}

/// What the receiver must do with each block of a range.
fn instructions(channel: &FileChannel, content: &[u8], has_hashes: bool) -> io::Result<Vec<u8>> {
    let blocks = content.chunks(BLOCK_BYTES);
    let mut theirs = vec![0; if has_hashes { blocks.len() * BLOCK_HASH_BYTES } else { 0 }];
    channel.receive_bytes(&mut theirs)?;
    let mut theirs = theirs.chunks(BLOCK_HASH_BYTES);
    let instruction = |block: &[u8]| match theirs.next() {
        Some(hash) if *hash == block_hash(block) => KEEP,
        Some(_) if is_zero(block) => ZERO,
        None if is_zero(block) => KEEP,
        _ => WRITE,
    };
    Ok(blocks.map(instruction).collect())
}

/// Is called with a number of bytes that have arrived, before they are written.
pub(crate) type Admit<'a> = &'a mut dyn FnMut(u64) -> io::Result<()>;

/// `disk` must be opened for writing.
pub(crate) fn receive(channel: &FileChannel, disk: &mut Nbd, admit: Admit<'_>) -> io::Result<()> {
    let (mut changed, mut open) = (0, VecDeque::new());
    loop {
        match channel.receive()? {
            Order::Compare(ranges) => {
                let outdated = compare(channel, disk, &ranges)?;
                changed += patch_all(channel, disk, outdated, admit)?;
            }
            Order::CompareAhead(_) if open.len() == OPEN_BATCHES => {
                return Err(invalid("too many batches"));
            }
            Order::CompareAhead(ranges) => open.push_back(compare(channel, disk, &ranges)?),
            Order::Patch => {
                changed += patch_all(
                    channel,
                    disk,
                    open.pop_front().ok_or_else(|| invalid("blocks of no batch"))?,
                    admit,
                )?
            }
            Order::End if !open.is_empty() => return Err(invalid("an incomplete batch")),
            Order::Zeros(offset, length) => {
                let range = within(disk, offset, length)?;
                let unknown = between(&disk.flagged(range.clone())?, range);
                for (offset, length) in unknown.iter().flat_map(pieces) {
                    if !is_zero(&read(disk, offset, length)?) {
                        disk.write_zeros(offset, length)?;
                        changed += length;
                    }
                }
            }
            Order::End => return disk.flush().and_then(|()| channel.send(&changed)),
        }
    }
}

/// The offset of a range, its present content, and the hash that it should have.
type Outdated = (u64, Vec<u8>, Vec<u8>);

fn compare(
    channel: &FileChannel,
    disk: &mut Nbd,
    ranges: &[(u64, u64)],
) -> io::Result<Vec<Outdated>> {
    let lengths = || ranges.iter().map(|(_, length)| *length);
    if ranges.len() > BATCH_RANGES
        || lengths().any(|length| length == 0 || length > CHUNK_BYTES)
        || lengths().sum::<u64>() > BATCH_BYTES
    {
        return Err(invalid("too large a batch"));
    }
    let mut wanted = vec![0; ranges.len() * blake3::OUT_LEN];
    channel.receive_bytes(&mut wanted)?;
    let (mut answer, mut hashes, mut outdated) = (Vec::<Differs>::new(), Vec::new(), Vec::new());
    for (index, (&(offset, length), wanted)) in
        ranges.iter().zip(wanted.chunks(blake3::OUT_LEN)).enumerate()
    {
        within(disk, offset, length)?;
        let content = read(disk, offset, length)?;
        if blake3::hash(&content) != *wanted {
            let has_data = !is_zero(&content);
            if has_data {
                hashes.extend(content.chunks(BLOCK_BYTES).flat_map(block_hash));
            }
            answer.push((index, has_data));
            outdated.push((offset, content, wanted.to_vec()));
        }
    }
    channel.send(&answer)?;
    channel.send_bytes(&hashes)?;
    Ok(outdated)
}

fn patch_all(
    channel: &FileChannel,
    disk: &mut Nbd,
    outdated: Vec<Outdated>,
    admit: Admit<'_>,
) -> io::Result<u64> {
    outdated
        .into_iter()
        .map(|(offset, content, wanted)| patch(channel, disk, offset, content, &wanted, admit))
        .sum()
}

/// Returns the bytes changed.
fn patch(
    channel: &FileChannel,
    disk: &mut Nbd,
    offset: u64,
    mut content: Vec<u8>,
    wanted: &[u8],
    admit: Admit<'_>,
) -> io::Result<u64> {
    let mut instructions = vec![0; content.len().div_ceil(BLOCK_BYTES)];
    channel.receive_bytes(&mut instructions)?;
    let (mut runs, mut start) = (Vec::new(), 0);
    for run in instructions.chunk_by(PartialEq::eq) {
        let range = start..content.len().min(start + run.len() * BLOCK_BYTES);
        start = range.end;
        match run[0] {
            WRITE => channel.receive_bytes(&mut content[range.clone()])?,
            ZERO => content[range.clone()].fill(0),
            _ => continue,
        }
        runs.push((run[0], range));
    }
    if blake3::hash(&content) != *wanted {
        return Err(invalid("data that does not match its checksum"));
    }
    admit(runs.iter().filter(|it| it.0 == WRITE).map(|(_, range)| range.len() as u64).sum())?;
    for (what, range) in &runs {
        let at = offset + range.start as u64;
        match *what {
            WRITE => disk.write(at, &content[range.clone()])?,
            _ => disk.write_zeros(at, range.len() as u64)?,
        }
    }
    Ok(runs.iter().map(|(_, range)| range.len() as u64).sum())
}

fn read(disk: &mut Nbd, offset: u64, length: u64) -> io::Result<Vec<u8>> {
    let mut content = vec![0; length as usize];
    disk.read(offset, &mut content).map(|()| content)
}

fn block_hash(block: &[u8]) -> [u8; BLOCK_HASH_BYTES] {
    *blake3::hash(block).as_bytes().first_chunk().expect("a hash is longer")
}

/// A range as offsets and lengths of at most one chunk.
fn pieces(range: &Range<u64>) -> impl Iterator<Item = (u64, u64)> + use<> {
    let end = range.end;
    range.clone().step_by(CHUNK_BYTES as usize).map(move |at| (at, CHUNK_BYTES.min(end - at)))
}

/// The parts of `all` that are in none of the ordered `ranges`.
pub(super) fn between(ranges: &[Range<u64>], all: Range<u64>) -> Vec<Range<u64>> {
    let starts = [all.start].into_iter().chain(ranges.iter().map(|range| range.end));
    let ends = ranges.iter().map(|range| range.start).chain([all.end]);
    starts.zip(ends).map(|(start, end)| start..end).filter(|range| !range.is_empty()).collect()
}

/// The parts that are in both of two ordered lists.
pub(crate) fn overlap(mut one: &[Range<u64>], mut other: &[Range<u64>]) -> Vec<Range<u64>> {
    let mut both = Vec::new();
    while let ([a, after_a @ ..], [b, after_b @ ..]) = (one, other) {
        both.extend(Some(a.start.max(b.start)..a.end.min(b.end)).filter(|it| !it.is_empty()));
        if a.end < b.end { one = after_a } else { other = after_b }
    }
    both
}

fn within(disk: &Nbd, offset: u64, length: u64) -> io::Result<Range<u64>> {
    let end = offset.checked_add(length).filter(|end| *end <= disk.size());
    Ok(offset..end.ok_or_else(|| invalid("a range beyond the end of the disk"))?)
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the other host sent {what}"))
}

#[cfg(test)]
mod tests {
    use std::{
        fs::{self, File},
        os::unix::{fs::FileExt, net::UnixStream},
        path::{Path, PathBuf},
        thread,
    };

    use super::*;
    use crate::files::{
        export::{Export, Mode},
        image,
        nbd::Context,
    };

    const MIB: u64 = 1 << 20;
    /// More than a batch, and not a multiple of a block.
    const SIZE: u64 = 40 * MIB + 512;

    fn raw(directory: &Path, name: &str, extents: &[(u64, u64, u8)]) -> PathBuf {
        let path = directory.join(name);
        let file = File::create(&path).unwrap();
        file.set_len(SIZE).unwrap();
        for (offset, length, byte) in extents {
            file.write_all_at(&vec![*byte; *length as usize], *offset).unwrap();
        }
        path
    }

    fn open(path: &Path, mode: Mode<'_>) -> io::Result<Export> {
        let format = if path.extension().is_some() { "qcow2" } else { "raw" };
        Export::open(&path.with_file_name("sockets"), path, format, mode)
    }

    fn channels() -> (FileChannel, FileChannel) {
        let (near, far) = UnixStream::pair().unwrap();
        (FileChannel::new(near), FileChannel::new(far))
    }

    /// Returns the bytes sent and the bytes changed.
    fn copy(from: &Path, to: &Path, context: Context<'_>) -> (u64, u64) {
        let ((near, far), mut sent) = (channels(), 0);
        let mut from = open(from, Mode::Read(context)).unwrap();
        let extents = match context {
            Context::Zeros => Extents::whole(&mut from.nbd),
            Context::Dirty(_) => {
                let size = from.nbd.size();
                from.nbd.flagged(0..size).map(|data| Extents { data, zeros: Vec::new() })
            }
        };
        let changed = thread::scope(|scope| {
            scope.spawn(move || {
                receive(&far, &mut open(to, Mode::Write).unwrap().nbd, &mut |_| Ok(())).unwrap()
            });
            send(&near, &mut from.nbd, &extents.unwrap(), |step| {
                if let Step::Sent(bytes) = step {
                    sent += bytes;
                }
            })
        });
        (sent, changed.unwrap())
    }

    #[test]
    fn trimmed_ranges_are_not_read_and_a_lost_end_is_noticed() {
        let whole =
            Extents { data: vec![0..10, 20..30, 50..60], zeros: vec![10..20, 30..50, 60..99] };
        let changed = whole.changed(&[5..15, 50..70]);
        assert_eq!(changed.data, [5..10, 50..60]);
        assert_eq!(changed.zeros, [10..15, 30..50, 60..99]);
    }

    #[test]
    fn only_blocks_that_differ_are_sent_and_zeros_never() {
        let directory = tempfile::tempdir().unwrap();
        let common = (0, 36 * MIB, 1);
        let from = [common, (5000, 10, 2), (2 * MIB, 8192, 0), (40 * MIB, 512, 3)];
        let from = raw(directory.path(), "a,b", &from);
        let to = raw(directory.path(), "to", &[common, (38 * MIB, 4096, 9)]);
        assert_eq!(copy(&from, &to, Context::Zeros), (4096 + 512, 4096 + 8192 + 4096 + 512));
        assert!(fs::read(&from).unwrap() == fs::read(&to).unwrap());
        assert_eq!(copy(&from, &to, Context::Zeros), (0, 0));
    }

    #[test]
    fn open_batches_do_not_block_each_other() {
        let directory = tempfile::tempdir().unwrap();
        let [from, to] = [("a", 1), ("b", 2)]
            .map(|(name, byte)| raw(directory.path(), name, &[(0, 170 * MIB, byte)]));
        let ((near, far), mut source) =
            (channels(), open(&from, Mode::Read(Context::Zeros)).unwrap());
        near.set_pipelines(true);
        let extents = Extents::whole(&mut source.nbd).unwrap();
        thread::scope(|scope| {
            scope.spawn(|| {
                receive(&far, &mut open(&to, Mode::Write).unwrap().nbd, &mut |_| Ok(())).unwrap()
            });
            assert_eq!(send(&near, &mut source.nbd, &extents, |_| {}).unwrap(), 170 * MIB);
        });
        assert!(fs::read(&from).unwrap() == fs::read(&to).unwrap());
    }

    #[test]
    fn a_bitmap_limits_the_copy_and_a_delta_leaves_its_base_alone_until_it_is_merged() {
        let directory = tempfile::tempdir().unwrap();
        let (from, delta) = (directory.path().join("a.qcow2"), directory.path().join("d.qcow2"));
        let (empty, to) = (raw(directory.path(), "empty", &[]), raw(directory.path(), "to", &[]));
        image::create_overlay(&from, SIZE, &empty, "raw", false).unwrap();
        let write = |offset| open(&from, Mode::Write).unwrap().nbd.write(offset, &[7; 4096]);
        write(0).unwrap();
        assert!(open(&from, Mode::Read(Context::Dirty("since"))).is_err());
        image::reset_bitmaps(&from, Some("since")).unwrap();
        write(9 * MIB).unwrap();

        image::create_overlay(&delta, SIZE, &to, "raw", true).unwrap();
        assert_eq!(copy(&from, &delta, Context::Dirty("since")), (4096, 4096));
        assert!(is_zero(&fs::read(&to).unwrap()));
        image::commit(&delta).unwrap();
        assert_eq!(copy(&from, &to, Context::Zeros), (4096, 4096), "the write before the bitmap");
    }

    #[test]
    fn data_that_does_not_match_its_hash_or_lies_outside_is_not_written() {
        let directory = tempfile::tempdir().unwrap();
        let to = raw(directory.path(), "to", &[]);
        for (range, reason) in
            [((0, 512), "checksum"), ((SIZE, 512), "beyond the end"), ((0, SIZE), "too large")]
        {
            let (near, far) = channels();
            near.send(&Order::Compare(vec![range])).unwrap();
            near.send_bytes(&[WRITE; 32 + 1 + 512]).unwrap();
            let error = receive(&far, &mut open(&to, Mode::Write).unwrap().nbd, &mut |_| Ok(()))
                .unwrap_err();
            assert!(error.to_string().contains(reason), "{error}");
        }
        assert!(is_zero(&fs::read(&to).unwrap()));
    }
}
