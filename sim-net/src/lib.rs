//! The world without the world.
//!
//! [`virtual`](mod@virtual) is a deterministic simulator in virtual time that drives the real
//! protocol; all else in it is a model.
//!
//! Architecture invariant: nothing here knows the daemon or its drivers, and the product uses nothing of it.
#![forbid(unsafe_code)]

mod advice;
mod compat;
#[cfg(feature = "simulator")]
pub mod fuzz;
#[cfg(feature = "simulator")]
pub mod model;
#[cfg(feature = "simulator")]
pub mod r#virtual;

pub use compat::live;
#[cfg(feature = "simulator")]
use lifeboat_embedded::random;
