//! This host's own queue: which of its VMs must leave, in what order, and where to.

use alloc::{format, string::String, vec::Vec};
use core::time::Duration;

use super::{
    KnownInventory, Node, barred::Refusals, begun_groups::Way, departed::REFUSED_FOR, places::rank,
};
use crate::{
    arrivals::{memory_needed, too_little},
    departures::{Departure, Phase},
    ids::{EvacuationId, LinkId, NodeId, SiteId, VmId, mixed},
    membership::Liveness,
    message::{HeadVm, QueueReport, Stage},
    output::NoticeKind,
    planted::Bug,
    problem,
    sorted::Map,
    time::{Instant, milliseconds},
    tuning::{Constant, Name},
    units::BytesPerSec,
    vm::{Vm, converging_rate},
};

/// Waiting VMs told in detail in each heartbeat, besides those under way: as many as may have room at a time,
/// see [`crate::Config::departures_at_once`]. With less the others do not know what comes next; each one
/// more costs its forty bytes in every heartbeat.
pub(crate) const HEAD: Constant<usize> = Name::Head.of(4);
/// Round-trip time of a link over which nobody has been heard: between two towns. It counts until the first
/// echo. With less a first start is expected too soon, with more too late.
pub(crate) const FIRST_ROUND_TRIP: Constant<Duration> =
    Name::FirstRoundTrip.of(Duration::from_millis(50));

/// Failures after which a VM whose place is scarce does not wait for that any longer.
const PATIENT_FOR: u32 = 3;
/// How long a VM must have found no way before people are told.
const STUCK_FOR: Duration = Duration::from_secs(2);
/// Time between two looks whether one finds none.
const STUCK_LOOKS: Duration = Duration::from_millis(500);

/// A host that takes VMs, as this one sees it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Target {
    pub(super) node: NodeId,
    pub(super) link: LinkId,
    /// Memory that is free there and not yet planned for by this host, bytes.
    pub(super) free: u64,
    /// Memory that it has set aside for VMs which have not begun to move, bytes; zero where all VMs of this host
    /// find room without that.
    pub(super) reserved: u64,
}

/// A target among those of which a VM chooses one.
struct Choice {
    target: Target,
    /// Bytes of the VMs that have chosen the link already.
    before: u64,
    /// Bytes on their way to the host, as far as they are known.
    inbound: u64,
    /// Whether the link is not one by which this host's moves stand still.
    flows: bool,
    /// See [`Node::is_hoped`].
    is_hoped: bool,
    /// What the interfaces behind the link take in together, or what the fastest link carries if that is less.
    taken_in: BytesPerSec,
}

/// Where a waiting VM stands among all: those behind it do not tell for its choice of a link, so that
/// the choices of all hosts settle.
pub(super) type Rank = (core::cmp::Reverse<u8>, u64, crate::ids::VmId);

/// Notes that so many bytes more are before whatever else takes a link.
fn burden(choices: &mut [Choice], link: LinkId, bytes: u64) {
    for choice in choices.iter_mut().filter(|choice| choice.target.link == link) {
        choice.before = choice.before.saturating_add(bytes);
        choice.is_hoped = false;
    }
}

impl Node {
    /// The VMs of this host that wait for their turn, in this host's order.
    pub(super) fn waiting(&self, now: Instant) -> Vec<&Vm> {
        let able = self.hypervisor_down.is_none() && self.hindrance().is_none();
        if !self.is_emptied() || !able {
            return Vec::new();
        }
        let may_go = self
            .vms
            .values()
            .filter(|vm| self.departures.get(vm.id).is_none())
            .filter(|vm| self.arrivals.get(vm.id).is_none())
            .filter(|vm| vm.obstacles.is_empty() && self.may_leave(vm))
            .filter(|vm| self.setbacks.get(&vm.id).is_none_or(|setback| setback.not_before <= now));
        let mut waiting: Vec<&Vm> = Vec::with_capacity(self.vms.len());
        waiting.extend(may_go);
        if self.config.planted(Bug::LeftBehind) {
            waiting.retain(|vm| self.vms.keys().next_back() != Some(&vm.id));
        }
        self.take_turns(&mut waiting);
        // The longest one is always among those that the others are told of: it may be what the end
        // would wait for.
        let head = self.told_ahead();
        if waiting.len() > head {
            let longest = waiting.iter().enumerate().max_by_key(|(_, vm)| vm.bytes());
            let longest = waiting.remove(longest.map_or(0, |(index, _)| index));
            waiting.insert(head - 1, longest);
        }
        waiting
    }

    /// Waiting VMs that are told in detail: in a large cluster one less, where they are most of what is said.
    fn told_ahead(&self) -> usize {
        self.config.tuning().of(HEAD) - usize::from(self.is_large())
    }

    /// Why a VM of this host does not move although it should: all reasons. Empty if it can.
    pub(super) fn reasons(&self, now: Instant, vm: &Vm) -> Vec<String> {
        let Some(sites) = self.destinations() else { return Vec::new() };
        // What keeps a VM from leaving is no reason once it does, and no advice.
        let begun = self.departures.get(vm.id).is_some_and(Departure::begun);
        let mut reasons = if begun { Vec::new() } else { vm.obstacles.clone() };
        reasons.extend(self.why_not_alone(vm.id));
        if self.hypervisor_down.is_some() {
            let name = self.directory.name(self.me);
            reasons.push(problem!(
                HypervisorDown,
                "the hypervisor of {name} does not answer; run `lifeboat doctor` there"
            ));
        }
        if self.is_leaving(vm.id) {
            return reasons;
        }
        reasons
            .extend(self.hindrance().zip(self.hindered()).map(|((it, _), what)| it.problem(&what)));
        if let Some(setback) = self.failed_lately(now, vm.id) {
            reasons.push(problem!(
                MigrationFailed,
                "attempt {} failed: {}; see `lifeboat events` on the source",
                setback.failures,
                setback.reason
            ));
        }
        let targets = self.targets(now, &sites);
        let finds_room = targets.iter().any(|target| self.takes(now, target, vm));
        if !finds_room && !self.gets_room(now, &targets, vm) {
            reasons.extend(self.refusals(now, &sites, vm));
        }
        reasons
    }

    /// Whether there is no reason why a VM of this host, which is being evacuated to `targets`, does
    /// not move.
    fn can_go(&self, now: Instant, targets: &[Target], vm: &Vm) -> bool {
        vm.obstacles.is_empty()
            && self.may_leave(vm)
            && self.hypervisor_down.is_none()
            && (self.is_leaving(vm.id)
                || self.hindrance().is_none()
                    && self.failed_lately(now, vm.id).is_none()
                    && (targets.iter().any(|target| self.takes(now, target, vm))
                        || self.gets_room(now, targets, vm)))
    }

    /// What made the last attempt to move a VM fail, while it waits for the next one.
    fn failed_lately(&self, now: Instant, vm: VmId) -> Option<&super::Setback> {
        self.setbacks.get(&vm).filter(|one| one.failures > 0 && one.not_before > now)
    }

    /// Whether an attempt to move a VM of this host is under way that has not failed.
    fn is_leaving(&self, vm: VmId) -> bool {
        let kept = |one: &Departure| matches!(one.phase, Phase::Kept { .. });
        self.departures.get(vm).is_some_and(|one| !kept(one))
    }

    /// The hosts that take this host's VMs now, if it is being evacuated.
    pub(super) fn own_targets(&self, now: Instant) -> Option<Vec<Target>> {
        Some(self.targets(now, &self.destinations()?))
    }

    /// As [`Self::reasons`], for many VMs at one moment.
    pub(super) fn reasons_given(
        &self,
        now: Instant,
        targets: Option<&[Target]>,
        vm: &Vm,
    ) -> Vec<String> {
        match targets {
            None => Vec::new(),
            Some(targets) if self.can_go(now, targets, vm) => Vec::new(),
            Some(_) => self.reasons(now, vm),
        }
    }

    /// The next waiting VMs with the destination and the link of `targets` that each would take, as many as are
    /// told.
    pub(super) fn choices(&self, now: Instant, targets: &[Target]) -> Vec<(&Vm, NodeId, LinkId)> {
        let mut chosen = Vec::new();
        let waiting = self.waiting(now);
        if waiting.is_empty() || targets.is_empty() {
            return chosen;
        }
        let several = targets.windows(2).any(|two| two[0].link != two[1].link);
        let queued = if several { self.queued_elsewhere(now) } else { Vec::new() };
        let mut choices = self.weighed(now, targets, several);
        let grouped = waiting.iter().any(|vm| vm.policy.group().is_some());
        let mut ways = if grouped { self.ways_of_groups(now) } else { Map::new() };
        let mut counted = queued.iter().peekable();
        let places = self.places(now, targets, &waiting);
        let idle = self.idle_links(now, targets);
        for vm in waiting {
            let place = places.as_ref().map(|places| places.get(&vm.id).copied());
            let waits = place.is_some_and(|place| {
                // What room there is goes to those that come before it.
                place.is_none_or(|place| self.waits_for(now, targets, vm, place))
            });
            if waits {
                continue;
            }
            let rank = rank(vm);
            while let Some((_, link, bytes)) = counted.next_if(|(other, ..)| *other < rank) {
                burden(&mut choices, *link, *bytes);
            }
            let group = vm.policy.group();
            let way = group.and_then(|group| ways.get(&group).copied());
            // A group goes together where there is room for all.
            let behind_link = || self.behind_links.get(&vm.id).copied().filter(|_| group.is_none());
            let place = place.unwrap_or_else(behind_link);
            let drawn = idle.as_ref().filter(|_| group.is_none()).and_then(|idle| idle.draw(vm));
            let best = self.best(&choices, now, vm, way, (place, drawn));
            let Some((to, link)) = best else { continue };
            if let Some((group, site)) = group.zip(self.directory.site_of(to)) {
                ways.entry(group).or_insert(Way::Site(site));
            }
            burden(&mut choices, link, vm.bytes());
            let is_full = chosen.len() >= self.told_ahead();
            if !is_full || chosen.iter().all(|(_, _, other)| *other != link) {
                chosen.push((vm, to, link));
            }
            // The first of those that go by another link is told of, too: else that would be idle.
            let is_chosen = |one: &Choice| chosen.iter().any(|(_, _, by)| *by == one.target.link);
            if chosen.len() >= self.told_ahead() && choices.iter().all(is_chosen) {
                break;
            }
        }
        chosen
    }

    /// Whether a VM waits for its place, since another host would have to take it from somebody: until those that
    /// have that room yield it, or a short refusal is over. Who is refused again and again, or for long, goes wherever
    /// there is room.
    fn waits_for(&self, now: Instant, targets: &[Target], vm: &Vm, place: NodeId) -> bool {
        let there = targets.iter().find(|target| target.node == place);
        let setback = self.setbacks.get(&vm.id);
        let failures = setback.map_or(0, |setback| setback.failures);
        let refused = setback.and_then(|setback| setback.refused.get(&place));
        let for_long = refused.is_some_and(|(until, _)| *until > now + REFUSED_FOR);
        let takes = || there.is_some_and(|there| self.takes(now, there, vm));
        failures < PATIENT_FOR && !for_long && !self.eligibility.blocks(vm.id, place) && !takes()
    }

    /// What waits at other hosts, with the link that it would take and its bytes, in order.
    fn queued_elsewhere(&self, now: Instant) -> Vec<(Rank, LinkId, u64)> {
        let heads = self.membership.up(now).flat_map(|(_, peer)| &peer.heartbeat.queue.head);
        let waiting = heads.filter(|head| head.stage == Stage::Queued);
        let mut queued: Vec<(Rank, LinkId, u64)> = waiting
            .map(|head| {
                let rank = (core::cmp::Reverse(head.priority), head.bytes, head.vm);
                (rank, head.link, head.bytes)
            })
            .collect();
        queued.sort_unstable();
        queued
    }

    /// Whether this host is being emptied.
    pub(super) fn is_emptied(&self) -> bool {
        self.evacuations.empties(self.me, self.site)
    }

    /// For how long this host has been emptied, if it is.
    pub fn emptied_for(&self, now: Instant) -> Option<Duration> {
        self.evacuations.covering(self.me, self.site).map(|known| known.age(now)).max()
    }

    /// The sites to which this host's VMs may go; `None` if it is not being emptied.
    pub(super) fn destinations(&self) -> Option<Vec<SiteId>> {
        self.destinations_of(self.me, self.site)
    }

    /// The same of a host at `site`.
    pub(super) fn destinations_of(&self, node: NodeId, site: SiteId) -> Option<Vec<SiteId>> {
        let covering = self.evacuations.covering(node, site);
        let mut sites: Vec<SiteId> =
            covering.flat_map(|known| known.record.to.iter().copied()).collect();
        sites.sort_unstable();
        sites.dedup();
        (!sites.is_empty()).then_some(sites)
    }

    /// The evacuation that moves this host's VMs to a node.
    pub(super) fn mover_to(&self, node: NodeId) -> Option<EvacuationId> {
        self.evacuations.mover(self.me, self.site, self.directory.site_of(node)?)
    }

    /// The hosts of some sites that take VMs now.
    fn targets(&self, now: Instant, sites: &[SiteId]) -> Vec<Target> {
        if self.is_large() {
            return self.advised_targets(now, sites);
        }
        let mut targets = Vec::with_capacity(self.directory.len());
        for (node, entry) in self.directory.nodes() {
            if !sites.contains(&entry.site) || node == self.me {
                continue;
            }
            let Some(link) = self.directory.link_between(self.site, entry.site) else { continue };
            let Some(peer) = self.membership.peer(node) else { continue };
            let alive = peer.liveness(now) == Liveness::Alive;
            if !alive || !peer.heartbeat.host.takes_arrivals {
                continue;
            }
            let free = peer.heartbeat.host.memory_free.saturating_sub(self.planned_at(node));
            targets.push(Target { node, link, free, reserved: 0 });
        }
        if targets.iter().any(|target| target.free < self.largest) {
            self.note_reserved(now, &mut targets);
        }
        targets
    }

    /// Targets with what is on its way to each and, if there are `several` links to choose from, what has
    /// chosen its own.
    fn weighed(&self, now: Instant, targets: &[Target], several: bool) -> Vec<Choice> {
        // In a large cluster nobody hears what the others send where.
        let inbound = if self.is_large() { Map::new() } else { self.inbound(now) };
        let usable = targets.iter().map(|target| self.usable(target.link));
        let fastest = usable.max().unwrap_or_default();
        let mut links: Map<LinkId, Choice> = Map::new();
        let mut weigh = |target: &Target| {
            let link = target.link;
            let of_link = links.entry(link).or_insert_with(|| {
                let before = if several { self.bytes_chosen(now, link) } else { 0 };
                Choice {
                    target: *target,
                    before,
                    inbound: 0,
                    flows: !self.stands_still(now, link),
                    is_hoped: self.is_hoped(now, link, before),
                    taken_in: if several { self.taken_in(now, link, fastest) } else { fastest },
                }
            });
            let inbound = inbound.get(&target.node).copied().unwrap_or(0);
            Choice { target: *target, inbound, ..*of_link }
        };
        targets.iter().map(&mut weigh).collect()
    }

    /// What is on its way to each host from others, so that their interfaces are used evenly. What leaves here counts
    /// only where the interface there is the slower one: else it goes one after the other, and where the last one went
    /// the next one can.
    pub(super) fn inbound(&self, now: Instant) -> Map<NodeId, u64> {
        let heads = self.membership.up(now).flat_map(|(_, peer)| &peer.heartbeat.queue.head);
        let others = heads.filter_map(|head| Some((head.to?, head.bytes)));
        let side_by_side = |one: &&Departure| {
            let there = self.nic_of(one.to);
            there.0 > 0 && there < self.host.nic_speed && one.stage().is_some()
        };
        let own = self.departures.all().filter(side_by_side);
        let mut to: Map<NodeId, u64> = Map::new();
        for (node, bytes) in others.chain(own.map(|one| (one.to, one.remaining()))) {
            let inbound = to.entry(node).or_default();
            *inbound = inbound.saturating_add(bytes);
        }
        to
    }

    /// The same in a large cluster: of the rooms that this node was told of those that have not shown
    /// to be silent or full since.
    fn advised_targets(&self, now: Instant, sites: &[SiteId]) -> Vec<Target> {
        let mut targets = Vec::new();
        for link in self.holders.keys().copied() {
            for room in self.advised_rooms(now, link) {
                let site = self.directory.site_of(room.node);
                let named = site.is_some_and(|site| sites.contains(&site));
                let alive = self.membership.liveness(now, room.node) == Liveness::Alive;
                let host = self.membership.peer(room.node).filter(|_| alive);
                let host = host.map(|peer| peer.heartbeat.host);
                let silent = now.since(self.silent_since(room.node)) > self.config.suspect_after;
                let deaf = self.partners.contains_key(&room.node) && !alive && silent;
                let open = host.is_none_or(|host| host.takes_arrivals);
                if room.node == self.me || !named || deaf || !open {
                    continue;
                }
                let free = host.map_or(room.memory_free, |host| host.memory_free);
                let free = free.saturating_sub(self.planned_at(room.node));
                targets.push(Target { node: room.node, link, free, reserved: 0 });
            }
        }
        targets
    }

    /// Memory that this host's departures which have not begun want at `node`, bytes, and that the free memory
    /// which it tells does not lack yet.
    fn planned_at(&self, node: NodeId) -> u64 {
        if self.departures.is_empty() {
            return 0;
        }
        let peer = self.membership.peer(node);
        let told =
            |one: &Departure| peer.is_some_and(|peer| peer.heartbeat.arriving.contains(&one.id.vm));
        let planned = self.departures.all().filter(|one| one.to == node && !one.begun());
        planned.filter(|one| !told(one)).map(|one| memory_needed(&one.vm)).sum()
    }

    /// Why a VM did not get to `node` a moment ago, if it did not.
    fn refusal(&self, now: Instant, vm: &Vm, node: NodeId) -> Option<&str> {
        let refused = self.setbacks.get(&vm.id).and_then(|one| one.refused.get(&node));
        refused.filter(|(until, _)| *until > now).map(|(_, why)| why.as_str())
    }

    pub(super) fn has_refused(&self, now: Instant, vm: &Vm, node: NodeId) -> bool {
        self.refusal(now, vm, node).is_some() || self.eligibility.blocks(vm.id, node)
    }

    pub(super) fn takes(&self, now: Instant, target: &Target, vm: &Vm) -> bool {
        memory_needed(vm) <= target.free && !self.has_refused(now, vm, target.node)
    }

    /// Hosts that an evacuation empties, too, and that do not know it yet, with what they have.
    pub(super) fn unaware(
        &self,
        now: Instant,
        evacuation: EvacuationId,
    ) -> impl Iterator<Item = (NodeId, &KnownInventory)> {
        let record = self.evacuations.get(evacuation).map(|known| &known.record);
        let unaware = self.inventories.iter().filter(move |(node, _)| {
            let site = self.directory.site_of(**node);
            let covered =
                record.zip(site).is_some_and(|(record, site)| record.covers(**node, site));
            covered && self.membership.is_up(now, **node) && !self.knows(**node, evacuation)
        });
        unaware.map(|(node, known)| (*node, known))
    }

    /// Of the hosts that take a VM the best, and the link there. Where several links lead away, one on
    /// which something flows is taken; then the `place` that leaves the others room, where that is scarce; then
    /// one that has passed its check; then
    /// one that is the way of the VM's group, then an idle link that it has `drawn`, else the one on which it would be over first; of a
    /// group in which all choose at once, the same site; then the host whose interface would have taken in
    /// all that is on its way first, this VM included, then one with about the most memory.
    fn best(
        &self,
        choices: &[Choice],
        now: Instant,
        vm: &Vm,
        way: Option<Way>,
        (place, drawn): (Option<NodeId>, Option<LinkId>),
    ) -> Option<(NodeId, LinkId)> {
        use core::cmp::Reverse;
        type Merit = (
            bool,
            (bool, bool),
            (bool, bool),
            (Reverse<Duration>, bool),
            u64,
            Reverse<u128>,
            u32,
            u64,
        );
        let mut best: Option<(Merit, NodeId, LinkId)> = None;
        let usable = |choice: &Choice| self.usable(choice.target.link);
        let most = choices.iter().map(usable).max().unwrap_or_default();
        // The link may be found to carry more while it moves.
        let rate = |choice: &Choice| match self.nic_of(choice.target.node) {
            BytesPerSec(0) => usable(choice),
            interface => interface,
        };
        let fastest = choices.iter().map(rate).max().unwrap_or_default();
        let half = fastest.time_for(vm.bytes() / 2).as_nanos().max(1);
        for choice in choices.iter().filter(|choice| self.takes(now, &choice.target, vm)) {
            let target = &choice.target;
            let capacity = if choice.is_hoped { most } else { usable(choice) };
            let capacity = capacity.min(choice.taken_in);
            let over = capacity.time_for(choice.before.saturating_add(vm.bytes()));
            // Hosts that choose in the same moment choose different ones among those alike.
            let arrived = rate(choice).time_for(choice.inbound.saturating_add(vm.bytes()));
            let arrived = arrived.as_nanos().div_ceil(half);
            let alike = target.free.checked_ilog2().unwrap_or(0);
            let spread = mixed(vm.id.spread(), target.node.0);
            let site = self.directory.site_of(target.node);
            let together = way.is_none_or(|way| way.leads(site, target.link));
            let as_group = vm.policy.group().zip(site);
            let as_group = as_group.map_or(0, |(group, site)| mixed(group.0, site.0));
            let leaves_room = place == Some(target.node);
            let merit = (
                choice.flows,
                (leaves_room, self.eligibility.passes(vm.id, target.node)),
                (together, drawn == Some(target.link)),
                (Reverse(over), !choice.is_hoped),
                as_group,
                Reverse(arrived),
                alike,
                spread,
            );
            if best.is_none_or(|(most, _, _)| merit > most) {
                best = Some((merit, target.node, target.link));
            }
        }
        best.map(|(_, node, link)| (node, link))
    }

    /// Whether a link counts as the fastest, since nobody knows how fast it is, and nobody is about to try it: else nobody ever
    /// would. `chosen`: bytes of VMs that have chosen it.
    pub(super) fn is_hoped(&self, now: Instant, link: LinkId, chosen: u64) -> bool {
        let Some(capacity) = self.capacities.get(&link) else { return false };
        let waits = |other: LinkId, stage: Stage| other == link && stage == Stage::Reserved;
        let is_awaited = || {
            let mut others =
                self.membership.up(now).flat_map(|(_, peer)| &peer.heartbeat.queue.head);
            let mut own = self.departures.all().filter_map(|one| Some((one.link, one.stage()?)));
            others.any(|vm| waits(vm.link, vm.stage)) || own.any(|(link, stage)| waits(link, stage))
        };
        chosen == 0 && capacity.is_unknown() || capacity.is_open() && !is_awaited()
    }

    /// Why no host takes a VM: a reason for each host, or for those that have the same.
    fn refusals(&self, now: Instant, sites: &[SiteId], vm: &Vm) -> Vec<String> {
        let mut reasons = Refusals::default();
        if self.is_large() {
            for target in self.targets(now, sites) {
                reasons.add_all(
                    &self.directory.name(target.node),
                    self.eligibility.blockers(vm.id, target.node),
                );
            }
            let mut reasons = reasons.into_reasons();
            reasons.push(problem!(
                NoMemory,
                "no known destination has enough free memory; free some, or add a site to \
                 --to"
            ));
            return reasons;
        }
        let failed = self.failed_lately(now, vm.id).map(|setback| setback.reason.as_str());
        for (node, entry) in self.directory.nodes() {
            if !sites.contains(&entry.site) || node == self.me {
                continue;
            }
            let alive = self.membership.liveness(now, node) == Liveness::Alive;
            let host = self.membership.peer(node).filter(|_| alive).map(|one| one.heartbeat.host);
            let why = match host {
                _ if self.directory.link_between(self.site, entry.site).is_none() => {
                    problem!(SameSite, "in the same site as the VM; name another site with --to")
                }
                None => problem!(HostUnreachable, "unreachable; run `lifeboat doctor` there"),
                Some(host) if !host.takes_arrivals => self.why_no_arrivals(node, &host),
                Some(_) if self.eligibility.blocks(vm.id, node) => {
                    reasons.add_all(&entry.name, self.eligibility.blockers(vm.id, node));
                    continue;
                }
                Some(host) => match self.refusal(now, vm, node) {
                    // The reason stands beside the attempt that failed.
                    Some(why) if failed.is_some_and(|failed| failed.ends_with(why)) => {
                        problem!(
                            RetryPending,
                            "the last attempt failed; wait, or see `lifeboat events` on the \
                         source"
                        )
                    }
                    Some(why) => problem!(
                        RetryPending,
                        "the last attempt failed: {why}; wait, or see `lifeboat events` on \
                         the source"
                    ),
                    None => {
                        let free = host.memory_free.saturating_sub(self.planned_at(node));
                        let (needed, free) = too_little(memory_needed(vm), free);
                        problem!(
                            NoMemory,
                            "{needed} MiB of memory are needed and {free} MiB are free; \
                             free memory there, or add a site to --to"
                        )
                    }
                },
            };
            reasons.add(&entry.name, why);
        }
        let mut reasons = reasons.into_reasons();
        if reasons.is_empty() {
            reasons.push(problem!(
                NoDestination,
                "the destination sites have no hosts; name another site with --to"
            ));
        }
        reasons
    }

    /// Bytes of the VMs that have chosen a link.
    pub(super) fn bytes_chosen(&self, now: Instant, link: LinkId) -> u64 {
        let chosen = |vm: &HeadVm| vm.link == link && vm.stage != Stage::Queued;
        let others = self.membership.up(now).flat_map(|(_, peer)| &peer.heartbeat.queue.head);
        let others = others.filter(|vm| chosen(vm)).map(|vm| vm.bytes);
        let own = self.departures.all().filter(|one| one.link == link && one.stage().is_some());
        others.chain(own.map(|one| one.remaining())).fold(0, u64::saturating_add)
    }

    /// The rate below which a VM must not start: what its dirtying asks for. Never more than the link,
    /// its streams and the interfaces carry: a guest that outruns those must be slowed down or
    /// paused.
    fn floor(
        &self,
        vm: &Vm,
        capacity: BytesPerSec,
        most: BytesPerSec,
        reach: BytesPerSec,
    ) -> BytesPerSec {
        let converging = converging_rate(self.config.tuning(), vm.rewrites()).min(capacity);
        converging.limited_by([reach, most])
    }

    /// The most that the interfaces here and at a destination carry; zero if neither is known.
    pub(super) fn most_to(&self, to: NodeId) -> BytesPerSec {
        self.most_between(self.me, to)
    }

    /// The same of two hosts.
    pub(crate) fn most_between(&self, from: NodeId, to: NodeId) -> BytesPerSec {
        let known = [from, to].map(|node| self.nic_of(node)).into_iter().filter(|nic| nic.0 > 0);
        known.min().unwrap_or(BytesPerSec(0))
    }

    /// Whether the interface of a host that takes VMs is known to carry less than a link that leads there.
    pub(super) fn is_slower(&self, node: NodeId, link: LinkId) -> bool {
        let usable = self.usable(link);
        let nic = self.nic_of(node);
        nic.0 > 0 && nic < usable
    }

    /// The VMs under way and the next ones, as the others need to know them. `targets`: the hosts that take
    /// this host's VMs now.
    pub(crate) fn heads(&self, now: Instant, targets: &[Target]) -> Vec<HeadVm> {
        let choices = self.choices(now, targets);
        if choices.is_empty() && self.departures.is_empty() {
            return Vec::new();
        }
        let reach: Map<LinkId, BytesPerSec> =
            self.holders.keys().map(|link| (*link, self.reach(now, *link))).collect();
        let reach = |link| reach.get(&link).copied().unwrap_or(BytesPerSec(0));
        let setup_ms = self.setup.map_or(0, milliseconds).try_into().unwrap_or(u32::MAX);
        let departing = self.departures.all().filter_map(|departure| {
            let capacity = self.capacities.get(&departure.link)?.usable();
            let most = self.most_to(departure.to);
            let most = match departure.limit {
                Some(limit) if most.0 == 0 || limit < most => limit,
                _ => most,
            };
            let reach = reach(departure.link);
            let told = now.since(departure.left_at);
            let head = HeadVm {
                vm: departure.id.vm,
                evacuation: departure.evacuation,
                link: departure.link,
                stage: departure.stage()?,
                priority: departure.vm.policy.priority,
                bytes: departure.on_the_wire(departure.foreseen()),
                whole: departure.on_the_wire(departure.vm.bytes()),
                dirty_rate: departure.progress.dirty_rate.max(departure.vm.rewrites()),
                floor: self.floor(&departure.vm, capacity, most, reach),
                most,
                reach,
                to: Some(departure.to),
                towards: None,
                rate: BytesPerSec(departure.on_the_wire(departure.rate.0)),
                setup_ms,
                yields: departure.yields,
                group: self.grouped(&departure.vm),
            };
            Some(head.later(told))
        });
        let mut heads = Vec::with_capacity(self.departures.all().count() + choices.len());
        heads.extend(departing);
        for (vm, to, link) in choices {
            let Some(evacuation) = self.mover_to(to) else { continue };
            let Some(capacity) = self.capacities.get(&link) else { continue };
            let reach = reach(link);
            let most = self.most_to(to);
            heads.push(HeadVm {
                vm: vm.id,
                evacuation,
                link,
                stage: Stage::Queued,
                priority: vm.policy.priority,
                bytes: vm.bytes(),
                whole: vm.bytes(),
                dirty_rate: vm.rewrites(),
                floor: self.floor(vm, capacity.usable(), most, reach),
                most,
                reach,
                to: None,
                towards: Some(to).filter(|to| self.is_slower(*to, link)),
                rate: BytesPerSec(0),
                setup_ms,
                yields: false,
                group: self.grouped(vm),
            });
        }
        heads
    }

    /// VMs of this host that are on their way neither in nor out, and not left over of one that is elsewhere.
    fn resting(&self) -> impl Iterator<Item = &Vm> {
        self.vms.values().filter(|vm| {
            self.departures.get(vm.id).is_none()
                && self.arrivals.get(vm.id).is_none()
                && !self.is_left_over(vm)
        })
    }

    /// Bytes that this host has still to send of what can go: what it tells the others, since all must
    /// order by the same figures. `targets`: the hosts that take them, if it is being emptied.
    pub(super) fn bytes_left(&self, now: Instant, targets: Option<&[Target]>) -> u64 {
        let under_way = self.departures.all().map(Departure::remaining);
        let going = targets
            .into_iter()
            .flat_map(|targets| self.resting().filter(move |vm| self.can_go(now, targets, vm)));
        let waiting = going.map(Vm::bytes);
        under_way.chain(waiting).fold(0, u64::saturating_add)
    }

    /// What this host still has to move.
    pub(crate) fn queue_report(&self, now: Instant) -> QueueReport {
        let targets = self.own_targets(now);
        let targets = targets.as_deref();
        let mut report = QueueReport {
            head: self.heads(now, targets.unwrap_or_default()),
            vms: self.departures.all().count().try_into().unwrap_or(u32::MAX),
            bytes: self.bytes_left(now, targets),
            unknown: self.uncertain_here(now).try_into().unwrap_or(u32::MAX),
            stuck: 0,
        };
        if let Some(targets) = targets {
            for vm in self.resting() {
                match self.can_go(now, targets, vm) {
                    true => report.vms += 1,
                    false => report.stuck += 1,
                }
            }
        }
        report
    }

    /// Says once for each VM why it cannot go, if that lasts.
    pub(super) fn tell_stuck(&mut self, now: Instant, fx: &mut crate::effects::Effects) {
        if now.since(self.stuck_looked_at) < STUCK_LOOKS {
            return;
        }
        self.stuck_looked_at = now;
        let Some(evacuation) = self.evacuations.covering(self.me, self.site).next() else { return };
        let Some(sites) = self.destinations() else { return };
        // Nobody can be known to be missing before they had the time to be heard.
        let heard_for = match self.is_large() {
            true => now.since(self.started_at.max(evacuation.changed_at)),
            false => now.since(self.started_at),
        };
        if heard_for < self.config.dead_after {
            return;
        }
        let id = evacuation.record.id;
        let targets = self.targets(now, &sites);
        let stuck: Vec<(crate::ids::VmId, String, Vec<String>)> = self
            .vms
            .values()
            .filter(|vm| {
                self.departures.get(vm.id).is_none()
                    && !self.setbacks.contains_key(&vm.id)
                    && !self.is_left_over(vm)
            })
            .filter(|vm| !self.can_go(now, &targets, vm))
            .map(|vm| (vm.id, vm.name.clone(), self.reasons(now, vm)))
            .filter(|(_, _, reasons)| !reasons.is_empty())
            .collect();
        let before = core::mem::take(&mut self.stuck_since);
        for (vm, name, reasons) in stuck {
            // Room that changes hands is told of a moment later.
            let since = before.get(&vm).copied().unwrap_or(now);
            if now.since(since) < STUCK_FOR {
                self.stuck_since.insert(vm, since);
                continue;
            }
            let text = format!("{name} is blocked: {}", reasons.join("; "));
            self.setbacks.entry(vm).or_default().reason = reasons.join("; ");
            fx.vm_notice(NoticeKind::Failed, vm, id, text);
        }
    }

    /// Round-trip time over a link, as the carrier or heartbeats measured it.
    pub(crate) fn link_round_trip(&self, now: Instant, link: LinkId) -> Duration {
        if let Some(measured) = self.samples.get(now, link).and_then(|sample| sample.round_trip) {
            return measured;
        }
        let far =
            self.directory.link(link).map_or(&[][..], |entry| match self.site == entry.from {
                true => &entry.to,
                false => core::slice::from_ref(&entry.from),
            });
        let heard = far.iter().filter_map(|site| self.rooms.get(site)).flat_map(Map::keys);
        let round_trips = heard.filter_map(|node| self.membership.up_peer(now, *node)?.round_trip);
        round_trips.min().unwrap_or(self.config.tuning().of(FIRST_ROUND_TRIP))
    }
}
