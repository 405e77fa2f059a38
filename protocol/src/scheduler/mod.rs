//! Decides where VMs go. It takes a snapshot and returns decisions; it never sees a node.
//!
//! [`placement`] holds the rule, [`packing`] its memory constraint, and [`groups`] the groups that have started.

pub(crate) mod groups;
pub(crate) mod packing;
pub(crate) mod placement;
