//! What a lifeboat node knows and decides.
//!
//! The hosts of a failing site agree among themselves who may use how much of the thin link to the
//! safe site, and move their VMs through it, the urgent ones first. This crate is that agreement,
//! and nothing else: a state machine that is told what happened and says what to do.
//!
//! ```text
//! handle(now, Input)            total: never fails, never blocks
//! poll_output() -> Option<Output>
//! next_deadline() -> Instant    one wake-up; late or spurious ones are harmless
//! view(now)                     read-only, for status and checkers
//! ```
//!
//! Architecture invariant: there is no clock, socket, thread, float or source of randomness here.
//! `no_std` keeps it so. The node daemon and the simulator run this very code.
//!
//! [`Node`] wires the components together. [`tokens`] is who may send how much. [`departures`] and [`arrivals`] are the
//! two ends of one migration, and ensure that a VM never runs twice. [`order`] and [`allocation`] are the schedule.
#![no_std]
#![forbid(unsafe_code)]
#![deny(clippy::float_arithmetic)]

extern crate alloc;

pub mod allocation;
mod amendment;
pub mod arrivals;
mod bandwidth;
pub mod battery;
pub mod boot_order;
pub mod capacity;
mod cluster;
pub mod codes;
pub mod command;
mod compat;
pub mod config;
mod constants;
pub mod departures;
pub mod directory;
mod due;
pub(crate) mod effects;
pub mod evacuation;
#[doc(hidden)]
pub mod failover;
mod host;
pub mod ids;
pub mod input;
mod inventory;
pub mod journal;
#[doc(hidden)]
pub mod leases;
mod local;
mod manifest;
pub mod membership;
pub mod message;
mod migration;
pub mod node;
pub mod order;
mod outbox;
pub mod output;
mod owner_terms;
pub mod ownership;
pub mod pause;
mod permits;
pub mod planted;
pub mod preflight;
pub mod replication;
mod report;
mod requests;
pub mod restart;
pub mod savings;
mod scheduler;
pub mod selection;
#[doc(hidden)]
pub mod shell;
pub mod sorted;
pub mod switch_off;
mod texts;
pub mod time;
pub mod tokens;
pub mod tuning;
pub mod units;
pub mod vm;
pub mod wire;

/// The scheduler's choice among hosts, for a VM that is replicated or recovered.
pub mod placement {
    pub use crate::{
        replication::layout::Layout,
        scheduler::placement::score::{Candidate, Ranked, rank},
    };
}

/// What an evacuation would do: the order of all VMs, and when each would start and end.
pub mod plan {
    pub use crate::report::plan::{Limit, Plan, PlannedVm, Terms, restarts::Outlook};
}

/// What a node knows, for operators, metrics and checkers.
pub mod view {
    pub use crate::{
        cluster::agreement::{Difference, settings::Mismatch},
        due::Way,
        inventory::duplicates::runs_twice,
        migration::local_vms::ended_on_its_way,
        report::{
            missing::{Fall, Fallen, Gone},
            progress::EvacuationView,
            views::{LinkView, NodeView, VmView},
        },
    };
}

pub use amendment::Adjustment;
#[doc(hidden)]
pub use compat::journal_12;
#[doc(hidden)]
pub use compat::{groups, settled};
pub use config::Config;
pub use directory::Directory;
pub use ids::{EvacuationId, Incarnation, LinkId, MoveId, NodeId, SiteId, VmId};
pub use input::Input;
pub use node::Node;
pub use output::Output;
pub use time::Instant;
