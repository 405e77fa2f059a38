//! Up to three VMs on three sites: shipped nodes with their journals, gates, replicas and disks, under faults and operators'
//! commands.
//!
//! [`run`] searches short sequences exhaustively, with a fault between any two steps. [`walk()`] follows a long random
//! one. Both check every [`Rule`] of release 0.2.0. The `permits-*` models of [`run`] and [`strict_walk()`] check the
//! rules with permits, and [`lease_walk()`] adds unattended failover.

mod actions;
mod checks;
mod driver;
mod exhaustive;
mod healing;
mod host;
mod hypervisor;
mod network;
mod planted;
mod scripts;
mod strict;
mod vms;
mod walk;
mod world;

pub use checks::Rule;
pub use exhaustive::{names, run};
pub use planted::Planted;
pub use strict::{close_lease_walk, close_walk, lease_walk, walk as strict_walk};
pub use walk::{Walk, walk, walk_with};
