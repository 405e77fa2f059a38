//! Who is at the other end: TLS 1.3 with both certificates bound to node keys.

mod cipher;
mod verifier;

use std::{io, sync::Arc};

use anyhow::Context;
use libp2p_identity::{Keypair, PeerId};
use libp2p_tls::certificate;
use rustls::{
    ClientConfig, NoKeyLog, ServerConfig, client::Resumption, pki_types::ServerName, version::TLS13,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, BufReader},
    net::TcpStream,
};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use self::verifier::Verifier;

/// A connection to another carrier. Without the buffer, rustls would make a system call for every 4 KiB.
pub(crate) type Stream = TlsStream<BufReader<TcpStream>>;

const READ_BUFFER_BYTES: usize = 128 * 1024;

/// Accepts and makes authenticated connections in the name of this node.
pub(crate) struct Identity {
    keypair: Keypair,
    acceptor: TlsAcceptor,
}

impl Identity {
    pub(crate) fn new(keypair: Keypair) -> anyhow::Result<Self> {
        let template =
            libp2p_tls::make_server_config(&keypair).context("cannot make a certificate")?;
        let provider = cipher::fastest(template.crypto_provider());
        let verifier = Verifier::new(None, &provider);
        let mut config = ServerConfig::builder_with_provider(provider.into())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(template.cert_resolver);
        config.alpn_protocols = template.alpn_protocols;
        // No resumption: every connection proves its key.
        config.send_tls13_tickets = 0;
        config.key_log = Arc::new(NoKeyLog);
        Ok(Self { keypair, acceptor: TlsAcceptor::from(Arc::new(config)) })
    }

    /// AWS-LC seeds its random generator from CPU jitter at the first use, which would delay the first migration.
    pub(crate) fn seed_in_background(&self) {
        let random = self.acceptor.config().crypto_provider().secure_random;
        // A handshake reports a failure.
        tokio::task::spawn_blocking(move || random.fill(&mut [0]));
    }

    pub(crate) fn peer_id(&self) -> PeerId {
        self.keypair.public().to_peer_id()
    }

    /// Makes connections that only `peer` can answer.
    pub(crate) fn connector(&self, peer: PeerId) -> anyhow::Result<TlsConnector> {
        let template = libp2p_tls::make_client_config(&self.keypair, Some(peer))
            .context("cannot make a certificate")?;
        let provider = self.acceptor.config().crypto_provider();
        let mut config = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Verifier::new(Some(peer), provider))
            .with_client_cert_resolver(template.client_auth_cert_resolver);
        config.alpn_protocols = template.alpn_protocols;
        config.resumption = Resumption::disabled();
        config.key_log = Arc::new(NoKeyLog);
        Ok(TlsConnector::from(Arc::new(config)))
    }

    /// Finds out who has connected.
    pub(crate) async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
    ) -> io::Result<(TlsStream<S>, PeerId)> {
        let stream = self.acceptor.accept(stream).await?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let certificate = certificate.ok_or_else(|| io::Error::other("no certificate"))?;
        let peer = certificate::parse(certificate).map_err(io::Error::other)?.peer_id();
        Ok((stream.into(), peer))
    }
}

/// Connects to whom `connector` expects.
pub(crate) async fn connect(connector: &TlsConnector, stream: TcpStream) -> io::Result<Stream> {
    let address = stream.peer_addr()?.ip();
    Ok(connector.connect(ServerName::IpAddress(address.into()), buffered(stream)).await?.into())
}

pub(crate) fn buffered(stream: TcpStream) -> BufReader<TcpStream> {
    BufReader::with_capacity(READ_BUFFER_BYTES, stream)
}

#[cfg(test)]
mod tests {
    use rustls::{
        CipherSuite,
        sign::{CertifiedKey, SingleCertAndKey},
    };

    use super::{cipher::has_aes_instructions, *};

    /// A certificate of `shown`, with its own private key or another.
    fn credentials(shown: &Keypair, has_key: bool) -> Arc<SingleCertAndKey> {
        let (certificate, key) = certificate::generate(shown).unwrap();
        let key = if has_key { key } else { certificate::generate(shown).unwrap().1 };
        let key = rustls::crypto::ring::sign::any_supported_type(&key).unwrap();
        Arc::new(CertifiedKey::new(vec![certificate], key).into())
    }

    /// Connects to a server that shows a certificate of `shown`, with or without that certificate's private key.
    async fn handshake(
        expected: PeerId,
        shown: &Keypair,
        has_key: bool,
    ) -> io::Result<CipherSuite> {
        let mut config = libp2p_tls::make_server_config(shown).unwrap();
        config.cert_resolver = credentials(shown, has_key);
        let (near, far) = tokio::io::duplex(1 << 16);
        tokio::spawn(TlsAcceptor::from(Arc::new(config)).accept(far));
        let connector =
            Identity::new(Keypair::generate_ed25519()).unwrap().connector(expected).unwrap();
        let stream = connector.connect(ServerName::try_from("host").unwrap(), near).await?;
        Ok(stream.get_ref().1.negotiated_cipher_suite().unwrap().suite())
    }

    #[tokio::test]
    async fn only_the_holder_of_the_expected_key_is_accepted() {
        let server = Keypair::generate_ed25519();
        let expected = server.public().to_peer_id();
        let suite = handshake(expected, &server, true).await.unwrap();
        assert_eq!(suite == CipherSuite::TLS13_AES_128_GCM_SHA256, has_aes_instructions());
        assert!(handshake(expected, &Keypair::generate_ed25519(), true).await.is_err());
        assert!(handshake(expected, &server, false).await.is_err(), "a copied certificate");
    }

    #[tokio::test]
    async fn a_client_must_hold_the_key_of_its_certificate() {
        let (server, client) = (Keypair::generate_ed25519(), Keypair::generate_ed25519());
        let server = Identity::new(server).unwrap();
        let accept = async |config: ClientConfig| {
            let (near, far) = tokio::io::duplex(1 << 16);
            let name = ServerName::try_from("host").unwrap();
            let connect = TlsConnector::from(Arc::new(config)).connect(name, near);
            tokio::join!(server.accept(far), connect).0.map(|(_, peer)| peer).ok()
        };
        let mut config = libp2p_tls::make_client_config(&client, None).unwrap();
        assert_eq!(accept(config.clone()).await, Some(client.public().to_peer_id()));
        config.client_auth_cert_resolver = credentials(&client, false);
        assert_eq!(accept(config.clone()).await, None, "a copied certificate");
        let provider = config.crypto_provider();
        let anonymous = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])
            .unwrap()
            .dangerous()
            .with_custom_certificate_verifier(Verifier::new(None, provider))
            .with_no_client_auth();
        assert_eq!(accept(anonymous).await, None);
    }
}
