//! Membership connections: how a host that the daemon does not know yet reaches it through the one port.
//!
//! The client sends one tag byte and starts TLS. The carrier passes the bytes to the daemon's UNIX socket, after
//! a line with the client's address. TLS ends in the daemon, so the carrier sees no secret and admits nobody.

use std::{
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use libp2p_identity::{Keypair, PeerId};
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader},
    net::{TcpStream, UnixListener, UnixStream},
    time::timeout,
};
use tracing::debug;

use crate::{socket::listen_private, tls};

/// The first byte of a membership connection.
pub(crate) const TAG: u8 = b'M';
/// The longest life of a membership connection.
pub const LIFETIME: Duration = Duration::from_secs(30);
const LONGEST_ADDRESS: u64 = 80;

/// One end of membership connections, with this node's key.
pub struct Endpoint(tls::Identity);

impl Endpoint {
    /// Makes a certificate for the key.
    ///
    /// # Errors
    /// If the key cannot sign one.
    pub fn new(keypair: Keypair) -> anyhow::Result<Self> {
        tls::Identity::new(keypair).map(Self)
    }

    /// Secures a connection to the port of another host.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidData`] if the host does not prove that it has the key `peer`.
    pub async fn connect(
        &self,
        mut stream: TcpStream,
        peer: PeerId,
    ) -> io::Result<impl AsyncRead + AsyncWrite + Send + Unpin + use<>> {
        let connector = self.0.connector(peer).map_err(io::Error::other)?;
        stream.write_all(&[TAG]).await?;
        tls::connect(&connector, stream).await
    }

    /// Secures a connection from [`listen`]. Also returns the client's key and address.
    ///
    /// # Errors
    /// If the client proves no key.
    pub async fn accept(
        &self,
        stream: UnixStream,
    ) -> io::Result<(impl AsyncRead + AsyncWrite + Send + Unpin + use<>, PeerId, SocketAddr)> {
        let (mut stream, mut line) = (BufReader::new(stream), String::new());
        (&mut stream).take(LONGEST_ADDRESS).read_line(&mut line).await?;
        let address = line.trim_end().parse().map_err(io::Error::other)?;
        stream.read_u8().await?;
        let (stream, peer) = self.0.accept(stream).await?;
        Ok((stream, peer, address))
    }

    /// Secures a connection to a port that has no carrier. Also returns the client's key.
    ///
    /// # Errors
    /// If the client proves no key.
    pub async fn accept_directly(
        &self,
        mut stream: TcpStream,
    ) -> io::Result<(impl AsyncRead + AsyncWrite + Send + Unpin + use<>, PeerId)> {
        stream.read_u8().await?;
        self.0.accept(stream).await
    }
}

/// Listens for the connections that the carrier with this control socket passes on.
///
/// # Errors
/// If the socket cannot be made.
pub fn listen(control_socket: &Path) -> io::Result<UnixListener> {
    listen_private(&socket(control_socket))
}

pub(crate) fn socket(control_socket: &Path) -> PathBuf {
    control_socket.with_file_name("members.sock")
}

/// Passes a connection to the daemon, or closes it if none listens.
pub(crate) async fn relay(mut stream: TcpStream, address: SocketAddr, socket: &Path) {
    let relayed = async {
        stream.set_nodelay(true)?;
        let mut daemon =
            crate::endpoint::connect(crate::broker::Request::Members(socket.into())).await?;
        daemon.write_all(format!("{address}\n").as_bytes()).await?;
        tokio::io::copy_bidirectional(&mut stream, &mut daemon).await
    };
    if let Err(error) = timeout(LIFETIME, relayed).await.unwrap_or_else(|late| Err(late.into())) {
        debug!(%address, %error, "a membership connection broke");
    }
}
