//! Copies one file or device over a [`FileChannel`].
//!
//! The receiver first lists the hashes of the chunks that it has, so an interrupted copy resumes, even if either
//! side changed in between. The sender transmits the chunks that differ and then the checksum of the whole.

use std::{collections::BTreeSet, fs::File, io, os::unix::fs::FileExt};

use rustix::fs::{FallocateFlags, fallocate};
use serde::{Deserialize, Serialize};

use super::{
    channel::FileChannel,
    chunks::{self, BLOCK_BYTES, CHUNK_BYTES, Hashes},
    digests::Digest,
};

/// Progress is reported this often, so that it shows at the smallest share too.
const STEP_BYTES: usize = 32 * 1024;
/// Chunks between two flushes, which keeps the last flush short.
const FLUSH_EVERY: u64 = 256;

#[derive(Serialize, Deserialize)]
enum Update {
    /// The bytes of this chunk follow.
    Data(u64),
    Zero(u64),
    End(Digest),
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

/// Sends the first `size` bytes of a file, and returns their checksum.
pub(crate) fn send(
    channel: &FileChannel,
    file: &File,
    size: u64,
    mut report: impl FnMut(Step),
) -> io::Result<Digest> {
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
    for index in chunks::allocated(file, size) {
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
        hashes.insert(index, blake3::hash(&bytes));
        channel.send(&Update::Data(index))?;
        for piece in bytes.chunks(STEP_BYTES) {
            channel.send_bytes(piece)?;
            report(Step::Sent(piece.len() as u64));
        }
    }
    outdated.into_iter().try_for_each(|index| channel.send(&Update::Zero(index)))?;
    let digest = chunks::digest(size, &hashes);
    channel.send(&Update::End(digest.clone()))?;
    Ok(digest)
}

/// Makes a file of `size` bytes equal to the sender's, durably, and returns the verified checksum.
pub(crate) fn receive(channel: &FileChannel, file: &File, size: u64) -> io::Result<Digest> {
    let mut hashes = chunks::hash_all(file, size, |index, hash| {
        channel.send(&Some((index, Digest::from(hash))))
    })?;
    channel.send(&None::<()>)?;
    let mut written: u64 = 0;
    loop {
        let (index, has_data) = match channel.receive()? {
            Update::Data(index) => (index, true),
            Update::Zero(index) => (index, false),
            Update::End(digest) if digest == chunks::digest(size, &hashes) => {
                return file.sync_all().map(|()| digest);
            }
            Update::End(_) => return Err(io::Error::other("the copy does not match its checksum")),
        };
        let mut bytes = vec![0; chunks::length(size, index)?];
        let offset = index * CHUNK_BYTES;
        let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        if hashes.remove(&index).is_some()
            && fallocate(file, hole, offset, bytes.len() as u64).is_err()
        {
            file.write_all_at(&bytes, offset)?;
        }
        if has_data {
            channel.receive_bytes(&mut bytes)?;
            write_sparsely(file, &bytes, offset)?;
            hashes.insert(index, blake3::hash(&bytes));
            written += 1;
            if written.is_multiple_of(FLUSH_EVERY) {
                file.sync_data()?;
            }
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
    use crate::files::status;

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
            scope.spawn(move || receive(&far, to, SIZE).unwrap());
            send(&near, from, SIZE, |step| {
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
    fn a_wrong_checksum_or_chunk_number_is_refused() {
        for (update, reason) in [
            (Update::End(blake3::hash(b"other").into()), "checksum"),
            (Update::Data(9), "beyond the end"),
            (Update::Zero(u64::MAX), "beyond the end"),
        ] {
            let (near, far) = channels();
            near.send(&update).unwrap();
            assert!(receive(&far, &file(&[]), SIZE).unwrap_err().to_string().contains(reason));
        }
    }

    #[test]
    fn the_sender_stops_with_the_error_of_the_receiver() {
        let (near, far) = channels();
        far.send(&None::<()>).unwrap();
        far.fail("No space left on device");
        let error = send(&near, &file(&[(0, SIZE, 1)]), SIZE, |_| ()).unwrap_err();
        assert_eq!(error.to_string(), "No space left on device");
    }
}
