//! Copies one file or device over a [`FileChannel`].
//!
//! The receiver first lists the hashes of the chunks that it has, so an interrupted copy resumes, even if either
//! side changed in between. The sender transmits the chunks that differ and then the checksum of the whole.
//! With a [`Cursor`], all of that concerns only the chunks from the cursor on.

use std::{collections::BTreeSet, fs::File, io, os::unix::fs::FileExt, time::Instant};

use rustix::fs::{FallocateFlags, fallocate};
use serde::{Deserialize, Serialize};

pub(crate) use super::chunks::CHUNK_BYTES;
use super::{
    channel::FileChannel,
    chunks::{self, BLOCK_BYTES, Hashes, Source},
    cursor::Cursor,
    digests::Digest,
    status,
};

/// Progress is reported this often, so that it shows at the smallest share too.
const STEP_BYTES: usize = 32 * 1024;
/// Chunks between two flushes, which keeps the last flush short. A power cut loses at most so many.
const FLUSH_EVERY: u64 = 96;

#[derive(Serialize, Deserialize)]
enum Update {
    /// The bytes of this chunk follow.
    Data(u64),
    Zero(u64),
    End(Digest),
    /// The receiver stores its cursor, answers, and ends the exchange.
    Pause,
}

/// Bytes that the sender has dealt with.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Step {
    Sent(u64),
    /// Read, but not needed at the other end.
    Skipped(u64),
    /// Read and found to differ; they will be sent later.
    Compared,
}

/// Sends a file of `size` bytes from its `first` chunk on, and returns the checksum of that part. `None` if it has paused.
pub(crate) fn send(
    channel: &FileChannel,
    file: &dyn Source,
    size: u64,
    first: u64,
    pause_at: Option<Instant>,
    mut report: impl FnMut(Step),
) -> io::Result<Option<Digest>> {
    if first > size.div_ceil(CHUNK_BYTES) {
        return Err(io::Error::other("the destination's cursor is beyond the end of the file"));
    }
    let (mut hashes, mut outdated) = (Hashes::new(), BTreeSet::new());
    while let Some((index, theirs)) = channel.receive::<Option<(u64, Digest)>>()? {
        let bytes = chunks::read(file, size, index)?;
        let hash = blake3::hash(&bytes);
        if Digest::from(hash) == theirs {
            hashes.insert(index, hash);
            report(Step::Skipped(bytes.len() as u64));
        } else {
            outdated.insert(index);
            report(Step::Compared);
        }
    }
    for index in chunks::allocated(file, size, first) {
        if hashes.contains_key(&index) {
            continue;
        }
        channel.check_open()?;
        let bytes = chunks::read(file, size, index)?;
        if chunks::is_zero(&bytes) {
            report(Step::Skipped(bytes.len() as u64));
            continue;
        }
        outdated.remove(&index);
        // A cursor relies on this order.
        outdated
            .extract_if(..index, |_| true)
            .try_for_each(|it| channel.send(&Update::Zero(it)))?;
        hashes.insert(index, blake3::hash(&bytes));
        channel.send(&Update::Data(index))?;
        for piece in bytes.chunks(STEP_BYTES) {
            channel.send_bytes(piece)?;
            report(Step::Sent(piece.len() as u64));
        }
        if pause_at.is_some_and(|at| Instant::now() >= at) {
            return channel.send(&Update::Pause).and_then(|()| channel.receive()).map(|()| None);
        }
    }
    outdated.into_iter().try_for_each(|index| channel.send(&Update::Zero(index)))?;
    let digest = chunks::digest(size, &hashes);
    channel.send(&Update::End(digest.clone()))?;
    Ok(Some(digest))
}

/// Makes a file of `size` bytes equal to the sender's, durably, and returns its checksum. A pause is an error.
pub(crate) fn receive(
    channel: &FileChannel,
    file: &File,
    size: u64,
    cursor: Option<Cursor<'_>>,
) -> io::Result<Digest> {
    let first = cursor.as_ref().map_or(0, Cursor::next_chunk);
    let hashes = chunks::hash_from(file, size, first, |index, hash| {
        channel.send(&Some((index, Digest::from(hash))))
    })?;
    channel.send(&None::<()>)?;
    let mut copy = Copy { file, size, hashes, cursor, next_chunk: first };
    match copy.follow_updates(channel) {
        Ok(Some(digest)) if digest == chunks::digest(size, &copy.hashes) => {
            copy.cursor.map(|it| it.finish(&mut copy.hashes)).transpose()?;
            file.sync_all().map(|()| chunks::digest(size, &copy.hashes))
        }
        Ok(Some(_)) => {
            // This voids the cursor.
            copy.cursor.map(|_| file.set_len(size)).transpose()?;
            Err(io::Error::other("the copy does not match its checksum"))
        }
        Ok(None) => {
            copy.flush().and_then(|()| channel.send(&()))?;
            Err(io::Error::other("the copy continues in the next round"))
        }
        // After a failure of this host's storage, nothing more is known to be durable.
        Err(error) if channel.is_intact() => Err(error),
        Err(error) => copy.flush().and(Err(error)),
    }
}

struct Copy<'a> {
    file: &'a File,
    size: u64,
    hashes: Hashes,
    cursor: Option<Cursor<'a>>,
    /// The chunk after the last that has arrived.
    next_chunk: u64,
}

impl Copy<'_> {
    /// Returns the sender's checksum, unless it has paused.
    fn follow_updates(&mut self, channel: &FileChannel) -> io::Result<Option<Digest>> {
        let mut written: u64 = 0;
        loop {
            let (index, has_data) = match channel.receive()? {
                Update::Data(index) => (index, true),
                Update::Zero(index) => (index, false),
                Update::End(digest) => return Ok(Some(digest)),
                Update::Pause => return Ok(None),
            };
            let mut bytes = vec![0; chunks::length(self.size, index)?];
            if self.cursor.is_some() && index < self.next_chunk {
                return Err(io::Error::other("the source sent a chunk out of order"));
            }
            let offset = index * CHUNK_BYTES;
            let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            if self.hashes.remove(&index).is_some()
                && fallocate(self.file, hole, offset, bytes.len() as u64).is_err()
            {
                self.file.write_all_at(&bytes, offset)?;
            }
            if has_data {
                channel.receive_bytes(&mut bytes)?;
                status::require_room(self.file, CHUNK_BYTES.min(self.size))?;
                write_sparsely(self.file, &bytes, offset)?;
                self.hashes.insert(index, blake3::hash(&bytes));
                (self.next_chunk, written) = (index + 1, written + 1);
                if written.is_multiple_of(FLUSH_EVERY) {
                    self.flush()?;
                }
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match &mut self.cursor {
            Some(cursor) => cursor.advance(self.next_chunk, &self.hashes),
            None => self.file.sync_data(),
        }
    }
}

/// Writes over a range that reads as zeros, leaving out the blocks that stay so.
fn write_sparsely(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    let zero: Vec<bool> = bytes.chunks(BLOCK_BYTES).map(chunks::is_zero).collect();
    let mut start = 0;
    for run in zero.chunk_by(PartialEq::eq) {
        let end = bytes.len().min(start + run.len() * BLOCK_BYTES);
        if !run[0] {
            file.write_all_at(&bytes[start..end], offset + start as u64)?;
        }
        start = end;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{os::unix::net::UnixStream, thread};

    use super::*;

    const MIB: u64 = CHUNK_BYTES;
    const SIZE: u64 = 8 * MIB + 100;

    fn file(extents: &[(u64, u64, u8)]) -> File {
        let file = tempfile::tempfile().unwrap();
        file.set_len(SIZE).unwrap();
        for (offset, length, byte) in extents {
            file.write_all_at(&vec![*byte; *length as usize], *offset).unwrap();
        }
        file
    }

    fn channels() -> (FileChannel, FileChannel) {
        let (near, far) = UnixStream::pair().unwrap();
        (FileChannel::new(near), FileChannel::new(far))
    }

    /// Checks that the copy is equal, and returns the bytes sent.
    fn copy(from: &File, to: &File) -> u64 {
        let ((near, far), mut sent) = (channels(), 0);
        thread::scope(|scope| {
            scope.spawn(move || receive(&far, to, SIZE, None).unwrap());
            send(&near, from, SIZE, 0, None, |step| {
                if let Step::Sent(bytes) = step {
                    sent += bytes
                }
            })
            .unwrap();
        });
        for index in 0..=8 {
            assert!(
                chunks::read(from, SIZE, index).unwrap() == chunks::read(to, SIZE, index).unwrap()
            );
        }
        sent
    }

    #[test]
    fn holes_and_zeros_are_neither_sent_nor_allocated() {
        let (from, to) = (file(&[(5000, 10, 1), (2 * MIB, MIB, 0), (8 * MIB, 100, 2)]), file(&[]));
        assert_eq!(copy(&from, &to), MIB + 100);
        assert!(status::allocated(&to.metadata().unwrap()) < MIB / 2);
    }

    #[test]
    fn a_partial_copy_resumes_and_its_outdated_chunks_are_corrected() {
        let from = file(&[(0, 4 * MIB, 1), (5 * MIB, 10, 2)]);
        let to = file(&[(0, 3 * MIB + 7, 1), (5 * MIB, 2 * MIB, 9)]);
        assert_eq!(copy(&from, &to), 2 * MIB);
        assert_eq!(copy(&from, &to), 0);
    }

    #[test]
    fn a_copy_that_pauses_after_each_chunk_reads_none_twice() {
        let from = file(&[(MIB, 3 * MIB, 1), (5 * MIB, 10, 2), (8 * MIB, 100, 3)]);
        let (to, mut read) = (file(&[(0, 1, 9)]), 0);
        let digest = loop {
            let ((near, far), cursor) = (channels(), Cursor::open(&to, SIZE, b"v1").unwrap());
            let first = cursor.next_chunk();
            let received = thread::scope(|scope| {
                let receiving = scope.spawn(|| receive(&far, &to, SIZE, Some(cursor)));
                let count = |step| match step {
                    Step::Sent(bytes) | Step::Skipped(bytes) => read += bytes,
                    Step::Compared => {}
                };
                send(&near, &from, SIZE, first, Some(Instant::now()), count).unwrap();
                receiving.join().unwrap()
            });
            if let Ok(digest) = received {
                break digest;
            }
        };
        let whole = chunks::hash_from(&from, SIZE, 0, |_, _| Ok(())).unwrap();
        assert_eq!((read, digest), (4 * MIB + 100, chunks::digest(SIZE, &whole)));
        assert_eq!((copy(&from, &to), to.metadata().unwrap().len()), (0, SIZE));
    }

    #[test]
    fn a_wrong_checksum_or_chunk_number_is_refused() {
        for (update, reason) in [
            (Update::End(blake3::hash(b"other").into()), "checksum"),
            (Update::Data(9), "beyond the end"),
            (Update::Zero(u64::MAX), "beyond the end"),
        ] {
            let (near, far) = channels();
            near.send(&update).unwrap();
            assert!(
                receive(&far, &file(&[]), SIZE, None).unwrap_err().to_string().contains(reason)
            );
        }
    }

    #[test]
    fn the_sender_stops_with_the_error_of_the_receiver() {
        let (near, far) = channels();
        far.send(&None::<()>).unwrap();
        far.fail("No space left on device");
        let error = send(&near, &file(&[(0, SIZE, 1)]), SIZE, 0, None, |_| ()).unwrap_err();
        assert_eq!(error.to_string(), "No space left on device");
    }
}
