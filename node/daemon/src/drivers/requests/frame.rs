//! The encoding of requests and responses: one tag byte, then zstd-compressed JSON.

use std::io::{self, Read};

use lifeboat_protocol::{codes::Code, wire};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::RequestError;
use crate::problem::Problem;

/// Protocol messages start with their wire version instead.
const TAG: u8 = 0xf1;
/// Most bytes that a message may expand to, as a power of two: 4 MiB.
const MAX_JSON_LOG: u32 = 22;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Frame {
    /// Repeated until answered. The caller waits `within_ms` longer.
    Request { id: u64, within_ms: u64, body: Value },
    /// Acknowledges a repeated request that is still being worked on.
    Working { id: u64 },
    Response {
        id: u64,
        body: Result<Value, String>,
        /// The typed form of an error in `body`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        error: Option<WireError>,
    },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct WireError {
    kind: Kind,
    code: String,
    text: String,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Kind {
    Refused,
    Unsupported,
    /// Also any kind that a later release adds.
    #[serde(other)]
    OutcomeUnknown,
}

impl From<&RequestError> for WireError {
    fn from(error: &RequestError) -> Self {
        let kind = match error {
            RequestError::Refused(_) => Kind::Refused,
            RequestError::Unsupported(_) => Kind::Unsupported,
            RequestError::OutcomeUnknown(_) => Kind::OutcomeUnknown,
        };
        let Problem { code, text, .. } = error.problem();
        Self { kind, code: code.name().to_owned(), text: text.clone() }
    }
}

impl From<WireError> for RequestError {
    fn from(WireError { kind, code, text }: WireError) -> Self {
        let problem = match Code::ALL.iter().find(|known| known.name() == code) {
            Some(code) => Problem::new(*code, text),
            None => Problem::other(format!("{text} [{code}]")),
        };
        match kind {
            Kind::Refused => Self::Refused(problem),
            Kind::Unsupported => Self::Unsupported(problem),
            Kind::OutcomeUnknown => Self::OutcomeUnknown(problem),
        }
    }
}

/// Whether a message from a peer belongs to this module rather than to the protocol.
pub(crate) fn is_frame(bytes: &[u8]) -> bool {
    bytes.first() == Some(&TAG)
}

impl Frame {
    pub(super) fn response(id: u64, result: Result<Value, RequestError>) -> Self {
        let error = result.as_ref().err().map(WireError::from);
        Self::Response { id, body: result.map_err(|error| error.to_string()), error }
    }

    pub(super) fn encode(&self) -> io::Result<Vec<u8>> {
        let json = serde_json::to_vec(self)?;
        let mut bytes = vec![TAG];
        bytes.extend(zstd::bulk::compress(&json, 0)?);
        if bytes.len() > wire::LIMIT || json.len() > 1 << MAX_JSON_LOG {
            return Err(io::Error::other(format!("{} bytes do not fit in a message", json.len())));
        }
        Ok(bytes)
    }

    pub(super) fn decode(bytes: &[u8]) -> io::Result<Self> {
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
        let frame = Frame::response(1, Ok("x".repeat(5 << 20).into()));
        assert!(frame.encode().is_err());
        let packed = zstd::bulk::compress(&serde_json::to_vec(&frame).unwrap(), 0).unwrap();
        assert!(Frame::decode(&[&[TAG], &packed[..]].concat()).is_err());
    }
}
