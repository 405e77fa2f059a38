//! What must hold, one file each, checked after every event.
//!
//! Safety: [`conservation`], [`excess`], [`runs_twice`], [`lost`], [`post_copy`], [`declared_dead`],
//! [`intact`], [`reservation`], [`switch_off`],
//! [`evacuated`], [`reported_done`], [`cancelled`], [`replay`], [`bounded`]. Liveness, once the story is calm:
//! [`leaves`], [`idle`], [`throughput`], [`tokens_again`], [`starves`], [`priority`], [`oversubscribed`],
//! [`replication`], [`stuck`].
//!
//! A check only looks: it changes nothing of the world, and draws nothing.

mod bounded;
mod cancelled;
pub(crate) mod conservation;
mod declared_dead;
mod demand;
mod evacuated;
mod excess;
mod idle;
mod intact;
mod leaves;
mod lost;
mod oversubscribed;
mod post_copy;
mod priority;
mod replay;
mod replication;
mod reported_done;
mod reservation;
mod runs_twice;
mod starves;
mod stuck;
mod switch_off;
#[cfg(test)]
mod testing;
mod throughput;
mod tokens_again;

use std::collections::BTreeMap;

use lifeboat_protocol::Output;

use super::{MILLISECOND, World, host::Host};

/// A named claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Check {
    /// The usable tokens of a link are never more than the link.
    Conservation,
    /// What a split receiving site grants too much is bounded by the slices with two issuers.
    Excess,
    /// No VM runs in two places.
    RunsTwice,
    /// No VM is without a whole copy, unless it died with its host.
    Lost,
    /// A VM runs on with the memory that it had when it was paused.
    Intact,
    /// What is reserved and used never exceeds a host's memory.
    Reservation,
    /// Nothing is taken in by a host that knows that it is being evacuated, and no host reports success while a VM
    /// has yet to leave.
    Evacuated,
    /// A cancelled evacuation starts nothing, and stays cancelled.
    Cancelled,
    /// A journal leads to the same state in whatever order it is read.
    Replay,
    /// Messages, and what is kept of each VM and node, are bounded in size.
    Bounded,
    /// Every VM that can leave leaves.
    Leaves,
    /// The link is not idle while VMs wait for it.
    Idle,
    /// The tokens of the dead are in use again within ten seconds.
    TokensAgain,
    /// The VM at the head of the order gets its turn.
    Starves,
    /// What is allowed on a link settles near what it carries.
    Oversubscribed,
}

impl Check {
    /// All of them.
    pub const ALL: [Self; 15] = [
        Self::Conservation,
        Self::Excess,
        Self::RunsTwice,
        Self::Lost,
        Self::Intact,
        Self::Reservation,
        Self::Evacuated,
        Self::Cancelled,
        Self::Replay,
        Self::Bounded,
        Self::Leaves,
        Self::Idle,
        Self::TokensAgain,
        Self::Starves,
        Self::Oversubscribed,
    ];

    /// Its name in reports and documents.
    pub fn name(self) -> &'static str {
        match self {
            Self::Conservation => "conservation",
            Self::Excess => "excess",
            Self::RunsTwice => "runs-twice",
            Self::Lost => "lost",
            Self::Intact => "intact",
            Self::Reservation => "reservation",
            Self::Evacuated => "evacuated",
            Self::Cancelled => "cancelled",
            Self::Replay => "replay",
            Self::Bounded => "bounded",
            Self::Leaves => "leaves",
            Self::Idle => "idle",
            Self::TokensAgain => "tokens-again",
            Self::Starves => "starves",
            Self::Oversubscribed => "oversubscribed",
        }
    }

    /// Whether it says that something good happens in time, rather than that nothing bad happens.
    pub fn is_liveness(self) -> bool {
        matches!(
            self,
            Self::Leaves | Self::Idle | Self::TokensAgain | Self::Starves | Self::Oversubscribed
        )
    }
}

/// A claim that did not hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// Which.
    pub check: Check,
    /// When, milliseconds of the world's time.
    pub at_ms: u64,
    /// What was seen.
    pub what: String,
}

/// What the checks remember between events.
#[derive(Debug, Default)]
pub(crate) struct Checks {
    found: Option<Violation>,
    cancelled: cancelled::Memory,
    unrefused: Option<declared_dead::Unrefused>,
    excess: excess::Memory,
    post_copy: Vec<post_copy::Death>,
    tokens_again: BTreeMap<usize, u64>,
    starves: starves::Memory,
    stuck: stuck::Memory,
    priority: priority::Memory,
    throughput: throughput::Memory,
    replication: replication::Memory,
    oversubscribed: BTreeMap<usize, oversubscribed::Memory>,
    /// Longest time that a link was idle while VMs waited for it, nanoseconds.
    pub(crate) longest_idle: u64,
}

impl Checks {
    /// The first claim that did not hold.
    pub(crate) fn found(&self) -> Option<Violation> {
        self.found.clone()
    }

    /// Removes the violation, so that a test that expects it can continue.
    #[cfg(test)]
    pub(crate) fn take_found(&mut self) -> Option<Violation> {
        self.found.take()
    }

    fn object(&mut self, check: Check, now: u64, what: String) {
        let at_ms = now / MILLISECOND;
        self.found.get_or_insert(Violation { check, at_ms, what });
    }

    /// A daemon wants something done.
    pub(crate) fn before(&mut self, host: &Host, output: &Output, now: u64) {
        self.bounded_output(host, output, now);
        self.evacuated(host, output, now);
        self.starts_nothing(host, output, now);
    }
}

impl World {
    /// Everything that must hold after an event.
    pub(crate) fn check(&mut self) {
        self.check_conservation();
        self.check_refused();
        let touched = std::mem::take(&mut self.touched);
        for vm in touched {
            self.check_runs_twice(vm);
            self.check_lost(vm);
            self.check_reservations_for(vm);
            self.note_safe(vm);
        }
    }

    /// Looked at once a second.
    pub(crate) fn watch_liveness(&mut self) {
        self.check_bounded_state();
        self.check_stays_cancelled();
        self.check_reported_done();
        self.check_partial_copies();
        self.check_declarations_took_effect();
        self.check_idle();
        self.check_tokens_again();
        self.check_starves();
        self.check_not_stuck();
        self.check_priorities();
        self.check_throughput();
        self.check_oversubscribed();
        self.check_replication();
    }

    /// What must hold when the time is over.
    pub(crate) fn check_at_the_end(&mut self) {
        self.check_leaves();
    }

    /// Whether nothing has gone wrong for so long (nanoseconds).
    pub(crate) fn undisturbed_for(&self, length: u64) -> bool {
        self.now >= self.disturbed_at.max(self.disturbed_until) + length
    }
}
