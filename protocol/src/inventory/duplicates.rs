//! Detects VMs that run on two hosts.
//!
//! The handover alone keeps a VM from running twice, but an operator can start a second instance by hand, or declare a
//! host dead that is only unreachable.
//!
//! Invariants:
//! - a VM that another reachable host reports as running does not start to migrate. That holds while the host is
//!   unreachable, until it reports otherwise or is declared dead;
//! - two live hosts that keep reporting the same VM raise an alarm, and its evacuation is not done.

use alloc::{string::String, vec::Vec};
use core::{ops::Deref, time::Duration};

use super::{Inventories, State, known::KnownInventory};
use crate::{
    effects::Effects,
    ids::{NodeId, VmId},
    output::{Notice, NoticeKind, Output},
    sorted::{Map, Set},
    texts::{Blocker, Handover, list},
    time::Instant,
};

/// How long two hosts must report running a VM before an alarm is raised.
const SAID_FOR: Duration = Duration::from_secs(12);

/// How long after the first report each of them must have repeated it. For a while, the newest data from a host may
/// date from before it handed the VM over.
const SAID_AGAIN_AFTER: Duration = Duration::from_secs(5);

/// Time from that repetition to the last one required. A delayed inventory looks new when it arrives.
const CONFIRMED_AFTER: Duration = Duration::from_secs(3);

/// Shortest time between two comparisons of all inventories, because several arrive at a time.
const COMPARED_EVERY: Duration = Duration::from_millis(100);

/// A VM that two live hosts report as running.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Duplicate {
    pub(crate) name: String,
    pub(crate) hosts: Vec<NodeId>,
    since: Instant,
    /// When all hosts had reported it again.
    repeated_at: Option<Instant>,
    told: bool,
}

/// The message that a VM runs twice, and what to do.
pub fn runs_twice(name: &str, hosts: &[String]) -> String {
    Handover::RunsTwice { name, hosts: &list::all(hosts) }.text()
}

/// Why a VM that other hosts report as running does not migrate.
pub(crate) fn runs_too(others: &str) -> String {
    Blocker::AlsoRuns { others }.text()
}

impl<S: Deref<Target = State>> Inventories<'_, S> {
    /// The other reachable hosts that report a VM as running.
    pub(crate) fn others_running(
        &self,
        now: Instant,
        vm: VmId,
    ) -> impl Iterator<Item = NodeId> + '_ {
        let runs = move |(node, known): (&NodeId, &KnownInventory)| {
            known.running.contains(&vm).then_some(*node)
        };
        self.state
            .hosts
            .iter()
            .filter_map(runs)
            .filter(move |node| self.cluster.observed().is_up(now, *node))
    }

    pub(crate) fn is_comparison_due(&self, now: Instant) -> bool {
        now.since(self.state.compared_at) >= COMPARED_EVERY
    }

    /// VMs that several hosts report as running, and VMs of this host that another one does.
    fn find_duplicates(&self, now: Instant, running_here: &Set<VmId>) -> Map<VmId, Duplicate> {
        // A duplicate found while both hosts were reachable remains one while either is unreachable.
        let was_one = |vm: &VmId, node: &NodeId| {
            self.state.duplicates.get(vm).is_some_and(|duplicate| duplicate.hosts.contains(node))
        };
        let all = self.state.hosts.values().map(|known| known.running.len()).sum();
        let mut said: Vec<(VmId, NodeId)> = Vec::with_capacity(all);
        for (node, known) in &self.state.hosts {
            let up = self.cluster.observed().is_up(now, *node);
            let running = known.running.iter().filter(|vm| up || was_one(vm, node));
            said.extend(running.map(|vm| (*vm, *node)));
        }
        said.sort_unstable();
        // Nearly all run on one host alone.
        let of_each = said.chunk_by(|one, next| one.0 == next.0);
        let duplicates =
            of_each.filter(|of_one| of_one.len() > 1 || self.host.vms().contains_key(&of_one[0].0));
        let duplicate = |of_one: &[(VmId, NodeId)]| {
            let (vm, first) = of_one[0];
            let here = running_here.contains(&vm).then_some(self.local.me);
            let hosts: Vec<NodeId> = of_one.iter().map(|(_, node)| *node).chain(here).collect();
            let known = self.state.duplicates.get(&vm).filter(|known| known.hosts == hosts);
            let new = || {
                let name = self.state.hosts.get(&first).map_or("", |known| known.name_of(vm));
                let (name, hosts) = (name.into(), hosts.clone());
                Duplicate { name, hosts, since: now, repeated_at: None, told: false }
            };
            let mut duplicate = known.cloned().unwrap_or_else(new);
            if self.all_report_since(vm, &hosts, duplicate.since + SAID_AGAIN_AFTER) {
                duplicate.repeated_at.get_or_insert(now);
            }
            (vm, duplicate)
        };
        duplicates.map(duplicate).collect()
    }

    /// Whether each of these hosts lists the VM as running in an inventory of `at` or later. `duplicates` lags behind
    /// the inventories, so the newest one may no longer list it.
    fn all_report_since(&self, vm: VmId, hosts: &[NodeId], at: Instant) -> bool {
        let lists = |known: &KnownInventory| known.told_at >= at && known.running.contains(&vm);
        hosts
            .iter()
            .all(|node| *node == self.local.me || self.state.hosts.get(node).is_some_and(lists))
    }

    /// Duplicates that have been reported for long enough to be certain.
    pub(crate) fn confirmed_duplicates(
        &self,
        now: Instant,
    ) -> impl Iterator<Item = (VmId, &Duplicate)> {
        let sure = move |vm: VmId, duplicate: &Duplicate| {
            let confirmed = |at| self.all_report_since(vm, &duplicate.hosts, at + CONFIRMED_AFTER);
            let often = duplicate.repeated_at.is_some_and(confirmed);
            duplicate.hosts.len() > 1 && often && now.since(duplicate.since) >= SAID_FOR
        };
        self.state
            .duplicates
            .iter()
            .filter(move |(vm, duplicate)| sure(**vm, duplicate))
            .map(|(vm, one)| (*vm, one))
    }
}

impl Inventories<'_, &mut State> {
    /// Compares all inventories. `running_here` are the VMs that certainly run on this host.
    pub(crate) fn compare(&mut self, now: Instant, running_here: &Set<VmId>) {
        (self.state.has_changed, self.state.compared_at) = (false, now);
        self.state.duplicates = self.find_duplicates(now, running_here);
    }

    pub(crate) fn raise_alarms(&mut self, now: Instant, fx: &mut Effects) {
        let untold = self.confirmed_duplicates(now).filter(|(_, duplicate)| !duplicate.told);
        for vm in untold.map(|(vm, _)| vm).collect::<Vec<_>>() {
            let Some(duplicate) = self.state.duplicates.get_mut(&vm) else { continue };
            duplicate.told = true;
            let hosts = duplicate.hosts.iter().map(|node| self.local.directory.name(*node));
            let text = runs_twice(&duplicate.name, &hosts.collect::<Vec<_>>());
            let (kind, vm) = (NoticeKind::Alarm, Some(vm));
            fx.out(Output::Notice(Notice { kind, vm, evacuation: None, text }));
            fx.urgent();
        }
    }

    /// An operator has declared a host dead, so it runs nothing.
    pub(crate) fn forget_dead(&mut self, node: NodeId) {
        if let Some(known) = self.state.hosts.get_mut(&node) {
            known.running.clear();
            known.live.clear();
        }
        self.state.has_changed = true;
        self.state.duplicates.retain(|_, duplicate| !duplicate.hosts.contains(&node));
    }
}
