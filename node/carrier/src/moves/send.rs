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
use tracing::{debug, warn};

use super::{
    bottleneck::{Bottleneck, can_hash_for},
    local::Outcome,
    moving::Move,
    windows::Allowance,
};
use crate::{
    buffer::Buffer,
    compression::{Peer, Pipeline, Queue},
    control::{CloseReason, GuestState},
    dedup::{Backlog, Finder, Invalid, PAGE},
    wire::{Form, Kind, MAX_BLOCK, sequenced_frame},
};

/// How long the start of a page waits for its rest. The stream may be waiting for an answer to it.
const HOLD_PARTIAL_PAGE: Duration = Duration::from_millis(2);
/// Shorter bursts do not wait for replies: they are writes that a guest may be waiting for.
const LONG_BURST: usize = 128 * 1024;
/// A block counts as at least this part of its largest size, which limits how long one channel keeps the thread.
const SMALLEST_PART: usize = 32;

/// Sends what a local connection delivers, until it ends.
pub(super) async fn send(mv: &Arc<Move>, number: u32, socket: OwnedReadHalf) -> Outcome {
    let wake = mv.core().substreams.get(&number).map(|substream| substream.reader.clone());
    let Some(wake) = wake else { return Outcome::Broken };
    // The destination's answer says whether the first block may have a checksum.
    let mut lanes = mv.lanes_changed.subscribe();
    while mv.is_source() && mv.features.get().is_none() && lanes.changed().await.is_ok() {}
    let mut sender = Sender {
        mv,
        number,
        socket,
        compression: Pipeline::new(number, mv.compress(), mv.around.workers.clone(), wake.clone()),
        wake,
        finder: Finder::default(),
        partial: Vec::new(),
        backlog: Backlog::default(),
        bottleneck: Bottleneck::new(Instant::now()),
        burst_bytes: 0,
        ended: None,
    };
    // Each connection would otherwise spend a tenth of a second on finding that the link is too fast.
    if !can_hash_for(mv.share().rate_bytes_per_sec) {
        sender.compression.begin_raw();
    }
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
    compression: Pipeline,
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
            let Some(wire_bytes) = self.queue_frames() else { return Outcome::Broken };
            let Some(allowed) = self.mv.allowance(self.number) else { return Outcome::Broken };
            // Channels share the link by what they put on it, so one that compresses well sends more blocks.
            turn_bytes += wire_bytes;
            if turn_bytes > allowed.block_bytes / 2 {
                turn_bytes = 0;
                yield_now().await;
                continue;
            }
            if self.guest_waits() {
                self.flush_partial();
                if allowed.is_link_idle && !self.backlog.has_ready() && self.compression.is_empty()
                {
                    self.backlog.stop_waiting();
                }
            }
            let is_due = allowed.queue.has_room() && self.backlog.has_ready();
            let is_delayed = is_due && !self.compression.has_room(allowed.queue);
            self.compression.observe(allowed.queue, is_delayed);
            let may_read = self.may_read(&allowed);
            if may_read && self.try_read(self.block_bytes(&allowed)) {
                // Reading without waiting does not yield by itself.
                consume_budget().await;
            } else if is_due && !is_delayed {
                self.compress_block(allowed.queue);
                turn_bytes += allowed.block_bytes / SMALLEST_PART;
            } else if let Some(outcome) =
                self.ended.filter(|_| self.is_drained() && self.compression.is_empty())
            {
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
            && can_hash_for(self.mv.share().rate_bytes_per_sec)
    }

    /// Whether new blocks wait for their replies. Otherwise their offers only fill the cache.
    fn waits_for_replies(&self) -> bool {
        self.burst_bytes >= LONG_BURST && self.backlog.expects_hits() && self.offers_pages()
    }

    fn may_read(&self, allowed: &Allowance) -> bool {
        let has_room = if self.waits_for_replies() && self.finder.has_pages() {
            self.backlog.expected_bytes(self.compression.output_permille()) < allowed.backlog_bytes
        } else {
            allowed.queue.has_room() && self.is_drained()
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
        let mut bytes = Buffer::with_capacity(held + room);
        bytes.append(&self.partial);
        match self.socket.try_read_buf(&mut bytes.spare(room)) {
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
        self.add_block(partial.into(), true);
    }

    /// Puts bytes into the backlog and offers their pages. Without `to_end` a last partial page is held back.
    fn add_block(&mut self, mut bytes: Buffer, to_end: bool) {
        let found = self.finder.scan(&bytes, to_end);
        self.partial = bytes.split_off(found.scanned);
        self.mv.counters.zeros.fetch_add(found.zero_bytes, Relaxed);
        let length = bytes.len();
        if length == 0 {
            return;
        }
        bytes.shrink();
        let pages = if self.offers_pages() { &found.pages[..] } else { &[] };
        let Some(offer) = self.backlog.push(bytes, pages) else { return };
        let mut core = self.mv.core();
        if let Some(substream) = core.substreams.get_mut(&self.number) {
            substream.unanswered += 1;
            let frame = sequenced_frame(Kind::Offer, self.number, length, Form::Raw, &offer);
            core.outbound.push(frame, 0, false);
        }
        drop(core);
        self.mv.link.wake();
        if !self.waits_for_replies() {
            self.backlog.stop_waiting();
        }
    }

    fn compress_block(&mut self, queue: Queue) {
        let peer = Peer {
            knows_streams: self.mv.features().is_some(),
            verifies: self.mv.peer_verifies.load(Relaxed),
        };
        if let Some(block) = self.backlog.pop() {
            self.compression.push(block, queue, peer);
        }
    }

    /// Queues the finished frames for the link, and gives their length; `None` if the substream is gone.
    fn queue_frames(&mut self) -> Option<usize> {
        let (counters, mut wire_bytes) = (&self.mv.counters, 0);
        while let Some(block) = self.compression.pop() {
            wire_bytes += block.frame.len();
            counters.deduplicated.fetch_add(block.deduplicated_bytes as u64, Relaxed);
            if let Some(compressed_bytes) = block.compressed_bytes {
                counters.compress_in.fetch_add(block.raw_bytes as u64, Relaxed);
                counters.compress_out.fetch_add(compressed_bytes as u64, Relaxed);
            }
            let mut core = self.mv.core();
            core.substreams.get(&self.number)?;
            core.outbound.push(block.frame, block.raw_bytes + block.deduplicated_bytes, false);
            drop(core);
            self.mv.link.wake();
        }
        Some(wire_bytes)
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
