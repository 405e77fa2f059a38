//! This host's outgoing and incoming migrations.
//!
//! [`crate::departures`] and [`crate::arrivals`] are the state machines of a single migration. This component drives
//! them, and adds what depends on other hosts: liveness, inventories and tokens. It never chooses which VM goes where.

pub(crate) mod checks;
pub(crate) mod claims;
pub(crate) mod commit;
mod forgotten;
pub(crate) mod in_doubt;
pub(crate) mod local_vms;
pub(crate) mod messages;
pub(crate) mod owners;
mod permits;
mod restarts;
pub(crate) mod results;
mod returns;
pub(crate) mod stalls;
pub(crate) mod starts;
pub(crate) mod status;
pub(crate) mod targets;
pub(crate) mod throughput;

use alloc::vec::Vec;
use core::{ops::Deref, time::Duration};

use self::{
    claims::Claims,
    in_doubt::{InDoubt, RevokeReason},
    results::Retry,
    starts::LIGHTEST,
};
use crate::{
    arrivals::Arrivals,
    bandwidth::Bandwidth,
    cluster::Cluster,
    departures::{
        Departures, GivingUp, Phase,
        step::{self, Ended},
    },
    effects::Effects,
    evacuation,
    host::Host,
    ids::{EvacuationId, MoveId, NodeId, VmId},
    input::{ArrivalEvent, DepartureEvent},
    inventory::Inventories,
    journal::{Decided, Key, Value},
    local::Local,
    membership::Liveness,
    message::{Direct, HostReport},
    outbox::Outbox,
    output::Output,
    permits::Permits,
    planted::Bug,
    preflight::Eligibility,
    requests::Requests,
    savings::Savings,
    sorted::{Map, Set},
    time::Instant,
    tuning::{Constant, Name},
};

/// The setup time is a moving average in which the newest sample has a weight of one in so many. With fewer, one
/// hypervisor delay makes the next VM start too early; with more, a hypervisor that has become slow leaves the link
/// idle at each start.
pub(crate) const SETUPS_IN_MEAN: Constant<u32> = Name::SetupsInMean.of(4);

/// How long a restart waits for a link to return. A live migration can wait longer, since its guest runs meanwhile.
const RESTART_WAITS_FOR: Duration = Duration::from_secs(30);
/// Weight of a held migration among its host's migrations: the minimum that it needs.
const HELD: u16 = 1;

#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct State {
    departures: Departures,
    arrivals: Arrivals,
    in_doubt: InDoubt,
    forgotten: forgotten::Forgotten,
    claims: Map<VmId, Claims>,
    retries: Map<VmId, Retry>,
    eligibility: Eligibility,
    restarts: restarts::Restarts,
    returns: returns::Returns,
    /// Commits of attempts that the journal does not know, whether the VM is to run, and when they came.
    unknown_commits: Map<VmId, (MoveId, bool, Instant)>,
    /// VMs that have arrived elsewhere and may still be defined here.
    stale_definitions: Map<VmId, MoveId>,
    stale_cleared_at: Instant,
    /// Departures that a lost journal had, and whose VM this incarnation has looked for.
    inspected_departures: Set<MoveId>,
    /// VMs that stopped before they had left, and whether this incarnation has restored their definitions.
    stopped: Map<VmId, bool>,
    /// VMs that ran on this drained host, and whether this incarnation saw them run.
    ran_while_queued: Map<VmId, bool>,
    attempt: u64,
    /// The mean time from a start to the first bytes.
    setup: Option<Duration>,
}

impl State {
    pub(crate) fn departures(&self) -> &Departures {
        &self.departures
    }

    pub(crate) fn stale_definitions(&self) -> impl Iterator<Item = VmId> {
        self.stale_definitions.keys().copied()
    }

    pub(crate) fn note_resumed(&mut self, now: Instant, id: MoveId) {
        if let Some(arrival) = self.arrivals.by_id(id) {
            arrival.resumed_at.get_or_insert(now);
        }
    }

    pub(crate) fn arrivals(&self) -> &Arrivals {
        &self.arrivals
    }

    pub(crate) fn set_incoming(&mut self, guests: impl Iterator<Item = (VmId, u64)>) {
        self.arrivals.set_incoming(guests);
    }
}

/// [`State`] with the components that it reads.
pub(crate) struct Migrations<'a, S = &'a State> {
    pub(crate) state: S,
    pub(crate) local: &'a Local,
    pub(crate) host: &'a Host,
    pub(crate) outbox: &'a Outbox,
    pub(crate) cluster: &'a Cluster,
    pub(crate) requests: &'a Requests,
    pub(crate) inventory: Inventories<'a>,
    pub(crate) released: owners::Released<'a>,
    pub(crate) permits: Permits<'a>,
    pub(crate) bandwidth: Bandwidth<'a>,
}

impl<S: Deref<Target = State>> Migrations<'_, S> {
    pub(crate) fn departures(&self) -> &Departures {
        &self.state.departures
    }

    pub(crate) fn arrivals(&self) -> &Arrivals {
        &self.state.arrivals
    }

    pub(crate) fn in_doubt(&self) -> &InDoubt {
        &self.state.in_doubt
    }

    pub(crate) fn retries(&self) -> &Map<VmId, Retry> {
        &self.state.retries
    }

    pub(crate) fn eligibility(&self) -> &Eligibility {
        &self.state.eligibility
    }

    pub(crate) fn setup(&self) -> Option<Duration> {
        self.state.setup
    }
}

impl<S: Deref<Target = State>> Migrations<'_, S> {
    pub(crate) fn host_report(&self) -> HostReport {
        self.host.report(self.requests.is_drained(), self.state.arrivals.reserved())
    }

    /// The other ends of all migrations.
    pub(crate) fn partners(&self) -> Vec<NodeId> {
        let to = self.state.departures.all().map(|departure| departure.to);
        to.chain(self.state.arrivals.all().map(|arrival| arrival.id.source)).collect()
    }
}

impl Migrations<'_, &mut State> {
    /// Takes a journal record. Returns whether it is well formed.
    pub(crate) fn restore(&mut self, now: Instant, entry: (Key, Value), fx: &mut Effects) -> bool {
        match entry {
            (Key::Departure(id), Value::Departure(_))
                if self.local.config.planted(Bug::QueueEntryDropped) =>
            {
                self.state.retries.entry(id.vm).or_default().not_before = Instant(u64::MAX);
            }
            (Key::Arrival(_), Value::Arrival(_))
                if self.local.config.planted(Bug::JournalOrderMatters)
                    && self.state.arrivals.all().next().is_some() => {}
            (Key::Departure(id), Value::Departure(record)) => {
                if !record.claimed_by.is_empty() {
                    let claims = record.claimed_by.iter().map(|node| (*node, None));
                    self.state.claims.insert(id.vm, claims.collect());
                }
                if record.decided == Decided::Kept && record.vm.state.resumes() {
                    // Its host may have lost power since. If it runs, the hypervisor's list will show that.
                    self.note_stopped(id.vm, fx);
                }
                self.state.departures.insert(step::restored(now, id, record, fx));
            }
            (Key::Arrival(id), Value::Arrival(record)) => {
                self.state.arrivals.restore(now, id, record, fx);
            }
            (Key::Remains(id), Value::Remains) => {
                self.state.stale_definitions.insert(id.vm, id);
            }
            (Key::Stranded(id), Value::Stranded(record)) => self.state.in_doubt.restore(id, record),
            (Key::Ended(vm), Value::Ended) => {
                self.state.stopped.insert(vm, false);
            }
            (Key::Kept(id), Value::Kept(evacuation)) => {
                self.state.departures.kept.insert(id, evacuation);
            }
            (Key::Waits(vm), Value::Waits) => {
                self.state.ran_while_queued.insert(vm, false);
            }
            _ => return false,
        }
        true
    }

    pub(crate) fn departure_happened(
        &mut self,
        now: Instant,
        id: MoveId,
        event: DepartureEvent,
        fx: &mut Effects,
    ) {
        if let Some(departure) = self.state.departures.by_id(id) {
            let known = departure.setup().is_some();
            let ended = departure.happened(now, self.local.config.tuning(), event, fx);
            if let Some(setup) = departure.setup().filter(|_| !known) {
                let many = self.local.config.tuning().of(SETUPS_IN_MEAN);
                let mean = |before: Duration| (before * (many - 1) + setup) / many;
                self.state.setup = Some(self.state.setup.map_or(setup, mean));
            }
            self.departure_ended(now, id.vm, ended, fx);
        }
    }

    pub(crate) fn count_savings(&mut self, id: MoveId, savings: Savings) {
        if let Some(departure) = self.state.departures.by_id(id) {
            departure.meter.count(savings);
        }
    }

    pub(crate) fn arrival_happened(
        &mut self,
        now: Instant,
        id: MoveId,
        event: ArrivalEvent,
        fx: &mut Effects,
    ) {
        if let Some(arrival) = self.state.arrivals.by_id(id)
            && arrival.happened(now, event, fx)
        {
            self.state.arrivals.remove(id.vm);
        }
    }

    /// Runs the timers of all migrations.
    pub(crate) fn tick(&mut self, now: Instant, fx: &mut Effects) {
        for vm in self.state.departures.vms() {
            let Some(departure) = self.state.departures.get(vm) else { continue };
            let (to, evacuation) = (departure.to, departure.evacuation);
            let up = self.cluster.membership().is_up(now, to)
                || self.cluster.membership().lingers(now, to);
            let alive = self.cluster.membership().liveness(now, to) == Liveness::Alive;
            let silent = self.cluster.is_overdue(now, to);
            let silence = now.since(self.cluster.silent_since(to));
            let lost = !up
                && (departure.is_restart() && silence >= RESTART_WAITS_FOR
                    || self.cluster.is_down_alone(now, to)
                    || !departure.begun() && self.others_answer(now, to));
            let round_trip = self.cluster.membership().peer(to).and_then(|peer| peer.round_trip);
            let state = self.requests.evacuations().get(evacuation).map(|known| known.record.state);
            // A reservation serves whichever evacuation wants the VM at that destination.
            let third = self.claimant(vm, to);
            let wanted_by = self
                .requests
                .evacuation_for(now, self.host.vms().get(&vm).unwrap_or(&departure.vm), to)
                .filter(|_| third.is_none() && !self.inventory.duplicates().contains_key(&vm))
                .filter(|_| self.is_current(vm));
            let id = departure.id;
            let over = state.is_some_and(|state| state != evacuation::State::Active);
            let unstarted = over && self.withdraw(id, fx);
            if self.close_if_handed_over(now, vm, fx) {
                continue;
            }
            if wanted_by.is_some() {
                self.accept_if_seated(now, vm, fx);
            }
            self.report_unconfirmed(now, vm, fx);
            self.watch_flow(now, vm, fx);
            if third.is_some() && self.has_moved_on(now, vm) {
                let ended = self.state.departures.get_mut(vm).map(|one| one.settled(None, 0, fx));
                self.departure_ended(now, vm, ended.unwrap_or(Ended::No), fx);
                continue;
            }
            let Some(departure) = self.state.departures.get_mut(vm) else { continue };
            if departure.lost_there && third.is_some() {
                self.revoke(vm, RevokeReason::LostThere, fx);
                continue;
            }
            if departure.hold(now, alive) {
                fx.urgent();
                if departure.begun() {
                    let lightest = self.local.config.tuning().of(LIGHTEST);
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
                    self.state.departures.remove(vm);
                    continue;
                }
                (Phase::Reserved, None) => departure.keep(now, fx),
                (Phase::Beginning { .. } | Phase::Moving, _)
                    if (state == Some(evacuation::State::Aborted)
                        || over && wanted_by.is_none() && departure.is_restart())
                        && departure.giving_up.is_none() =>
                {
                    departure.abort(GivingUp::Asked, fx);
                }
                (Phase::Beginning { .. } | Phase::Moving, _)
                    if self.host.takes_guests_back()
                        && departure.holds_guest()
                        && !departure.ahead
                        && departure.giving_up.is_none() =>
                {
                    departure.abort(GivingUp::Late, fx);
                }
                _ => {}
            }
            let ended = departure.tick(
                now,
                &self.local.config,
                up,
                lost,
                round_trip.unwrap_or_default(),
                fx,
            );
            self.departure_ended(now, vm, ended, fx);
        }
        for vm in self.state.arrivals.vms() {
            if let Some(arrival) = self.state.arrivals.get_mut(vm) {
                arrival.tick(now, &self.local.config, &self.local.directory, fx);
            }
        }
        self.state.arrivals.settled.tick(now, fx);
        self.tick_restarts(now, fx);
        self.tick_returns(now, fx);
        self.tick_forgotten(now);
        self.tick_unknown_commits(now, fx);
    }

    pub(crate) fn settle_arrivals(&mut self, now: Instant, fx: &mut Effects) {
        self.state.arrivals.put_away(now, fx);
    }

    /// Notes which incoming VMs the host's newest figures include.
    pub(crate) fn count_memory(&mut self, now: Instant) {
        self.state.arrivals.count(now, self.host.vms());
    }

    pub(crate) fn forget_evacuation(&mut self, id: EvacuationId, fx: &mut Effects) {
        self.state.departures.kept.retain(|kept, evacuation| {
            if *evacuation == id {
                fx.erase(&Key::Kept(*kept));
            }
            *evacuation != id
        });
    }
}
