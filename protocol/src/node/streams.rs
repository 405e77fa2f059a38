//! The streams of one move: how many it opens, and what they carry.

use super::Node;
use crate::{
    ids::{LinkId, NodeId},
    time::Instant,
    tuning::{Constant, Name},
    units::BytesPerSec,
};

/// Bytes in flight that one stream is counted on for: what it keeps on its way where one packet in a thousand is
/// lost. Without losses Linux grows a socket's window far beyond it, but not at once.
pub(crate) const STREAM_WINDOW: Constant<u64> = Name::StreamWindow.of(64 * 1024);
/// Most streams of one move: so many begin with a quarter of a megabyte on their way, and each more takes
/// two sockets and their buffers.
const MOST_STREAMS: u64 = 16;

impl Node {
    /// Streams for a move that may get the whole link: what the pipe holds, over what one stream is
    /// counted on for. From 2 to 16.
    pub fn streams(&self, now: Instant, link: LinkId) -> u16 {
        let usable = self.usable(link);
        let pipe = usable.bytes_in(self.link_round_trip(now, link));
        pipe.div_ceil(self.config.tuning().of(STREAM_WINDOW)).clamp(2, MOST_STREAMS) as u16
    }

    /// The most that one move's streams reach over a link: their windows in each round trip. Zero if
    /// nothing is known.
    pub(crate) fn reach(&self, now: Instant, link: LinkId) -> BytesPerSec {
        let window = self.directory.link(link).map_or(0, |entry| entry.window);
        BytesPerSec::measured(window, self.link_round_trip(now, link))
    }

    /// What one move to a host can use of a rate: as much as its streams and the interfaces at both ends carry.
    pub(super) fn one_move_at(
        &self,
        now: Instant,
        rate: BytesPerSec,
        link: LinkId,
        to: NodeId,
    ) -> BytesPerSec {
        rate.limited_by([self.most_to(to), self.reach(now, link)])
    }
}
