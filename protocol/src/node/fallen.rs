//! VMs that ran when they arrived, and are not known to run since: that all have left does not say that all
//! run.

use alloc::{string::String, vec::Vec};
use core::time::Duration;

use super::Node;
use crate::{
    ids::{EvacuationId, NodeId, VmId},
    membership::Liveness,
    time::{Instant, milliseconds},
    vm::{Outcome, RunState},
};

/// Time from an arrival, or from the start of this daemon, until the lists of all hosts tell of it.
const LISTED_AFTER: Duration = Duration::from_secs(5);

/// A VM that ran when it arrived, and is not known to run since.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fallen {
    /// How its move ended.
    pub outcome: Outcome,
    /// The hosts that had it last; where they are silent, all that may run it.
    pub hosts: Vec<String>,
    /// What is known of it.
    pub fall: Fall,
}

/// What is known of a VM that is not known to run since it arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fall {
    /// Its host is silent, or its hypervisor does not answer.
    Unheard,
    /// It is there, shut off.
    ShutOff,
    /// Nobody has it.
    Gone,
}

impl Node {
    /// Those that an evacuation moved as the last one that found them running, and that no host that is heard is
    /// known to run.
    pub(crate) fn fallen(&self, now: Instant, mover: EvacuationId) -> Vec<Fallen> {
        if now.since(self.started_at) < LISTED_AFTER {
            return Vec::new();
        }
        let of_it = self.outcomes.iter().filter(|((evacuation, _), _)| *evacuation == mover);
        // Of those that ended on their way it is said that they did.
        let ran = of_it.map(|(_, one)| one).filter(|one| one.ran && !one.ended);
        let ran = ran.filter(|one| !self.is_on_its_way(now, one.vm));
        let fallen = ran.filter_map(|outcome| {
            let (by, last) = self.last_move(mover, outcome.vm)?;
            let (hosts, fall) = self.fall_of(now, by, last)?;
            let arrived_for =
                milliseconds(self.evacuations.get(by)?.age(now)).saturating_sub(last.end_ms);
            let early = fall != Fall::Unheard && arrived_for < milliseconds(LISTED_AFTER);
            let hosts = hosts.into_iter().map(|node| self.directory.name(node)).collect();
            (!early).then(|| Fallen { outcome: outcome.clone(), hosts, fall })
        });
        fallen.collect()
    }

    /// What became of a VM that evacuation `by` moved last, and at which hosts, unless it lives or that cannot be
    /// known.
    fn fall_of(
        &self,
        now: Instant,
        by: EvacuationId,
        outcome: &Outcome,
    ) -> Option<(Vec<NodeId>, Fall)> {
        let nodes = || self.directory.nodes().map(|(node, _)| node);
        let arrived_at = nodes().find(|node| self.directory.name(*node) == outcome.to)?;
        let has_it: Vec<NodeId> = nodes().filter(|node| self.has_live(*node, outcome.vm)).collect();
        if !has_it.is_empty() {
            // It may have been on its way from one to another of them: any of them may run it.
            let missed = has_it.iter().all(|node| self.is_missed(now, *node));
            return missed.then(|| self.may_run(now, by, has_it)).flatten();
        }
        let at = alloc::vec![arrived_at];
        if self.is_missed(now, arrived_at) {
            return self.may_run(now, by, at);
        }
        let told = arrived_at == self.me || !self.tells_of_former_life(arrived_at);
        if !told || !self.is_heard(now, arrived_at) || !self.knows_vms_of(arrived_at) {
            return None;
        }
        let listed = self.inventory_of(now, arrived_at);
        let is_there = listed.iter().any(|one| one.vm.id == outcome.vm);
        Some((at, if is_there { Fall::ShutOff } else { Fall::Gone }))
    }

    /// The silent hosts of which any may run a VM that these, all of them silent, had last: evacuations later than
    /// `by` may have moved it on unheard.
    fn may_run(
        &self,
        now: Instant,
        by: EvacuationId,
        mut hosts: Vec<NodeId>,
    ) -> Option<(Vec<NodeId>, Fall)> {
        let mut looked_at = 0;
        while let Some(node) = hosts.get(looked_at).copied() {
            looked_at += 1;
            let site = self.directory.site_of(node)?;
            let started = |id| self.evacuations.get(id).map(|known| known.started_at);
            let later = self.evacuations.all().map(|known| &known.record);
            let later = later.filter(|record| started(record.id) > started(by));
            for record in later.filter(|record| record.covers(node, site)) {
                let there =
                    self.directory.nodes().filter(|(_, entry)| record.to.contains(&entry.site));
                let silent = there.map(|(node, _)| node).filter(|node| self.is_missed(now, *node));
                let more: Vec<NodeId> = silent.filter(|node| !hosts.contains(node)).collect();
                hosts.extend(more);
            }
        }
        Some((hosts, Fall::Unheard))
    }

    /// Whether a node is silent, or its hypervisor is.
    pub(super) fn is_missed(&self, now: Instant, node: NodeId) -> bool {
        match self.observed().liveness(now, node) {
            Liveness::Dead | Liveness::Left | Liveness::Unseen => true,
            Liveness::Alive | Liveness::Suspected if node == self.me => {
                self.hypervisor_down.is_some()
            }
            Liveness::Alive | Liveness::Suspected => {
                let peer = self.observed().peer(node);
                peer.is_some_and(|peer| !peer.heartbeat.host.hypervisor_up)
            }
        }
    }

    /// Whether a host said last that it has more of a VM than a definition.
    fn has_live(&self, node: NodeId, vm: VmId) -> bool {
        if node == self.me {
            let is_live = self.vms.get(&vm).is_some_and(|one| one.state != RunState::ShutOff);
            return is_live || self.arrivals.settled.is_new(vm);
        }
        self.inventories.get(&node).is_some_and(|known| known.live.contains(&vm))
    }
}
