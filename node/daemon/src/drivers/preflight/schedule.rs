//! Limits the checks that a host starts by itself during an evacuation.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use lifeboat_protocol::VmId;
use tokio::time::Instant;

/// VMs checked at once.
const AT_ONCE: usize = 8;
/// Shortest pause between two checks of a VM, however often it changes.
const PAUSE: Duration = Duration::from_secs(1);
/// The pause after a check that some host did not answer.
const PAUSE_UNANSWERED: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Schedule {
    running: BTreeSet<VmId>,
    not_before: BTreeMap<VmId, Instant>,
}

impl Schedule {
    /// Whether a check of the VM may start. If so, it counts as running.
    pub(crate) fn start(&mut self, now: Instant, vm: VmId) -> bool {
        self.running.len() < AT_ONCE
            && self.not_before.get(&vm).is_none_or(|at| *at <= now)
            && self.running.insert(vm)
    }

    pub(crate) fn finish(&mut self, now: Instant, vm: VmId, answered: bool) {
        self.not_before.retain(|_, at| *at > now);
        if self.running.remove(&vm) {
            self.not_before.insert(vm, now + if answered { PAUSE } else { PAUSE_UNANSWERED });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_are_bounded_and_spaced() {
        let (mut schedule, now, first) = (Schedule::default(), Instant::now(), VmId([0; 16]));
        assert_eq!((0..50).filter(|n| schedule.start(now, VmId([n / 2; 16]))).count(), AT_ONCE);
        schedule.finish(now, first, false);
        assert!(!schedule.start(now + PAUSE, first));
        assert!(schedule.start(now + PAUSE_UNANSWERED, first));
    }
}
