//! Opens attempts, starts them, and releases those that have not started.

use core::{ops::Deref, time::Duration};

use super::{Migrations, State, results::Retry};
use crate::{
    allocation::ENOUGH_PERMILLE,
    departures::{Departure, GivingUp, Phase, Remedy, restart::Step},
    effects::{Effects, Event},
    ids::{EvacuationId, LinkId, MoveId, NodeId, VmId},
    journal::Key,
    message::{Direct, Stage},
    order::Contender,
    output::Output,
    pause::Pause,
    time::Instant,
    tuning::{Constant, Name},
    units::BytesPerSec,
    vm::{Policy, RunState, Vm},
};

/// The lowest weight of a running migration. With less it might not get enough to stay alive beside a switchover, which
/// weighs a hundred times as much; with more it slows that switchover.
pub(crate) const LIGHTEST: Constant<u16> = Name::Lightest.of(10);

/// The policy of a VM's next attempt.
pub(super) fn attempt_policy(vm: &Vm, retry: Option<&Retry>) -> Policy {
    // A hypervisor that cannot do post-copy says so at once; any other reason may pass.
    let post_copy = vm.policy.post_copy && retry.is_none_or(|retry| retry.failed_post_copies < 2);
    Policy { post_copy, ..vm.policy.clone() }
}

impl<S: Deref<Target = State>> Migrations<'_, S> {
    /// Whether a guest's measured dirty rate exceeds what it could ever be sent at.
    fn cannot_converge(&self, now: Instant, vm: &Vm, to: NodeId, link: LinkId) -> bool {
        let measured = self.bandwidth.capacities().get(&link).filter(|one| !one.is_guess());
        let most = measured.map_or(BytesPerSec(u64::MAX), |one| one.usable());
        let most = self.bandwidth.migration_rate(now, most, link, to);
        vm.state == RunState::Running && vm.dirty_rate >= most.0
    }

    /// Takes back a start that still waits for the journal. Returns whether there was one.
    pub(super) fn withdraw(&self, id: MoveId, fx: &mut Effects) -> bool {
        let is_held = self.outbox.holds_start(id);
        if is_held {
            fx.emit(Event::Withdraw(id));
        }
        is_held
    }
}

impl Migrations<'_, &mut State> {
    /// Opens an attempt, which asks the destination for a reservation.
    pub(crate) fn open_attempt(
        &mut self,
        now: Instant,
        mut vm: Vm,
        (to, link): (NodeId, LinkId),
        evacuation: EvacuationId,
        fx: &mut Effects,
    ) {
        self.state.attempt += 1;
        let id = MoveId {
            vm: vm.id,
            source: self.local.me,
            incarnation: self.local.incarnation,
            attempt: self.state.attempt,
        };
        let offline = vm.is_only_definition();
        let retry = self.state.retries.get(&vm.id);
        let attempts = retry.map_or(0, |retry| retry.failures) + 1;
        let remedy = retry.map_or(Remedy::None, |retry| retry.remedy);
        // To find out by sending it again and again what is known already would take minutes.
        let slows = remedy == Remedy::None
            && vm.policy.auto_converge
            && self.cannot_converge(now, &vm, to, link);
        let remedy = if slows { Remedy::SlowDown } else { remedy };
        vm.policy = attempt_policy(&vm, retry);
        let departure =
            Departure { attempts, remedy, ..Departure::new(now, id, (to, link), evacuation, vm) };
        if offline {
            fx.out(Output::ReadDefinition { id });
        } else {
            // An earlier incarnation may have started to migrate it and lost the record.
            fx.out(Output::Look { vm: id.vm });
        }
        self.state.departures.insert(departure);
    }

    /// The same for a restart.
    pub(crate) fn open_restart(
        &mut self,
        now: Instant,
        vm: Vm,
        route: (NodeId, LinkId),
        evacuation: EvacuationId,
        fx: &mut Effects,
    ) {
        let id = vm.id;
        self.open_attempt(now, vm, route, evacuation, fx);
        if let Some(departure) = self.state.departures.get_mut(id) {
            departure.remedy = Remedy::None;
            departure.make_restart(Step::Running);
        }
    }

    /// Starts a reserved migration if its share of `tokens`, or of `soon`, is enough. Returns whether it did.
    pub(crate) fn start(
        &mut self,
        now: Instant,
        contender: &Contender,
        tokens: u16,
        soon: u16,
        fx: &mut Effects,
    ) -> bool {
        let Some(departure) = self.state.departures.get(contender.vm.vm) else { return false };
        if departure.phase != Phase::Reserved || self.host.is_closed() {
            return false;
        }
        if self.cluster.denies_site(departure.to) {
            self.release(now, contender.vm.vm, fx);
            return false;
        }
        if self.cluster.is_overdue(now, departure.to) || !self.cluster.confirms_site(departure.to) {
            return false;
        }
        let (link, evacuation) = (departure.link, departure.evacuation);
        let tuning = self.local.config.tuning();
        let usable = self.bandwidth.usable_tokens(now, link);
        let expected = usable.saturating_add(soon.saturating_sub(tokens));
        // Issuers keep under a tenth of each share for replication. Waiting for that would idle the link for ever.
        let kept_back = Some(tokens.saturating_sub(usable)).filter(|it| *it <= tokens / 10);
        let assigned = expected.saturating_add(kept_back.unwrap_or(0));
        let rate = self.bandwidth.usable(link);
        let enough = departure.offline()
            || (tokens > 0
                && usable > 0
                && rate.share(assigned) >= contender.vm.floor.permille(tuning.of(ENOUGH_PERMILLE)));
        let Some(known) = self.requests.evacuations().get(evacuation).filter(|_| enough) else {
            return false;
        };
        let start_ms = crate::time::milliseconds(known.age(now));
        let round_trip = self.bandwidth.round_trip(now, link);
        if let Some(departure) = self.state.departures.get_mut(contender.vm.vm) {
            let pause = Pause::of(tuning, &departure.vm, rate.share(expected), round_trip);
            departure.begin(now, start_ms, pause, fx);
        }
        true
    }

    /// Sets a migration's weight at the carrier: nearly everything for a switchover, otherwise by its tokens.
    pub(crate) fn weigh(&mut self, contender: &Contender, tokens: u16, fx: &mut Effects) {
        let tuning = self.local.config.tuning();
        let lightest = tuning.of(LIGHTEST);
        let Some(departure) = self.state.departures.get(contender.vm.vm) else { return };
        let link = departure.link;
        // A stalled or aborted migration leaves its tokens to the others, and must not keep them from escalating.
        let pauses = |one: &Departure| {
            one.sends_last_pages() && one.limit.is_none() && one.giving_up.is_none()
        };
        let one_pauses = self.state.departures.all().any(|one| one.link == link && pauses(one));
        let usable = self.bandwidth.usable(link);
        let Some(departure) = self.state.departures.get_mut(contender.vm.vm) else { return };
        let needed = contender.vm.floor.permille(tuning.of(ENOUGH_PERMILLE));
        departure.was_passed_over |=
            tokens == 0 && departure.begun() && departure.flows_since.is_none();
        departure.on_leftovers = one_pauses || usable.share(tokens) < needed;
        let weight = match departure.stage() {
            Some(Stage::Switching) if departure.giving_up.is_none() || departure.ahead => 1000,
            Some(Stage::Switching) => lightest,
            // Its guest runs, while another guest is paused.
            Some(Stage::Moving) if one_pauses => lightest,
            Some(Stage::Moving) => tokens.clamp(lightest, 900),
            _ => return,
        };
        if departure.weight != weight {
            departure.weight = weight;
            let output = Output::SetWeight { id: departure.id, weight };
            match departure.phase {
                // It must follow the order to begin, which waits for the journal.
                Phase::Beginning { .. } => fx.out_after_durable(output),
                _ => fx.out(output),
            }
        }
    }

    /// Releases an attempt that has not started. It can be made again at once.
    pub(crate) fn release(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        let Some(departure) = self.state.departures.get_mut(vm) else { return };
        if departure.phase == Phase::Reserved {
            departure.keep(now, fx);
        } else {
            fx.send(departure.to, Direct::SourceKept { id: departure.id });
            self.state.departures.remove(vm);
        }
    }

    /// Releases the attempts that have not started and whose link no longer leads to their destination.
    pub(crate) fn release_unlinked(&mut self, now: Instant, fx: &mut Effects) {
        let directory = &self.local.directory;
        let link_to = |to| directory.link_between(self.local.site, directory.site_of(to)?);
        let waiting =
            self.state.departures.all().filter(|one| !one.begun() && one.stage().is_some());
        let unlinked = waiting.filter(|one| link_to(one.to) != Some(one.link));
        for vm in unlinked.map(|one| one.id.vm).collect::<alloc::vec::Vec<_>>() {
            self.release(now, vm, fx);
        }
    }

    /// Releases every attempt that has not started, including those whose start still waits for the journal.
    pub(crate) fn release_all(&mut self, fx: &mut Effects) {
        for vm in self.state.departures.vms() {
            let Some(departure) = self.state.departures.get(vm) else { continue };
            let (id, to, begun) = (departure.id, departure.to, departure.begun());
            let is_open = begun || departure.phase == Phase::Reserved;
            let ordered =
                matches!(departure.phase, Phase::Beginning { .. }) && self.withdraw(id, fx);
            if ordered {
                fx.erase(&Key::Departure(id));
            } else if begun {
                continue;
            }
            if is_open {
                fx.out(Output::CloseMove { id });
            }
            fx.send(to, Direct::SourceKept { id });
            self.state.departures.remove(vm);
        }
    }

    /// Refuses the arrivals whose preparation still waits for the journal.
    pub(crate) fn refuse_arrivals(&mut self, reason: &str, fx: &mut Effects) {
        for vm in self.state.arrivals.vms() {
            let Some(id) = self.state.arrivals.get(vm).map(|arrival| arrival.id) else { continue };
            if self.outbox.holds_preparation(id) {
                fx.drop_preparation(id);
                fx.erase(&Key::Arrival(id));
                fx.send(id.source, Direct::Reserved { id, answer: Err(reason.into()) });
                self.state.arrivals.remove(vm);
            }
        }
    }

    /// Aborts a migration once another link has been better for `delay`. Returns whether it did.
    pub(crate) fn restart_after(
        &mut self,
        now: Instant,
        vm: VmId,
        delay: Option<Duration>,
        margin: Duration,
        fx: &mut Effects,
    ) -> bool {
        let Some(departure) = self.state.departures.get_mut(vm) else { return false };
        // A probe makes a slow link look fast for a moment.
        departure.slow = departure.slow.filter(|(_, last)| now.since(*last) <= margin);
        let Some(delay) = delay else { return false };
        let since = departure.slow.map_or(now, |(since, _)| since);
        departure.slow = Some((since, now));
        let is_due = now.since(since) >= delay;
        if is_due {
            departure.abort(GivingUp::SlowLink, fx);
        }
        is_due
    }
}
