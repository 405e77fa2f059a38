//! libp2p's ping protocol, with which earlier releases check a connection.
//!
//! libp2p's own implementation cannot be limited to some peers.

use std::{io, time::Duration};

use futures::{AsyncReadExt, AsyncWriteExt, stream};
use libp2p::Stream;

const PING_BYTES: usize = 32;

/// Yields once for each answer, until the stream fails.
pub(crate) fn send(stream: Stream, interval: Duration) -> impl futures::Stream<Item = ()> {
    stream::unfold((stream, Duration::ZERO), move |(mut stream, pause)| async move {
        tokio::time::sleep(pause).await;
        stream.write_all(&[0; PING_BYTES]).await.ok()?;
        stream.flush().await.ok()?;
        stream.read_exact(&mut [0; PING_BYTES]).await.ok()?;
        Some(((), (stream, interval)))
    })
}

/// Echoes pings until the stream fails.
pub(crate) async fn answer(mut stream: Stream) -> io::Result<()> {
    let mut ping = [0; PING_BYTES];
    loop {
        stream.read_exact(&mut ping).await?;
        stream.write_all(&ping).await?;
        stream.flush().await?;
    }
}
