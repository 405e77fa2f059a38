//! VMs that are not known to run: gone without a migration, arrived shut off, or not seen since they arrived.

use alloc::{string::String, vec::Vec};
use core::time::Duration;

use super::Report;
use crate::{
    due::Way,
    ids::{EvacuationId, NodeId, VmId},
    inventory::known::{KnownInventory, is_certain},
    message::InventoryVm,
    sorted::Set,
    time::{Instant, milliseconds},
    vm::{Outcome, RunState},
};

/// A VM that had to leave and has disappeared without a migration.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Gone {
    /// The VM.
    pub vm: VmId,
    /// Its name.
    pub name: String,
    /// The host that had it last.
    pub host: String,
    /// How it went.
    pub way: Option<Way>,
    /// Another evacuation that moved it, if one did.
    pub by: Option<EvacuationId>,
    /// If that is not known: whether its host is unreachable. Otherwise the search goes on.
    pub is_unheard: bool,
    /// If no reachable host has it: the unreachable hosts.
    pub unheard: Vec<String>,
}

/// Time from an arrival, or from the start of this daemon, until all hosts' inventories reflect it.
const LISTED_AFTER: Duration = Duration::from_secs(5);

/// A VM that ran when it arrived, and is not known to run since.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Fallen {
    /// The outcome of its migration.
    pub outcome: Outcome,
    /// The hosts that had it last; if they are unreachable, all that may run it.
    pub hosts: Vec<String>,
    /// What is known of it.
    pub fall: Fall,
}

/// What is known of a VM that is not known to run since it arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Fall {
    /// Its host is unreachable, or its hypervisor does not answer.
    Unheard,
    /// It is there, shut off.
    ShutOff,
    /// Nobody has it.
    Gone,
}

impl Report<'_> {
    /// VMs in an evacuation's manifest that have disappeared from their source without a migration.
    pub(super) fn gone(&self, now: Instant, evacuation: EvacuationId) -> Vec<Gone> {
        let Some(known) = self.requests.evacuations().get(evacuation) else { return Vec::new() };
        let name = |node| self.local.directory.name(node);
        let due = self.manifest.all_due(evacuation).unwrap_or_default();
        let mut listed = Set::new();
        if due.values().any(|due| due.way.is_none()) {
            let nodes = self.local.directory.nodes();
            let covered = nodes.filter(|(node, entry)| known.record.covers(*node, entry.site));
            let there = covered.flat_map(|(node, _)| self.inventory_of(now, node));
            listed.extend(there.map(|one| one.vm.id));
        }
        let gone = due.into_iter().filter(|(vm, due)| due.way.is_some() || !listed.contains(vm));
        gone.map(|(vm, due)| {
            let may_be_moved = due.way.is_none_or(|way| way == Way::Elsewhere);
            let moved = self.requests.migrated_since(known, vm).filter(|_| may_be_moved);
            let unheard = due.unheard.iter().map(|node| name(*node)).collect();
            Gone {
                vm,
                name: due.name.clone(),
                way: due.way.or(moved.map(|_| Way::Elsewhere)),
                by: moved.map(|(by, _)| by),
                host: name(moved.map_or(due.host, |(_, to)| to)),
                is_unheard: self.inventory.is_unavailable(now, due.host),
                unheard,
            }
        })
        .collect()
    }

    /// VMs that an evacuation migrated shut off because they had stopped on the way, and that no host other than their
    /// source is known to run.
    pub(super) fn to_be_started(&self, now: Instant, mover: EvacuationId) -> Vec<Outcome> {
        let of_it =
            self.requests.outcomes().iter().filter(|((evacuation, _), _)| *evacuation == mover);
        let ended = of_it.map(|(_, outcome)| outcome).filter(|outcome| outcome.ended);
        let now_at = ended.filter_map(|outcome| {
            let (_, last) = self.requests.last_migration(mover, outcome.vm)?;
            Some(Outcome { to: last.to.clone(), ..outcome.clone() })
        });
        now_at.filter(|it| !self.runs_away_from(it) && !self.is_on_its_way(now, it.vm)).collect()
    }

    /// Whether a reachable host reports a VM as one end of an unfinished migration. A copy may then wait to be resumed,
    /// and starting the VM elsewhere would destroy it.
    fn is_on_its_way(&self, now: Instant, vm: VmId) -> bool {
        let is_open = |one: &InventoryVm| one.vm.id == vm && !is_certain(one.state);
        let mut heard = self
            .inventory
            .hosts()
            .iter()
            .filter(|(node, _)| self.cluster.observed().is_up(now, **node));
        self.migration.departures().get(vm).is_some()
            || self.migration.arrivals().get(vm).is_some()
            || heard.any(|(_, known)| known.vms().any(&is_open))
    }

    /// Its source's inventory may predate the VM's stop, unless the VM has returned there.
    fn runs_away_from(&self, outcome: &Outcome) -> bool {
        let left =
            |node| self.local.directory.name(node) == outcome.from && outcome.to != outcome.from;
        let says = |(node, known): (_, &KnownInventory)| {
            known.running.contains(&outcome.vm) && !left(node)
        };
        let here = self.migration.runs_idle(outcome.vm) && !left(self.local.me);
        here || self.inventory.hosts().iter().any(|(node, known)| says((*node, known)))
    }

    /// VMs that this evacuation was the last to migrate while running, and that no reachable host is known to run.
    pub(super) fn not_confirmed_running(&self, now: Instant, mover: EvacuationId) -> Vec<Fallen> {
        if now.since(self.local.started_at) < LISTED_AFTER {
            return Vec::new();
        }
        let of_it =
            self.requests.outcomes().iter().filter(|((evacuation, _), _)| *evacuation == mover);
        // VMs that stopped during their migration are reported separately.
        let ran = of_it.map(|(_, one)| one).filter(|one| one.ran && !one.ended);
        let ran = ran.filter(|one| !self.is_on_its_way(now, one.vm));
        let fallen = ran.filter_map(|outcome| {
            let (by, last) = self.requests.last_migration(mover, outcome.vm)?;
            let (hosts, fall) = self.fate_of(now, by, last)?;
            let arrived_for = milliseconds(self.requests.evacuations().get(by)?.age(now))
                .saturating_sub(last.end_ms);
            let early = fall != Fall::Unheard && arrived_for < milliseconds(LISTED_AFTER);
            let hosts = hosts.into_iter().map(|node| self.local.directory.name(node)).collect();
            (!early).then(|| Fallen { outcome: outcome.clone(), hosts, fall })
        });
        fallen.collect()
    }

    /// What became of a VM that evacuation `by` migrated last, and on which hosts; `None` if it runs or its state
    /// cannot be known.
    fn fate_of(
        &self,
        now: Instant,
        by: EvacuationId,
        outcome: &Outcome,
    ) -> Option<(Vec<NodeId>, Fall)> {
        let nodes = || self.local.directory.nodes().map(|(node, _)| node);
        let arrived_at = nodes().find(|node| self.local.directory.name(*node) == outcome.to)?;
        let has_it: Vec<NodeId> = nodes().filter(|node| self.has_live(*node, outcome.vm)).collect();
        if !has_it.is_empty() {
            // It may have been migrating between two of them, so any of them may run it.
            let missed = has_it.iter().all(|node| self.inventory.is_unavailable(now, *node));
            return missed.then(|| self.may_run(now, by, has_it)).flatten();
        }
        let at = alloc::vec![arrived_at];
        if self.inventory.is_unavailable(now, arrived_at) {
            return self.may_run(now, by, at);
        }
        let told = arrived_at == self.local.me || !self.inventory.predates_restart(arrived_at);
        if !told || !self.cluster.is_up(now, arrived_at) || !self.inventory.is_known(arrived_at) {
            return None;
        }
        let lists =
            |node: &NodeId| self.inventory_of(now, *node).iter().any(|one| one.vm.id == outcome.vm);
        // It may have been recovered on another host since.
        let others = nodes().filter(|node| !self.inventory.is_unavailable(now, *node));
        Some(match [arrived_at].into_iter().chain(others).find(lists) {
            Some(host) => (alloc::vec![host], Fall::ShutOff),
            None => (at, Fall::Gone),
        })
    }

    /// The unreachable hosts that may run a VM last seen on these hosts, which are all unreachable. Evacuations later
    /// than `by` may have migrated it further without a report arriving here.
    fn may_run(
        &self,
        now: Instant,
        by: EvacuationId,
        mut hosts: Vec<NodeId>,
    ) -> Option<(Vec<NodeId>, Fall)> {
        let mut looked_at = 0;
        while let Some(node) = hosts.get(looked_at).copied() {
            looked_at += 1;
            let site = self.local.directory.site_of(node)?;
            let started = |id| self.requests.evacuations().get(id).map(|known| known.started_at);
            let later = self.requests.evacuations().all().map(|known| &known.record);
            let later = later.filter(|record| started(record.id) > started(by));
            for record in later.filter(|record| record.covers(node, site)) {
                let there = self
                    .local
                    .directory
                    .nodes()
                    .filter(|(_, entry)| record.to.contains(&entry.site));
                let silent = there
                    .map(|(node, _)| node)
                    .filter(|node| self.inventory.is_unavailable(now, *node));
                let more: Vec<NodeId> = silent.filter(|node| !hosts.contains(node)).collect();
                hosts.extend(more);
            }
        }
        Some((hosts, Fall::Unheard))
    }

    /// Whether a host last reported having more of a VM than a definition.
    fn has_live(&self, node: NodeId, vm: VmId) -> bool {
        if node == self.local.me {
            let is_live =
                self.host.vms().get(&vm).is_some_and(|one| one.state != RunState::ShutOff);
            return is_live || self.migration.arrivals().settled.is_new(vm);
        }
        self.inventory.hosts().get(&node).is_some_and(|known| known.live.contains(&vm))
    }
}
