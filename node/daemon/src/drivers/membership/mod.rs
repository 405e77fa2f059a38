//! Membership connections between hosts: joins, the exchange of membership changes, and leases.
//!
//! They use TLS on the one port, and unlike the transport they are open to unknown keys. Each message is a line
//! of JSON. The client has verified the server's key before it sends anything.

pub mod names;

use std::{collections::BTreeMap, io, net::SocketAddr, time::Duration};

use futures::future::select_ok;
pub use lifeboat_carrier::membership::{Endpoint, LIFETIME, listen};
use lifeboat_protocol::leases::{Answer, Finding, Inquiry, List, Version};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader},
    net::TcpStream,
    time::timeout,
};

use crate::config::{
    Config,
    join::Welcome,
    members::{Changes, Hash, Key, Member, Secret},
    shared::Log,
};

/// The longest message: about 15,000 changes.
pub(crate) const LONGEST_BYTES: u64 = 8 << 20;
const CONNECT_WITHIN: Duration = Duration::from_secs(10);

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    Join {
        secret: Secret,
        member: Member,
        /// Whether its release knows the ownership rules with permits.
        #[serde(default)]
        knows_permits: bool,
    },
    /// The digest of the client's changes.
    Compare(Hash),
    Exchange(Changes),
    /// The same two for the shared settings. An earlier release closes the connection.
    CompareLog(Hash),
    ExchangeLog(Log),
    /// From a lease guard, to the arbiter or a recovering host. Its promises follow if they are not known.
    Lease(Version),
    Promises(List),
    /// To the arbiter.
    Inquiry {
        inquiry: Inquiry,
        roster: Roster,
    },
    JoinAsArbiter {
        secret: Secret,
        address: SocketAddr,
    },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    Welcome(Box<Welcome>),
    Same,
    Different,
    /// The client's changes are durable. These are the server's.
    Changes(Changes),
    /// The server's log, with what it has accepted of the client's.
    Log(Log),
    Refused(String),
    Lease(Answer),
    Finding(Finding),
    Roster(Roster),
}

/// The names of the hosts, which is all that the arbiter knows of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    pub(crate) members: BTreeMap<Key, String>,
    pub(crate) former: BTreeMap<Key, String>,
}

impl Roster {
    pub(crate) fn new(config: &Config, former: &[Member]) -> Self {
        Self {
            members: config.nodes.iter().map(|it| (Key(it.peer), it.name.clone())).collect(),
            former: former.iter().map(|it| (it.peer, it.name.clone())).collect(),
        }
    }
}

pub struct Connection<S>(BufReader<S>);

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self(BufReader::new(stream))
    }

    pub(crate) async fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        let mut line = serde_json::to_vec(message)?;
        line.push(b'\n');
        self.0.write_all(&line).await?;
        self.0.flush().await
    }

    pub(crate) async fn receive<T: DeserializeOwned>(&mut self, most_bytes: u64) -> io::Result<T> {
        let mut line = Vec::new();
        (&mut self.0).take(most_bytes).read_until(b'\n', &mut line).await?;
        Ok(serde_json::from_slice(&line)?)
    }

    pub async fn call(&mut self, request: &Request) -> io::Result<Reply> {
        self.send(request).await?;
        self.receive(LONGEST_BYTES).await
    }
}

/// Connects to the first of `addresses` at which `peer` answers. Also returns the local address.
pub async fn connect(
    endpoint: &Endpoint,
    peer: Key,
    addresses: &[SocketAddr],
) -> Result<(Connection<impl AsyncRead + AsyncWrite + Send + Unpin + use<>>, SocketAddr), String> {
    if addresses.is_empty() {
        return Err("no IP address of it is known".to_owned());
    }
    let attempts = addresses.iter().map(|address| {
        Box::pin(async move {
            let connected = async {
                let stream = TcpStream::connect(address).await?;
                stream.set_nodelay(true)?;
                let local = stream.local_addr()?;
                Ok((Connection::new(endpoint.connect(stream, peer.0).await?), local))
            };
            let connected: io::Result<_> =
                timeout(CONNECT_WITHIN, connected).await.unwrap_or_else(|late| Err(late.into()));
            connected.map_err(|error| match error.kind() {
                io::ErrorKind::InvalidData => format!("another key answers at {address}"),
                io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => {
                    format!("no daemon answers behind {address}")
                }
                kind => format!("{address}: {kind}"),
            })
        })
    });
    select_ok(attempts).await.map(|(connection, _)| connection)
}
