//! The source's side.

use std::{collections::VecDeque, io, time::Duration};

use super::{
    BLOCK_BYTES, BLOCK_HASH_BYTES, Channel, Differs, KEEP, OPEN_BATCHES, Order, WRITE, ZERO,
    block_hash, invalid, is_zero, pieces, read,
};
use crate::{disks::Disk, position::Position, round::Round};

/// Progress is reported this often, so that it shows at the smallest share too.
const STEP_BYTES: usize = 32 * 1024;

/// Bytes that the sender has dealt with.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum Step {
    /// They differed.
    Sent(u64),
    /// They were read, but the other end has them.
    Skipped(u64),
    /// A chunk was read, and is still to be sent or skipped.
    Compared,
}

/// A batch whose blocks have not been sent yet.
struct Open {
    contents: Vec<Vec<u8>>,
    reaches: Option<Position>,
}

/// Sends the present leg of a round, whose `disk` this must be, and ends that leg. Positions are sent only if the
/// other host `stores_positions`.
pub fn send(
    channel: &impl Channel,
    round: &mut Round,
    disk: &mut impl Disk,
    stores_positions: bool,
    elapsed: impl Fn() -> Duration,
    mut report: impl FnMut(Step),
) -> io::Result<()> {
    let mut open = VecDeque::new();
    while let Some(batch) = round.next_batch(elapsed(), disk)? {
        for range in &batch.zeros {
            channel.send(&Order::Zeros(range.start, range.end - range.start))?;
        }
        let ranges = Vec::from_iter(batch.data.iter().flat_map(pieces));
        let (mut contents, mut hashes) = (Vec::new(), Vec::new());
        for (offset, length) in &ranges {
            let content = read(disk, *offset, *length)?;
            hashes.extend_from_slice(blake3::hash(&content).as_bytes());
            contents.push(content);
            report(Step::Compared);
        }
        let reaches = batch.reaches.filter(|_| stores_positions);
        // A window without data costs no round trip.
        if let Some(Open { reaches: earlier, .. }) = open.back_mut().filter(|_| ranges.is_empty()) {
            *earlier = reaches;
            continue;
        }
        if open.is_empty() {
            channel.check_open()?;
        }
        let order = if channel.pipelines() { Order::CompareAhead } else { Order::Compare };
        channel.send(&order(ranges))?;
        channel.send_bytes(&hashes)?;
        open.push_back(Open { contents, reaches });
        if open.len() == OPEN_BATCHES || !channel.pipelines() {
            open.drain(..1).try_for_each(|batch| complete(channel, &batch, &mut report))?;
        }
    }
    open.into_iter().try_for_each(|batch| complete(channel, &batch, &mut report))?;
    channel.send(&Order::End)?;
    round.end_leg(channel.receive()?);
    Ok(())
}

/// Completes the oldest open batch.
fn complete(
    channel: &impl Channel,
    Open { contents, reaches }: &Open,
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
    reaches.map_or(Ok(()), |position| channel.send(&Order::Reached(position)))
}

/// What the receiver must do with each block of a range.
fn instructions(channel: &impl Channel, content: &[u8], has_hashes: bool) -> io::Result<Vec<u8>> {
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
