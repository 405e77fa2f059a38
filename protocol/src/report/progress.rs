//! How far each evacuation is.

use alloc::{string::String, vec::Vec};
use core::time::Duration;

use super::{
    Report,
    missing::{Fall, Fallen, Gone},
    views::{NodeView, is_endless},
};
use crate::{
    evacuation::{Known, Record, State},
    ids::{EvacuationId, NodeId, SiteId, VmId},
    inventory::known::is_certain,
    membership::Liveness,
    message::{InventoryVm, VmState},
    savings::Savings,
    sorted::{Map, Set},
    time::{Instant, milliseconds},
    units::BytesPerSec,
    vm::{Outcome, RunState},
};

/// For how long after its arrival a VM may be listed by its source.
const LISTED_STILL: Duration = Duration::from_secs(3);

/// Throughput below which traffic is only the carriers' own overhead, in thousandths of the link.
const FLOWS_PERMILLE: u64 = 10;

/// An evacuation as seen from here.
#[derive(Debug, Clone, Hash)]
pub struct EvacuationView {
    /// Its id.
    pub id: EvacuationId,
    /// Where it was started.
    pub initiator: String,
    /// Sites and hosts to be drained.
    pub from: Vec<String>,
    /// Sites that the VMs go to.
    pub to: Vec<String>,
    /// How far it is.
    pub state: State,
    /// The evacuation that migrates its VMs, if it is merged into another.
    pub merged_into: Option<EvacuationId>,
    /// The earlier evacuation whose conflict with this one ended it: each drains the other's destination.
    pub barred_by: Option<EvacuationId>,
    /// How long ago it started.
    pub age: Duration,
    /// How much earlier the first evacuation that migrated VMs for it started. Arrival times count from there.
    pub counted_from: Duration,
    /// The deadline, after the start.
    pub deadline: Option<Duration>,
    /// What is left until the deadline.
    pub time_left: Option<Duration>,
    /// VMs still to leave.
    pub vms_left: u32,
    /// VMs that cannot leave for now.
    pub stuck: u32,
    /// VMs whose whereabouts are not certain, at sources and destinations.
    pub unknown: u32,
    /// Bytes still to leave, including those of blocked VMs and of unreachable hosts.
    pub bytes_left: u64,
    /// VMs that have arrived.
    pub arrived: usize,
    /// Those of them that arrived shut off because they had stopped on the way, and that no host is known to run since.
    pub ended: Vec<Outcome>,
    /// Those of them that ran when they arrived, and that no host is known to run since.
    pub fallen: Vec<Fallen>,
    /// VMs in its manifest that have disappeared from their source without a migration.
    pub gone: Vec<Gone>,
    /// Source hosts that are unexpectedly unreachable and had not reported being empty.
    pub silent: Vec<String>,
    /// VMs that still had to leave these hosts at their last report.
    pub not_heard: u32,
    /// Source hosts that are reachable, but whose inventory has not arrived here yet.
    pub distant: Vec<String>,
    /// Source hosts whose hypervisor does not answer, so that their VMs are not known.
    pub hypervisor_down: Vec<String>,
    /// Whether every drained host is empty, and every VM's location is known. A host may become unreachable after it
    /// has reported being empty.
    pub done: bool,
    /// Time until it ends at the present rate and with the savings seen so far; `None` while a migration does not converge, or a VM still has to leave
    /// an unreachable host.
    pub remaining: Option<Duration>,
}

/// What was left on a host that is now unreachable.
struct LeftBehind {
    vms: u32,
    unknown: u32,
    /// Bytes that its last report counted as unsent, of VMs that have since arrived.
    arrived_bytes: u64,
}

impl Report<'_> {
    /// All evacuations, newest last.
    pub(crate) fn evacuations_view(&self, now: Instant) -> Vec<EvacuationView> {
        let mut views: Vec<EvacuationView> = self
            .requests
            .evacuations()
            .all()
            .map(|known| self.evacuation_view(now, known))
            .collect();
        views.sort_by_key(|view| core::cmp::Reverse(view.age));
        views
    }

    pub(super) fn evacuation_view(&self, now: Instant, known: &Known) -> EvacuationView {
        let record = &known.record;
        let names = |sites: &[SiteId]| -> Vec<String> {
            sites.iter().map(|site| self.local.directory.site_name(*site)).collect()
        };
        let mut from = names(&record.from_sites);
        from.extend(record.from_hosts.iter().map(|node| self.local.directory.name(*node)));
        let merged_into = self.requests.evacuations().merged_into(record.id);
        let movers = self.manifest.merged_with(record.id);
        let mover = merged_into.unwrap_or(record.id);
        let mut view = EvacuationView {
            id: record.id,
            initiator: self.local.directory.name(record.initiator),
            from,
            to: names(&record.to),
            state: record.state,
            merged_into,
            barred_by: self.requests.evacuations().barred_by(record),
            age: known.age(now),
            counted_from: self
                .first_start(&movers)
                .map_or(Duration::ZERO, |at| known.started_at.since(at)),
            deadline: record.deadline_ms.map(Duration::from_millis),
            time_left: known.time_left(now),
            vms_left: 0,
            stuck: 0,
            unknown: 0,
            bytes_left: 0,
            arrived: self.outcomes_of(&movers).len(),
            ended: movers.iter().flat_map(|mover| self.to_be_started(now, *mover)).collect(),
            fallen: movers
                .iter()
                .flat_map(|mover| self.not_confirmed_running(now, *mover))
                .collect(),
            gone: self.gone(now, record.id),
            silent: Vec::new(),
            not_heard: 0,
            distant: Vec::new(),
            hypervisor_down: Vec::new(),
            done: false,
            remaining: None,
        };
        view.ended.retain(|one| !self.manifest.is_recovered(&movers, one.vm));
        view.fallen.retain(|one| !self.manifest.is_recovered(&movers, one.outcome.vm));
        if self.requests.evacuations().is_finished(record.id) {
            // A later evacuation reports the VMs that it has left on an unreachable host.
            view.fallen.retain(|one| {
                one.fall != Fall::Unheard || !self.manifest.is_due_after(known, one.outcome.vm)
            });
            return EvacuationView { state: State::Active, done: true, time_left: None, ..view };
        }
        // For hosts that are no longer listed, the manifest is all that will ever be known.
        let none_listed =
            !self.local.directory.nodes().any(|(node, entry)| record.covers(node, entry.site));
        let mut heard = none_listed && self.manifest.not_moved(record.id).is_some();
        let (mut goes, mut endless) = (0_u64, false);
        for node in self.nodes_view(now) {
            let site = self.local.directory.site_of(node.id).unwrap_or(self.local.site);
            if !record.covers(node.id, site) {
                continue;
            }
            if !self.cluster.is_up(now, node.id)
                && self.manifest.is_emptied_by_recovery(record.id, &node.name)
            {
                heard = true;
                continue;
            }
            if self.requests.evacuations().is_partial(record.id) {
                endless |= node.queue.head.iter().any(is_endless);
                goes = goes.saturating_add(self.count_selected(now, node, &mut view));
                heard = true;
                continue;
            }
            let is_up = matches!(node.liveness, Liveness::Alive | Liveness::Suspected);
            let answers = is_up && node.host.is_some_and(|host| host.hypervisor_up);
            let mut bytes = self.bytes_at(now, &node);
            let mut was_emptied = false;
            if !answers {
                // What it still runs is unknown, but what it had to migrate is known, and what of that has arrived.
                let vms;
                if self.inventory.has_listed(node.id) {
                    let left = self.left_behind(now, &node, record.id, &movers);
                    let is_empty = (left.vms, left.unknown) == (0, 0);
                    was_emptied = is_empty && self.tells_what_is_left(&node, mover);
                    vms = left.vms;
                    bytes = if vms == 0 { 0 } else { bytes.saturating_sub(left.arrived_bytes) };
                } else {
                    let is_unheard = node.host.is_none();
                    was_emptied = is_unheard && self.manifest.was_empty(now, record.id, node.id);
                    (vms, bytes) = self.manifest.left_at(record.id, node.id);
                }
                view.not_heard = view.not_heard.saturating_add(vms);
            }
            view.bytes_left = view.bytes_left.saturating_add(bytes);
            if was_emptied || self.migration.permits.is_absent(now, node.id) {
                heard = true;
            } else if is_up && !answers {
                view.hypervisor_down.push(node.name);
            } else if is_up {
                // A host that has not learnt of the evacuation yet reports nothing about it.
                heard |= node.id == self.local.me || self.requests.is_known_by(node.id, mover);
                if node.id != self.local.me && !self.requests.is_known_by(node.id, mover) {
                    view.vms_left = view.vms_left.saturating_add(1);
                }
                if !self.inventory.is_complete(node.id) {
                    view.distant.push(node.name);
                }
                view.vms_left = view.vms_left.saturating_add(node.queue.vms);
                view.stuck = view.stuck.saturating_add(node.queue.stuck);
                goes = goes.saturating_add(node.queue.bytes);
                endless |= node.queue.head.iter().any(is_endless);
            } else {
                view.silent.push(node.name);
            }
        }
        view.unknown = self.uncertain(now, record);
        view.unknown = view.unknown.saturating_add(self.duplicates_of(now, record));
        view.done = heard
            && self.manifest.is_accounted_for(record.id)
            && (view.vms_left, view.stuck, view.unknown) == (0, 0, 0)
            && [&view.silent, &view.distant, &view.hypervisor_down].iter().all(|it| it.is_empty());
        let (mut links, replicated) = (self.links_view(now), self.bandwidth.replicated_links(now));
        links.retain(|link| !replicated.contains(&link.id));
        let flows =
            links.iter().filter(|link| link.arrived >= link.usable.permille(FLOWS_PERMILLE));
        let rate = flows.fold(0_u64, |sum, link| sum.saturating_add(link.arrived.0));
        if rate > 0 && goes > 0 && !endless && view.not_heard == 0 {
            let rate = BytesPerSec(rate);
            let is_listed = view.distant.is_empty();
            let expected = is_listed.then(|| self.time_left(now, record, &movers, rate)).flatten();
            view.remaining = Some(expected.unwrap_or_else(|| rate.time_for(goes)));
        }
        view
    }

    /// How long the VMs that can go will take at a rate on the wire. `None` if no inventory lists any yet.
    fn time_left(
        &self,
        now: Instant,
        record: &Record,
        movers: &Set<EvacuationId>,
        rate: BytesPerSec,
    ) -> Option<Duration> {
        let mut sources = Vec::new();
        let mut listed = Vec::new();
        for (node, entry) in self.local.directory.nodes() {
            if record.covers(node, entry.site) && self.cluster.is_up(now, node) {
                sources.push(node);
                listed.extend(self.inventory_of(now, node).into_iter().map(|one| (node, one)));
            }
        }
        let goes = |(node, one): &(NodeId, &InventoryVm)| {
            let can_go = match one.state {
                VmState::Reserved | VmState::Moving | VmState::Switching => true,
                VmState::Queued | VmState::Failed => one.reasons.is_empty(),
                _ => false,
            };
            can_go && self.requests.selects(record.id, *node, &one.vm)
        };
        let vms: Vec<_> = listed.iter().map(|(node, one)| (*node, one)).filter(goes).collect();
        let volumes = self.volumes(&sources, movers, &vms);
        let wire = volumes.values().map(|one| one.wire).fold(0, u64::saturating_add);
        volumes.values().map(|one| one.at_least).max().map(|least| rate.time_for(wire).max(least))
    }

    /// Bytes of the VMs that must leave a host, as of its last report.
    fn bytes_at(&self, now: Instant, node: &NodeView) -> u64 {
        // Its queue counts the bytes of what can go.
        if node.queue.stuck == 0 {
            return node.queue.bytes;
        }
        let listed = self.inventory_of(now, node.id);
        let listed = listed.iter().filter(|one| one.state != VmState::Arriving);
        listed.fold(0_u64, |sum, one| sum.saturating_add(one.remaining)).max(node.queue.bytes)
    }

    /// What a host had to migrate at its last report, without what is known to have arrived.
    fn left_behind(
        &self,
        now: Instant,
        node: &NodeView,
        evacuation: EvacuationId,
        movers: &Set<EvacuationId>,
    ) -> LeftBehind {
        let queue = &node.queue;
        let told = queue.vms.saturating_add(queue.stuck);
        let mut left = LeftBehind { vms: told, unknown: queue.unknown, arrived_bytes: 0 };
        if (told, queue.unknown) == (0, 0) {
            return left;
        }
        let elsewhere = self.manifest.went_elsewhere(evacuation);
        let told_at = self.inventory.hosts().get(&node.id).map_or(now, |known| known.told_at);
        let has_arrived = |one: &InventoryVm| {
            let vm = one.vm.id;
            let mut outcomes = movers.iter().filter_map(|mover| {
                let started_at = self.requests.evacuations().get(*mover)?.started_at;
                let outcome = self.requests.outcomes().get(&(*mover, vm))?;
                Some((started_at + Duration::from_millis(outcome.end_ms), outcome))
            });
            // One that was listed there long after it had arrived elsewhere has come back.
            let left = outcomes.any(|(at, outcome)| {
                let is_back = is_certain(one.state) && at + LISTED_STILL < told_at;
                outcome.from == node.name && !is_back
            });
            elsewhere.contains(&vm) || left || self.manifest.is_recovered(movers, vm)
        };
        let is_rest =
            |one: &InventoryVm| (one.vm.state, one.state) == (RunState::ShutOff, VmState::Resting);
        let listed = self.inventory_of(now, node.id).into_iter();
        let listed = listed
            .filter(|one| one.state != VmState::Arriving && !is_rest(one) && !one.vm.is_pinned());
        let (arrived, open): (Vec<_>, Vec<_>) = listed.partition(has_arrived);
        let count = |vms: usize| u32::try_from(vms).unwrap_or(u32::MAX);
        let unknown = |vms: &[InventoryVm]| {
            count(vms.iter().filter(|one| one.state == VmState::Unknown).count())
        };
        // A host's queue report and its inventory are not of the same moment.
        left.vms = told.saturating_sub(count(arrived.len())).max(count(open.len()).min(told));
        left.unknown = queue.unknown.saturating_sub(unknown(&arrived)).max(unknown(&open));
        left.arrived_bytes = arrived.iter().fold(0, |sum, one| one.remaining.saturating_add(sum));
        left
    }

    /// Whether a host had reported what it must migrate for an evacuation before it, or its hypervisor, stopped
    /// answering.
    fn tells_what_is_left(&self, node: &NodeView, evacuation: EvacuationId) -> bool {
        let is_told = node.id == self.local.me || self.requests.is_known_by(node.id, evacuation);
        is_told && self.inventory.has_listed(node.id)
    }

    /// VMs of an evacuation whose location is in doubt, on the drained hosts and on their way into the destinations.
    fn uncertain(&self, now: Instant, record: &Record) -> u32 {
        let mut uncertain: Set<VmId> = Set::new();
        let mut untold = 0_u32;
        for (node, entry) in self.local.directory.nodes() {
            let covered = record.covers(node, entry.site);
            if !self.cluster.is_up(now, node) || !(covered || record.to.contains(&entry.site)) {
                continue;
            }
            if !self.inventory.is_known(node) {
                let queue =
                    self.cluster.observed().peer(node).map(|peer| peer.heartbeat.queue.unknown);
                untold = untold.saturating_add(queue.unwrap_or(0));
                continue;
            }
            let unknown = self.inventory_of(now, node).into_iter();
            let unknown = unknown.filter(|one| one.state == VmState::Unknown).map(|one| one.vm.id);
            uncertain.extend(unknown.filter(|vm| covered || self.may_be_of(now, record, *vm)));
        }
        let movers = self.manifest.merged_with(record.id);
        uncertain.retain(|vm| !self.manifest.is_recovered(&movers, *vm));
        untold.saturating_add(uncertain.len().try_into().unwrap_or(u32::MAX))
    }

    /// VMs that run twice, on a host that an evacuation drains or that takes its VMs.
    fn duplicates_of(&self, now: Instant, record: &Record) -> u32 {
        let concerns = |node: &NodeId| {
            let site = self.local.directory.site_of(*node);
            site.is_some_and(|site| record.covers(*node, site) || record.to.contains(&site))
        };
        let all = self
            .inventory
            .confirmed_duplicates(now)
            .filter(|(_, duplicate)| duplicate.hosts.iter().any(concerns));
        all.count().try_into().unwrap_or(u32::MAX)
    }

    /// Whether an incoming VM may belong to an evacuation: a drained host had it, or its source is not known here.
    fn may_be_of(&self, now: Instant, record: &Record, vm: VmId) -> bool {
        let mut known = false;
        for (node, entry) in self.local.directory.nodes() {
            let arrives = record.to.contains(&entry.site);
            if arrives || !self.inventory_of(now, node).iter().any(|one| one.vm.id == vm) {
                continue;
            }
            if record.covers(node, entry.site) {
                return true;
            }
            known = true;
        }
        !known
    }

    fn first_start(&self, movers: &Set<EvacuationId>) -> Option<Instant> {
        let known = movers.iter().filter_map(|mover| self.requests.evacuations().get(*mover));
        known.map(|known| known.started_at).min()
    }

    /// The outcome of each VM's last migration in these evacuations, with times from the start of the first of
    /// them, and the evacuation that it belongs to. Recovered VMs have none.
    fn outcomes_of(&self, movers: &Set<EvacuationId>) -> Map<VmId, (EvacuationId, Outcome)> {
        let started = |id| self.requests.evacuations().get(id).map(|known| known.started_at);
        let first = self.first_start(movers);
        let mut last: Map<VmId, (EvacuationId, Outcome)> = Map::new();
        for ((by, vm), outcome) in
            self.requests.outcomes().iter().filter(|((by, _), _)| movers.contains(by))
        {
            let later =
                started(*by).zip(first).map_or(0, |(at, first)| milliseconds(at.since(first)));
            let (start_ms, end_ms) =
                (outcome.start_ms.saturating_add(later), outcome.end_ms.saturating_add(later));
            if last.get(vm).is_none_or(|(_, before)| before.end_ms < end_ms) {
                last.insert(*vm, (*by, Outcome { start_ms, end_ms, ..outcome.clone() }));
            }
        }
        last.retain(|vm, _| !self.manifest.is_recovered(movers, *vm));
        last
    }

    /// Completed migrations of an evacuation, and of those that migrated VMs for it, ordered by end time.
    pub(crate) fn outcomes_view(&self, evacuation: EvacuationId) -> Vec<Outcome> {
        let all = self.outcomes_of(&self.manifest.merged_with(evacuation));
        let mut outcomes: Vec<Outcome> = all.into_values().map(|(_, outcome)| outcome).collect();
        outcomes.sort_by_key(|outcome| (outcome.end_ms, outcome.vm));
        outcomes
    }

    /// The savings of those migrations, as far as they were counted.
    pub(crate) fn savings_view(&self, evacuation: EvacuationId) -> Map<VmId, Savings> {
        let all = self.outcomes_of(&self.manifest.merged_with(evacuation)).into_iter();
        all.filter_map(|(vm, (by, _))| Some((vm, self.requests.measured(by, vm)?.savings?)))
            .collect()
    }
}
