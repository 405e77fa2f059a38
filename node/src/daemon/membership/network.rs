//! Both ends of membership connections. They carry messages; the registry decides.

use std::{io, sync::Arc, time::Duration};

use tokio::{
    net::{UnixListener, UnixStream},
    sync::oneshot,
    time::timeout,
};
use tracing::debug;

use super::registry::{Task, Tasks};
use crate::{
    config::{
        NodeConfig,
        members::{Changes, Key},
    },
    drivers::membership::{Connection, Endpoint, LIFETIME, Reply, Request, connect},
};

/// A comparison, and then an exchange.
const REQUESTS_PER_CONNECTION: usize = 2;
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves the connections that the carrier passes on. The carrier limits their number.
pub(super) async fn serve(listener: UnixListener, endpoint: Arc<Endpoint>, tasks: Tasks) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let (endpoint, tasks) = (Arc::clone(&endpoint), tasks.clone());
        tokio::spawn(async move {
            if let Ok(Err(error)) = timeout(LIFETIME, answer(stream, &endpoint, &tasks)).await {
                debug!(%error, "a membership connection ended");
            }
        });
    }
}

async fn answer(stream: UnixStream, endpoint: &Endpoint, tasks: &Tasks) -> io::Result<()> {
    let (stream, peer, address) = endpoint.accept(stream).await?;
    let mut connection = Connection::new(stream);
    for _ in 0..REQUESTS_PER_CONNECTION {
        let request = connection.receive().await?;
        let (reply, replied) = oneshot::channel();
        tasks.submit(Task::Request { from: Key(peer), address: address.ip(), request, reply });
        connection.send(&replied.await.map_err(io::Error::other)?).await?;
    }
    Ok(())
}

/// Makes sure that a host has `changes`. Returns its own, unless they are the same.
pub(super) async fn exchange(
    endpoint: &Endpoint,
    node: &NodeConfig,
    changes: Changes,
) -> Result<Changes, String> {
    let (mut connection, _) = connect(endpoint, Key(node.peer), &node.addresses).await?;
    let replied = timeout(LIFETIME, async {
        match connection.call(&Request::Compare(changes.digest())).await? {
            Reply::Different => connection.call(&Request::Exchange(changes)).await,
            reply => Ok(reply),
        }
    });
    match replied.await.unwrap_or_else(|late| Err(late.into())) {
        Ok(Reply::Same) => Ok(Changes::default()),
        Ok(Reply::Changes(theirs)) => Ok(theirs),
        Ok(Reply::Refused(why)) => Err(why),
        Ok(Reply::Different | Reply::Welcome(_)) => Err("an unexpected answer".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}
