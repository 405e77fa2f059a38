//! From the peer to a local connection: answer offers, rebuild blocks, write them.

use std::{
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use tokio::{io::AsyncWriteExt, net::unix::OwnedWriteHalf};
use tracing::{debug, warn};

use super::{core::End, local::Outcome, moving::Move};
use crate::{
    decode::{Decoded, Decoder},
    dedup::uncached,
    wire::{Frame, Kind},
};

/// What the writer of a local connection does next.
enum Next {
    Frame(Frame),
    Finish,
    Break,
}

/// Writes what the peer sends, until that ends.
pub(super) async fn receive(mv: &Arc<Move>, number: u32, mut writer: OwnedWriteHalf) -> Outcome {
    let mut decoder = Decoder::default();
    // Set when the local socket takes no more: the peer's bytes are dropped then, but what the socket still
    // has to say is carried to its end.
    let mut deaf = false;
    loop {
        let frame = match next_frame(mv, number, deaf).await {
            Next::Frame(frame) => frame,
            Next::Finish if !deaf => {
                // Who is gone needs no end.
                let _ = writer.shutdown().await;
                return Outcome::Complete;
            }
            Next::Finish | Next::Break => return Outcome::Broken,
        };
        mv.peer_verifies.fetch_or(frame.header.checked, Relaxed);
        if frame.header.kind == Kind::Offer {
            let wanted =
                || uncached(&frame.payload, frame.header.raw_len as usize, &mv.around.cache);
            decoder.supply(mv.supply.read(wanted).await);
        }
        match decoder.decode(frame, &mv.around.cache) {
            Ok(Decoded::Reply(reply)) => {
                mv.core().push_signal(Kind::Reply, number, &reply);
                mv.control.notify_one();
                tokio::task::consume_budget().await;
            }
            Ok(Decoded::Block(bytes)) => {
                deaf = deaf || write(mv, &mut writer, &bytes).await.is_err();
                give_credit(mv, number, bytes.len() as u64);
            }
            Err(error) => {
                warn!(move_id = %mv.id, %error, "cannot decode a block");
                return Outcome::Broken;
            }
        }
    }
}

async fn next_frame(mv: &Move, number: u32, deaf: bool) -> Next {
    loop {
        let wake = {
            let mut core = mv.core();
            let Some(substream) = core.substreams.get_mut(&number) else { return Next::Break };
            if deaf && substream.read_done {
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
