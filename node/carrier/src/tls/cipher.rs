//! Chooses the cipher, and the library that implements it. Which library is faster depends on the processor.

use std::time::{Duration, Instant};

use rustls::{
    CipherSuite, ContentType, ProtocolVersion, SupportedCipherSuite,
    crypto::{
        CryptoProvider,
        cipher::{AeadKey, Iv, OutboundPlainMessage},
        ring,
    },
};

const RECORD: [u8; 16 * 1024] = [0; 16 * 1024];
/// The fastest record counts, so a busy host chooses as an idle one does.
const RECORDS: u64 = 8;

/// The provider with the faster implementation of the same ciphers, in the order in which a client prefers them.
pub(super) fn fastest(provider: &CryptoProvider) -> CryptoProvider {
    // libp2p puts ChaCha20 first, which takes several times the processor time of AES in hardware.
    // Rustls makes only keys of 256 bits for outsiders, and AES-128 runs the same code.
    let (preferred, timed) = match has_aes_instructions() {
        true => (CipherSuite::TLS13_AES_128_GCM_SHA256, CipherSuite::TLS13_AES_256_GCM_SHA384),
        false => (
            CipherSuite::TLS13_CHACHA20_POLY1305_SHA256,
            CipherSuite::TLS13_CHACHA20_POLY1305_SHA256,
        ),
    };
    let mut of_ring = ring::ALL_CIPHER_SUITES.to_vec();
    of_ring.retain(|it| provider.cipher_suites.iter().any(|own| own.suite() == it.suite()));
    let mut cipher_suites = [provider.cipher_suites.clone(), of_ring]
        .into_iter()
        .min_by_key(|suites| record_time(suites, timed).unwrap_or(Duration::MAX))
        .expect("there are two");
    cipher_suites.sort_by_key(|it| it.suite() != preferred);
    CryptoProvider { cipher_suites, ..provider.clone() }
}

fn record_time(suites: &[SupportedCipherSuite], timed: CipherSuite) -> Option<Duration> {
    let suite = suites.iter().find(|it| it.suite() == timed)?.tls13()?;
    let mut encrypter = suite.aead_alg.encrypter(AeadKey::from([0; 32]), Iv::from([0; 12]));
    let times = (0..RECORDS).filter_map(|sequence| {
        let (typ, version) = (ContentType::ApplicationData, ProtocolVersion::TLSv1_3);
        let record = OutboundPlainMessage { typ, version, payload: RECORD[..].into() };
        let began = Instant::now();
        encrypter.encrypt(record, sequence).ok().map(|_| began.elapsed())
    });
    times.min()
}

pub(super) fn has_aes_instructions() -> bool {
    #[cfg(target_arch = "x86_64")]
    return std::arch::is_x86_feature_detected!("aes");
    #[cfg(target_arch = "aarch64")]
    return std::arch::is_aarch64_feature_detected!("aes");
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    false
}
