//! Turns the blocks of one substream into frames, several at a time.

use std::{collections::VecDeque, sync::Arc, time::Instant};

use tokio::sync::{Notify, oneshot};

use super::{
    Queue, StreamCompressor, Workers,
    codec::{FAST_LEVEL, STRONG_LEVEL, compress_block, looks_random},
    effort::{Effort, Level},
};
use crate::{buffer::Buffer, control::Compress, dedup::Block, wire::Form};

/// Blocks under way for each worker, so that none waits for the next.
const BLOCKS_PER_WORKER: usize = 3;

/// What the receiver of a block understands.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Peer {
    pub(crate) knows_streams: bool,
    pub(crate) verifies: bool,
}

/// A block as a frame.
#[derive(Debug)]
pub(crate) struct Encoded {
    pub(crate) frame: Buffer,
    /// The bytes that were left to send after deduplication, and those that it saved.
    pub(crate) raw_bytes: usize,
    pub(crate) deduplicated_bytes: usize,
    /// What compression left of the former, if it was tried.
    pub(crate) compressed_bytes: Option<usize>,
}

/// Call [`Self::observe`] whenever the queue may have changed, [`Self::push`] if there is room, and [`Self::pop`] until
/// it gives nothing.
pub(crate) struct Pipeline {
    substream: u32,
    mode: Compress,
    workers: Workers,
    /// Notified when a worker has finished a block.
    finished: Arc<Notify>,
    stream: StreamCompressor,
    effort: Effort,
    /// Since when the queue has had which length, and whether a block has waited for compression.
    observed: Option<(Instant, Queue, bool)>,
    pending: VecDeque<oneshot::Receiver<Encoded>>,
    pending_bytes: usize,
    output_permille: usize,
}

impl Pipeline {
    pub(crate) fn new(
        substream: u32,
        mode: Compress,
        workers: Workers,
        finished: Arc<Notify>,
    ) -> Self {
        Self {
            substream,
            mode,
            workers,
            finished,
            stream: StreamCompressor::default(),
            effort: Effort::default(),
            observed: None,
            pending: VecDeque::new(),
            pending_bytes: 0,
            output_permille: 1000,
        }
    }

    /// Compresses nothing until the queue shows that the link is the limit.
    pub(crate) fn begin_raw(&mut self) {
        self.effort = Effort::NONE;
    }

    /// From now on the queue has this length. `is_delayed` says whether a block waits for room here.
    pub(crate) fn observe(&mut self, queue: Queue, is_delayed: bool) {
        let now = Instant::now();
        if let Some((since, queue, was_delayed)) = self.observed.replace((now, queue, is_delayed)) {
            self.effort.pass(now - since, queue, was_delayed);
        }
    }

    /// The blocks under way are bounded in bytes too, because they add to the downtime.
    pub(crate) fn has_room(&self, queue: Queue) -> bool {
        self.is_empty()
            || self.pending_bytes < queue.limit_bytes
                && self.pending.len() < BLOCKS_PER_WORKER * self.workers.threads()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// How much of recent blocks was left.
    pub(crate) fn output_permille(&self) -> usize {
        self.output_permille
    }

    pub(crate) fn push(&mut self, block: Block, queue: Queue, peer: Peer) {
        let (level, substream) = (self.level(&block.bytes, queue, peer), self.substream);
        let (result, pending) = oneshot::channel();
        self.pending.push_back(pending);
        self.pending_bytes += block.bytes.len();
        if level == Level::Fast {
            self.effort.note_fast_block(block.bytes.len(), queue);
        }
        let finish = move |block: Block, packed: Option<(Form, Buffer)>| {
            let (raw_bytes, deduplicated_bytes) = (block.bytes.len(), block.saved_bytes());
            let left = packed.as_ref().map_or(raw_bytes, |(_, bytes)| bytes.len());
            let compressed_bytes = (level != Level::Raw).then_some(left);
            let frame = block.into_frame(substream, packed, peer.verifies);
            // The substream may have ended meanwhile.
            let _ = result.send(Encoded { frame, raw_bytes, deduplicated_bytes, compressed_bytes });
        };
        match level {
            Level::Raw => finish(block, None),
            // On this thread, since a busy host takes longer to hand a block over and back than to compress it.
            Level::Stream => {
                self.observe(queue, true);
                let packed = self.stream.compress(&block.bytes);
                self.observe(queue, false);
                finish(block, packed.map(|it| (Form::Stream, it)));
            }
            Level::Fast | Level::Strong => {
                let zstd_level = if level == Level::Fast { FAST_LEVEL } else { STRONG_LEVEL };
                let finished = self.finished.clone();
                self.workers.submit(move || {
                    let packed = compress_block(&block.bytes, zstd_level);
                    finish(block, packed.map(|it| (Form::Block, it)));
                    finished.notify_one();
                });
            }
        }
    }

    /// The oldest block, if it is finished.
    pub(crate) fn pop(&mut self) -> Option<Encoded> {
        let encoded = self.pending.front_mut()?.try_recv().ok()?;
        self.pending.pop_front();
        self.pending_bytes -= encoded.raw_bytes;
        let left = encoded.compressed_bytes.unwrap_or(encoded.raw_bytes);
        let permille = (left * 1000).checked_div(encoded.raw_bytes).unwrap_or(1000).min(1000);
        self.output_permille = (7 * self.output_permille + permille) / 8;
        Some(encoded)
    }

    fn level(&self, block: &[u8], queue: Queue, peer: Peer) -> Level {
        let highest = if peer.knows_streams { Level::Stream } else { Level::Strong };
        match (self.mode, self.effort.level(queue).min(highest)) {
            _ if block.is_empty() => Level::Raw,
            (Compress::Always, _) => Level::Fast,
            (Compress::Never, _) | (Compress::Auto, Level::Raw) => Level::Raw,
            (Compress::Auto, _) if looks_random(block) => Level::Raw,
            (Compress::Auto, level) => level,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{super::codec::tests::noise, *};
    use crate::{
        decode::{Decoded, Decoder},
        dedup::{Backlog, Cache},
        wire::Frame,
    };

    const PEER: Peer = Peer { knows_streams: true, verifies: true };
    const EMPTY: Queue =
        Queue { bytes: 0, limit_bytes: 1 << 20, share_bytes_per_sec: 1 << 30, is_fast: true };

    #[tokio::test]
    async fn blocks_of_all_levels_come_out_in_their_order() {
        let finished = Arc::new(Notify::new());
        let mut pipeline = Pipeline::new(1, Compress::Auto, Workers::default(), finished.clone());
        let (mut backlog, mut input) = (Backlog::default(), Vec::<u8>::new());
        for index in 0..80 {
            let block = match index % 5 {
                0 => noise(50_000),
                _ => format!("block {index}, ").repeat(9_000).into_bytes(),
            };
            input.extend(&block);
            backlog.push(block, &[]);
            // Down through all levels, and up again.
            let queue = Queue { bytes: usize::from(index >= 40) << 20, ..EMPTY };
            pipeline.effort.pass(Duration::from_millis(6), queue, true);
            pipeline.observed = None;
            pipeline.push(backlog.pop().unwrap(), queue, PEER);
        }
        let (mut decoder, mut output, mut forms) = (Decoder::default(), Vec::new(), [0; 3]);
        while !pipeline.is_empty() {
            let Some(encoded) = pipeline.pop() else {
                finished.notified().await;
                continue;
            };
            let frame = Frame::decode(&encoded.frame);
            forms[frame.header.form as usize] += 1;
            let Ok(Decoded::Block(bytes)) = decoder.decode(frame, &Cache::default()) else {
                panic!("a block is out of order");
            };
            output.extend_from_slice(&bytes);
        }
        assert!(output == input);
        assert!(forms[0] > 16 && forms[1] > 0 && forms[2] > 0, "{forms:?}");
    }

    #[test]
    fn the_level_respects_the_setting_and_the_peer() {
        let (text, first_version) = (b"abcd".repeat(999), Peer { knows_streams: false, ..PEER });
        for (mode, peer, level) in [
            (Compress::Auto, PEER, Level::Stream),
            (Compress::Auto, first_version, Level::Strong),
            (Compress::Always, PEER, Level::Fast),
            (Compress::Never, PEER, Level::Raw),
        ] {
            let pipeline = Pipeline::new(1, mode, Workers::default(), Arc::default());
            assert_eq!(pipeline.level(&text, EMPTY, peer), level);
        }
    }
}
