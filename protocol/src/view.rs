//! What a node knows, for people, metrics and checkers. Read-only.

use alloc::{string::String, vec::Vec};
use core::time::Duration;

use crate::{
    arrivals::{Arrival, Phase},
    capacity::Capacity,
    departures::Departure,
    ids::{EvacuationId, LinkId, NodeId, SiteId, VmId},
    membership::Liveness,
    message::{Echo, HeadVm, HeldBack, HostReport, InventoryVm, QueueReport, Stage, VmState},
    node::{Node, shown::is_overtaken},
    sorted::{Map, Set},
    time::Instant,
    units::BytesPerSec,
};

mod evacuation;

pub use evacuation::EvacuationView;

pub use crate::node::{
    elsewhere::runs_twice,
    ended::ended_on_its_way,
    fallen::{Fall, Fallen},
    manifest::{Gone, Way},
};

/// A node as seen from here.
#[derive(Debug, Clone)]
pub struct NodeView {
    /// Its id.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// Its site's name.
    pub site: String,
    /// How it stands.
    pub liveness: Liveness,
    /// Always `false`: every node sees every other. Kept for compatibility.
    pub distant: bool,
    /// Whether it is a steward of its site in a large cluster: one that hears all hosts there.
    pub steward: bool,
    /// Whether this node knows which VMs it has.
    pub vms_told: bool,
    /// Its host, once heard.
    pub host: Option<HostReport>,
    /// Its queue, once heard.
    pub queue: QueueReport,
    /// Round-trip time to it.
    pub round_trip: Option<Duration>,
}

/// A link as seen from here.
#[derive(Debug, Clone)]
pub struct LinkView {
    /// Its id.
    pub id: LinkId,
    /// Its name.
    pub name: String,
    /// What it is taken to carry.
    pub capacity: BytesPerSec,
    /// Whether that is assumed, since nobody has measured or configured it.
    pub is_guess: bool,
    /// What may be divided among the senders.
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
#[derive(Debug, Clone)]
pub struct VmView {
    /// Where it is.
    pub host: String,
    /// Whether that host is heard, so that what it said is not old.
    pub heard: bool,
    /// Whether its hypervisor answered when it was heard last.
    pub answers: bool,
    /// Whether it moves, does not converge, and its policy allows no further step, so that its move may never
    /// end.
    pub endless: bool,
    /// The VM.
    pub vm: InventoryVm,
}

impl Node {
    /// What a link is taken to carry here.
    pub fn estimate_of(&self, link: LinkId) -> BytesPerSec {
        self.capacities.get(&link).map_or(BytesPerSec(0), Capacity::value)
    }

    /// This node's id.
    pub fn id(&self) -> NodeId {
        self.me
    }

    /// Who is who.
    pub fn directory(&self) -> &crate::Directory {
        &self.directory
    }

    /// Whether a guest is paused, or may be any moment, for a switchover that this node has to see through:
    /// without it that guest would stand still until it is back.
    pub fn sees_switchover_through(&self) -> bool {
        self.departures.all().any(Departure::switches_over)
            || self.arrivals.all().any(Arrival::waits_complete)
    }

    /// Whether a guest runs ahead of its memory, out of here or into here: it would end without the rest.
    pub fn has_guest_ahead(&self) -> bool {
        let comes = |one: &Arrival| one.vm.policy.post_copy && one.phase == Phase::Expected;
        self.departures.all().any(|one| one.ahead) || self.arrivals.all().any(comes)
    }

    /// Why the hypervisor here does not answer, if it does not.
    pub fn hypervisor_down(&self) -> Option<&str> {
        self.hypervisor_down.as_deref()
    }

    /// Moves out of here.
    pub fn departures(&self) -> &crate::departures::Departures {
        &self.departures
    }

    /// Moves into here.
    pub fn arrivals(&self) -> &crate::arrivals::Arrivals {
        &self.arrivals
    }

    /// What an issuer of this node's says to be out to a sender; zero if it issues nothing there.
    pub fn issued(&self, link: LinkId) -> u16 {
        self.issuers.get(&link).map_or(0, |issuer| issuer.tokens())
    }

    /// Whether this node has tokens of a link, or may have without hearing anything more.
    pub fn may_hold(&self, now: Instant, link: LinkId) -> bool {
        self.holders.get(&link).is_some_and(|holder| holder.holds(now))
    }

    /// When its tokens of a link may next become others without an input.
    pub fn tokens_change_at(&self, now: Instant, link: LinkId) -> Option<Instant> {
        self.holders.get(&link)?.next_end(now)
    }

    /// The records of all evacuations that this node knows.
    pub fn evacuation_records(&self) -> impl Iterator<Item = &crate::evacuation::Record> {
        self.evacuations.all().map(|known| &known.record)
    }

    /// See [`crate::evacuation::Evacuations::emptying`].
    pub fn evacuation_emptying(&self, sites: &[SiteId]) -> Option<EvacuationId> {
        self.evacuations.emptying(sites)
    }

    /// How many times this node has asked for something to be made durable: the number of the last.
    pub fn written(&self) -> u64 {
        self.persists
    }

    /// VMs that left here for a node and are not given to it any more, by name.
    pub fn not_given_to(&self, node: NodeId) -> Vec<String> {
        self.stranded.names_of(node).collect()
    }

    /// The newest heartbeat of this node, as one that hears it names it.
    pub fn newest_heartbeat(&self) -> Echo {
        let (node, incarnation, number) = (self.me, self.incarnation, self.heartbeat_number);
        Echo { node, incarnation, number, held_us: 0 }
    }

    /// Whether this node knows an evacuation.
    pub fn knows_of(&self, evacuation: EvacuationId) -> bool {
        self.evacuations.get(evacuation).is_some()
    }

    /// Whether this node knows an evacuation that nobody has cancelled.
    pub fn goes_on(&self, evacuation: EvacuationId) -> bool {
        let known = self.evacuations.get(evacuation);
        known.is_some_and(|known| known.record.state == crate::evacuation::State::Active)
    }

    /// A VM of this host that is the first in the common order of a link of those that do not move
    /// yet, and that link; none that waits for more of the link than is left over, since others go before that.
    pub fn first_waiting(&self, now: Instant) -> Option<(LinkId, crate::VmId)> {
        self.holders.keys().find_map(|link| Some((*link, self.advised_first(now, *link)?)))
    }

    fn is_steward(&self, node: NodeId) -> bool {
        self.directory.site_of(node).is_some_and(|site| self.stewards.of(site).contains(&node))
    }

    /// Whether this node knows which VMs a node has: it is that node, or was told.
    pub(crate) fn knows_vms_of(&self, node: NodeId) -> bool {
        node == self.me || self.inventories.contains_key(&node)
    }

    /// All listed nodes.
    pub fn nodes_view(&self, now: Instant) -> Vec<NodeView> {
        self.directory
            .nodes()
            .map(|(id, entry)| {
                let peer = self.observed().peer(id);
                let (host, queue) = if id == self.me {
                    (Some(self.host_report()), self.queue_report(now))
                } else {
                    peer.map(|peer| (Some(peer.heartbeat.host), peer.heartbeat.queue.clone()))
                        .unwrap_or_default()
                };
                let first_hand = self.membership.up_peer(now, id);
                NodeView {
                    id,
                    name: entry.name.clone(),
                    site: self.directory.site_name(entry.site),
                    liveness: self.observed().liveness(now, id),
                    distant: false,
                    steward: self.is_steward(id),
                    vms_told: self.knows_vms_of(id),
                    host,
                    queue,
                    round_trip: first_hand.or(peer).and_then(|peer| peer.round_trip),
                }
            })
            .collect()
    }

    /// All links.
    pub fn links_view(&self, now: Instant) -> Vec<LinkView> {
        self.directory
            .links()
            .map(|(id, entry)| {
                let capacity = &self.capacities[&id];
                let mut view = LinkView {
                    id,
                    name: entry.name.clone(),
                    capacity: capacity.value(),
                    is_guess: capacity.is_guess(),
                    usable: capacity.usable(),
                    arrived: BytesPerSec(0),
                    senders: Vec::new(),
                    issuers: Vec::new(),
                    contested: self.holders.get(&id).map_or(0, |holder| holder.contested(now)),
                    round_trip: self.link_round_trip(now, id),
                };
                let receivers = self.directory.receivers(id);
                let own = self.own_link_reports(now);
                let reports = self
                    .observed()
                    .up(now)
                    .flat_map(|(node, peer)| {
                        peer.heartbeat.links.iter().map(move |report| (node, *report))
                    })
                    .chain(own.into_iter().map(|report| (self.me, report)))
                    .filter(|(_, report)| report.link == id);
                for (node, report) in reports {
                    if receivers.contains(&node) {
                        view.arrived.0 = view.arrived.0.saturating_add(report.arrived.0);
                    } else {
                        let name = self.directory.name(node);
                        view.senders.push((name, report.tokens, report.sent, report.held_back));
                    }
                }
                if let Some(issuer) = self.issuers.get(&id) {
                    view.issuers.push((self.directory.name(self.me), issuer.tokens()));
                }
                for (node, peer) in self.observed().up(now) {
                    for table in peer.heartbeat.tables.iter().filter(|table| table.link == id) {
                        let tokens = crate::tokens::slices::tokens_in(table.slices);
                        view.issuers.push((self.directory.name(node), tokens));
                    }
                }
                view
            })
            .collect()
    }

    pub(crate) fn is_heard(&self, now: Instant, node: NodeId) -> bool {
        node == self.me || self.observed().is_up(now, node)
    }

    pub(crate) fn knows(&self, node: NodeId, evacuation: EvacuationId) -> bool {
        self.heard_of.get(&node).is_some_and(|heard_of| heard_of.contains(&evacuation))
    }

    /// VMs that run twice, by name, each with the hosts that say so.
    pub fn doubles_view(&self, now: Instant) -> Vec<(String, Vec<String>)> {
        let name = |node: &NodeId| self.directory.name(*node);
        self.sure_doubles(now)
            .map(|(_, double)| (double.name.clone(), double.hosts.iter().map(name).collect()))
            .collect()
    }

    /// All VMs of all hosts, as last heard, without what a host that is silent, or was until a moment
    /// ago, said of a VM that others have told more of since.
    pub fn vms_view(&self, now: Instant) -> Vec<VmView> {
        let mut all: Vec<(bool, VmView)> = Vec::new();
        // Those under way: without anybody to take them none of those that wait are among them.
        let own = self.heads(now, &[]);
        let heads = self.observed().up(now).flat_map(|(_, peer)| &peer.heartbeat.queue.head);
        let endless = heads.chain(&own).filter(|head| is_endless(head)).map(|head| head.vm);
        let endless: Set<VmId> = endless.collect();
        for (node, entry) in self.directory.nodes() {
            let heard = self.is_heard(now, node);
            let is_new = heard && !self.tells_of_former_life(node);
            let answers = match node == self.me {
                true => self.hypervisor_down.is_none(),
                false => {
                    let peer = self.observed().peer(node);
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

    /// Whether a node that was started anew has not told of its VMs since.
    pub(crate) fn tells_of_former_life(&self, node: NodeId) -> bool {
        let told = self.inventories.get(&node).map(|known| known.incarnation);
        let speaks = self.observed().peer(node).map(|peer| peer.heartbeat.incarnation);
        told < speaks
    }
}

/// Whether a VM moves whose move may never end.
fn is_endless(head: &HeadVm) -> bool {
    head.yields && head.stage == Stage::Moving
}
