//! The one place where messages and journal records become bytes and back.
//!
//! One version byte, then bincode. A decoder never takes more than [`LIMIT`] bytes, allocates no
//! more than that, and refuses what is left over. Another codec is a swap of this file.

use alloc::{string::String, string::ToString, vec::Vec};
use serde::{Serialize, de::DeserializeOwned};

/// First byte of every message. Journal records have their own: [`crate::journal::VERSION`].
pub const VERSION: u8 = 15;
/// The version that hosts must have in common. It also covers what their drivers exchange. The messages of this crate
/// begin with [`VERSION`] all the same.
pub const NEWEST: u8 = 17;
/// The public types have had the same layout since this version.
pub(crate) const OLDEST: u8 = 13;
/// Most bytes of one encoded thing.
pub const LIMIT: usize = 64 * 1024;
/// First byte of the messages and journal records about ownership, as release 0.2.0 had them.
pub(crate) const OWNERSHIP: u8 = 0xf5;
/// First byte of the messages and journal records about permits.
pub(crate) const PERMITS: u8 = 0xf7;
/// Bytes that are set aside for an encoded thing: most heartbeats are no longer.
const USUAL: usize = 512;

/// Why bytes were refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DecodeError {
    /// Longer than [`LIMIT`].
    TooLong(usize),
    /// Empty, or of another version.
    Version(Option<u8>),
    /// Not what it should be.
    Malformed(String),
}

impl core::fmt::Display for DecodeError {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::TooLong(length) => write!(f, "{length} bytes, more than the {LIMIT} allowed"),
            Self::Version(Some(version)) => {
                write!(f, "protocol version {version}, but this node uses version {VERSION}")
            }
            Self::Version(None) => f.write_str("empty"),
            Self::Malformed(reason) => write!(f, "malformed: {reason}"),
        }
    }
}

fn codec() -> impl bincode::config::Config {
    bincode::config::standard().with_limit::<LIMIT>()
}

/// Encodes a value.
///
/// # Panics
/// If the value cannot be encoded, which no type of this crate is.
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    encode_as(VERSION, value)
}

/// Like [`encode`], with the given version byte.
pub(crate) fn encode_as<T: Serialize>(version: u8, value: &T) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(USUAL);
    bytes.push(version);
    bincode::serde::encode_into_writer(value, Appends(&mut bytes), bincode::config::standard())
        .expect("the protocol's own types always encode");
    bytes
}

struct Appends<'a>(&'a mut Vec<u8>);

impl bincode::enc::write::Writer for Appends<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<(), bincode::error::EncodeError> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

/// Decodes a value that stands alone in `bytes`, of this version or an earlier one with the same layout.
///
/// # Errors
/// [`DecodeError`], without side effects.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    decode_as(
        bytes.first().copied().filter(|it| (OLDEST..VERSION).contains(it)).unwrap_or(VERSION),
        bytes,
    )
}

/// Decodes the value with which `bytes` begin, and ignores the rest.
pub(crate) fn decode_start<T: DeserializeOwned>(version: u8, bytes: &[u8]) -> Option<T> {
    let body = bytes.strip_prefix(&[version])?;
    bincode::serde::decode_from_slice(body, codec()).ok().map(|(value, _)| value)
}

/// Like [`decode`], with the given version byte.
pub(crate) fn decode_as<T: DeserializeOwned>(expected: u8, bytes: &[u8]) -> Result<T, DecodeError> {
    if bytes.len() > LIMIT {
        return Err(DecodeError::TooLong(bytes.len()));
    }
    let (version, body) = bytes.split_first().ok_or(DecodeError::Version(None))?;
    if *version != expected {
        return Err(DecodeError::Version(Some(*version)));
    }
    let (value, used) = bincode::serde::decode_from_slice(body, codec())
        .map_err(|error| DecodeError::Malformed(error.to_string()))?;
    if used != body.len() {
        return Err(DecodeError::Malformed("trailing bytes".to_string()));
    }
    Ok(value)
}
