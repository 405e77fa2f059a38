//! Replication of a VM's disks to another host.
//!
//! A [`Session`](session::Session) says when a VM's next [`Round`](round::Round) is due. A round works on a *capture*,
//! which holds the disks as they were at one instant. It goes through what the replica may lack, and [`blocks`] sends
//! the blocks that differ. If one round gets through all of that, the replica equals the capture, and becomes a
//! *recovery point*. Otherwise the round pauses, and the next one continues from a [`Position`](position::Position).
//! The [`target`] keeps the replica and its earlier points.
//!
//! Invariant: this crate has no clock, file, socket or thread. The time is an argument, and disks, files and connections
//! are behind the traits in [`disks`], [`storage`] and [`blocks`].

pub mod blocks;
pub mod calendar;
mod compat;
pub mod disks;
pub mod live;
pub mod memory;
pub mod names;
pub mod position;
pub mod ranges;
pub mod retention;
pub mod round;
pub mod session;
pub mod simulation;
pub mod space;
pub mod storage;
pub mod suite;
pub mod target;
pub mod verification;

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
