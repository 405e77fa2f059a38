//! Where a round starts on one disk, by what both hosts know.

use crate::position::{Lineage, Position};

/// One disk before its capture.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Start {
    pub(super) position: Position,
    /// Lower for a copy that is further behind.
    pub(super) rank: Option<usize>,
    /// An estimate of the data on the disk.
    pub data_bytes: u64,
    /// The copy is known to have no data beyond this offset.
    pub copy_end: Option<u64>,
    /// The offset at which its verification continues.
    pub verified: u64,
}

impl Start {
    /// Takes the first of the `offered` positions that is of use. `known` lists the captures since which the source has
    /// tracked the disk's changes, the oldest first.
    pub fn choose(offered: impl IntoIterator<Item = Position>, known: &[Lineage]) -> Self {
        let mut usable = offered.into_iter().map(|it| it.given(known));
        let position = usable.find(|it| *it != Position::default()).unwrap_or_default();
        let rank = known.iter().position(|it| Some(*it) == position.rest);
        Self { position, rank, data_bytes: 0, copy_end: None, verified: 0 }
    }

    /// The earlier capture whose changes the round will ask for.
    pub fn since(&self) -> Option<Lineage> {
        self.position.lineages().next()
    }

    /// Whether the round continues a pass. Unless it must not pause, it then makes no recovery point.
    pub fn is_resumed(&self) -> bool {
        self.position.pass.is_some()
    }
}
