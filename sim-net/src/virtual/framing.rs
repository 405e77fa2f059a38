//! What the daemon's transport adds to a message on the wire: libp2p over Yamux, Noise, TCP, IPv4 and Ethernet.
//!
//! The sizes follow request-response with pings, which a daemon uses with the previous release. That is the worst case:
//! the streams between current daemons cost less. Connection setup and retransmissions are left out.

use super::SECOND;

/// Headers of Ethernet, IPv4, and TCP with timestamps. A bare acknowledgement has this size.
const PACKET: u64 = 14 + 20 + 32;
/// Most payload of one packet.
const SEGMENT: u64 = 1448;
/// Length and authentication tag of a Noise frame.
const NOISE: u64 = 2 + 16;
/// Header of a Yamux frame.
const YAMUX: u64 = 12;
/// `/multistream/1.0.0` or `/lifeboat/direct/1`, with a length and a newline. Every message opens a stream with both.
const PROTOCOL_NAME: u64 = 1 + 18 + 1;
/// Protobuf fields of a gossipsub message: author, sequence number, topic, Ed25519 signature, and the lengths.
const SIGNED_ENVELOPE: u64 = 40 + 10 + 20 + 66 + 8;
/// Payload of a ping.
const PING: u64 = 32;

/// Bytes per second in each direction of a connection. Both ends ping once a second, so each direction carries a ping,
/// a reply and an acknowledgement.
pub(crate) const KEEPALIVE_BYTES_PER_SEC: u64 = 2 * frame(PING) + PACKET;
/// Time without a message after which a connection is closed, nanoseconds.
pub(crate) const IDLE_TIMEOUT: u64 = 30 * SECOND;

/// Wire bytes of one Yamux frame. Yamux flushes each, and Nagle's algorithm is off, so frames share no packet.
const fn frame(payload: u64) -> u64 {
    let encrypted = payload + YAMUX + NOISE;
    encrypted + encrypted.div_ceil(SEGMENT) * PACKET
}

/// Wire bytes that one message causes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WireBytes {
    /// Towards its recipient.
    pub(crate) forward: u64,
    /// Towards its sender.
    pub(crate) back: u64,
}

impl WireBytes {
    /// A request with an empty response. Noise authenticates it, so it has no signature.
    pub(crate) fn direct(length: usize) -> Self {
        let (close, acknowledgement) = (frame(0), PACKET);
        Self {
            forward: frame(2 * PROTOCOL_NAME) + frame(length as u64) + close + acknowledgement,
            // The recipient confirms each name by itself.
            back: 2 * frame(PROTOCOL_NAME) + close + acknowledgement,
        }
    }

    /// A signed message that other hosts relay. Gossip's redundant copies are not counted.
    pub(crate) fn relayed(length: usize) -> Self {
        Self { forward: frame(SIGNED_ENVELOPE + length as u64), back: PACKET }
    }
}
