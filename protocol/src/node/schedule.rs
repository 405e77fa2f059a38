//! Dividing the links, and starting what has its share.

use alloc::vec::Vec;
use core::time::Duration;

use super::{Node, division::targets_of, stranded::Stranding};
use crate::{
    allocation::{Share, allocate},
    capacity::Capacity,
    departures::{Departure, GivingUp, Phase, Remedy, step::Ended},
    effects::Effects,
    evacuation::State,
    ids::{LinkId, MoveId, NodeId, SiteId, VmId},
    membership::{Liveness, Peer},
    message::{Direct, HeadVm, Stage},
    order::{Contender, common_order},
    output::Output,
    pause::Pause,
    planted::Bug,
    sorted::Map,
    time::{Instant, milliseconds},
    tokens::issuer::Target,
    tuning::{Constant, Name, Tuning},
    units::BytesPerSec,
    vm::{RunState, Vm},
};

/// VMs in the common order, besides those with shares, for which room is set aside early: the next one, and
/// one in case that fails. With less the link waits for room; more hold memory that others could have.
pub(crate) const RESERVED_AHEAD: Constant<usize> = Name::ReservedAhead.of(2);
/// How long a reservation is kept at least: with it a VM's prospects change, and a reservation that is
/// given up for that would be asked for again at once. With more the first of the order waits that long for
/// one that should give way.
pub(crate) const KEPT_FOR: Constant<Duration> = Name::KeptFor.of(Duration::from_secs(2));
/// Part of its floor that a VM must have to begin, thousandths: a share is rounded to tokens and may change
/// by a slice. Less begins guests that outrun their share; more lets them wait for the last token.
pub(crate) const ENOUGH_PERMILLE: Constant<u64> = Name::Enough.of(900).near(1000);
/// Time from the order to start until the first bytes flow, as long as nobody has measured it: sockets,
/// processes and the journal. Less leaves the link idle before the second VM, more begins that too early.
pub(crate) const FIRST_SETUP: Constant<Duration> = Name::FirstSetup.of(Duration::from_millis(500));
/// The same in round trips: three for the streams.
pub(crate) const FIRST_SETUP_ROUND_TRIPS: Constant<u32> = Name::FirstSetupRoundTrips.of(3);
/// Weight of a move that is held among the moves of its host: what it cannot do without.
const HELD: u16 = 1;
/// The least weight of one that goes on: with less it might not get enough to stay alive beside one that
/// switches over, which weighs a hundred times as much; with more it takes from that.
pub(crate) const LIGHTEST: Constant<u16> = Name::Lightest.of(10);
/// VMs that wait and are put in order at most: no link is divided among more, and to sort
/// thousands many times a second would be most of what a steward does.
const ORDERED: usize = 500;
/// Time between two orders to forget what is left of VMs that run elsewhere.
const CLEAR_EVERY: Duration = Duration::from_secs(5);

/// A host that VMs leave, as the order needs to know it.
pub(super) struct Source {
    node: NodeId,
    /// Bytes that it has still to send, of all its VMs.
    bytes: u64,
    nic: BytesPerSec,
    /// See [`Contender::time_left`].
    pub(super) time_left: Option<Duration>,
}

/// The common orders of links.
pub(super) type Orders = Map<LinkId, Vec<Contender>>;

/// Those for whom room is set aside: all that have a share, and those that come after them.
pub(super) fn to_reserve<'a>(
    tuning: Tuning,
    order: &'a [Contender],
    shares: &'a [Share],
) -> impl Iterator<Item = &'a Contender> {
    let has_share = |one: &&Contender| shares.iter().any(|share| share.vm == one.vm.vm);
    let ahead = order.iter().filter(move |one| !has_share(one)).take(tuning.of(RESERVED_AHEAD));
    order.iter().filter(has_share).chain(ahead)
}

/// A host that has not moved anything yet takes as long for a start as the slowest that has.
fn fill_in_setups(tuning: Tuning, round_trip: Duration, order: &mut [Contender]) {
    let known = order.iter().map(|one| one.vm.setup_ms).max().filter(|slowest| *slowest > 0);
    let guess = || tuning.of(FIRST_SETUP) + round_trip * tuning.of(FIRST_SETUP_ROUND_TRIPS);
    let known = known.unwrap_or_else(|| milliseconds(guess()) as u32);
    for one in order.iter_mut().filter(|one| one.vm.setup_ms == 0) {
        one.vm.setup_ms = known;
    }
}

impl Node {
    /// Everyone who wants a link, in the common order.
    pub(crate) fn order(&self, now: Instant, link: LinkId) -> Vec<Contender> {
        let proven = self.capacities.get(&link).map_or(BytesPerSec(1), Capacity::proven);
        let capacity = self.taken_in(now, link, proven);
        // Who has fallen silent gets nothing new: the next in order does not wait for its death.
        let alive = |peer: &Peer| peer.liveness(now) == Liveness::Alive;
        let heads = |peer: &Peer| !peer.heartbeat.queue.head.is_empty();
        let peers = self.membership.peers();
        let mut heard: Vec<(NodeId, &Peer)> = Vec::with_capacity(peers.size_hint().0);
        heard.extend(peers.filter(|(_, peer)| alive(peer) && heads(peer)));
        let wants = |vm: &HeadVm| vm.link == link;
        if !heard.iter().any(|(_, peer)| peer.heartbeat.queue.head.iter().any(wants)) {
            return Vec::new();
        }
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
        let tuning = self.config.tuning();
        fill_in_setups(tuning, self.link_round_trip(now, link), &mut all);
        common_order(tuning, capacity, remaining, all, ORDERED)
    }

    /// So much of a link as the interfaces of all hosts that take arrivals from it carry together.
    pub(super) fn taken_in(
        &self,
        now: Instant,
        link: LinkId,
        capacity: BytesPerSec,
    ) -> BytesPerSec {
        let own = self.directory.is_receiver(link, self.me).then(|| self.host_report());
        // A restarted daemon has never seen the dead hosts. If the others counted them, the hosts would compute
        // different orders, and each could wait for another.
        let told = self.directory.receivers(link).iter();
        let told = told.filter(|node| self.observed().liveness(now, **node) != Liveness::Dead);
        let told = told.filter_map(|node| Some(self.newest_report(*node)?.host));
        let mut sum = BytesPerSec(0);
        for host in own.into_iter().chain(told).filter(|host| host.takes_arrivals) {
            let speed = if host.nic_speed.0 > 0 { host.nic_speed } else { capacity };
            sum = BytesPerSec(sum.0.saturating_add(speed.0));
            // Hundreds may follow that do not matter.
            if sum >= capacity {
                break;
            }
        }
        // Where nobody takes anything, it does not matter either.
        capacity.limited_by([sum])
    }

    /// What is known of a host that has `bytes` to send and runs on for `runtime_left`.
    pub(super) fn source(
        &self,
        now: Instant,
        node: NodeId,
        bytes: u64,
        runtime_left: Option<Duration>,
    ) -> Source {
        let site = self.directory.site_of(node);
        let deadline = site.and_then(|site| self.evacuations.time_left(now, node, site));
        let ahead = [deadline, runtime_left].into_iter().flatten().filter(|left| !left.is_zero());
        let time_left = ahead.min();
        Source { node, bytes, nic: self.nic_of(node), time_left }
    }

    pub(super) fn contender(&self, source: &Source, vm: HeadVm) -> Contender {
        Contender {
            source: source.node,
            vm,
            source_bytes: source.bytes,
            source_nic: source.nic,
            destination_nic: vm.end().map_or(BytesPerSec(0), |node| self.nic_of(node)),
            time_left: source.time_left,
        }
    }

    /// What is divided of a link.
    pub(crate) fn usable(&self, link: LinkId) -> BytesPerSec {
        self.capacities.get(&link).map_or(BytesPerSec(1), |one| one.usable())
    }

    /// What a host's interface carries; zero if unknown.
    pub(crate) fn nic_of(&self, node: NodeId) -> BytesPerSec {
        if node == self.me {
            return self.host.nic_speed;
        }
        self.newest_report(node).map_or(BytesPerSec(0), |report| report.host.nic_speed)
    }

    pub(crate) fn shares(&self, now: Instant, link: LinkId, order: &[Contender]) -> Vec<Share> {
        if order.is_empty() {
            return Vec::new();
        }
        let estimate = self.capacities.get(&link);
        let capacity = estimate.map_or(BytesPerSec(1), |one| one.usable());
        let width = estimate.map_or(1, |one| one.width());
        let round_trip = self.link_round_trip(now, link);
        let tuning = self.config.tuning();
        if self.config.planted(Bug::HeadPassedOver) {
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

    /// Has room set aside for all that need it now. For the `first` of all that wait any of them gives up
    /// its own: nobody overtakes it, so nothing could begin.
    pub(super) fn reserve_all(
        &mut self,
        now: Instant,
        link: LinkId,
        order: &[Contender],
        needed: &[VmId],
        first: Option<VmId>,
        fx: &mut Effects,
    ) {
        for vm in needed {
            if self.departures.get(*vm).is_none() {
                let kept = if first == Some(*vm) { &[][..] } else { needed };
                self.make_room(now, link, order, kept, fx);
                self.reserve(now, *vm, link, fx);
            }
        }
    }

    /// Departures that count against the most that may have room at a time. Those that move count as one: how many they are
    /// is what the division of the links says. That says nothing of guests that take what the others leave.
    fn departures_open(&self) -> usize {
        let moves = |one: &&Departure| one.begun() && !one.yields && one.limit.is_none();
        let open = || self.departures.all().filter(|one| one.stage().is_some());
        open().filter(|one| !moves(one)).count() + usize::from(open().any(|one| moves(&one)))
    }

    /// The same by one link.
    fn open_by(&self, link: LinkId) -> usize {
        self.departures.all().filter(|one| one.link == link && one.stage().is_some()).count()
    }

    /// Gives up the reservation furthest down the order for a VM that needs one now: the order changes
    /// with the estimate of the link, and what was reserved first may not be next any more. `kept`: those
    /// that keep theirs. A link of which nothing is open here gets one from a link of which several are.
    fn make_room(
        &mut self,
        now: Instant,
        link: LinkId,
        order: &[Contender],
        kept: &[VmId],
        fx: &mut Effects,
    ) {
        if self.departures_open() < self.config.departures_at_once {
            return;
        }
        let kept_for = self.config.tuning().of(KEPT_FOR);
        let given_up =
            |departure: &Departure| !departure.begun() && now.since(departure.began_at) >= kept_for;
        let mut others = order.iter().rev().map(|contender| contender.vm.vm);
        let last =
            others.find(|vm| !kept.contains(vm) && self.departures.get(*vm).is_some_and(given_up));
        let spare = || {
            let spare =
                |one: &&Departure| one.link != link && given_up(one) && self.open_by(one.link) > 1;
            let youngest = self.departures.all().filter(spare).max_by_key(|one| one.began_at);
            youngest.filter(|_| self.open_by(link) == 0).map(|one| one.id.vm)
        };
        if let Some(vm) = last.or_else(spare) {
            self.give_room_back(now, vm, fx);
        }
    }

    /// Gives up an attempt that has not begun: it can be made again at once.
    pub(super) fn give_room_back(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        let Some(departure) = self.departures.get_mut(vm) else { return };
        if departure.phase == Phase::Reserved {
            departure.keep(now, fx);
        } else {
            fx.send(departure.to, Direct::SourceKept { id: departure.id });
            self.departures.remove(vm);
        }
    }

    fn reserve(&mut self, now: Instant, vm: VmId, link: LinkId, fx: &mut Effects) {
        // What has begun by another link is not given up, and keeps no link idle.
        if self.departures_open() >= self.config.departures_at_once && self.open_by(link) > 0 {
            return;
        }
        if self.listens_still(now) {
            return;
        }
        let targets = self.own_targets(now).unwrap_or_default();
        let mut choices = self.choices(now, &targets).into_iter();
        let chosen = choices.find(|(one, _, by)| one.id == vm && *by == link);
        let Some((mut vm, to)) = chosen.map(|(vm, to, _)| (vm.clone(), to)) else { return };
        let Some(evacuation) = self.mover_to(to) else { return };
        self.attempt += 1;
        let id = MoveId {
            vm: vm.id,
            source: self.me,
            incarnation: self.incarnation,
            attempt: self.attempt,
        };
        let offline = vm.is_only_definition();
        let setback = self.setbacks.get(&vm.id);
        let attempts = setback.map_or(0, |setback| setback.failures) + 1;
        let remedy = setback.map_or(Remedy::None, |setback| setback.remedy);
        // To find out by sending it again and again what is known already would take minutes.
        let slows =
            remedy == Remedy::None && vm.policy.auto_converge && self.outruns(now, &vm, to, link);
        let remedy = if slows { Remedy::SlowDown } else { remedy };
        // A hypervisor that cannot do it says so at once; any other reason may pass.
        vm.policy.post_copy &= setback.is_none_or(|setback| setback.failed_post_copies < 2);
        let departure = Departure {
            id,
            to,
            link,
            evacuation,
            vm,
            phase: Phase::Reading,
            progress: Default::default(),
            start_ms: 0,
            attempts,
            definition: None,
            decided: crate::journal::Decided::Open,
            paused_at: None,
            guest: None,
            let_go_at: None,
            pause_seen: false,
            ran_on: false,
            giving_up: None,
            error: None,
            renewed_at: now,
            heard_at: now,
            bytes_saved: 0,
            weight: 0,
            escalated: 0,
            patience: Default::default(),
            on_leftovers: false,
            began_at: now,
            pass_began: now,
            rewritten: 0,
            rate: BytesPerSec(0),
            progressed_at: now,
            left_at: now,
            flows_since: None,
            slow: None,
            was_passed_over: false,
            flowed_at: now,
            limit: None,
            told_still: false,
            told_foreign: false,
            orphaned: false,
            yields: false,
            remedy,
            ahead: false,
            closed: false,
            has_half: false,
            held: false,
            may_flow: false,
            told_waits: false,
            exited: false,
            complete_there: false,
            lost_there: false,
            pause: Pause::default(),
            claimed_by: Vec::new(),
            listed_again: 0,
        };
        if offline {
            fx.out(Output::ReadDefinition { id });
        } else {
            // A former life may have begun to move it, and have forgotten.
            fx.out(Output::Look { vm: id.vm });
        }
        self.departures.insert(departure);
    }

    /// Whether this daemon has just started, and has not heard of some site yet: what is heard first need not be what is best.
    fn listens_still(&self, now: Instant) -> bool {
        let heard = |site: &SiteId| {
            let up = |node| self.directory.site_of(node) == Some(*site);
            self.observed().up(now).any(|(node, _)| up(node))
        };
        now.since(self.started_at) < self.config.dead_after
            && !self.destinations().unwrap_or_default().iter().all(heard)
    }

    /// Whether a guest rewrites more, as far as that was measured, than it could ever be sent.
    fn outruns(&self, now: Instant, vm: &Vm, to: NodeId, link: LinkId) -> bool {
        let measured = self.capacities.get(&link).filter(|one| !one.is_guess());
        let most = measured.map_or(BytesPerSec(u64::MAX), |one| one.usable());
        let most = self.one_move_at(now, most, link, to);
        vm.state == RunState::Running && vm.dirty_rate >= most.0
    }

    /// Begins a move that has its share: `tokens` now, and `soon` so many.
    pub(super) fn start(
        &mut self,
        now: Instant,
        contender: &Contender,
        tokens: u16,
        soon: u16,
        fx: &mut Effects,
    ) {
        let Some(departure) = self.departures.get(contender.vm.vm) else { return };
        if departure.phase != Phase::Reserved || self.leaving {
            return;
        }
        if self.has_fallen_silent(now, departure.to) {
            return;
        }
        let (link, evacuation) = (departure.link, departure.evacuation);
        let tuning = self.config.tuning();
        let usable = self.usable_tokens(now, link);
        let expected = usable.saturating_add(soon.saturating_sub(tokens));
        let rate = self.usable(link);
        let enough = departure.offline()
            || (tokens > 0
                && usable > 0
                && rate.share(expected) >= contender.vm.floor.permille(tuning.of(ENOUGH_PERMILLE)));
        let Some(known) = self.evacuations.get(evacuation).filter(|_| enough) else { return };
        let start_ms = crate::time::milliseconds(known.age(now));
        let round_trip = self.link_round_trip(now, link);
        if let Some(departure) = self.departures.get_mut(contender.vm.vm) {
            let pause = Pause::of(tuning, &departure.vm, rate.share(expected), round_trip);
            departure.begin(now, start_ms, pause, fx);
            let (policy, to) = (&departure.vm.policy, departure.to);
            if let Some((group, class)) = policy.group().map(|group| (group, policy.priority)) {
                self.group_begins(group, class, Some(to));
            }
        }
    }

    /// How the carrier divides this host's share among its moves: next to all for what switches over, else
    /// by the order. `is_first`: nothing comes before it on its link, so that it has all that it can have.
    pub(super) fn weigh(
        &mut self,
        contender: &Contender,
        tokens: u16,
        is_first: bool,
        fx: &mut Effects,
    ) {
        let tuning = self.config.tuning();
        let lightest = tuning.of(LIGHTEST);
        let Some(departure) = self.departures.get(contender.vm.vm) else { return };
        let link = departure.link;
        // One that hangs or is given up leaves its tokens to the others, and must not keep them from escalating.
        let pauses = |one: &Departure| {
            one.sends_last_pages() && one.limit.is_none() && one.giving_up.is_none()
        };
        let one_pauses = self.departures.all().any(|one| one.link == link && pauses(one));
        let usable = self.usable(link);
        let Some(departure) = self.departures.get_mut(contender.vm.vm) else { return };
        let needed = contender.vm.floor.permille(tuning.of(ENOUGH_PERMILLE));
        departure.was_passed_over |=
            tokens == 0 && departure.begun() && departure.flows_since.is_none();
        departure.on_leftovers = one_pauses || !is_first && usable.share(tokens) < needed;
        let weight = match departure.stage() {
            Some(Stage::Switching) if departure.giving_up.is_none() || departure.ahead => 1000,
            Some(Stage::Switching) => lightest,
            // Its guest runs, and another one stands still.
            Some(Stage::Moving) if one_pauses => lightest,
            Some(Stage::Moving) => tokens.clamp(lightest, 900),
            _ => return,
        };
        if departure.weight != weight {
            departure.weight = weight;
            fx.out(Output::SetWeight { id: departure.id, weight });
        }
    }

    pub(super) fn tick_moves(&mut self, now: Instant, fx: &mut Effects) {
        for vm in self.departures.vms() {
            let Some(departure) = self.departures.get(vm) else { continue };
            let (to, evacuation) = (departure.to, departure.evacuation);
            let up = self.membership.is_up(now, to) || self.membership.lingers(now, to);
            let alive = self.membership.liveness(now, to) == Liveness::Alive;
            let silent = self.has_fallen_silent(now, to);
            let lost = !up
                && (self.is_alone_silent(now, to)
                    || !departure.begun() && self.others_take_it(now, to));
            let round_trip = self.membership.peer(to).and_then(|peer| peer.round_trip);
            let state = self.evacuations.get(evacuation).map(|known| known.record.state);
            // Room that was asked for serves whichever evacuation wants the VM there.
            let third = self.third_running(vm, to);
            let wanted_by =
                self.mover_to(to).filter(|_| third.is_none() && !self.doubles.contains_key(&vm));
            let id = departure.id;
            let over = state.is_some_and(|state| state != State::Active);
            let unstarted = over && self.withdraw(id);
            self.tell_waits(now, vm, fx);
            self.watch_flow(now, vm, fx);
            if third.is_some() && self.went_on(now, vm) {
                let ended = self.departures.get_mut(vm).map(|one| one.settled(None, 0, fx));
                self.departure_ended(now, vm, ended.unwrap_or(Ended::No), fx);
                continue;
            }
            let Some(departure) = self.departures.get_mut(vm) else { continue };
            if departure.lost_there && third.is_some() {
                self.strand(vm, Stranding::LostThere, fx);
                continue;
            }
            if departure.hold(now, alive) {
                fx.urgent();
                if departure.begun() {
                    let lightest = self.config.tuning().of(LIGHTEST);
                    departure.weight = if departure.held { HELD } else { lightest };
                    fx.out(Output::SetWeight { id, weight: departure.weight });
                }
            }
            if silent {
                departure.give_up_on_silent(fx);
            }
            match (&departure.phase, wanted_by) {
                // The order to start it still waits for the journal.
                (Phase::Beginning { .. }, _) if unstarted => departure.keep(now, fx),
                (Phase::Reading | Phase::Reserving { .. } | Phase::Reserved, Some(id)) => {
                    departure.evacuation = id;
                }
                (Phase::Reading | Phase::Reserving { .. }, None) => {
                    fx.send(to, Direct::SourceKept { id: departure.id });
                    self.departures.remove(vm);
                    continue;
                }
                (Phase::Reserved, None) => departure.keep(now, fx),
                (Phase::Beginning { .. } | Phase::Moving, _)
                    if state == Some(State::Aborted) && departure.giving_up.is_none() =>
                {
                    departure.abort(GivingUp::Asked, fx);
                }
                _ => {}
            }
            let ended =
                departure.tick(now, &self.config, up, lost, round_trip.unwrap_or_default(), fx);
            self.departure_ended(now, vm, ended, fx);
        }
        for vm in self.arrivals.vms() {
            if let Some(arrival) = self.arrivals.get_mut(vm) {
                arrival.tick(now, &self.config, &self.directory, fx);
            }
        }
        self.arrivals.settled.tick(now, fx);
    }

    /// Has what is left here of VMs that run elsewhere forgotten, again and again: a hypervisor may
    /// not have answered, and a definition that stays is one that somebody may start.
    pub(super) fn clear_remains(&mut self, now: Instant, fx: &mut Effects) {
        if now.since(self.given_away_told_at) < CLEAR_EVERY {
            return;
        }
        self.given_away_told_at = now;
        for (vm, id) in &self.given_away {
            fx.out(Output::Forget { id: *id });
            fx.out(Output::Look { vm: *vm });
        }
    }

    /// Whether a node that ought to speak to this one has not done so for a while. A daemon that has just started has heard
    /// nobody yet.
    pub(super) fn has_fallen_silent(&self, now: Instant, node: NodeId) -> bool {
        self.membership.liveness(now, node) != Liveness::Alive
            && now.since(self.silent_since(node)) > self.config.suspect_after
    }

    /// Whether a node is silent while others at its site are heard: then it is not merely cut off.
    /// After an outage of the link they do not all come back in the same moment.
    fn is_alone_silent(&self, now: Instant, node: NodeId) -> bool {
        let site = self.directory.site_of(node);
        // A node that was never heard in this life of ours is silent since our start.
        let heard_at = self.silent_since(node);
        self.membership.up(now).any(|(other, peer)| {
            let silent_alone = now.since(heard_at.max(peer.alive_since));
            self.directory.site_of(other) == site && silent_alone > self.config.dead_after * 2
        })
    }

    /// Whether another destination, of any evacuation that empties this host, has been heard for long while `node`
    /// was not.
    pub(super) fn others_take_it(&self, now: Instant, node: NodeId) -> bool {
        let silent_since = self.silent_since(node);
        let sites = self.destinations().unwrap_or_default();
        self.membership.up(now).any(|(other, peer)| {
            let silent = now.since(silent_since.max(peer.alive_since));
            self.directory.site_of(other).is_some_and(|site| sites.contains(&site))
                && silent > self.config.dead_after * 2
        })
    }

    pub(super) fn update_claims(&mut self, now: Instant, fx: &mut Effects) {
        let has_left = self.has_left();
        for (link, issuer) in self.issuers.iter_mut() {
            let before = issuer.tokens();
            let receivers = self.stewards.issuers(*link);
            if !has_left {
                issuer.update_claims(now, self.me, receivers, &self.membership);
            }
            if issuer.tokens() != before {
                fx.urgent();
            }
        }
    }

    /// As an issuer: grants down the common order, as the lead of the link says. `orders`: those that are
    /// known already.
    pub(super) fn issue(&mut self, now: Instant, mut orders: Orders) {
        if self.has_left() {
            return;
        }
        let links: Vec<LinkId> = self.issuers.keys().copied().collect();
        for link in links {
            let targets = match self.told_division(now, link).map(<[Target]>::to_vec) {
                Some(told) => told,
                None => {
                    let order = orders.remove(&link).unwrap_or_else(|| self.order(now, link));
                    let shares = self.shares(now, link, &order);
                    self.note_division(now, link, &order, &shares);
                    targets_of(&shares)
                }
            };
            self.grant_by(now, link, &targets);
        }
    }

    /// As an issuer: grants each sender its part of this node's tokens of a link.
    pub(super) fn grant_by(&mut self, now: Instant, link: LinkId, targets: &[Target]) {
        let receivers = self.stewards.issuers(link);
        let Some(issuer) = self.issuers.get_mut(&link) else { return };
        let before = issuer.table().entries.clone();
        issuer.issue(now, self.me, receivers, &self.membership, targets);
        self.hurry_granted(now, &before, link);
    }

    /// Tells the carrier what it may send, whenever that changes.
    pub(super) fn grant(&mut self, now: Instant, fx: &mut Effects) {
        for (link, holder) in &self.holders {
            let tokens = holder.usable(now);
            let until = holder.usable_until(now).unwrap_or(now);
            let capacity = self.usable(*link);
            let rate = if tokens == 0 { BytesPerSec(0) } else { capacity.share(tokens) };
            let before = self.granted.insert(*link, (rate, until));
            let silent = rate.0 == 0 && before.is_none_or(|(rate, _)| rate.0 == 0);
            if before != Some((rate, until)) && !silent {
                fx.out(Output::Grant { link: *link, rate, until });
            }
        }
    }
}
