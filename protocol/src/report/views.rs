//! Hosts, links and VMs, as this host sees them.

use alloc::{string::String, vec::Vec};
use core::time::Duration;

use super::Report;
use crate::{
    ids::{LinkId, NodeId, VmId},
    membership::Liveness,
    message::{HeadVm, HeldBack, HostReport, InventoryVm, QueueReport, Stage, VmState},
    sorted::{Map, Set},
    time::Instant,
    units::BytesPerSec,
};

/// A node as seen from here.
#[derive(Debug, Clone, Hash)]
pub struct NodeView {
    /// Its id.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// Its site's name.
    pub site: String,
    /// Its liveness.
    pub liveness: Liveness,
    /// Always `false`: every node sees every other. Kept for compatibility.
    pub distant: bool,
    /// Whether it is a steward of its site.
    pub steward: bool,
    /// Whether this node knows which VMs it has.
    pub vms_told: bool,
    /// Its host's figures, once received.
    pub host: Option<HostReport>,
    /// Its queue report, once received.
    pub queue: QueueReport,
    /// Round-trip time to it.
    pub round_trip: Option<Duration>,
}

/// A link as seen from here.
#[derive(Debug, Clone, Hash)]
pub struct LinkView {
    /// Its id.
    pub id: LinkId,
    /// Its name.
    pub name: String,
    /// Its estimated capacity.
    pub capacity: BytesPerSec,
    /// Whether that is assumed, since nobody has measured or configured it.
    pub is_guess: bool,
    /// The capacity that may be allocated to senders.
    pub usable: BytesPerSec,
    /// What arrives at its far end now.
    pub arrived: BytesPerSec,
    /// Senders, with their tokens, rate and what holds them back.
    pub senders: Vec<(String, u16, BytesPerSec, HeldBack)>,
    /// Issuers, with the tokens that they may issue.
    pub issuers: Vec<(String, u16)>,
    /// Slices that two issuers claim.
    pub contested: u16,
    /// Round-trip time.
    pub round_trip: Duration,
}

/// A VM as seen from here.
#[derive(Debug, Clone, Hash)]
pub struct VmView {
    /// Where it is.
    pub host: String,
    /// Whether that host is reachable, so that its report is current.
    pub heard: bool,
    /// Whether its hypervisor answered at its last report.
    pub answers: bool,
    /// Whether its migration may never end, because it does not converge and its policy allows no further step.
    pub endless: bool,
    /// The VM.
    pub vm: InventoryVm,
}

/// Whether a VM is in a migration that may never end.
pub(super) fn is_endless(head: &HeadVm) -> bool {
    head.yields && head.stage == Stage::Moving
}

/// Whether `old`, an unreachable host's last report of a VM, is superseded by the reachable hosts that list it.
pub(crate) fn is_overtaken(old: VmState, heard: &[VmState]) -> bool {
    // The other end of an unfinished migration reports only on its own end.
    let is_open = |state: &VmState| {
        matches!(state, VmState::Arriving | VmState::Committing | VmState::Unknown)
    };
    match old {
        VmState::Arriving => !heard.is_empty(),
        _ => heard.iter().any(|state| !is_open(state)),
    }
}

impl Report<'_> {
    pub(crate) fn nodes_view(&self, now: Instant) -> Vec<NodeView> {
        self.local
            .directory
            .nodes()
            .map(|(id, entry)| {
                let peer = self.cluster.observed().peer(id);
                let (host, queue) = if id == self.local.me {
                    (Some(self.migration.host_report()), self.scheduler.queue_report(now))
                } else {
                    peer.map(|peer| (Some(peer.heartbeat.host), peer.heartbeat.queue.clone()))
                        .unwrap_or_default()
                };
                let first_hand = self.cluster.membership().up_peer(now, id);
                NodeView {
                    id,
                    name: entry.name.clone(),
                    site: self.local.directory.site_name(entry.site),
                    liveness: self.cluster.observed().liveness(now, id),
                    distant: false,
                    steward: self.cluster.is_steward(id),
                    vms_told: self.inventory.is_known(id),
                    host,
                    queue,
                    round_trip: first_hand.or(peer).and_then(|peer| peer.round_trip),
                }
            })
            .collect()
    }

    pub(crate) fn links_view(&self, now: Instant) -> Vec<LinkView> {
        self.local
            .directory
            .links()
            .map(|(id, entry)| {
                let capacity = &self.bandwidth.capacities()[&id];
                let mut view = LinkView {
                    id,
                    name: entry.name.clone(),
                    capacity: capacity.value(),
                    is_guess: capacity.is_assumed(),
                    usable: capacity.usable(),
                    arrived: BytesPerSec(0),
                    senders: Vec::new(),
                    issuers: Vec::new(),
                    contested: self
                        .bandwidth
                        .holders()
                        .get(&id)
                        .map_or(0, |holder| holder.contested(now)),
                    round_trip: self.bandwidth.round_trip(now, id),
                };
                let receivers = self.local.directory.receivers(id);
                let own = self.migration.link_reports(now);
                let reports = self
                    .cluster
                    .observed()
                    .up(now)
                    .flat_map(|(node, peer)| {
                        peer.heartbeat.links.iter().map(move |report| (node, *report))
                    })
                    .chain(own.into_iter().map(|report| (self.local.me, report)))
                    .filter(|(_, report)| report.link == id);
                for (node, report) in reports {
                    if receivers.contains(&node) {
                        view.arrived.0 = view.arrived.0.saturating_add(report.arrived.0);
                    } else {
                        let name = self.local.directory.name(node);
                        view.senders.push((name, report.tokens, report.sent, report.held_back));
                    }
                }
                if let Some(issuer) = self.bandwidth.issuers().get(&id) {
                    view.issuers.push((self.local.directory.name(self.local.me), issuer.tokens()));
                }
                for (node, peer) in self.cluster.observed().up(now) {
                    for table in peer.heartbeat.tables.iter().filter(|table| table.link == id) {
                        let tokens = crate::tokens::slices::tokens_in(table.slices);
                        view.issuers.push((self.local.directory.name(node), tokens));
                    }
                }
                view
            })
            .collect()
    }

    pub(crate) fn doubles_view(&self, now: Instant) -> Vec<(String, Vec<String>)> {
        let name = |node: &NodeId| self.local.directory.name(*node);
        self.inventory
            .confirmed_duplicates(now)
            .map(|(_, duplicate)| {
                (duplicate.name.clone(), duplicate.hosts.iter().map(name).collect())
            })
            .collect()
    }

    pub(crate) fn vms_view(&self, now: Instant) -> Vec<VmView> {
        let mut all: Vec<(bool, VmView)> = Vec::new();
        // Only the migrations in progress: without destinations, no waiting VM is included.
        let own = self.scheduler.heads(now, &[]);
        let heads =
            self.cluster.observed().up(now).flat_map(|(_, peer)| &peer.heartbeat.queue.head);
        let endless = heads.chain(&own).filter(|head| is_endless(head)).map(|head| head.vm);
        let endless: Set<VmId> = endless.collect();
        for (node, entry) in self.local.directory.nodes() {
            let heard = self.cluster.is_up(now, node);
            let is_new = heard && !self.inventory.predates_restart(node);
            let answers = match node == self.local.me {
                true => self.host.hypervisor_down().is_none(),
                false => {
                    let peer = self.cluster.observed().peer(node);
                    peer.is_some_and(|peer| peer.heartbeat.host.hypervisor_up)
                }
            };
            let listed = self.inventory_of(now, node).into_iter();
            let host = &entry.name;
            all.extend(listed.map(|vm| {
                let endless = vm.state == VmState::Moving && endless.contains(&vm.vm.id);
                (is_new, VmView { host: host.clone(), heard, answers, endless, vm })
            }));
        }
        let told = all.iter().filter(|(is_new, _)| *is_new);
        let told = told.map(|(_, one)| (one.vm.vm.id, one.vm.state));
        let told: Map<VmId, Vec<VmState>> = told.fold(Map::new(), |mut all, (vm, state)| {
            all.entry(vm).or_insert_with(Vec::new).push(state);
            all
        });
        all.retain(|(is_new, one)| {
            let told = told.get(&one.vm.vm.id).map_or(&[][..], Vec::as_slice);
            *is_new || !is_overtaken(one.vm.state, told)
        });
        all.into_iter().map(|(_, one)| one).collect()
    }
}
