//! Turns the types of [`lifeboat_api`] into text, tables, progress bars, JSON and SVG. Never asks a daemon.
//!
//! This crate is no public interface. Programs use `lifeboat`, which re-exports what is released.
#![allow(missing_docs)]

pub mod bars;
pub mod causes;
pub mod differences;
pub mod failover;
pub mod findings;
pub mod operations;
pub mod present;
pub mod problems;
pub mod replicas;
pub mod survival;
pub mod table;
pub mod timeline;
pub mod words;

use lifeboat_api::{self as api, legible, problem};
use lifeboat_units as units;
