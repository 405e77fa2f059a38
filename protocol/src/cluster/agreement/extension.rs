//! What a heartbeat or status says about its author's configuration.
//!
//! Wire version 13 has no field for this, and its decoders reject trailing bytes. They do ignore echoes of other
//! nodes, so the encoded [`Extension`] travels in echoes of the reserved node 0, 24 bytes in each. Older hosts also
//! replicate it unchanged.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::{announcements::Announcement, settings::Digest};
use crate::{
    ids::{Incarnation, NodeId, SiteId},
    message::Echo,
    wire,
};

const RESERVED: NodeId = NodeId(0);

/// Later versions may append fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Extension {
    pub(super) digest: Digest,
    /// The site in which the author lists itself.
    pub(super) site: SiteId,
    /// The author's own announcement if it is an issuer, and those that it passes on.
    pub(super) issuers: Vec<Announcement>,
}

impl Extension {
    pub(super) fn to_echoes(&self) -> Vec<Echo> {
        let mut bytes = wire::encode(self);
        bytes.resize(bytes.len().next_multiple_of(24), 0);
        let words: Vec<u64> = bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect();
        let echo = |&[first, number, held_us]: &[u64; 3]| Echo {
            node: RESERVED,
            incarnation: Incarnation(first),
            number,
            held_us,
        };
        words.as_chunks().0.iter().map(echo).collect()
    }

    /// `None` if there is none, or it is malformed.
    pub(super) fn from_echoes(echoes: &[Echo]) -> Option<Self> {
        let parts = echoes.iter().filter(|echo| echo.node == RESERVED);
        let words = parts.flat_map(|echo| [echo.incarnation.0, echo.number, echo.held_us]);
        wire::decode_start(&words.flat_map(u64::to_le_bytes).collect::<Vec<u8>>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_that_issues_nothing_needs_one_echo() {
        let (digest, site) = (Digest(u64::MAX), SiteId(u64::MAX));
        let extension = Extension { digest, site, issuers: Vec::new() };
        let mut echoes = extension.to_echoes();
        assert_eq!(echoes.len(), 1);
        echoes.insert(0, Echo { node: NodeId(7), ..echoes[0] });
        assert_eq!(Extension::from_echoes(&echoes), Some(extension));
        assert_eq!(Extension::from_echoes(&echoes[..1]), None);
    }
}
