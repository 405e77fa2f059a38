//! Liveness and gossip through the one port: bytes pass between a peer's libp2p and the daemon's, untouched
//! and outside the budget. The relay has its own thread, so that an accepted connection never waits for a migration's work.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use tokio::{io::copy_bidirectional, net::TcpStream, sync::Semaphore, time::timeout};
use tracing::debug;

use crate::PriorityThread;

const CONNECT_WITHIN: Duration = Duration::from_secs(5);
const MAX_RELAYED: usize = 1024;

/// Dropping it ends its thread and its connections.
pub(crate) struct Relay {
    thread: PriorityThread,
    slots: Arc<Semaphore>,
}

impl Relay {
    pub(crate) fn start() -> io::Result<Self> {
        Ok(Self {
            thread: PriorityThread::start("relay")?,
            slots: Arc::new(Semaphore::new(MAX_RELAYED)),
        })
    }

    /// Takes over a connection, or closes it if there are too many.
    pub(crate) fn take(&self, stream: TcpStream, upstream: Option<SocketAddr>) {
        let Ok(slot) = self.slots.clone().try_acquire_owned() else { return };
        // A socket is polled by the runtime with which it is registered.
        let stream = stream.into_std();
        self.thread.spawn(async move {
            match stream.and_then(TcpStream::from_std) {
                Ok(stream) => relay(stream, upstream).await,
                Err(error) => debug!(%error, "cannot relay a libp2p connection"),
            }
            drop(slot);
        });
    }
}

/// Passes bytes until both sides have closed; closes at once if the daemon is not there.
async fn relay(mut stream: TcpStream, upstream: Option<SocketAddr>) {
    let Some(upstream) = upstream else {
        debug!("libp2p connection closed: the daemon has not registered its address");
        return;
    };
    match timeout(CONNECT_WITHIN, TcpStream::connect(upstream)).await {
        Ok(Ok(mut daemon)) => {
            // Only a matter of delay.
            let _ = (stream.set_nodelay(true), daemon.set_nodelay(true));
            if let Err(error) = copy_bidirectional(&mut stream, &mut daemon).await {
                debug!(%error, "a libp2p connection broke");
            }
        }
        Ok(Err(error)) => debug!(%error, %upstream, "the daemon's libp2p does not answer"),
        Err(_) => debug!(%upstream, "the daemon's libp2p does not answer in time"),
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::{Read, Write},
        net, thread,
    };

    use super::*;

    #[tokio::test]
    async fn bytes_pass_while_the_carriers_workers_are_blocked() {
        let port = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let daemon = net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut peer = net::TcpStream::connect(port.local_addr().unwrap()).unwrap();
        let relay = Relay::start().unwrap();
        relay.take(port.accept().await.unwrap().0, daemon.local_addr().ok());
        thread::spawn(move || {
            let stream = daemon.accept().unwrap().0;
            io::copy(&mut &stream, &mut &stream)
        });

        // These calls block the only worker.
        let mut echo = [0; 4];
        peer.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        peer.write_all(b"beat").and_then(|()| peer.read_exact(&mut echo)).unwrap();
        assert_eq!(&echo, b"beat");
        drop(relay);
        assert_eq!(peer.read(&mut echo).unwrap(), 0);
    }
}
