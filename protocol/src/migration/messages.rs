//! Handles the messages between the two ends of a migration, and the hypervisor's answers about a VM.

use alloc::{string::ToString, vec::Vec};
use core::{ops::Deref, time::Duration};

use super::{Migrations, State, results::UNKNOWN_EVACUATION};
use crate::{
    arrivals::{Arrival, Room},
    departures::{
        Answer, Asked, Departure, answer_without_record,
        step::{self, Ended},
    },
    effects::Effects,
    ids::{MoveId, NodeId, VmId},
    journal::{Decided, DepartureRecord, Key},
    message::Direct,
    output::Output,
    owner_terms::Order,
    planted::Bug,
    texts::{Blocker, Refusal, Rejection},
    time::{Instant, milliseconds},
    vm::{Copy, RunState, Vm},
};

/// How long the commit of an unknown attempt waits for the VM's permit.
const PERMIT_FOLLOWS_WITHIN: Duration = Duration::from_secs(2);

impl<S: Deref<Target = State>> Migrations<'_, S> {
    /// Whether a VM has arrived on a host other than `asking`. Then the copy there is from a failed attempt.
    fn has_settled_elsewhere(&self, vm: VmId, asking: NodeId) -> bool {
        let name = self.local.directory.name(asking);
        let own = self.local.directory.name(self.local.me);
        self.requests
            .outcomes()
            .iter()
            .filter(|((_, moved), outcome)| *moved == vm && outcome.from == own)
            .max_by_key(|((evacuation, _), _)| {
                self.requests.evacuations().get(*evacuation).map(|known| known.started_at)
            })
            .is_some_and(|(_, outcome)| outcome.to != name)
    }

    fn admission(&self, now: Instant, vm: VmId, source: NodeId) -> Room {
        let elsewhere = self.inventory.others_running(now, vm).find(|node| *node != source);
        let refusal = if let Some(reason) = self.host.hypervisor_down() {
            Some(Blocker::HypervisorFailed { reason }.text())
        } else if let Some(node) = elsewhere {
            Some(Blocker::ReportedRunning { host: &self.local.directory.name(node) }.text())
        } else if let Some(reason) = self.host.fault_text() {
            Some(reason)
        } else if self.requests.is_drained()
            && !self.local.config.planted(Bug::ArrivesWhileEvacuated)
        {
            let by = self.requests.evacuations().draining(self.local.me, self.local.site).next();
            let by = by.map(|known| Blocker::DrainedByEvacuation { id: known.record.id });
            Some(by.unwrap_or(Blocker::Drained).text())
        } else if self.host.is_closed() {
            Some(Refusal::DaemonStopping.into())
        } else {
            None
        };
        Room {
            memory_free: match self.local.config.planted(Bug::BeyondFreeMemory) {
                true => u64::MAX,
                false => self.host.sample().memory_free,
            },
            refusal,
            present: (self.host.vms().contains_key(&vm) || self.permits.is_starting(vm))
                && self.state.arrivals.get(vm).is_none()
                || self.state.arrivals.settled.is_new(vm),
        }
    }
}

impl Migrations<'_, &mut State> {
    pub(crate) fn receive(&mut self, now: Instant, from: NodeId, direct: Direct, fx: &mut Effects) {
        match direct {
            // Leases are not transferred; the issuers grant them to the next sender.
            Direct::HandOn(_) => {}
            Direct::Ask { id, offline } if id.source == self.local.me => {
                self.asked_as_source(now, id, offline, from, fx);
            }
            // From the source to this host, the destination. Only the source itself may send these.
            Direct::Reserve { id, .. }
            | Direct::Renew { id }
            | Direct::SourceGone { id, .. }
            | Direct::Withheld { id }
            | Direct::SourceKept { id }
            | Direct::Closed { id }
            | Direct::Ask { id, .. }
                if id.source == from =>
            {
                self.receive_from_source(now, from, id, direct, fx);
            }
            // From the destination to us, the source.
            Direct::Reserved { id, .. }
            | Direct::Preparing { id }
            | Direct::Settled { id, .. }
            | Direct::Discarded { id }
            | Direct::DestinationHas { id, .. }
                if id.source == self.local.me =>
            {
                self.receive_from_destination(now, from, id, direct, fx);
            }
            _ => self.local.reject(from, Rejection::ForeignMigration, fx),
        }
    }

    /// A source asks for a reservation.
    pub(crate) fn reserve(&mut self, now: Instant, from: NodeId, asked: Arrival, fx: &mut Effects) {
        let (id, vm) = (asked.id, &asked.vm);
        if id.source != from {
            return self.local.reject(from, Rejection::ForeignMigration, fx);
        }
        if vm.id != id.vm {
            return self.local.reject(from, Rejection::TwoVms, fx);
        }
        let mut room = self.admission(now, vm.id, from);
        // Until its departure is closed, this host may take the VM back and define it again.
        let may_return = self.permits.is_enabled()
            && vm.state == RunState::ShutOff
            && self.state.departures.get(vm.id).is_some();
        if may_return || vm.is_only_disks() && self.state.stale_definitions.contains_key(&vm.id) {
            // A definition would pass for the sign that its disks have come.
            room.refusal.get_or_insert(Refusal::CleaningUp.into());
        }
        self.state.arrivals.asked(now, asked, &room, fx);
        if let Some(arrival) = self.state.arrivals.by_id(id) {
            if arrival.boots {
                self.state.restarts.expect_boot(id, fx);
            }
            // The returning VM replaces its stale definition.
            self.forget_stale_definition(id.vm, fx);
        }
    }

    fn receive_from_source(
        &mut self,
        now: Instant,
        from: NodeId,
        id: MoveId,
        direct: Direct,
        fx: &mut Effects,
    ) {
        if let Direct::Reserve { evacuation, vm, definition, .. } = direct {
            return self.reserve(
                now,
                from,
                Arrival::asked_for(now, id, evacuation, vm, definition),
                fx,
            );
        }
        let id = match self.state.arrivals.get(id.vm) {
            Some(arrival) if self.local.config.planted(Bug::FormerAttemptBelieved) => arrival.id,
            _ => id,
        };
        if self.state.arrivals.settled.said_by_source(now, id, &direct, fx) {
            return;
        }
        if let Direct::SourceGone { heard, .. } = &direct
            && !self.is_commit_valid(now, heard)
        {
            // An operator may have declared this host dead since the commit was sent.
            return fx.send(from, Direct::Ask { id, offline: false });
        }
        let round_trip = self.cluster.membership().peer(from).and_then(|peer| peer.round_trip);
        let on_its_way_ms = milliseconds(round_trip.unwrap_or_default() / 2);
        let Some(arrival) = self.state.arrivals.by_id(id) else {
            match direct {
                // This incarnation or an earlier one has already done what is asked.
                Direct::SourceKept { .. } => fx.send(from, Direct::Discarded { id }),
                Direct::SourceGone { resumes, .. } => {
                    // The copy here belongs to this attempt. A disk that lost an acknowledged write may hold only an
                    // earlier attempt's record, and the copy must not be discarded with that.
                    let nth = |id: MoveId| (id.source, id.incarnation, id.attempt);
                    let known = self.state.arrivals.get(id.vm).map(|one| one.id);
                    let is_earlier = |one: &MoveId| one.source == from && nth(*one) < nth(id);
                    if let Some(earlier) = known.filter(is_earlier) {
                        fx.erase(&Key::Arrival(earlier));
                        self.state.arrivals.remove(id.vm);
                    }
                    self.state.unknown_commits.insert(id.vm, (id, resumes, now));
                    self.state.departures.asked.insert(id.vm, Asked { id, from, offline: false });
                    fx.out(Output::Look { vm: id.vm });
                }
                Direct::Ask { .. } | Direct::Withheld { .. } => {
                    self.state.departures.asked.insert(id.vm, Asked { id, from, offline: false });
                    fx.out(Output::Look { vm: id.vm });
                }
                Direct::Renew { .. } => {
                    let answer = Err(Refusal::ReservationGone.into());
                    fx.send(from, Direct::Reserved { id, answer });
                }
                _ => {}
            }
            return;
        };
        let may_have_run =
            self.permits.may_have_run(id) && !(arrival.committed || arrival.vm.policy.post_copy);
        let is_unused = self.permits.is_enabled()
            && !self.permits.may_have_run(id)
            && !self.permits.has_permit(id.vm)
            && !arrival.guest_is_gone;
        match direct {
            Direct::Renew { .. } => arrival.renewed(now),
            Direct::SourceGone { paused_ms, .. } => {
                let paused_ms = paused_ms.map(|before| before.saturating_add(on_its_way_ms));
                arrival.source_gone(now, paused_ms, fx);
            }
            // A guest is resumed before either end has journalled the commit, so its disks may have newer writes.
            // And the source may have committed, and have the VM again from an older replica.
            Direct::SourceKept { .. }
                if (arrival.restored
                    || arrival.waits_for_word(now) && self.released.is_guarded(id.vm))
                    && (arrival.vm.state.resumes() || arrival.vm.is_only_disks())
                    && self.released.may_have_stopped_copy(id.vm) =>
            {
                arrival.is_disowned = self.released.is_ready();
            }
            // An administrator may have started the guest here. The record decides what becomes of its disks.
            Direct::SourceKept { .. } if may_have_run && arrival.is_declined => {}
            Direct::SourceKept { .. } if may_have_run => {
                self.obey(now, id.vm, Order::AbandonArrival, fx)
            }
            // A late answer of the hypervisor has made this host report a loss, and the source has taken the VM back.
            Direct::SourceKept { .. }
                if arrival.lost && arrival.vm.is_only_disks() && !arrival.restored && is_unused =>
            {
                self.obey(now, id.vm, Order::RollBackArrival, fx)
            }
            Direct::SourceKept { .. } => arrival.source_kept(now, fx),
            // The source repeats it until this host knows whether the VM was unfenced there.
            Direct::Withheld { .. }
                if arrival.restored
                    && arrival.vm.state.resumes()
                    && !arrival.waits_complete()
                    && self.released.may_have_stopped_copy(id.vm) =>
            {
                match self.released.is_unfenced_on(id.vm, from) {
                    None => {}
                    Some(true) => arrival.is_disowned = true,
                    Some(false) => arrival.source_withholds(fx),
                }
            }
            Direct::Withheld { .. } => arrival.source_withholds(fx),
            Direct::Ask { .. } => {
                self.state.departures.asked.insert(id.vm, Asked { id, from, offline: false });
                fx.out(Output::Look { vm: id.vm });
            }
            _ => {}
        }
    }

    fn receive_from_destination(
        &mut self,
        now: Instant,
        from: NodeId,
        id: MoveId,
        direct: Direct,
        fx: &mut Effects,
    ) {
        if self.receive_about_revoked(now, from, id, &direct, fx) {
            return;
        }
        let claimed = self.claimant(id.vm, from).is_some();
        let may_begin = self.permits.may_begin(now, id, from);
        let is_handed_over = self.released.is_handed_over(id, from) && may_begin == Ok(true);
        let Some(departure) =
            self.state.departures.by_id(id).filter(|departure| departure.to == from)
        else {
            if matches!(direct, Direct::Discarded { .. })
                && self.state.departures.kept.remove(&id).is_some()
            {
                fx.erase(&Key::Kept(id));
            }
            if let Direct::Settled { .. } = direct {
                fx.send(from, Direct::Closed { id });
            }
            if let Direct::Reserved { answer: Ok(()), .. } = direct {
                // The message may be a late one of a successful attempt, or an earlier incarnation may have started the
                // attempt and lost its record. The hypervisor knows which.
                self.state.departures.asked.insert(id.vm, Asked { id, from, offline: false });
                fx.out(Output::Look { vm: id.vm });
            }
            return;
        };
        let ended = match direct {
            Direct::Reserved { answer: Ok(()), .. }
                if let (Err(why), false) = (&may_begin, departure.begun()) =>
            {
                fx.send(from, Direct::SourceKept { id });
                departure.answered(now, Err(why.to_string()), fx)
            }
            // The request is repeated until the destination has the VM's ownership record.
            Direct::Reserved { answer: Ok(()), .. } if !is_handed_over => {
                departure.awaits_seat = may_begin == Ok(false);
                departure.prepares();
                Ended::No
            }
            Direct::Reserved { answer, .. } => departure.answered(now, answer, fx),
            Direct::Preparing { .. } => {
                departure.prepares();
                Ended::No
            }
            // The copy may have been resumed by a recovery. The destination repeats the message.
            Direct::Settled { .. } if self.released.may_have_diverged(id.vm) => Ended::No,
            // The driver can undefine a VM with snapshots only while its migration is open.
            Direct::Settled { .. } if self.released.is_leftover_unknown(now, id) => Ended::No,
            Direct::Settled { downtime_ms, ago_ms, .. } if !self.permits.has_handed_over(id.vm) => {
                departure.confirmed = Some((downtime_ms, ago_ms, now));
                Ended::No
            }
            Direct::Settled { downtime_ms, ago_ms, .. } => {
                departure.settled(downtime_ms, ago_ms, fx)
            }
            Direct::DestinationHas { copy, .. } => {
                departure.destination_has(now, copy, claimed, fx);
                Ended::No
            }
            Direct::Discarded { .. } => {
                // What is left here has to end, too.
                departure.ahead = false;
                let is_kept = matches!(departure.phase, crate::departures::Phase::Kept { .. });
                if is_kept && !departure.has_half {
                    fx.erase(&Key::Departure(id));
                    self.review_failure(now, id.vm, fx);
                    self.state.departures.remove(id.vm);
                }
                Ended::No
            }
            _ => Ended::No,
        };
        self.departure_ended(now, id.vm, ended, fx);
    }

    /// A destination asks what became of the source's copy.
    fn asked_as_source(
        &mut self,
        now: Instant,
        id: MoveId,
        offline: bool,
        from: NodeId,
        fx: &mut Effects,
    ) {
        let departure = self.state.departures.by_id(id).map(|departure| &*departure);
        match departure.map(|departure| departure.decided) {
            Some(_) if self.local.config.planted(Bug::CommitToldOnce) => {}
            Some(Decided::Gone) => {
                let resumes = departure.is_some_and(Departure::runs_there);
                let paused_ms = departure.and_then(|departure| departure.paused_ms(now));
                fx.commit(from, id, paused_ms, resumes);
            }
            Some(Decided::Kept) => fx.send(from, Direct::SourceKept { id }),
            // The migration is in progress, and its outcome will be sent.
            Some(_) => {}
            None if self.state.in_doubt.has(id) => {
                fx.send_after_durable(from, Direct::Withheld { id })
            }
            None if self.state.departures.kept.contains_key(&id) => {
                fx.send(from, Direct::SourceKept { id })
            }
            None => {
                self.state.departures.asked.insert(id.vm, Asked { id, from, offline });
                fx.out(Output::Look { vm: id.vm });
            }
        }
    }

    pub(crate) fn inspected(
        &mut self,
        now: Instant,
        vm: VmId,
        copy: Copy,
        outgoing: bool,
        fx: &mut Effects,
    ) {
        if let Some(Asked { id, from, offline }) = self.state.departures.asked.remove(&vm) {
            if copy == Copy::Ahead && id.source == self.local.me {
                self.adopt_post_copy(now, id, from, fx);
            }
            let concerned = self.state.departures.by_id(id).is_some();
            let answer = if id.source == self.local.me {
                // During a later attempt, the hypervisor's answer does not apply to this one. An earlier attempt is
                // only what remains on a disk that lost an acknowledged write.
                let nth = |id: MoveId| (id.incarnation, id.attempt);
                let is_later = |one: &Departure| one.begun() && nth(one.id) > nth(id);
                let busy = self.state.departures.get(vm).is_some_and(is_later);
                if outgoing && self.state.departures.get(vm).is_none() {
                    // An earlier incarnation started it and lost its record, so nothing requests a share for it.
                    fx.out(Output::AbortMove { id });
                }
                let elsewhere = self.has_settled_elsewhere(vm, from)
                    || copy == Copy::MovedAway && self.released.has_passed_by(vm, id.source, from);
                let is_recovered =
                    copy == Copy::ShutOff && !outgoing && self.released.awaits_first_boot(vm);
                match elsewhere && !copy.is_live() || is_recovered {
                    _ if busy => None,
                    true => Some(Answer::Kept),
                    // The asker's copy may be newer than the disks that were taken over. The record will tell it.
                    false if self.permits.has_taken_over(vm) => None,
                    false => answer_without_record(offline, copy, outgoing),
                }
            } else if let Some(arrival) = self.state.arrivals.by_id(id) {
                let nothing = arrival.has_no_guest(copy);
                Some(Answer::Has(if nothing { Copy::Absent } else { copy }))
            } else if copy == Copy::Absent
                || self.released.was_taken_from(vm, id.source)
                || self.permits.has_taken_over(vm)
                || !copy.is_live() && copy != Copy::Incoming && self.permits.is_left_over(vm)
            {
                Some(Answer::Has(Copy::Absent))
            } else if self.permits.is_bypassed(id, self.local.me) {
                // The record ends the source's migration.
                None
            } else if copy == Copy::Running || self.has_closed_arrival(id, copy) {
                Some(Answer::Settled)
            } else {
                self.take_without_record(id, copy, fx)
            };
            if copy != Copy::Paused || self.permits.has_adopted_copy(vm) {
                self.state.unknown_commits.remove(&vm);
            }
            let is_idle =
                self.state.departures.get(vm).is_none() && self.state.arrivals.get(vm).is_none();
            if offline && is_idle && answer == Some(Answer::Gone) && !self.permits.has_permit(vm) {
                // No attempt is left that would remove its definition.
                fx.out(Output::Forget { id });
                self.note_stale_definition(id, fx);
            }
            match answer.filter(|_| !concerned) {
                // Its run state is no longer known here. Only a destination that has lost it too uses this value.
                Some(Answer::Gone) => fx.commit(from, id, None, true),
                Some(Answer::Kept) => fx.send(from, Direct::SourceKept { id }),
                Some(Answer::Has(copy)) => fx.send(from, Direct::DestinationHas { id, copy }),
                Some(Answer::Settled) => {
                    fx.send(from, Direct::Settled { id, downtime_ms: None, ago_ms: 0 });
                }
                None => {}
            }
        }
        if copy == Copy::Absent {
            self.forget_stale_definition(vm, fx);
        }
        self.find_stale_definition(vm, copy, fx);
        if !outgoing {
            self.return_inspected(now, vm, copy, fx);
            self.revoked_inspected(vm, copy, fx);
            self.guest_inspected(now, vm, copy, fx);
        }
        if let Some(departure) = self.state.departures.get_mut(vm) {
            let ended = departure.looked(now, copy, outgoing, fx);
            self.departure_ended(now, vm, ended, fx);
        }
        if let Some(arrival) = self.state.arrivals.get_mut(vm)
            && arrival.looked(now, copy, self.permits.has_taken(vm), &self.local.config, fx)
        {
            self.state.arrivals.remove(vm);
        }
    }

    /// Checks the carrier's report with the hypervisor, as if the destination had asked.
    pub(crate) fn found_post_copy(&mut self, id: MoveId, to: NodeId, fx: &mut Effects) {
        if id.source == self.local.me && self.state.departures.by_id(id).is_none() {
            self.state.departures.asked.insert(id.vm, Asked { id, from: to, offline: false });
            fx.out(Output::Look { vm: id.vm });
        }
    }

    /// Resumes a post-copy migration that the journal has lost. It cannot be aborted, and its guest waits for memory.
    fn adopt_post_copy(&mut self, now: Instant, id: MoveId, to: NodeId, fx: &mut Effects) {
        if self.state.departures.get(id.vm).is_some_and(Departure::begun) {
            return;
        }
        let site = self.local.directory.site_of(to);
        let link = site.and_then(|site| self.local.directory.route(self.local.site, site));
        let (Some(link), Some(vm)) = (link, self.host.vms().get(&id.vm)) else { return };
        let evacuation = self.requests.evacuation_for(now, vm, to).unwrap_or(UNKNOWN_EVACUATION);
        let record = DepartureRecord {
            to,
            link,
            evacuation,
            vm: Vm { state: RunState::Running, ..vm.clone() },
            decided: Decided::Open,
            start_ms: 0,
            attempts: 1,
            claimed_by: Vec::new(),
            post_copy: true,
            ahead: true,
        };
        let departure = step::restored(now, id, record, fx);
        departure.persist(fx);
        self.state.departures.insert(departure);
    }

    /// Whether a VM that does not run came with this migration, whose end the source has lost from its journal.
    fn has_closed_arrival(&self, id: MoveId, copy: Copy) -> bool {
        matches!(copy, Copy::ShutOff | Copy::Paused)
            && !self.permits.has_adopted_copy(id.vm)
            && self.permits.has_received(id)
            && self.permits.has_taken(id.vm)
    }

    /// Takes a committed copy although the journal here was lost. The source repeats the commit until the VM runs.
    fn take_without_record(&mut self, id: MoveId, copy: Copy, fx: &mut Effects) -> Option<Answer> {
        let (given, resumes, _) = *self.state.unknown_commits.get(&id.vm)?;
        // The definition of a shut-off VM comes after its disks.
        let has_disks =
            !resumes && self.host.vms().get(&id.vm).is_some_and(|vm| vm.is_only_disks());
        let is_whole = copy == Copy::Paused || copy == Copy::ShutOff && has_disks;
        if given != id
            || !is_whole
            || !self.permits.has_adopted_copy(id.vm)
            || self.state.departures.get(id.vm).is_some()
        {
            return None;
        }
        if resumes {
            fx.out(Output::Resume { id });
            return None;
        }
        Some(Answer::Settled)
    }

    /// Acts on such a commit as soon as the permit has followed it, since its source may not live to repeat it.
    pub(super) fn tick_unknown_commits(&mut self, now: Instant, fx: &mut Effects) {
        let State { unknown_commits, departures, .. } = &mut *self.state;
        unknown_commits.retain(|_, (.., at)| now.since(*at) < PERMIT_FOLLOWS_WITHIN);
        for (&vm, &(id, ..)) in unknown_commits.iter() {
            if self.permits.has_adopted_copy(vm) && !departures.asked.contains_key(&vm) {
                departures.asked.insert(vm, Asked { id, from: id.source, offline: false });
                fx.out(Output::Look { vm });
            }
        }
    }
}
