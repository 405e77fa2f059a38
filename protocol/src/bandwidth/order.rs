//! Puts the VMs that want a link in order, and computes their shares.

use alloc::vec::Vec;
use core::{ops::Deref, time::Duration};

use super::{Bandwidth, State, interfaces::TakenByOthers};
use crate::{
    allocation::{Share, allocate},
    capacity::Capacity,
    ids::{LinkId, NodeId, VmId},
    membership::{Liveness, Peer},
    message::{HeadVm, Stage},
    order::{Contender, common_order, hosts_first::HostsFirst},
    planted::Bug,
    sorted::Map,
    time::{Instant, milliseconds},
    tuning::{Constant, Name, Tuning},
    units::BytesPerSec,
};

/// VMs in a link's order, besides those with shares, that reserve memory early: the next one, and one in case that
/// fails. With fewer the link waits for a reservation; more hold memory that others could use.
pub(crate) const RESERVED_AHEAD: Constant<usize> = Name::ReservedAhead.of(2);

/// Time from the order to start until the first bytes flow, as long as nobody has measured it: sockets,
/// processes and the journal. Less leaves the link idle before the second VM, more begins that too early.
pub(crate) const FIRST_SETUP: Constant<Duration> = Name::FirstSetup.of(Duration::from_millis(500));

/// The same in round trips: three for the streams.
pub(crate) const FIRST_SETUP_ROUND_TRIPS: Constant<u32> = Name::FirstSetupRoundTrips.of(3);

/// Most waiting VMs that are put in order. No link is shared among more, and sorting thousands many times a second
/// would be most of a steward's work.
const ORDERED: usize = 500;

/// A host that VMs leave, as the order needs to know it.
pub(crate) struct Source {
    node: NodeId,
    /// Bytes that it has still to send, of all its VMs.
    bytes: u64,
    nic: BytesPerSec,
    /// See [`Contender::time_left`].
    pub(crate) time_left: Option<Duration>,
}

/// The common orders of links.
pub(super) type Orders = Map<LinkId, Vec<Contender>>;

/// The VMs that get a reservation: all that have a share, and the next ones.
pub(super) fn to_reserve<'a>(
    tuning: Tuning,
    order: &'a [Contender],
    shares: &'a [Share],
) -> impl Iterator<Item = &'a Contender> {
    let has_share = |one: &&Contender| shares.iter().any(|share| share.vm == one.vm.vm);
    let ahead = order.iter().filter(move |one| !has_share(one)).take(tuning.of(RESERVED_AHEAD));
    order.iter().filter(has_share).chain(ahead)
}

/// A host that has not migrated anything yet is assumed to start as slowly as the slowest that has.
pub(super) fn fill_in_setups(tuning: Tuning, round_trip: Duration, order: &mut [Contender]) {
    let known = order.iter().map(|one| one.vm.setup_ms).max().filter(|slowest| *slowest > 0);
    let guess = || tuning.of(FIRST_SETUP) + round_trip * tuning.of(FIRST_SETUP_ROUND_TRIPS);
    let known = known.unwrap_or_else(|| milliseconds(guess()) as u32);
    for one in order.iter_mut().filter(|one| one.vm.setup_ms == 0) {
        one.vm.setup_ms = known;
    }
}

impl State {
    pub(crate) fn set_hosts_first(&mut self, first: HostsFirst) {
        self.hosts_first = first;
    }
}

impl<S: Deref<Target = State>> Bandwidth<'_, S> {
    /// All VMs that senders have reported for a link, in order.
    pub(super) fn order(&self, now: Instant, link: LinkId) -> Vec<Contender> {
        let proven = self.state.capacities.get(&link).map_or(BytesPerSec(1), Capacity::proven);
        let capacity = self.receivable(now, link, proven);
        // An unreachable sender gets nothing new, so the next in order need not wait until it counts as dead.
        let alive = |peer: &Peer| peer.liveness(now) == Liveness::Alive;
        let heads = |peer: &Peer| !peer.heartbeat.queue.head.is_empty();
        let peers = self.cluster.membership().peers();
        let mut heard: Vec<(NodeId, &Peer)> = Vec::with_capacity(peers.size_hint().0);
        heard.extend(peers.filter(|(_, peer)| alive(peer) && heads(peer)));
        let wants = |vm: &HeadVm| vm.link == link;
        if !heard.iter().any(|(_, peer)| peer.heartbeat.queue.head.iter().any(wants)) {
            return Vec::new();
        }
        let heads = heard.iter().flat_map(|(source, peer)| {
            peer.heartbeat.queue.head.iter().map(move |vm| (*source, vm))
        });
        let taken = TakenByOthers::of(link, heads);
        let mut remaining = 0_u64;
        let mut all: Vec<Contender> = Vec::new();
        for (source, peer) in heard {
            let bytes = peer.heartbeat.queue.bytes;
            remaining = remaining.saturating_add(bytes);
            let since = now.since(peer.heard_at);
            let runtime = peer.heartbeat.host.runtime_left_ms.map(Duration::from_millis);
            let runtime = runtime.map(|left| left.saturating_sub(since));
            let heads = peer.heartbeat.queue.head.iter().filter(|vm| wants(vm));
            let heads = heads.map(|vm| vm.later(since));
            let source = self.source(now, source, bytes, runtime);
            all.extend(heads.map(|vm| self.contender(&source, vm)));
        }
        let tuning = self.local.config.tuning();
        fill_in_setups(tuning, self.round_trip(now, link), &mut all);
        let mut order = common_order(tuning, capacity, remaining, all, ORDERED);
        self.state.hosts_first.apply(&mut order);
        taken.share(&mut order);
        order
    }

    /// `capacity`, limited to what the interfaces of all accepting hosts carry together.
    fn receivable(&self, now: Instant, link: LinkId, capacity: BytesPerSec) -> BytesPerSec {
        let own = self
            .local
            .directory
            .is_receiver(link, self.local.me)
            .then(|| self.host.report(self.requests.is_drained(), self.reserved));
        // A restarted daemon has never seen the dead hosts. If the others counted them, the hosts would compute
        // different orders, and each could wait for another.
        let told = self.local.directory.receivers(link).iter();
        let told =
            told.filter(|node| self.cluster.observed().liveness(now, **node) != Liveness::Dead);
        let told = told.filter_map(|node| Some(self.cluster.newest_report(*node)?.host));
        let mut sum = BytesPerSec(0);
        for host in own.into_iter().chain(told).filter(|host| host.takes_arrivals) {
            let speed = if host.nic_speed.0 > 0 { host.nic_speed } else { capacity };
            sum = BytesPerSec(sum.0.saturating_add(speed.0));
            // Hundreds may follow that do not matter.
            if sum >= capacity {
                break;
            }
        }
        // It does not matter either if no host accepts VMs.
        capacity.limited_by([sum])
    }

    /// A host that has `bytes` to send and has power for `runtime_left`.
    pub(crate) fn source(
        &self,
        now: Instant,
        node: NodeId,
        bytes: u64,
        runtime_left: Option<Duration>,
    ) -> Source {
        let site = self.local.directory.site_of(node);
        let deadline = site.and_then(|site| self.requests.evacuations().time_left(now, node, site));
        let ahead = [deadline, runtime_left].into_iter().flatten().filter(|left| !left.is_zero());
        let time_left = ahead.min();
        Source { node, bytes, nic: self.interface_of(node), time_left }
    }

    pub(crate) fn contender(&self, source: &Source, vm: HeadVm) -> Contender {
        Contender {
            source: source.node,
            vm,
            source_bytes: source.bytes,
            source_nic: source.nic,
            destination_nic: vm.end().map_or(BytesPerSec(0), |node| self.interface_of(node)),
            time_left: source.time_left,
        }
    }

    pub(super) fn shares(&self, now: Instant, link: LinkId, order: &[Contender]) -> Vec<Share> {
        self.state.gaps.fill(now, link, order, |order| self.allocate(now, link, order))
    }

    fn allocate(&self, now: Instant, link: LinkId, order: &[Contender]) -> Vec<Share> {
        if order.is_empty() {
            return Vec::new();
        }
        let estimate = self.state.capacities.get(&link);
        let capacity = estimate.map_or(BytesPerSec(1), |one| one.usable());
        let width = estimate.map_or(1, |one| one.width());
        let round_trip = self.round_trip(now, link);
        let tuning = self.local.config.tuning();
        if self.local.config.planted(Bug::HeadPassedOver) {
            let waits = |one: &Contender| matches!(one.vm.stage, Stage::Queued | Stage::Reserved);
            let mut waiting: Vec<usize> = Vec::new();
            waiting.extend((0..order.len()).filter(|index| waits(&order[*index])));
            if let [head, _, ..] = waiting[..] {
                return allocate(
                    tuning,
                    capacity,
                    width,
                    round_trip,
                    &[&order[..head], &order[head + 1..]].concat(),
                );
            }
        }
        let Some(tried) = estimate.filter(|one| one.is_tried_alone()) else {
            return allocate(tuning, capacity, width, round_trip, order);
        };
        let without = allocate(tuning, tried.proven(), width, round_trip, order);
        let shares = allocate(tuning, capacity, width, round_trip, order);
        let is_let_in = |vm: VmId| without.iter().any(|share| share.vm == vm);
        if shares.iter().all(|share| is_let_in(share.vm)) {
            return shares;
        }
        let let_in: Vec<Contender> =
            order.iter().filter(|one| !one.waits() || is_let_in(one.vm.vm)).copied().collect();
        allocate(tuning, capacity, width, round_trip, &let_in)
    }
}
