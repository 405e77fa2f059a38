//! From a local connection to the peer: read a block, offer its pages, compress what is left, queue it.
//!
//! Offers run ahead of the data by a round trip, so that waiting for replies leaves the link busy.

use std::{
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::{
    net::unix::OwnedReadHalf,
    sync::Notify,
    task::{consume_budget, yield_now},
    time::{Instant, timeout},
};
use tokio_util::bytes::BufMut;
use tracing::{debug, warn};

use super::{bottleneck::Bottleneck, local::Outcome, moving::Move, windows::Allowance};
use crate::{
    control::{CloseReason, GuestState},
    dedup::{Backlog, Block, Finder, Invalid, PAGE},
    speed::Speed,
    squeeze::Squeezer,
    wire::{Form, Kind, MAX_BLOCK, sequenced_frame},
};

/// How long the start of a page waits for its rest. The stream may be waiting for an answer to it.
const HOLD_PARTIAL_PAGE: Duration = Duration::from_millis(2);
/// Shorter bursts do not wait for replies: they are writes that a guest may be waiting for.
const LONG_BURST: usize = 128 * 1024;
/// A block counts as at least this part of its largest size, which limits how long one channel keeps the thread.
const SMALLEST_PART: usize = 32;
/// Hashing must be this many times as fast as the share.
const HASH_HEADROOM: u64 = 3;
const FIRST_GUESS_BYTES_PER_SEC: u64 = 1_000_000_000;

/// Sends what a local connection delivers, until it ends.
pub(super) async fn send(mv: &Arc<Move>, number: u32, socket: OwnedReadHalf) -> Outcome {
    let wake = mv.core().substreams.get(&number).map(|substream| substream.reader.clone());
    let Some(wake) = wake else { return Outcome::Broken };
    // The destination's answer says whether the first block may have a checksum.
    let mut lanes = mv.lanes_changed.subscribe();
    while mv.is_source() && mv.features.get().is_none() && lanes.changed().await.is_ok() {}
    let sender = Sender {
        mv,
        number,
        socket,
        wake,
        finder: Finder::default(),
        partial: Vec::new(),
        backlog: Backlog::default(),
        squeezer: Squeezer::new(mv.compress()),
        hashing: Speed::assume(FIRST_GUESS_BYTES_PER_SEC),
        bottleneck: Bottleneck::new(Instant::now()),
        burst_bytes: 0,
        ended: None,
    };
    sender.run().await
}

struct Sender<'a> {
    mv: &'a Arc<Move>,
    number: u32,
    socket: OwnedReadHalf,
    wake: Arc<Notify>,
    finder: Finder,
    /// The start of a page, read and not yet in the backlog.
    partial: Vec<u8>,
    backlog: Backlog,
    squeezer: Squeezer,
    hashing: Speed,
    bottleneck: Bottleneck,
    /// Read since the socket and the backlog were last both empty.
    burst_bytes: usize,
    /// How the socket ended. The backlog is still sent.
    ended: Option<Outcome>,
}

impl Sender<'_> {
    async fn run(mut self) -> Outcome {
        let mut turn_bytes = 0;
        loop {
            if let Err(error) = self.take_replies() {
                warn!(move_id = %self.mv.id, %error, "the peer violated the protocol");
                self.mv.end(CloseReason::Protocol, true);
                return Outcome::Broken;
            }
            let Some(allowed) = self.mv.allowance(self.number) else { return Outcome::Broken };
            if self.guest_waits() {
                self.flush_partial();
                if allowed.is_link_idle && !self.backlog.has_ready() {
                    self.backlog.stop_waiting();
                }
            }
            let may_read = self.may_read(&allowed);
            if may_read && self.try_read(self.block_bytes(&allowed)) {
                // Reading without waiting does not yield by itself.
                consume_budget().await;
            } else if allowed.may_queue && self.backlog.has_ready() {
                let Some(wire_bytes) = self.send_block() else { return Outcome::Broken };
                // Channels share the link by what they put on it, so one that compresses well sends more blocks.
                turn_bytes += wire_bytes.max(allowed.block_bytes / SMALLEST_PART);
                if turn_bytes > allowed.block_bytes / 2 {
                    turn_bytes = 0;
                    yield_now().await;
                }
            } else if let Some(outcome) = self.ended.filter(|_| self.is_drained()) {
                return self.finish(outcome);
            } else if may_read {
                self.wait_for_data().await;
            } else {
                self.wake.notified().await;
            }
        }
    }

    fn is_drained(&self) -> bool {
        !self.backlog.has_ready() && !self.backlog.has_waiting()
    }

    /// Whether the guest is paused, or runs at the destination and may be waiting for a page.
    fn guest_waits(&self) -> bool {
        matches!(self.mv.guest_state(), GuestState::Paused | GuestState::Ahead)
    }

    fn offers_pages(&self) -> bool {
        self.mv.deduplicates()
            && !self.guest_waits()
            && self.bottleneck.is_link()
            && self.hashing.exceeds(self.mv.share().rate_bytes_per_sec, HASH_HEADROOM)
    }

    /// Whether new blocks wait for their replies. Otherwise their offers only fill the cache.
    fn waits_for_replies(&self) -> bool {
        self.burst_bytes >= LONG_BURST && self.backlog.expects_hits() && self.offers_pages()
    }

    fn may_read(&self, allowed: &Allowance) -> bool {
        let has_room = if self.waits_for_replies() && self.finder.has_pages() {
            self.backlog.expected_bytes(self.squeezer.output_permille()) < allowed.backlog_bytes
        } else {
            allowed.may_queue && self.is_drained()
        };
        self.ended.is_none() && allowed.credit_bytes > 0 && has_room
    }

    /// Blocks that will mostly be left out are larger, since each costs three frames.
    fn block_bytes(&self, allowed: &Allowance) -> usize {
        let is_mostly_cached = self.waits_for_replies() && self.backlog.is_mostly_cached();
        let block = allowed.block_bytes * if is_mostly_cached { 4 } else { 1 };
        block.min(MAX_BLOCK).min(allowed.credit_bytes)
    }

    fn take_replies(&mut self) -> Result<(), Invalid> {
        let mut core = self.mv.core();
        let substream = core.substreams.get_mut(&self.number);
        let replies = substream.map(|substream| std::mem::take(&mut substream.replies));
        drop(core);
        replies.into_iter().flatten().try_for_each(|reply| self.backlog.answer(&reply))
    }

    /// Reads up to `block_bytes` if the socket has any. Returns whether anything happened.
    fn try_read(&mut self, block_bytes: usize) -> bool {
        let held = self.partial.len();
        // A block of the smallest size still has room to complete a page.
        let room = if block_bytes >= 2 * PAGE { block_bytes - held } else { block_bytes };
        let mut bytes = Vec::with_capacity(held + room);
        bytes.extend_from_slice(&self.partial);
        match self.socket.try_read_buf(&mut (&mut bytes).limit(room)) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                if self.is_drained() {
                    self.burst_bytes = 0;
                }
                return false;
            }
            Err(error) => {
                debug!(move_id = %self.mv.id, %error, "a local connection broke");
                self.ended = Some(Outcome::Broken);
            }
            Ok(0) => self.ended = Some(Outcome::Complete),
            Ok(read) => self.count(read),
        }
        self.add_block(bytes, self.ended.is_some() || !self.offers_pages());
        true
    }

    fn count(&mut self, read: usize) {
        self.burst_bytes = self.burst_bytes.saturating_add(read);
        self.mv.counters.local_in.fetch_add(read as u64, Relaxed);
        if let Some(substream) = self.mv.core().substreams.get_mut(&self.number) {
            substream.sent += read as u64;
        }
        let link = &self.mv.link;
        self.bottleneck
            .note(read, Instant::now(), || (link.share().rate_bytes_per_sec, link.limited_by()));
    }

    async fn wait_for_data(&mut self) {
        let something = async {
            tokio::select! {
                // An error shows in the next read.
                _ = self.socket.readable() => {}
                () = self.wake.notified() => {}
            }
        };
        if self.partial.is_empty() {
            something.await;
        } else if timeout(HOLD_PARTIAL_PAGE, something).await.is_err() {
            self.flush_partial();
        }
    }

    fn flush_partial(&mut self) {
        let partial = std::mem::take(&mut self.partial);
        self.add_block(partial, true);
    }

    /// Puts bytes into the backlog and offers their pages. Without `to_end` a last partial page is held back.
    fn add_block(&mut self, mut bytes: Vec<u8>, to_end: bool) {
        let found = self.finder.scan(&bytes, to_end);
        self.partial = bytes.split_off(found.scanned);
        self.mv.counters.zeros.fetch_add(found.zero_bytes, Relaxed);
        let length = bytes.len();
        if length == 0 {
            return;
        }
        if length < bytes.capacity() / 2 {
            bytes.shrink_to_fit();
        }
        let pages = if self.offers_pages() { &found.pages[..] } else { &[] };
        let began = Instant::now();
        let Some(offer) = self.backlog.push(bytes, pages) else { return self.hashing.skip(length) };
        self.hashing.learn(pages.len() * PAGE, began.elapsed());
        let mut core = self.mv.core();
        if let Some(substream) = core.substreams.get_mut(&self.number) {
            substream.unanswered += 1;
            let frame = sequenced_frame(Kind::Offer, self.number, length, Form::Raw, &[&offer]);
            core.outbound.push(frame, 0, false);
        }
        drop(core);
        self.mv.link.wake();
        if !self.waits_for_replies() {
            self.backlog.stop_waiting();
        }
    }

    /// Queues the next ready block, and gives the length of its frame; `None` if the substream is gone.
    fn send_block(&mut self) -> Option<usize> {
        let block = self.backlog.pop()?;
        let (raw_len, saved) = (block.bytes.len(), block.saved_bytes());
        let frame = self.encode(&block);
        let wire_bytes = frame.len();
        self.mv.counters.deduplicated.fetch_add(saved as u64, Relaxed);
        let mut core = self.mv.core();
        core.substreams.get(&self.number)?;
        core.outbound.push(frame, raw_len + saved, false);
        drop(core);
        self.mv.link.wake();
        Some(wire_bytes)
    }

    /// The frame of a block, compressed where that pays. That takes under a millisecond, which on a busy host is less
    /// than a handover to another thread and back.
    fn encode(&mut self, block: &Block) -> Vec<u8> {
        let (rate, may_stream) = (self.mv.share().rate_bytes_per_sec, self.mv.features().is_some());
        let form = self.squeezer.choose(&block.bytes, rate, may_stream);
        let packed = self.squeezer.squeeze(&block.bytes, form);
        if form != Form::Raw {
            let after = packed.as_ref().unwrap_or(&block.bytes).len();
            self.mv.counters.compress_in.fetch_add(block.bytes.len() as u64, Relaxed);
            self.mv.counters.compress_out.fetch_add(after as u64, Relaxed);
        }
        block.frame(
            self.number,
            packed.as_deref().map(|packed| (form, packed)),
            self.mv.peer_verifies.load(Relaxed),
        )
    }

    fn finish(&self, outcome: Outcome) -> Outcome {
        if outcome == Outcome::Complete {
            let mut core = self.mv.core();
            core.push_signal(Kind::Fin, self.number, &[]);
            if let Some(substream) = core.substreams.get_mut(&self.number) {
                substream.read_done = true;
                substream.writer.notify_one();
            }
            drop(core);
            self.mv.control.notify_one();
        }
        outcome
    }
}
