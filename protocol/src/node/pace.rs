//! Decides when a node recomputes its schedule: soon after a change in who wants, holds or issues something, and
//! otherwise at intervals. Most heartbeats only report progress, and the schedule is a node's most expensive work.

use core::time::Duration;

use crate::time::Instant;

/// Peers from which on a change waits for the whole spacing.
const MANY_PEERS: u32 = 64;

#[derive(Debug, Clone, Hash)]
pub(super) struct Pace {
    spacing: Duration,
    scheduled_at: Instant,
    /// Whether anything has happened since then, and whether it affects the schedule.
    is_stale: bool,
    has_news: bool,
    stepped_at: Instant,
    deadline: Instant,
}

impl Pace {
    pub(super) fn new(now: Instant, spacing: Duration) -> Self {
        Self {
            spacing,
            scheduled_at: Instant::default(),
            is_stale: false,
            has_news: true,
            stepped_at: now,
            deadline: now,
        }
    }

    pub(super) fn note_input(&mut self) {
        self.is_stale = true;
    }

    pub(super) fn reschedule(&mut self) {
        self.has_news = true;
    }

    pub(super) fn wake_at_once(&mut self, now: Instant) {
        (self.has_news, self.deadline) = (true, now);
    }

    /// Whether a new schedule is worth a wake-up of its own.
    pub(super) fn wants_schedule(&self, issues: bool) -> bool {
        self.has_news || self.is_stale && issues
    }

    /// A relevant change shortens the spacing. The more `peers` can cause one, the less it does.
    pub(super) fn next_schedule(&self, peers: usize) -> Instant {
        let peers = u32::try_from(peers).map_or(MANY_PEERS, |peers| peers.min(MANY_PEERS));
        self.scheduled_at
            + if self.has_news { self.spacing * peers / MANY_PEERS } else { self.spacing }
    }

    pub(super) fn scheduled(&mut self, now: Instant) {
        (self.scheduled_at, self.is_stale, self.has_news) = (now, false, false);
    }

    pub(super) fn stepped(&mut self, now: Instant) {
        self.stepped_at = now;
    }

    pub(super) fn stepped_at(&self) -> Instant {
        self.stepped_at
    }

    pub(super) fn set_deadline(&mut self, deadline: Instant) {
        self.deadline = deadline;
    }

    pub(super) fn deadline(&self) -> Instant {
        self.deadline
    }
}
