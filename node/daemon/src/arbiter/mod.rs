//! The arbiter's process. It is no member of the cluster: it only answers the members that connect to it.

mod store;

use std::{
    io,
    net::SocketAddr,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use anyhow::Context;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::Semaphore,
    task::spawn_blocking,
    time::{sleep, timeout},
};
use tracing::{debug, info, warn};

use self::store::Store;
pub use self::store::{key_file, set_up};
use crate::{
    config::members::Key,
    drivers::{
        lock,
        membership::{Connection, Endpoint, LIFETIME, LONGEST_BYTES, Reply},
    },
    identity::NodeIdentity,
};

/// Who has not shown a member's key gets so long, and one of so many connections.
const KNOWN_WITHIN: Duration = Duration::from_secs(10);
const MOST_STRANGERS: usize = 512;
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves for ever.
pub async fn run(directory: &Path) -> anyhow::Result<()> {
    let (store, listen): (Store, SocketAddr) = Store::open(directory)?;
    let endpoint =
        Arc::new(Endpoint::new(NodeIdentity::load(&key_file(directory))?.keypair().clone())?);
    let listener =
        TcpListener::bind(listen).await.with_context(|| format!("cannot listen on {listen}"))?;
    let (store, strangers) =
        (Arc::new(Mutex::new(store)), Arc::new(Semaphore::new(MOST_STRANGERS)));
    info!(%listen, "the arbiter is ready");
    let mut was_failing = false;
    loop {
        let accepted = listener.accept().await;
        if let (false, Err(error)) =
            (std::mem::replace(&mut was_failing, accepted.is_err()), &accepted)
        {
            warn!(%error, "cannot accept connections, so no lease is renewed; retrying");
        }
        let Ok((stream, address)) = accepted else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let Ok(slot) = Arc::clone(&strangers).try_acquire_owned() else { continue };
        let (endpoint, store) = (Arc::clone(&endpoint), Arc::clone(&store));
        tokio::spawn(async move {
            let served = timeout(LIFETIME, serve(stream, &endpoint, store, slot)).await;
            if let Ok(Err(error)) = served {
                debug!(%address, %error, "a connection ended");
            }
        });
    }
}

async fn serve(
    stream: TcpStream,
    endpoint: &Endpoint,
    store: Arc<Mutex<Store>>,
    slot: impl Send,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let (stream, peer) = timeout(KNOWN_WITHIN, endpoint.accept_directly(stream)).await??;
    let (mut connection, key, known) = (Connection::new(stream), Key(peer), Arc::clone(&store));
    if !spawn_blocking(move || lock(&known).knows(key)).await? {
        return connection
            .send(&Reply::Refused("the arbiter has not heard of this host yet".into()))
            .await;
    }
    drop(slot);
    loop {
        let (request, store) = (connection.receive(LONGEST_BYTES).await?, Arc::clone(&store));
        connection.send(&spawn_blocking(move || lock(&store).answer(key, request)).await?).await?;
    }
}
