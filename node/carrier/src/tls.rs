//! Who is at the other end: TLS 1.3 with both certificates bound to node keys.

use std::{io, sync::Arc};

use anyhow::Context;
use libp2p_identity::{Keypair, PeerId};
use libp2p_tls::certificate;
use rustls::{
    CertificateError, CipherSuite, ClientConfig, DigitallySignedStruct, NoKeyLog, SignatureScheme,
    client::{
        Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::CryptoProvider,
    pki_types::{CertificateDer, ServerName, UnixTime},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, BufReader},
    net::TcpStream,
};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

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
        let mut config =
            libp2p_tls::make_server_config(&keypair).context("cannot make a certificate")?;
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
        let mut provider = CryptoProvider::clone(template.crypto_provider());
        // The client's order decides. libp2p puts ChaCha20 first, which takes several times the processor time of
        // AES in hardware.
        if has_aes_instructions() {
            provider
                .cipher_suites
                .sort_by_key(|one| one.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
        }
        let schemes = provider.signature_verification_algorithms.supported_schemes();
        let mut config = ClientConfig::builder_with_provider(provider.into())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(OnlyPeer { peer, schemes }))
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

fn has_aes_instructions() -> bool {
    #[cfg(target_arch = "x86_64")]
    return std::arch::is_x86_feature_detected!("aes");
    #[cfg(target_arch = "aarch64")]
    return std::arch::is_aarch64_feature_detected!("aes");
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    false
}

/// Accepts the server that holds one node key. libp2p-tls checks the certificate and the signature; its own verifier
/// is private, and comes only with its order of ciphers.
#[derive(Debug)]
struct OnlyPeer {
    peer: PeerId,
    schemes: Vec<SignatureScheme>,
}

impl ServerCertVerifier for OnlyPeer {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if intermediates.is_empty() && certificate::parse(end_entity)?.peer_id() == self.peer {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(CertificateError::ApplicationVerificationFailure.into())
        }
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General("only TLS 1.3 is enabled".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        certificate::parse(certificate)?.verify_signature(
            signed.scheme,
            message,
            signed.signature(),
        )?;
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.schemes.clone()
    }
}

#[cfg(test)]
mod tests {
    use rustls::sign::{CertifiedKey, SingleCertAndKey};

    use super::*;

    /// Connects to a server that shows a certificate of `shown`, with or without that certificate's private key.
    async fn handshake(
        expected: PeerId,
        shown: &Keypair,
        has_key: bool,
    ) -> io::Result<CipherSuite> {
        let (certificate, key) = certificate::generate(shown).unwrap();
        let key = if has_key { key } else { certificate::generate(shown).unwrap().1 };
        let mut config = libp2p_tls::make_server_config(shown).unwrap();
        let key = config.crypto_provider().key_provider.load_private_key(key).unwrap();
        config.cert_resolver =
            Arc::new(SingleCertAndKey::from(CertifiedKey::new(vec![certificate], key)));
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
}
