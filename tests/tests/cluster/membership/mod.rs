//! Joins, removals and reloads.

mod hosts;
mod joining;
mod migrating;
mod reloading;
mod removing;
