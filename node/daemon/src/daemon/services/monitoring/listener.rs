//! Limits the number and the lifetime of connections, so that HTTP clients cannot use up the daemon's descriptors.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use axum::serve::Listener;
use tokio::{
    io::{DuplexStream, copy_bidirectional, duplex},
    net::TcpListener,
    sync::Semaphore,
    time::timeout,
};

const MAX_CONNECTIONS: usize = 64;
const LIFETIME: Duration = Duration::from_secs(15);
const BUFFER_BYTES: usize = 16 << 10;

pub(super) struct Bounded {
    listener: TcpListener,
    permits: Arc<Semaphore>,
}

impl Bounded {
    pub(super) fn new(listener: TcpListener) -> Self {
        Self { listener, permits: Arc::new(Semaphore::new(MAX_CONNECTIONS)) }
    }
}

impl Listener for Bounded {
    type Io = DuplexStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (DuplexStream, SocketAddr) {
        let permit = Arc::clone(&self.permits).acquire_owned().await;
        let (mut stream, peer) = Listener::accept(&mut self.listener).await;
        let (server, mut relay) = duplex(BUFFER_BYTES);
        tokio::spawn(async move {
            // However it ends, both sides are closed.
            let _ = timeout(LIFETIME, copy_bidirectional(&mut stream, &mut relay)).await;
            drop(permit);
        });
        (server, peer)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}
