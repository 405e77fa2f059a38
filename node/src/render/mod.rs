//! Turns the types of [`crate::api`] into text, tables, progress bars, JSON and SVG. Never asks a daemon.

pub(crate) mod bars;
pub(crate) mod operations;
pub(crate) mod problems;
pub(crate) mod replicas;
#[cfg(test)]
pub(crate) mod samples;
pub(crate) mod survival;
pub(crate) mod table;
pub(crate) mod timeline;
pub(crate) mod words;
