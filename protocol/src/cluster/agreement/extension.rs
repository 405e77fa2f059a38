//! What a heartbeat or status says about its author's configuration.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::{announcements::Announcement, settings::Digest};
use crate::{
    ids::{NodeId, SiteId},
    message::{Echo, packed},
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
        packed::pack(RESERVED, self)
    }

    /// `None` if there is none, or it is malformed.
    pub(super) fn from_echoes(echoes: &[Echo]) -> Option<Self> {
        packed::unpack(RESERVED, echoes)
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
