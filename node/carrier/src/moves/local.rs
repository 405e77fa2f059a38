//! Between the hypervisor's sockets and the order: one pair of loops for each local connection.

use std::sync::Arc;

use tokio::{
    net::{UnixListener, UnixStream},
    sync::oneshot,
};
use tracing::warn;

use super::{
    core::{Core, End, MAX_SUBSTREAMS},
    moving::Move,
    receive::receive,
    send::send,
};
use crate::{broker::Request, control::Channel, endpoint, socket::ACCEPT_PAUSE, wire::Kind};

/// How a direction of a local connection ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// With everything passed on.
    Complete,
    /// The connection has to go, in both directions.
    Broken,
}

/// At the source: carries every connection to a channel's socket.
pub(super) async fn take_connections(mv: Arc<Move>, channel: Channel, listener: UnixListener) {
    let Channel { name: channel, path } = channel;
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                if let Err(error) = endpoint::check_client(&stream, &path) {
                    warn!(move_id = %mv.id, channel, %error, "refused a local connection");
                    continue;
                }
                let mut core = mv.core();
                if core.substreams.len() >= MAX_SUBSTREAMS {
                    warn!(move_id = %mv.id, channel, "closed: too many local connections");
                    continue;
                }
                let number = core.add_substream(None);
                core.push_signal(Kind::Open, number, channel.as_bytes());
                drop(core);
                mv.control.notify_one();
                mv.spawn(carry(mv.clone(), number, stream, None));
            }
            Err(error) => {
                warn!(move_id = %mv.id, channel, %error, "cannot accept a local connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// At the destination: connects a new substream to the socket that the daemon named for its channel.
///
/// A channel's connections are made in the source's order. QEMU before 8.0 takes the first for its main one.
pub(super) fn connect(mv: &Arc<Move>, core: &mut Core, number: u32, channel: Channel) {
    let (turn, end_of_turn) = oneshot::channel();
    let (before, own) = (core.connecting.insert(channel.name.clone(), end_of_turn), mv.clone());
    mv.spawn(async move {
        if let Some(before) = before {
            let _closed = before.await;
        }
        let connected = own.connect_to(&channel).await;
        drop(turn);
        match connected {
            Ok(stream) => carry(own, number, stream, Some(&channel)).await,
            Err(error) => {
                warn!(move_id = %own.id, path = %channel.path.display(), %error, "cannot connect");
                give_up(&own, number);
            }
        }
    });
}

impl Move {
    async fn connect_to(&self, channel: &Channel) -> std::io::Result<UnixStream> {
        endpoint::connect(Request::Connect { move_id: self.id.clone(), channel: channel.clone() })
            .await
    }
}

/// Carries both directions of a local connection until both have ended or one has broken.
///
/// `connected_to` is the channel at the destination.
async fn carry(mv: Arc<Move>, number: u32, stream: UnixStream, connected_to: Option<&Channel>) {
    let (reader, writer) = stream.into_split();
    let mut reading = std::pin::pin!(send(&mv, number, reader));
    let mut writing = std::pin::pin!(receive(&mv, number, writer, connected_to));
    let outcome = tokio::select! {
        outcome = &mut reading => match outcome {
            Outcome::Complete => writing.await,
            Outcome::Broken => Outcome::Broken,
        },
        outcome = &mut writing => match outcome {
            Outcome::Complete => tokio::select! {
                outcome = reading => outcome,
                () = reset_by_peer(&mv, number) => Outcome::Broken,
            },
            Outcome::Broken => Outcome::Broken,
        },
    };
    match outcome {
        Outcome::Complete => mv.core().remove_substream(number),
        Outcome::Broken => give_up(&mv, number),
    }
}

/// Waits until the peer says that its end broke, which it may do after it has said everything.
async fn reset_by_peer(mv: &Move, number: u32) {
    loop {
        let wake = match mv.core().substreams.get(&number) {
            Some(substream) if substream.end != Some(End::Reset) => substream.writer.clone(),
            _ => return,
        };
        wake.notified().await;
    }
}

/// Forgets a substream and has the peer close its end.
fn give_up(mv: &Move, number: u32) {
    let mut core = mv.core();
    let known = core.substreams.get(&number);
    if known.is_some_and(|substream| substream.end != Some(End::Reset)) {
        core.push_signal(Kind::Reset, number, &[]);
    }
    core.remove_substream(number);
    drop(core);
    mv.control.notify_one();
}
