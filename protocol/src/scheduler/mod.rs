//! Decides which of this host's VMs go where, and when they are reserved and started.
//!
//! [`placement`] holds the rule, as a pure function of a snapshot; [`packing`] is its memory constraint.

pub(crate) mod blockers;
pub(crate) mod groups;
pub(crate) mod packing;
pub(crate) mod placement;
pub(crate) mod placing;
pub(crate) mod queue;
pub(crate) mod reservations;
mod shortlist;
pub(crate) mod triage;

use self::{groups::StartedGroups, placement::Placement};
use crate::{
    bandwidth::Bandwidth,
    cluster::Cluster,
    host::Host,
    ids::VmId,
    inventory::Inventories,
    local::Local,
    migration::{self, Migrations},
    requests::Requests,
    sorted::Map,
    time::Instant,
};

#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct State {
    placement: Placement,
    shortlist: Option<shortlist::Shortlist>,
    triage: triage::Triage,
    started_groups: StartedGroups,
    /// Since when the VMs are blocked that have not been reported yet.
    blocked_since: Map<VmId, Instant>,
    blocked_checked_at: Instant,
}

/// [`State`] with the components that it reads, and the migrations that it starts.
pub(crate) struct Scheduler<'a, S = &'a State, M = &'a migration::State> {
    pub(crate) state: S,
    pub(crate) local: &'a Local,
    pub(crate) host: &'a Host,
    pub(crate) cluster: &'a Cluster,
    pub(crate) requests: &'a Requests,
    pub(crate) inventory: Inventories<'a>,
    pub(crate) bandwidth: Bandwidth<'a>,
    pub(crate) migration: Migrations<'a, M>,
}
