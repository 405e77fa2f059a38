//! Both ends of membership connections. They carry messages; the registry decides.

use std::{io, sync::Arc, time::Duration};

use lifeboat_protocol::leases::Answer;
use tokio::{
    net::{UnixListener, UnixStream},
    sync::{Semaphore, oneshot},
    time::timeout,
};
use tracing::debug;

use super::registry::{Task, Tasks};
use crate::{
    config::{
        NodeConfig,
        members::{Changes, Key},
        shared::Log,
    },
    drivers::{
        failover,
        membership::{Connection, Endpoint, LIFETIME, LONGEST_BYTES, Reply, Request, connect},
    },
};

/// The longest first request of a connection: a join or a comparison.
const FIRST_REQUEST_BYTES: u64 = 4096;
/// Sets of changes that are read at a time. Any key can send one, so this bounds the memory that strangers can take.
const EXCHANGES: usize = 4;
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves the connections that the carrier passes on. The carrier limits their number.
pub(super) async fn serve(
    listener: UnixListener,
    endpoint: Arc<Endpoint>,
    tasks: Tasks,
    failover: Option<Arc<failover::Driver>>,
) {
    let exchanges = Arc::new(Semaphore::new(EXCHANGES));
    loop {
        let failed = |error: &_| {
            lifeboat_hypervisor::retries::failed("accept a connection for members or leases", error)
        };
        let Ok((stream, _)) = listener.accept().await.inspect_err(failed) else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let (endpoint, tasks) = (Arc::clone(&endpoint), tasks.clone());
        let (exchanges, failover) = (Arc::clone(&exchanges), failover.clone());
        tokio::spawn(async move {
            let answered = timeout(
                LIFETIME,
                answer(stream, &endpoint, &tasks, &exchanges, failover.as_deref()),
            );
            if let Ok(Err(error)) = answered.await {
                debug!(%error, "a membership connection ended");
            }
        });
    }
}

async fn answer(
    stream: UnixStream,
    endpoint: &Endpoint,
    tasks: &Tasks,
    exchanges: &Semaphore,
    failover: Option<&failover::Driver>,
) -> io::Result<()> {
    let (stream, peer, address) = endpoint.accept(stream).await?;
    let ask = |request| async move {
        // The registry may be waiting for the disk, which must not delay a lease.
        let request = match (request, failover) {
            (Request::Lease(version), Some(it)) => {
                return Ok(Reply::Lease(it.grant(Key(peer), version, None).await));
            }
            (Request::Promises(list), Some(it)) => {
                return Ok(Reply::Lease(it.grant(Key(peer), list.version, Some(list)).await));
            }
            (request, _) => request,
        };
        let (reply, replied) = oneshot::channel();
        tasks.submit(Task::Request { from: Key(peer), address: address.ip(), request, reply });
        replied.await.map_err(io::Error::other)
    };
    let mut connection = Connection::new(stream);
    let reply = ask(connection.receive(FIRST_REQUEST_BYTES).await?).await?;
    connection.send(&reply).await?;
    if matches!(reply, Reply::Different | Reply::Lease(Answer::NeedsList)) {
        // Only a member is asked for its promises.
        let _permit =
            if matches!(reply, Reply::Different) { Some(exchanges.acquire().await) } else { None };
        let reply = ask(connection.receive(LONGEST_BYTES).await?).await?;
        connection.send(&reply).await?;
    }
    Ok(())
}

/// Offers a host `changes`, and returns those that it then has.
pub(super) async fn exchange(
    endpoint: &Endpoint,
    node: &NodeConfig,
    changes: Changes,
) -> Result<Changes, String> {
    match compare(
        endpoint,
        node,
        Request::Compare(changes.digest()),
        Request::Exchange(changes.clone()),
    )
    .await?
    {
        Reply::Same => Ok(changes),
        Reply::Changes(theirs) => Ok(theirs),
        _ => Err("an unexpected answer".to_owned()),
    }
}

/// The same for the shared settings.
pub(super) async fn exchange_log(
    endpoint: &Endpoint,
    node: &NodeConfig,
    log: Log,
) -> Result<Log, String> {
    match compare(
        endpoint,
        node,
        Request::CompareLog(log.digest()),
        Request::ExchangeLog(log.clone()),
    )
    .await?
    {
        Reply::Same => Ok(log),
        Reply::Log(theirs) => Ok(theirs),
        _ => Err("an unexpected answer".to_owned()),
    }
}

async fn compare(
    endpoint: &Endpoint,
    node: &NodeConfig,
    digest: Request,
    whole: Request,
) -> Result<Reply, String> {
    let (mut connection, _) = connect(endpoint, Key(node.peer), &node.addresses).await?;
    let replied = timeout(LIFETIME, async {
        match connection.call(&digest).await? {
            Reply::Different => connection.call(&whole).await,
            reply => Ok(reply),
        }
    });
    match replied.await.unwrap_or_else(|late| Err(late.into())) {
        Ok(Reply::Refused(why)) => Err(why),
        Ok(reply) => Ok(reply),
        Err(error) => Err(error.to_string()),
    }
}
