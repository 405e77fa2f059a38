//! Whether a VM runs on another host as well: what the hosts' inventories say against each other.
//!
//! The handover alone keeps a VM from running twice. Beside it there are people: who starts a VM cold
//! on one host while a copy of it waits on another, or says that a host is dead that is only cut off,
//! makes a second one. Here that is noticed.
//!
//! Invariants:
//! - a VM that another host which is heard says to run is not begun here; what was seen so stays so while
//!   that host is silent, until it says otherwise or a person declares it dead. What is under way already is
//!   held by [`super::claims`];
//! - two living hosts that go on to say so of the same VM are an alarm, and no evacuation of it is done.

use alloc::{string::String, vec::Vec};
use core::time::Duration;

use super::{KnownInventory, Node};
use crate::{
    arrivals::memory_needed,
    effects::Effects,
    ids::{MoveId, NodeId, VmId},
    message::{InventoryVm, VmState},
    output::{Notice, NoticeKind, Output},
    problem,
    sorted::Map,
    time::Instant,
    vm::{RunState, Vm},
};

/// Time for which two hosts must say that they run a VM before that is an alarm.
const SAID_FOR: Duration = Duration::from_secs(12);
/// How long after the first time each of them must have said it once more: what a host said before it
/// gave the VM away may be all that was heard of it for a while.
const SAID_AGAIN_AFTER: Duration = Duration::from_secs(5);
/// Time from that repetition to the last one required. A delayed inventory looks new when it arrives.
const CONFIRMED_AFTER: Duration = Duration::from_secs(3);

/// A VM that two living hosts say to run.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Double {
    pub(crate) name: String,
    pub(crate) hosts: Vec<NodeId>,
    since: Instant,
    /// When all hosts had reported it again.
    repeated_at: Option<Instant>,
    told: bool,
}

/// Whether a host that lists a VM so has it running for certain, and not as one end of a handover.
pub(crate) fn is_certain(state: VmState) -> bool {
    match state {
        VmState::Resting
        | VmState::Queued
        | VmState::Reserved
        | VmState::Moving
        | VmState::Failed => true,
        VmState::Switching | VmState::Committing | VmState::Unknown | VmState::Arriving => false,
    }
}

impl KnownInventory {
    /// Takes all parts that were heard for the whole.
    pub(super) fn complete(&mut self, as_of: Instant) {
        self.complete = self.parts.values().cloned().collect();
        self.complete_in = self.incarnation;
        let runs = |one: &&InventoryVm| one.vm.state == RunState::Running && is_certain(one.state);
        self.departed.retain(|_, at| *at > as_of);
        let running = self.vms().filter(runs).map(|one| one.vm.id);
        self.running = running.filter(|vm| !self.departed.contains_key(vm)).collect();
        let is_live = |one: &&InventoryVm| one.vm.state != RunState::ShutOff;
        self.live = self.vms().filter(is_live).map(|one| one.vm.id).collect();
        self.largest = self.vms().map(|one| memory_needed(&one.vm)).max().unwrap_or(0);
        self.memory = self.vms().map(|one| one.vm.memory).fold(0, u64::saturating_add);
        self.told_at = as_of;
    }

    /// The name that it tells of a VM.
    fn name_of(&self, vm: VmId) -> &str {
        self.vms().find(|one| one.vm.id == vm).map_or("", |one| one.vm.name.as_str())
    }
}

/// That a VM runs twice, and what to do.
pub fn runs_twice(name: &str, hosts: &[String]) -> String {
    problem!(
        VmDuplicate,
        "{name} runs twice, on {}; `virsh destroy` one instance now, or if one host is \
         lost, name it to `lifeboat cancel --declare-dead` on the other",
        hosts.join(" and ")
    )
}

/// Why a VM does not move that others say to run.
pub(crate) fn runs_too(others: &str) -> String {
    problem!(
        VmDuplicate,
        "it also runs on {others} and cannot migrate; `virsh destroy` one instance"
    )
}

/// Shortest time between two comparisons of all inventories: several are heard at a time.
const COMPARED_EVERY: Duration = Duration::from_millis(100);

impl Node {
    /// A VM has arrived: what its source said of it before is out of date.
    pub(super) fn left_its_source(&mut self, now: Instant, id: MoveId) {
        if let Some(known) = self.inventories.get_mut(&id.source) {
            known.running.remove(&id.vm);
            known.departed.insert(id.vm, now);
            self.inventories_changed = true;
        }
    }

    /// Hosts other than `besides` that say that they run a VM, by name: this one and those that it
    /// hears.
    pub(crate) fn running_beside(&self, now: Instant, vm: VmId, besides: NodeId) -> Vec<String> {
        let own = (self.me != besides && self.runs_here(now, vm)).then_some(self.me);
        let others = self.others_running(now, vm).filter(|node| *node != besides);
        others.chain(own).map(|node| self.directory.name(node)).collect()
    }

    /// Other hosts that are heard and say that they run a VM.
    pub(super) fn others_running(
        &self,
        now: Instant,
        vm: VmId,
    ) -> impl Iterator<Item = NodeId> + '_ {
        let runs = move |(node, known): (&NodeId, &KnownInventory)| {
            known.running.contains(&vm).then_some(*node)
        };
        self.inventories
            .iter()
            .filter_map(runs)
            .filter(move |node| self.observed().is_up(now, *node))
    }

    /// Whether this host runs a VM that is on its way neither in nor out.
    pub(super) fn rests_running(&self, vm: VmId) -> bool {
        let runs = self.vms.get(&vm).is_some_and(|vm| vm.state == RunState::Running);
        runs && self.arrivals.get(vm).is_none() && self.departures.get(vm).is_none()
    }

    /// Whether this host says that it runs a VM for certain.
    fn runs_here(&self, now: Instant, vm: VmId) -> bool {
        let runs = self.vms.get(&vm).is_some_and(|vm| vm.state == RunState::Running);
        let leaves = self.departures.get(vm).map(|one| self.shown_departure(now, one));
        runs && self.arrivals.get(vm).is_none() && leaves.is_none_or(is_certain)
    }

    /// Whether a VM of this host is nothing but what was left of one that runs, or was given away,
    /// elsewhere.
    pub(super) fn is_left_over(&self, vm: &Vm) -> bool {
        let elsewhere = self.doubles.contains_key(&vm.id) || self.stranded.is_open(vm.id);
        vm.state == RunState::ShutOff && elsewhere
    }

    /// Whether nothing that other hosts say keeps a VM of this host from moving.
    pub(super) fn may_leave(&self, vm: &Vm) -> bool {
        !self.doubles.contains_key(&vm.id) && !self.is_left_over(vm)
    }

    /// Why a VM of this host must not move because of another one, if so.
    pub(super) fn why_not_alone(&self, vm: VmId) -> Option<String> {
        let double = self.doubles.get(&vm)?;
        if self.arrivals.get(vm).is_some() || self.arrivals.settled.is_new(vm) {
            // It has just come: what the others say is from before that.
            return None;
        }
        let others: Vec<String> = double
            .hosts
            .iter()
            .filter(|node| **node != self.me)
            .map(|node| self.directory.name(*node))
            .collect();
        let others = others.join(" and ");
        Some(match self.vms.get(&vm).map(|vm| vm.state) {
            Some(RunState::Running | RunState::Paused) => runs_too(&others),
            Some(RunState::ShutOff) | None => {
                problem!(
                    StaleDefinition,
                    "it runs on {others}, so this definition is stale; remove it with \
                     `virsh undefine` if unwanted"
                )
            }
        })
    }

    /// Compares what all say, if anyone has said anything new.
    pub(super) fn compare_inventories(&mut self, now: Instant, fx: &mut Effects) {
        if self.inventories_changed {
            // At once: what is given away or resumed in this step goes by them.
            self.note_claims(now, fx);
            if now.since(self.inventories_compared_at) >= COMPARED_EVERY {
                self.inventories_changed = false;
                self.inventories_compared_at = now;
                self.doubles = self.find_doubles(now);
                self.take_stock(now, fx);
            }
        } else if !self.claims.is_empty() {
            self.end_claims(now, fx);
        }
        let untold = self.sure_doubles(now).filter(|(_, double)| !double.told);
        for vm in untold.map(|(vm, _)| vm).collect::<Vec<_>>() {
            let Some(double) = self.doubles.get_mut(&vm) else { continue };
            double.told = true;
            let hosts = double.hosts.iter().map(|node| self.directory.name(*node));
            let text = runs_twice(&double.name, &hosts.collect::<Vec<_>>());
            let (kind, vm) = (NoticeKind::Alarm, Some(vm));
            fx.out(Output::Notice(Notice { kind, vm, evacuation: None, text }));
            fx.urgent();
        }
    }

    /// VMs that several living hosts say to run, and VMs of this host that another one says to run.
    fn find_doubles(&self, now: Instant) -> Map<VmId, Double> {
        // What was two while both were heard stays two while one of them is silent.
        let was_one = |vm: &VmId, node: &NodeId| {
            self.doubles.get(vm).is_some_and(|double| double.hosts.contains(node))
        };
        let all = self.inventories.values().map(|known| known.running.len()).sum();
        let mut said: Vec<(VmId, NodeId)> = Vec::with_capacity(all);
        for (node, known) in &self.inventories {
            let up = self.observed().is_up(now, *node);
            let running = known.running.iter().filter(|vm| up || was_one(vm, node));
            said.extend(running.map(|vm| (*vm, *node)));
        }
        said.sort_unstable();
        // Nearly all run on one host alone.
        let of_each = said.chunk_by(|one, next| one.0 == next.0);
        let doubles =
            of_each.filter(|of_one| of_one.len() > 1 || self.vms.contains_key(&of_one[0].0));
        let double = |of_one: &[(VmId, NodeId)]| {
            let (vm, first) = of_one[0];
            let here = self.runs_here(now, vm).then_some(self.me);
            let hosts: Vec<NodeId> = of_one.iter().map(|(_, node)| *node).chain(here).collect();
            let known = self.doubles.get(&vm).filter(|known| known.hosts == hosts);
            let new = || {
                let name = self.inventories.get(&first).map_or("", |known| known.name_of(vm));
                let (name, hosts) = (name.into(), hosts.clone());
                Double { name, hosts, since: now, repeated_at: None, told: false }
            };
            let mut double = known.cloned().unwrap_or_else(new);
            if self.all_report_since(vm, &hosts, double.since + SAID_AGAIN_AFTER) {
                double.repeated_at.get_or_insert(now);
            }
            (vm, double)
        };
        doubles.map(double).collect()
    }

    /// Whether each of these hosts lists the VM as running in an inventory of `at` or later. `doubles` lags behind
    /// the inventories, so the newest one may no longer list it.
    fn all_report_since(&self, vm: VmId, hosts: &[NodeId], at: Instant) -> bool {
        let lists = |known: &KnownInventory| known.told_at >= at && known.running.contains(&vm);
        hosts.iter().all(|node| *node == self.me || self.inventories.get(node).is_some_and(lists))
    }

    /// VMs that have been said to run on two hosts for so long that it is certain.
    pub(crate) fn sure_doubles(&self, now: Instant) -> impl Iterator<Item = (VmId, &Double)> {
        let sure = move |vm: VmId, double: &Double| {
            let confirmed = |at| self.all_report_since(vm, &double.hosts, at + CONFIRMED_AFTER);
            let often = double.repeated_at.is_some_and(confirmed);
            double.hosts.len() > 1 && often && now.since(double.since) >= SAID_FOR
        };
        self.doubles
            .iter()
            .filter(move |(vm, double)| sure(**vm, double))
            .map(|(vm, one)| (*vm, one))
    }
}
