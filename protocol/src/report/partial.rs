//! The progress of partial evacuations.
//!
//! A host's queue report counts the VMs of all its evacuations together, so these are counted from the inventories.

use alloc::vec::Vec;
use core::time::Duration;

use super::{Report, progress::EvacuationView, views::NodeView};
use crate::{
    evacuation::{Known, State},
    ids::EvacuationId,
    membership::Liveness,
    message::VmState,
    selection::Selection,
    time::Instant,
    vm::RunState,
};

/// How long a destination may not know where a VM has come from. Its source reports that, or else is found to be silent.
const OUTCOMES_SPREAD_WITHIN: Duration = Duration::from_secs(15);

impl Report<'_> {
    /// The active partial evacuations of which this host is the initiator or a source, and that have nothing left.
    pub(crate) fn completed_partial(&self, now: Instant) -> Vec<EvacuationId> {
        let evacuations = self.requests.evacuations();
        let is_complete = |known: &&Known| {
            let record = &known.record;
            let knows_its_vms = !self.requests.selection(record.id).returns()
                || known.age(now) >= OUTCOMES_SPREAD_WITHIN;
            record.state == State::Active
                && evacuations.is_partial(record.id)
                && (record.initiator == self.local.me
                    || knows_its_vms && record.covers(self.local.me, self.local.site))
                && self.evacuation_view(now, known).done
        };
        evacuations.all().filter(is_complete).map(|known| known.record.id).collect()
    }

    /// Adds the selected VMs of a source host to a view. Returns the bytes of those that can go.
    pub(super) fn count_selected(
        &self,
        now: Instant,
        node: NodeView,
        view: &mut EvacuationView,
    ) -> u64 {
        let is_up = matches!(node.liveness, Liveness::Alive | Liveness::Suspected);
        let answers = is_up && node.host.is_some_and(|host| host.hypervisor_up);
        let knows = node.id == self.local.me || self.requests.is_known_by(node.id, view.id);
        let mut listed = self.inventory_of(now, node.id);
        // An inventory can lag behind the outcome that a restore goes by.
        let has_arrived = |vm| match self.requests.selection(view.id) {
            Selection::MovedBy(movers) => movers.iter().any(|mover| {
                self.requests.outcomes().get(&(*mover, vm)).is_some_and(|it| it.to == node.name)
            }),
            _ => false,
        };
        listed.retain(|one| {
            // A host that moves a VM lists it as queued, so a definition that rests on it is stale.
            let is_stale = (one.state, one.vm.state) == (VmState::Resting, RunState::ShutOff)
                && self.manifest.not_moved(view.id).is_some_and(|due| !due.contains(&one.vm.id))
                && knows;
            (one.state != VmState::Arriving || has_arrived(one.vm.id))
                && !is_stale
                && self.requests.selects(view.id, node.id, &one.vm)
        });
        let mut goes = 0_u64;
        for one in &listed {
            let waits = matches!(one.state, VmState::Resting | VmState::Queued | VmState::Failed);
            let bytes = if waits { one.vm.bytes() } else { one.remaining };
            view.bytes_left = view.bytes_left.saturating_add(bytes);
            if !answers {
                view.not_heard += 1;
            } else if waits && !one.reasons.is_empty() {
                view.stuck += 1;
            } else {
                view.vms_left += 1;
                goes = goes.saturating_add(bytes);
            }
        }
        if answers && !knows && listed.is_empty() {
            // Its inventory may be older than the evacuation.
            view.vms_left += 1;
        }
        // An unreachable host holds nothing up if its last inventory had no selected VM.
        let had_none = listed.is_empty() && self.inventory.has_listed(node.id);
        if answers && !self.inventory.is_complete(node.id) {
            view.distant.push(node.name);
        } else if !answers && !had_none {
            if is_up { &mut view.hypervisor_down } else { &mut view.silent }.push(node.name);
        }
        goes
    }
}
