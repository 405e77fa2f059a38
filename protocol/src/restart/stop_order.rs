//! Stops the guests of restarts in the reverse of their [boot order](crate::boot_order).
//!
//! Invariant: the order never costs a VM its restart. A guest waits only while it has time to spare.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use core::time::Duration;

use super::rule::{Choice, SHUTDOWN, Timing};
use crate::{boot_order, ids::VmId};

/// How long a guest waits for those that need it, if no deadline presses.
const LONGEST_WAIT: Duration = Duration::from_secs(300);

/// For each VM that is to restart, the others of those that it needs, directly or not.
#[derive(Debug, Default)]
pub(crate) struct StopOrder(BTreeMap<VmId, BTreeSet<VmId>>);

impl StopOrder {
    /// `after` has the VMs that each one needs. Those in a cycle do not wait for each other.
    pub(crate) fn new(
        after: &BTreeMap<VmId, BTreeSet<VmId>>,
        choices: &BTreeMap<VmId, Choice>,
    ) -> Self {
        let restarts = |vm: &VmId| matches!(choices.get(vm), Some(Choice::Restart(_)));
        let all = after.keys().filter(|vm| restarts(vm));
        let all = BTreeMap::from_iter(all.map(|vm| (*vm, boot_order::needs(after, *vm))));
        let outlast = |(vm, needed): (&VmId, &BTreeSet<VmId>)| {
            let is_mutual = |other: &VmId| all.get(other).is_some_and(|it| it.contains(vm));
            (*vm, needed.iter().copied().filter(|it| restarts(it) && !is_mutual(it)).collect())
        };
        Self(all.iter().map(outlast).collect())
    }

    /// Has each guest begin its shutdown early enough to be off when those that it needs begin theirs.
    pub(crate) fn bring_forward(&self, choices: &mut BTreeMap<VmId, Choice>) {
        let mut all = Vec::from_iter(&self.0);
        // A VM needs more than any of those that it needs.
        all.sort_by_key(|(_, needed)| needed.len());
        for (vm, needed) in all {
            let starts = needed.iter().filter_map(|it| match choices.get(it)? {
                Choice::Restart(timing) => Some(timing.shut_down_in),
                _ => None,
            });
            if let Some((first, Choice::Restart(own))) = starts.min().zip(choices.get_mut(vm)) {
                own.shut_down_in = own.shut_down_in.min(first.saturating_sub(SHUTDOWN));
            }
        }
    }

    /// The VMs that are needed by a guest that `still_runs`.
    pub(crate) fn needed(&self, still_runs: impl Fn(VmId) -> bool) -> BTreeSet<VmId> {
        self.0.iter().filter(|(vm, _)| still_runs(**vm)).flat_map(|(_, it)| it).copied().collect()
    }
}

/// Whether a guest that is still needed may go on running, although its shutdown has been due for `waited`.
pub(crate) fn may_wait(timing: Timing, waited: Duration) -> bool {
    waited < LONGEST_WAIT && timing.power_off_in.is_none_or(|left| left > SHUTDOWN / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_step_of_the_boot_order_gets_its_own_time_to_shut_down() {
        let [db, cache, app, web, one, other] = [1, 2, 3, 4, 5, 6].map(|it| VmId([it; 16]));
        let after = [(web, app), (app, cache), (cache, db), (one, other), (other, one)];
        let after = BTreeMap::from_iter(after.map(|(vm, needed)| (vm, [needed].into())));
        let restart = |seconds| {
            let shut_down_in = Duration::from_secs(seconds);
            Choice::Restart(Timing { shut_down_in, power_off_in: None, takes: Duration::ZERO })
        };
        let mut choices = BTreeMap::from([db, app, web, one, other].map(|vm| (vm, restart(200))));
        choices.insert(cache, Choice::Live);
        let order = StopOrder::new(&after, &choices);
        order.bring_forward(&mut choices);
        assert_eq!(
            Vec::from_iter(choices.into_values()),
            [restart(200), Choice::Live, restart(140), restart(80), restart(200), restart(200)]
        );
        assert_eq!(order.needed(|_| true), [db, app].into());
        assert_eq!(order.needed(|vm| vm != web), [db].into());
    }
}
