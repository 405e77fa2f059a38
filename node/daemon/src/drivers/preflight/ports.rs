//! Checks that this host can open connections to its peers.
//!
//! Hearing a peer does not prove that: the peer may have dialled, or a third host may relay.

use std::{io, net::SocketAddr, time::Duration};

use futures::future::join_all;
use lifeboat_hypervisor::preflight::Finding;
use lifeboat_protocol::codes::Code;
use tokio::{net::TcpStream, time::timeout};

use crate::config::NodeConfig;

const CONNECT_WITHIN: Duration = Duration::from_secs(3);

/// One finding for each peer that accepts a connection on none of its addresses.
pub async fn check(peers: impl Iterator<Item = &NodeConfig>) -> Vec<Finding> {
    join_all(peers.map(check_peer)).await.into_iter().flatten().collect()
}

async fn check_peer(peer: &NodeConfig) -> Option<Finding> {
    if peer.addresses.is_empty() {
        let what = format!("the DNS name of {} has never been resolved here", peer.name);
        return Some(Finding::blocker(Code::NameUnresolved.name(), what, "repair DNS"));
    }
    let errors = join_all(peer.addresses.iter().copied().map(connect_error)).await;
    let errors: Vec<String> = errors.into_iter().collect::<Option<_>>()?;
    let name = &peer.name;
    Some(Finding::blocker(
        Code::PortUnreachable.name(),
        format!("cannot connect to {name} at {}", errors.join(", ")),
        format!(
            "start lifeboat on {name}, open that TCP port in the firewalls, and check its [[node]] address"
        ),
    ))
}

async fn connect_error(address: SocketAddr) -> Option<String> {
    let kind = match timeout(CONNECT_WITHIN, TcpStream::connect(address)).await {
        Ok(connected) => connected.err()?.kind(),
        Err(_) => io::ErrorKind::TimedOut,
    };
    Some(format!("{address} ({kind})"))
}
