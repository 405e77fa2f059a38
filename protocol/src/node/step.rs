//! Runs the components in order, after an input or a timeout.

use core::{mem, time::Duration};

use super::Node;
use crate::{
    effects::{Effects, Event},
    membership::{Change, Liveness},
    time::Instant,
};

/// Longest time between two wake-ups.
const LONGEST_SLEEP: Duration = Duration::from_millis(500);

/// The same for a node that issues no tokens and has no migrations.
const LONGEST_IDLE_SLEEP: Duration = Duration::from_secs(2);

impl Node {
    pub(super) fn step(&mut self, now: Instant, fx: &mut Effects) {
        if let Some(fault) = self.outbox.detect_hang(now, self.pace.stepped_at(), fx) {
            self.journal_state(now, Some(fault), fx);
        }
        self.watch_members(now, fx);
        self.compare_inventories(now, fx);
        self.run_migrations(now, fx);
        self.requests.tick(now, fx);
        if self.cluster.due_round(now).is_some() {
            self.finish_partial(now, fx);
        }
        self.apply(now, fx);
        for (evacuation, outcome) in self.migration().unreported_outcomes(now) {
            self.requests.store_outcome(evacuation, outcome, fx);
        }
        self.migration_mut().forget_reported_arrivals();
        self.review_batteries(now);
        self.review_absences();
        self.schedule(now, fx);
        self.review_owners(now, fx);
        self.pace.stepped(now);
        self.send(now, fx);
    }

    fn watch_members(&mut self, now: Instant, fx: &mut Effects) {
        for Change { node, now: liveness, .. } in self.cluster.changed_peers(now) {
            if matches!(liveness, Liveness::Dead | Liveness::Left) {
                self.bandwidth_mut().forget_sender(node);
            }
            if liveness == Liveness::Dead && self.cluster.should_send(node) {
                self.migration_mut().peer_died(now);
            }
        }
        if self.cluster.report_members(now, fx) {
            self.inventory_mut().mark_changed();
        }
    }

    fn compare_inventories(&mut self, now: Instant, fx: &mut Effects) {
        if self.inventory().has_changed() {
            // At once, since this step's commits and resumes depend on the claims.
            self.migration_mut().note_claims(now, fx);
            if self.inventory().is_comparison_due(now) {
                let running = self.migration().running_here(now);
                self.inventory_mut().compare(now, &running);
                if self.manifest.is_update_due(now) {
                    let own = self.report().own_inventory(now);
                    self.manifest_mut().update(now, &own, fx);
                }
            }
        } else {
            self.migration_mut().end_claims(now, fx);
        }
        self.inventory_mut().raise_alarms(now, fx);
    }

    fn run_migrations(&mut self, now: Instant, fx: &mut Effects) {
        self.migration_mut().resume_ready(now, fx);
        self.migration_mut().settle_arrivals(now, fx);
        self.apply(now, fx);
        self.migration_mut().expire_checks(now);
        self.migration_mut().tick(now, fx);
        self.apply(now, fx);
        self.migration_mut().tick_revoked(now, fx);
        self.migration_mut().clear_stale_definitions(now, fx);
    }

    fn schedule(&mut self, now: Instant, fx: &mut Effects) {
        self.cluster.update_role(now);
        self.bandwidth_mut().update_issuers();
        self.bandwidth_mut().update_slices(now, fx);
        if fx.urgent {
            self.pace.reschedule();
        }
        if now >= self.next_schedule() {
            self.pace.scheduled(now);
            self.bandwidth_mut().update_ceilings();
            let orders = self.bandwidth_mut().estimate(now, fx);
            self.triage(now, fx);
            self.scheduler_mut().place(now, fx);
            self.scheduler_mut().open_restarts(now, fx);
            self.scheduler_mut().follow_assignments(now, fx);
            let links = self.replication_mut().schedule(now);
            let migrating = self.migration.departures().all().filter(|it| it.stage().is_some());
            let migrating = migrating.map(|it| it.link).collect();
            if self.bandwidth_mut().ask_to_replicate(now, &links, migrating) {
                self.cluster.review_peers();
                fx.urgent();
            }
            let mut warnings = mem::take(&mut self.warnings);
            warnings.update(now, &self.report(), fx);
            self.warnings = warnings;
            self.bandwidth_mut().issue(now, orders, fx);
        } else {
            self.bandwidth_mut().issue_as_received(now, fx);
        }
        self.bandwidth_mut().grant(now, fx);
        let site_link = self.bandwidth().site_link();
        if self.migration.departures().all().any(|one| one.link == site_link) {
            self.bandwidth_mut().grant_within_site(now, fx);
        }
        self.apply(now, fx);
    }

    fn send(&mut self, now: Instant, fx: &mut Effects) {
        if mem::take(&mut fx.urgent) {
            self.cluster.hurry_active();
        }
        let (partners, has_left) = (self.migration().partners(), self.bandwidth().has_left);
        if self.cluster.begin_review(now, &partners) {
            let peers = self.report().recipients(now);
            self.cluster.set_peers(now, peers);
        }
        let turns = self.cluster.due_heartbeats(now, has_left);
        if !turns.is_empty() {
            let has_work = self.requests.is_source() || !self.migration.departures().is_empty();
            let accepted = self.bandwidth_mut().acceptances(now, has_work);
            turns.iter().for_each(|it| self.requests.push_amendments(now, it.to, it.before, fx));
            self.report().heartbeats(now, &turns, accepted, fx);
        }
        if let Some(round) = self.cluster.due_round(now) {
            let mut publisher = mem::take(&mut self.publisher);
            let records = publisher.records(now, round, &self.report());
            self.publisher = publisher;
            self.cluster.publish(now, &records, has_left, fx);
        }
        self.cluster.exchange(now, fx);
        self.cluster.ask_for_details(now, fx);
    }

    /// Delivers the events that components have emitted.
    pub(super) fn apply(&mut self, now: Instant, fx: &mut Effects) {
        while let Some(event) = fx.next_event() {
            match event {
                Event::Reschedule => self.pace.reschedule(),
                Event::Hurry(node) => self.cluster.hurry(now, node),
                Event::EvacuationChanged { is_active } => {
                    self.manifest.hurry();
                    self.inventory_mut().mark_changed();
                    self.cluster.hurry_all(now);
                    if is_active {
                        self.migration_mut().forget_retries();
                    }
                }
                Event::EvacuationForgotten(id) => {
                    self.manifest.forget(id, fx);
                    self.migration_mut().forget_evacuation(id, fx);
                }
                Event::Left(vm) => self.host.remove_vm(vm),
                Event::Arrived { id, name, is_forced } => {
                    self.inventory_mut().left_its_source(now, id);
                    self.ownership_mut().arrived(now, id, name, is_forced, fx);
                }
                Event::Recovered => self.index_recoveries(),
                Event::TakenOverShutOff(vm) => self.migration_mut().note_stopped(vm, fx),
                Event::Completed(evacuation, outcome) => {
                    self.requests.completed(evacuation, outcome)
                }
                Event::Measured(evacuation, vm, measured) => {
                    self.requests.store_measured(evacuation, vm, measured, fx)
                }
                Event::Restarted(id, vm, stopped) => {
                    self.requests.store_restart(id, vm, stopped, fx)
                }
                Event::Withdraw(id) => self.outbox.withdraw(id),
            }
        }
    }

    pub(super) fn index_recoveries(&mut self) {
        self.ownership
            .recoveries()
            .chain(self.permits.recoveries())
            .for_each(|one| self.requests.note_recovery(one));
    }

    pub(super) fn flush(&mut self, now: Instant, mut fx: Effects) {
        self.apply(now, &mut fx);
        self.migration().send_commits(now, &mut fx);
        if fx.urgent {
            self.cluster.hurry_active();
        }
        self.outbox.push(now, fx, &self.local.config);
    }

    fn next_schedule(&self) -> Instant {
        let only_issues =
            !self.bandwidth().issuers().is_empty() && self.migration.departures().is_empty();
        self.pace.next_schedule(if only_issues { self.cluster.peer_count() } else { 0 })
    }

    /// When a message or a new schedule is due.
    pub(super) fn next_answer(&self) -> Instant {
        let is_wanted = self.pace.wants_schedule(!self.bandwidth().issuers().is_empty());
        let soonest = self.pace.stepped_at() + Duration::from_nanos(1);
        let schedule = is_wanted.then(|| self.next_schedule().max(soonest));
        schedule.into_iter().fold(self.cluster.next_send(), Instant::min)
    }

    pub(super) fn next_step(&mut self) -> Instant {
        let stepped_at = self.pace.stepped_at();
        let is_idle = self.bandwidth().issuers().is_empty() && self.cluster.partners().is_empty();
        let next = stepped_at + if is_idle { LONGEST_IDLE_SLEEP } else { LONGEST_SLEEP };
        let next = self
            .bandwidth()
            .next_expiry(stepped_at)
            .into_iter()
            .fold(next.min(self.next_answer()), Instant::min);
        next.min(self.cluster.next_timeout(stepped_at, next))
    }
}
