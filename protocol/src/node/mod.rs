//! One host's state machine. It owns the components and calls them in order; it decides nothing itself.
//!
//! [`Node::handle`] gives an input to the components that it concerns, and then runs a step. Outputs come from
//! [`Node::poll_output`] in order; those that depend on a journal write are held until it is durable.
//!
//! Each component has private state, reads only the components listed before it in [`Node`], and affects others by
//! emitting events. The exception is the scheduler, which calls the migrations directly to reserve and start.

mod absences;
mod api;
mod battery;
mod failover;
mod inputs;
mod links;
mod messages;
mod ownership;
mod pace;
mod permits;
mod reconfigure;
mod replication;
mod restart;
mod savings;
mod steering;
mod step;
mod switch_off;
mod wiring;

use alloc::{
    string::{String, ToString},
    vec::Vec,
};

use self::{inputs::is_routine, pace::Pace};
use crate::{
    amendment::{Amendment, is_amendment},
    bandwidth,
    cluster::Cluster,
    compat::{journal_12, ownership::frame::is_ownership},
    config::Config,
    directory::Directory,
    effects::Effects,
    host::Host,
    ids::{Incarnation, MoveId, NodeId},
    input::Input,
    inventory,
    journal::restart::{Record, is_restart},
    journal::{Entry, Key},
    local::Local,
    manifest, migration,
    outbox::Outbox,
    output::Output,
    permits::frame::is_permits,
    report::{deadlines::DeadlineWarnings, publisher::Publisher},
    requests::Requests,
    scheduler,
    texts::Invalid,
    time::Instant,
    wire::DecodeError,
};

pub use crate::compat::node::*;

/// One node's state machine.
#[derive(Debug, Clone, Hash)]
pub struct Node {
    local: Local,
    outbox: Outbox,
    host: Host,
    cluster: Cluster,
    requests: Requests,
    inventory: inventory::State,
    ownership: crate::compat::ownership::State,
    leases: crate::leases::Own,
    permits: crate::permits::State,
    failover: crate::failover::State,
    bandwidth: bandwidth::State,
    migration: migration::State,
    manifest: manifest::State,
    scheduler: scheduler::State,
    replication: crate::replication::State,
    batteries: battery::State,
    publisher: Publisher,
    warnings: DeadlineWarnings,
    pace: Pace,
}

impl Node {
    /// A node that starts now. `incarnation` is higher than that of every earlier run of this daemon. `journal` is
    /// everything that earlier incarnations made durable.
    ///
    /// # Errors
    /// A sentence, if `me` is not listed or the journal holds something unreadable.
    pub fn new(
        now: Instant,
        me: NodeId,
        incarnation: Incarnation,
        config: Config,
        directory: Directory,
        journal: &[(Vec<u8>, Vec<u8>)],
    ) -> Result<Self, String> {
        config.check()?;
        let site = directory.site_of(me).ok_or_else(|| Invalid::NotListed.text())?;
        let local = Local { me, site, incarnation, config, directory, started_at: now };
        let mut node = Self {
            outbox: Outbox::new(now),
            host: Host::new(&local),
            cluster: Cluster::new(&local),
            requests: Requests::new(&local),
            inventory: inventory::State::default(),
            ownership: crate::compat::ownership::State::default(),
            leases: crate::leases::Own::default(),
            permits: crate::permits::State::default(),
            failover: crate::failover::State::default(),
            bandwidth: bandwidth::State::new(&local),
            migration: migration::State::default(),
            manifest: manifest::State::default(),
            scheduler: scheduler::State::default(),
            replication: crate::replication::State::default(),
            batteries: battery::State::default(),
            publisher: Publisher::default(),
            warnings: DeadlineWarnings::default(),
            pace: Pace::new(now, local.config.division_spacing),
            local,
        };
        node.bandwidth_mut().update_issuers();
        node.restore(now, journal)?;
        let deadline = node.next_step();
        node.pace.set_deadline(deadline);
        Ok(node)
    }

    fn restore(&mut self, now: Instant, journal: &[(Vec<u8>, Vec<u8>)]) -> Result<(), String> {
        let mut fx = Effects::default();
        let unreadable =
            |error: DecodeError| Invalid::UnreadableRecord { error: &error.to_string() }.text();
        let journal = &journal_12::upgrade(journal, &mut fx.changes).map_err(unreadable)?;
        for (_, value) in journal.iter().filter(|(key, _)| is_amendment(key)) {
            self.requests.restore_amendment(now, &Amendment::read(value).map_err(unreadable)?);
        }
        for (key, value) in journal.iter().filter(|(key, _)| !is_amendment(key) && !is_restart(key))
        {
            if is_ownership(key) {
                self.ownership.restore(now, key, value).map_err(unreadable)?;
                continue;
            }
            if is_permits(key) {
                self.permits.restore(key, value).map_err(unreadable)?;
                continue;
            }
            let entry = match Entry::read(key, value).map_err(unreadable)? {
                Entry::Public(key, value) => (key, value),
                Entry::Savings(evacuation, vm, measured) => {
                    self.requests.restore_measured(evacuation, vm, measured);
                    continue;
                }
            };
            let is_well_formed = match entry.0 {
                Key::Evacuation(_) | Key::Outcome(..) => self.requests.restore(now, entry),
                Key::Due(..) | Key::Manifest(_) | Key::Merged(..) => self.manifest.restore(entry),
                _ => self.migration_mut().restore(now, entry, &mut fx),
            };
            if !is_well_formed {
                return Err(Invalid::RecordMismatch.text());
            }
        }
        for (_, value) in journal.iter().filter(|(key, _)| is_restart(key)) {
            match Record::read(value).map_err(unreadable)? {
                Record::Shutdown(record) => self.migration_mut().restore_shutdown(now, record),
                Record::Boot(id) => self.migration_mut().restore_boot(id),
                Record::Declined(id) => self.migration_mut().restore_declined(id),
                Record::Completed(id, vm, stopped) => {
                    self.requests.restore_restart(id, vm, stopped)
                }
            }
        }
        self.index_recoveries();
        self.flush(now, fx);
        Ok(())
    }

    /// For model checking: the time up to `now` is skipped, and does not count as a stall of this daemon.
    #[doc(hidden)]
    pub fn skip_to(&mut self, now: Instant) {
        self.pace.set_deadline(self.pace.deadline().max(now));
    }

    /// Takes in one thing that happened. Total: hostile or stale input becomes a notice.
    pub fn handle(&mut self, now: Instant, input: Input) {
        let mut fx = Effects::default();
        let due_at = self.pace.deadline();
        self.cluster.allow_for_lag(now, due_at);
        let is_routine = is_routine(&input);
        fx.reschedule_if(!is_routine && !matches!(input, Input::Wake));
        if self.absorb(now, input, &mut fx) {
            self.cluster.review_peers();
        }
        self.apply(now, &mut fx);
        self.pace.note_input();
        // A routine input that calls for nothing waits for the next step.
        let waits =
            is_routine && fx.is_empty() && now < due_at && !self.migration().can_resume(now);
        let next = waits.then(|| self.next_answer().min(due_at)).filter(|next| *next > now);
        if next.is_none() {
            self.step(now, &mut fx);
        }
        self.flush(now, fx);
        let next = next.unwrap_or_else(|| self.next_step());
        self.pace.set_deadline(next);
    }

    /// Reports a post-copy migration to `to` that the carrier has and [`Self::departures`] lacks. If both hosts have lost
    /// their journals, only the carriers know of it. Repeat the call until the migration is listed.
    pub fn found_post_copy(&mut self, now: Instant, id: MoveId, to: NodeId) {
        let mut fx = Effects::default();
        self.migration_mut().found_post_copy(id, to, &mut fx);
        self.flush(now, fx);
    }

    /// The next thing to do.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outbox.poll()
    }

    /// When to call [`Self::handle`] with [`Input::Wake`] at the latest.
    pub fn next_deadline(&self) -> Instant {
        self.pace.deadline()
    }
}
