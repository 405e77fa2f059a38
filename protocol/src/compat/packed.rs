//! Carries values for which wire version 13 has no field in the echoes of a heartbeat or status.
//!
//! Its decoders reject trailing bytes, but ignore echoes of other nodes. An encoded value therefore travels in echoes
//! of a reserved node, 24 bytes in each. Older hosts replicate it unchanged.

use alloc::vec::Vec;

use serde::{Serialize, de::DeserializeOwned};

use crate::{
    ids::{Incarnation, NodeId},
    message::Echo,
    wire,
};

pub(super) fn pack(reserved: NodeId, value: &impl Serialize) -> Vec<Echo> {
    let mut bytes = wire::encode_as(wire::OLDEST, value);
    bytes.resize(bytes.len().next_multiple_of(24), 0);
    let words: Vec<u64> = bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect();
    let echo = |&[first, number, held_us]: &[u64; 3]| Echo {
        node: reserved,
        incarnation: Incarnation(first),
        number,
        held_us,
    };
    words.as_chunks().0.iter().map(echo).collect()
}

/// `None` if there is none, or it is malformed.
pub(super) fn unpack<T: DeserializeOwned>(reserved: NodeId, echoes: &[Echo]) -> Option<T> {
    let parts = echoes.iter().filter(|echo| echo.node == reserved);
    let words = parts.flat_map(|echo| [echo.incarnation.0, echo.number, echo.held_us]);
    wire::decode_start(wire::OLDEST, &words.flat_map(u64::to_le_bytes).collect::<Vec<u8>>())
}
