//! From the peer to a local connection: answer offers, rebuild blocks, write them.

use std::{
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use tokio::{io::AsyncWriteExt, net::unix::OwnedWriteHalf};
use tracing::{debug, warn};

use super::{core::End, local::Outcome, moving::Move, offers::Offers};
use crate::{
    Channel,
    decode::{Decoded, Decoder},
    disk_pages::Indexer,
    wire::{Frame, Kind},
};

/// What the writer of a local connection does next.
enum Next {
    Frame(Frame),
    Finish,
    Break,
}

/// Writes what the peer sends, until that ends.
pub(super) async fn receive(
    mv: &Arc<Move>,
    number: u32,
    writer: OwnedWriteHalf,
    channel: Option<&Channel>,
) -> Outcome {
    let receiver = Receiver {
        mv,
        number,
        writer,
        decoder: Decoder::default(),
        offers: Offers::new(mv.around.offers.clone()),
        indexer: channel
            .map(|it| Indexer::new(mv.supply.clone(), mv.around.copied_disks.clone(), &mv.id, it)),
        is_closed: false,
    };
    receiver.run().await.unwrap_or_else(|error| {
        warn!(move_id = %mv.id, %error, "cannot decode a block");
        Outcome::Broken
    })
}

struct Receiver<'a> {
    mv: &'a Move,
    number: u32,
    writer: OwnedWriteHalf,
    decoder: Decoder,
    offers: Offers,
    indexer: Option<Indexer>,
    /// The local socket takes no more, so the peer's bytes are dropped. The other direction still runs to its end.
    is_closed: bool,
}

impl Receiver<'_> {
    async fn run(mut self) -> io::Result<Outcome> {
        loop {
            self.answer_offers(false).await?;
            let next = tokio::select! {
                biased;
                next = next_frame(self.mv, self.number, self.is_closed) => next,
                () = self.offers.changed() => continue,
            };
            match next {
                Next::Frame(frame) if frame.header.kind == Kind::Offer => self.offers.push(frame),
                Next::Frame(frame) => {
                    self.mv.peer_verifies.fetch_or(frame.header.checked, Relaxed);
                    self.answer_offers(frame.header.kind == Kind::Patch).await?;
                    self.decode(frame).await?;
                }
                Next::Finish if !self.is_closed => {
                    // The other end may be gone already.
                    let _ = self.writer.shutdown().await;
                    return Ok(Outcome::Complete);
                }
                Next::Finish | Next::Break => return Ok(Outcome::Broken),
            }
        }
    }

    async fn answer_offers(&mut self, has_patch: bool) -> io::Result<()> {
        while let Some(offer) = self.offers.next_due(&self.mv.around.cache, has_patch) {
            let supplied = self
                .mv
                .supply
                .read(&offer.missing, self.indexer.as_ref().is_some_and(Indexer::has_files))
                .await;
            let frame = self.offers.answer(offer, &supplied);
            self.decoder.supply(supplied);
            self.decode(frame).await?;
        }
        Ok(())
    }

    async fn decode(&mut self, frame: Frame) -> io::Result<()> {
        let (mv, is_patch) = (self.mv, frame.header.kind == Kind::Patch);
        match self.decoder.decode(frame, &mv.around.cache)? {
            Decoded::Reply(reply) => {
                mv.core().push_signal(Kind::Reply, self.number, &reply);
                mv.control.notify_one();
                tokio::task::consume_budget().await;
            }
            Decoded::Block(bytes) => {
                let offered = if is_patch { self.offers.complete() } else { Vec::new() };
                if let Some(indexer) = &mut self.indexer {
                    indexer.note(&bytes, &offered);
                }
                self.is_closed =
                    self.is_closed || write(mv, &mut self.writer, &bytes).await.is_err();
                give_credit(mv, self.number, bytes.len() as u64);
            }
        }
        Ok(())
    }
}

async fn next_frame(mv: &Move, number: u32, is_closed: bool) -> Next {
    loop {
        let wake = {
            let mut core = mv.core();
            let Some(substream) = core.substreams.get_mut(&number) else { return Next::Break };
            if is_closed && substream.read_done {
                return Next::Break;
            }
            if let Some(frame) = substream.inbox.pop_front() {
                return Next::Frame(frame);
            }
            match substream.end {
                Some(End::Fin) => return Next::Finish,
                Some(End::Reset) => return Next::Break,
                None => substream.writer.clone(),
            }
        };
        wake.notified().await;
    }
}

async fn write(mv: &Move, writer: &mut OwnedWriteHalf, bytes: &[u8]) -> io::Result<()> {
    let written = writer.write_all(bytes).await;
    match &written {
        Ok(()) => _ = mv.counters.local_out.fetch_add(bytes.len() as u64, Relaxed),
        Err(error) => debug!(move_id = %mv.id, %error, "cannot write to a local connection"),
    }
    written
}

fn give_credit(mv: &Move, number: u32, bytes: u64) {
    let core = &mut *mv.core();
    if let Some(substream) = core.substreams.get_mut(&number)
        && let Some(limit) = substream.credit.consume(bytes, &mut core.pool)
    {
        core.due.credits.insert(number, limit);
        mv.control.notify_one();
    }
}
