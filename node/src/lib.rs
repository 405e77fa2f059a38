//! The `lifeboat` program as a library: the daemon, its drivers, and the command line.
//!
//! `tests/imports.rs` states and enforces which module may import which.

pub mod api;
pub mod cli;
mod compat;
pub mod config;
pub mod control;
pub mod daemon;
pub mod demo;
#[cfg(test)]
mod documents;
mod drivers;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod gate;
pub mod identity;
mod legible;
pub mod lifeline;
pub mod logging;
mod problem;
mod render;
mod test_results;

pub use compat::root::*;
pub use lifeboat_units as units;
