//! The `lifeboat` program as a library. Its code is in the crates beside this one.

mod compat;

pub use compat::*;
