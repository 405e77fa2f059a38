//! Decides when a node recomputes its schedule: soon after a change in who wants, holds or issues something, and
//! otherwise at intervals. Most heartbeats only report progress, and the schedule is a node's most expensive work.

use core::time::Duration;

use super::Node;
use crate::{
    input::{HostSample, Input},
    message::{HeadVm, Heartbeat, Stage},
    time::Instant,
};

/// Whether it shows only when it is taken in that something which happened is news: much of it repeats what was
/// known, or is a mere figure.
pub(super) fn is_looked_at(input: &Input) -> bool {
    let is_said =
        matches!(input, Input::Received { .. } | Input::Heard { .. } | Input::Inventoried { .. });
    is_said || matches!(input, Input::Host(_) | Input::Vms(_) | Input::Link(_) | Input::Durable(_))
}

/// Whether a host's figures are such that the division must not wait for them.
pub(super) fn are_news(before: &HostSample, now: &HostSample) -> bool {
    let part = |one: &HostSample| (one.memory_total, one.nic_speed, one.runtime_left_ms.is_some());
    part(before) != part(now)
}

/// Whether a heartbeat says anything that the division of a link must not wait for, after what its
/// speaker said before.
pub(super) fn is_news(before: &Heartbeat, now: &Heartbeat) -> bool {
    let host = |one: &Heartbeat| {
        let known = one.host.runtime_left_ms.is_some();
        (one.incarnation, one.leaving, one.host.takes_arrivals, one.host.hypervisor_up, known)
    };
    // Where one is to go that waits, and whether room is set aside there, concerns its source alone.
    let under_way = |one: &HeadVm| !matches!(one.stage, Stage::Queued | Stage::Reserved);
    let head = |one: &HeadVm| {
        let way = under_way(one).then_some((one.stage, one.to));
        (one.vm, one.link, way)
    };
    host(before) != host(now)
        || !before.queue.head.iter().map(head).eq(now.queue.head.iter().map(head))
}

/// Peers from which on a change waits for the whole [`crate::Config::division_spacing`].
const MANY_PEERS: u32 = 64;

impl Node {
    /// When the schedule is recomputed next. A change shortens the wait, the less the more peers can cause one.
    pub(super) fn next_division(&self) -> Instant {
        let spacing = self.config.division_spacing;
        let peers = u32::try_from(self.audience.len()).map_or(MANY_PEERS, |it| it.min(MANY_PEERS));
        let wait = match self.news {
            true if self.issuers.is_empty() || !self.departures.is_empty() => Duration::ZERO,
            true => spacing * peers / MANY_PEERS,
            false => spacing,
        };
        self.divided_at + wait
    }
}
