//! The encoding of check messages: one tag byte, then zstd-compressed JSON.

use std::io::Read;

use lifeboat_protocol::wire;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Protocol messages start with their wire version instead.
const TAG: u8 = 0xf1;
/// Most bytes that a message may expand to, as a power of two: 4 MiB.
const MAX_JSON_LOG: u32 = 22;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Frame {
    /// Repeated until answered. The caller waits `within_ms` longer.
    Request {
        id: u64,
        within_ms: u64,
        body: Value,
    },
    /// Acknowledges a repeated request that is still being worked on.
    Working {
        id: u64,
    },
    Response {
        id: u64,
        body: Result<Value, String>,
    },
}

/// Whether a message from a peer belongs to this module rather than to the protocol.
pub(crate) fn is_frame(bytes: &[u8]) -> bool {
    bytes.first() == Some(&TAG)
}

impl Frame {
    pub(super) fn encode(&self) -> Result<Vec<u8>, String> {
        let json = serde_json::to_vec(self).map_err(|error| error.to_string())?;
        let mut bytes = vec![TAG];
        bytes.extend(zstd::bulk::compress(&json, 0).map_err(|error| error.to_string())?);
        if bytes.len() > wire::LIMIT || json.len() > 1 << MAX_JSON_LOG {
            return Err(format!("the check is too large for a message ({} bytes)", json.len()));
        }
        Ok(bytes)
    }

    pub(super) fn decode(bytes: &[u8]) -> std::io::Result<Self> {
        let mut decoder = zstd::Decoder::with_buffer(bytes.get(1..).unwrap_or_default())?;
        decoder.window_log_max(MAX_JSON_LOG)?;
        let mut json = Vec::new();
        decoder.take(1 << MAX_JSON_LOG).read_to_end(&mut json)?;
        Ok(serde_json::from_slice(&json)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_distinct_from_protocol_messages() {
        let bytes = Frame::Working { id: 7 }.encode().unwrap();
        assert!(is_frame(&bytes) && !is_frame(&wire::encode(&0_u8)));
        assert_eq!(Frame::decode(&bytes).unwrap(), Frame::Working { id: 7 });
        assert!((0..bytes.len()).all(|length| Frame::decode(&bytes[..length]).is_err()));
    }

    #[test]
    fn oversized_frames_are_neither_sent_nor_expanded() {
        let frame = Frame::Response { id: 1, body: Err("x".repeat(5 << 20)) };
        assert!(frame.encode().is_err());
        let packed = zstd::bulk::compress(&serde_json::to_vec(&frame).unwrap(), 0).unwrap();
        assert!(Frame::decode(&[&[TAG], &packed[..]].concat()).is_err());
    }
}
