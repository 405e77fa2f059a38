//! The daemon, its drivers, and the files that it shares with libvirt's hook.
//!
//! This crate is no public interface. Programs use `lifeboat`, which re-exports what is released.
#![allow(missing_docs)]

pub mod arbiter;
mod compat;
pub mod daemon;
mod definitions;
pub mod drivers;
pub mod fuzz;
pub mod gate;
pub mod guard;
mod recovery;
mod replication;

use lifeboat_api::{self as api, control, legible, problem, test_results};
use lifeboat_config::{self as config, identity, lifeline, panics};
use lifeboat_units as units;
