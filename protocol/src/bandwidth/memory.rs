//! Link figures that the daemon supplies: remembered across a restart, or measured on request.

use core::{ops::Deref, time::Duration};

use super::{Bandwidth, State};
use crate::{capacity::Memory, ids::LinkId, time::Instant, units::BytesPerSec};

impl<S: Deref<Target = State>> Bandwidth<'_, S> {
    /// See [`crate::Node::trusted_rate`].
    pub(crate) fn trusted_rate(&self, now: Instant, link: LinkId) -> BytesPerSec {
        let assumed = self.state.capacities.get(&link).map_or(BytesPerSec(0), |one| one.assumed());
        self.state.samples.get(now, link).map_or(assumed, |sample| sample.sent.max(assumed))
    }
}

impl Bandwidth<'_, &mut State> {
    pub(crate) fn recall(&mut self, link: LinkId, memory: Memory) {
        let is_listed = self.local.directory.link(link).is_some();
        if let Some(capacity) = self.state.capacities.get_mut(&link).filter(|_| is_listed) {
            capacity.recall(memory);
        }
    }

    pub(crate) fn take_measurement(
        &mut self,
        link: LinkId,
        rate: BytesPerSec,
        round_trip: Duration,
    ) {
        let is_listed = self.local.directory.link(link).is_some();
        if let Some(capacity) = self.state.capacities.get_mut(&link).filter(|_| is_listed) {
            capacity.take_measurement(rate);
            self.take_round_trips([(link, round_trip)].into_iter().collect());
        }
    }
}
