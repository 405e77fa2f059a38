//! The source's side: blocks that were read and not yet sent, in the order of the stream.

use std::collections::VecDeque;

use blake3::Hash;

use super::{
    PAGE,
    messages::{Entry, Fingerprint, Invalid, PageSet, Reply},
};
use crate::{
    buffer::Buffer,
    checksum::Checksum,
    wire::{Form, Kind, checked_frame},
};

/// After this many offered bytes without a cached page, replies are no longer worth waiting for.
const PATIENCE_BYTES: usize = 32 << 20;
/// Unanswered blocks are expected to cost at least this fraction of their size. That bounds what a run of new pages
/// after a run of cached ones can add to the downtime.
const LEAST_COST_DIVISOR: usize = 8;

/// What is sent of one block.
#[derive(Debug)]
pub(crate) struct Block {
    /// Without the pages that are left out.
    pub(crate) bytes: Buffer,
    /// The pages left out, if the block was offered.
    left_out: Option<PageSet>,
    checksum: Checksum,
}

impl Block {
    /// Its frame, with its bytes as they are or `packed`.
    pub(crate) fn into_frame(
        self,
        substream: u32,
        packed: Option<(Form, Buffer)>,
        checked: bool,
    ) -> Buffer {
        let (raw_len, checksum) = (self.bytes.len(), checked.then_some(self.checksum));
        let (form, mut payload) = packed.unwrap_or((Form::Raw, self.bytes));
        let kind = match self.left_out {
            Some(pages) => {
                payload.prepend(&pages.encode());
                Kind::Patch
            }
            None => Kind::Data,
        };
        checked_frame(kind, substream, raw_len, form, payload, checksum)
    }

    pub(crate) fn saved_bytes(&self) -> usize {
        self.left_out.unwrap_or_default().bytes()
    }
}

#[derive(Debug)]
struct Waiting {
    bytes: Buffer,
    /// Offset and hash of each offered page. Empty for a block that only waits for those before it.
    pages: Vec<(usize, Hash)>,
    checksum: Checksum,
}

/// The blocks of one substream. All that are ready come before all that wait.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    ready: VecDeque<Block>,
    ready_bytes: usize,
    waiting: VecDeque<Waiting>,
    waiting_bytes: usize,
    /// The sizes of the blocks that were released before their reply.
    released: VecDeque<usize>,
    /// The recent share of offered bytes that were cached.
    cached_permille: usize,
    bytes_since_hit: usize,
    checksum: Checksum,
}

impl Backlog {
    /// Adds a block, and returns the offer to send if there are `pages`: their offsets, in ascending order.
    pub(crate) fn push(&mut self, bytes: impl Into<Buffer>, pages: &[usize]) -> Option<Vec<u8>> {
        let bytes: Buffer = bytes.into();
        let hashed = |&offset: &usize| (offset, blake3::hash(&bytes[offset..][..PAGE]));
        let pages: Vec<(usize, Hash)> = pages.iter().map(hashed).collect();
        let entry = |(offset, hash): &(usize, Hash)| {
            Entry { fingerprint: Fingerprint::of(hash), offset: *offset }.encode()
        };
        let offer: Vec<u8> = pages.iter().flat_map(entry).collect();
        self.waiting_bytes += bytes.len();
        self.checksum = self.checksum.after(&bytes);
        self.waiting.push_back(Waiting { bytes, pages, checksum: self.checksum });
        self.release_unoffered();
        (!offer.is_empty()).then_some(offer)
    }

    /// Takes the reply to the oldest unanswered offer.
    pub(crate) fn answer(&mut self, payload: &[u8]) -> Result<(), Invalid> {
        let reply = Reply::decode(payload)?;
        if let Some(offered) = self.released.pop_front() {
            self.learn(reply.cached.bytes(), offered);
            return Ok(());
        }
        let Waiting { bytes, pages, .. } = self.waiting.front().ok_or(Invalid("reply"))?;
        let hashes = pages.iter().map(|(_, hash)| *hash).enumerate();
        let own = Reply::new(hashes.filter(|(index, _)| reply.cached.contains(*index)));
        let left_out = if own == reply { own.cached } else { PageSet::default() };
        self.learn(left_out.bytes(), bytes.len());
        self.release(Some(left_out));
        self.release_unoffered();
        Ok(())
    }

    /// Makes the oldest unanswered block ready as it is.
    pub(crate) fn stop_waiting(&mut self) {
        if let Some(oldest) = self.waiting.front() {
            self.released.push_back(oldest.bytes.len());
            self.release(Some(PageSet::default()));
            self.release_unoffered();
        }
    }

    /// The next block to send, if it is ready.
    pub(crate) fn pop(&mut self) -> Option<Block> {
        self.ready.pop_front().inspect(|block| self.ready_bytes -= block.bytes.len())
    }

    pub(crate) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether recent replies had cached pages, or there were too few to tell.
    pub(crate) fn expects_hits(&self) -> bool {
        self.bytes_since_hit < PATIENCE_BYTES
    }

    pub(crate) fn is_mostly_cached(&self) -> bool {
        self.cached_permille > 500
    }

    /// What all blocks will probably take on the wire, if compression leaves this much of each.
    pub(crate) fn expected_bytes(&self, compressed_permille: usize) -> usize {
        let missing = self.waiting_bytes / 1000 * (1000 - self.cached_permille);
        let expected = (self.ready_bytes + missing) / 1000 * compressed_permille;
        expected.max((self.ready_bytes + self.waiting_bytes) / LEAST_COST_DIVISOR)
    }

    fn learn(&mut self, cached: usize, offered: usize) {
        let permille = cached.min(offered) * 1000 / offered;
        self.cached_permille = (15 * self.cached_permille + permille) / 16;
        self.bytes_since_hit =
            if cached > 0 { 0 } else { self.bytes_since_hit.saturating_add(offered) };
    }

    fn release_unoffered(&mut self) {
        while self.waiting.front().is_some_and(|oldest| oldest.pages.is_empty()) {
            self.release(None);
        }
    }

    fn release(&mut self, left_out: Option<PageSet>) {
        let Waiting { mut bytes, pages, checksum } =
            self.waiting.pop_front().expect("a block waits");
        self.waiting_bytes -= bytes.len();
        let is_left_out = |index: &usize| left_out.is_some_and(|set| set.contains(*index));
        let (mut kept, mut from) = (0, 0);
        for offset in (0..pages.len()).filter(is_left_out).map(|index| pages[index].0) {
            bytes.copy_within(from..offset, kept);
            (kept, from) = (kept + offset - from, offset + PAGE);
        }
        if from > 0 {
            bytes.copy_within(from.., kept);
            bytes.truncate(bytes.len() - (from - kept));
            bytes.shrink();
        }
        self.ready_bytes += bytes.len();
        self.ready.push_back(Block { bytes, left_out, checksum });
    }
}
